//! The receiving side of the Raft streams. For each peer and kind of stream, a task dials the peer, decodes the
//! messages in the response body, and redials when the stream breaks.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use http::{HeaderValue, Method, Response, StatusCode};

use super::{
    Transport,
    frames::{Frame, FrameReader, StreamKind},
    headers::{self, Mismatch},
    history::OTHER_HISTORY,
    link::Peer,
    seam::{Body, Connection as _, Count, Environment, within},
    status_error,
};
use crate::{runtime::PeerEvent, types::ClusterId};

/// The initial delay between attempts to redial a stream that broke after it had been up for a while. The delay then
/// doubles. Quick retries are needed because the port of an exiting process may still accept connections for a moment.
const FIRST_PAUSE: Duration = Duration::from_millis(4);

/// The usual, and maximum, interval between attempts to dial a stream to a peer.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// How long a peer must be unreachable before the reason is logged. Short outages are normal while members start and
/// stop.
const LOG_AFTER: Duration = Duration::from_secs(1);

/// Why a stream that this member dialled to a peer has ended, or could not be opened.
enum End {
    /// The connection failed or broke, or the peer is not serving yet.
    Broken(io::Error),
    /// The peer responded, but does not have this member in its member list yet. A newly added peer may need a snapshot
    /// to learn it.
    Unknown(io::Error),
    /// The peer belongs to another cluster, whose id is given if the peer sent it.
    OtherCluster(Option<ClusterId>),
    /// The peer rejects this member's version as incompatible.
    Incompatible,
    /// The peer reports that this member was removed from the cluster.
    Removed,
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

/// Dials the stream of `kind` to `peer`, delivers its messages, and redials whenever it breaks. Runs until it is
/// aborted or the peer reports that this member was removed.
pub(super) async fn run<E: Environment>(transport: Arc<Transport<E>>, peer: Arc<Peer<E>>, kind: StreamKind) {
    let env = &transport.env;
    let mut pause = RECONNECT_PAUSE;
    loop {
        let dialled_at = env.elapsed();
        let redial_at = dialled_at + pause;
        let url = peer.url();
        let Err(end) = receive_stream(&transport, &peer, kind, &url).await;
        peer.set_incoming(env, kind, false);

        let lasted_a_while = env.elapsed() > dialled_at + 2 * RECONNECT_PAUSE;
        pause = if lasted_a_while { FIRST_PAUSE } else { (2 * pause).min(RECONNECT_PAUSE) };

        let is_refused =
            matches!(&end, End::Broken(error) if error.kind() == io::ErrorKind::ConnectionRefused);
        if is_refused && peer.record_refusal(&url, env.elapsed()) {
            transport.report(PeerEvent::Unreachable(peer.id));
        }
        // Snapshots and POSTs use the same URL, so keep one that is known to reach the peer.
        if !matches!(end, End::Unknown(_)) {
            peer.rotate_url_after_failure(&url);
        }

        match end {
            End::Removed => {
                transport.deliver(PeerEvent::TurnedAwayBy(peer.id)).await;
                return;
            }
            End::Broken(error) | End::Unknown(error) => {
                let text = error.to_string();
                if peer.should_log_failure(env, &text, LOG_AFTER) {
                    tracing::info!(
                        remote_peer_id = %peer.id, url, error = text, "failed to reach peer; retrying"
                    );
                }
            }
            End::OtherCluster(peer_cluster) => {
                if peer.should_log_failure(env, Mismatch::Cluster.text(), Duration::ZERO) {
                    transport.log().dialled_other_cluster(peer.id, &url, peer_cluster);
                }
            }
            End::Incompatible => {
                if peer.should_log_failure(env, INCOMPATIBLE, Duration::ZERO) {
                    tracing::warn!(remote_peer_id = %peer.id, url, "{INCOMPATIBLE}");
                }
            }
        }
        env.count(&peer.env_state, Count::ReceiveFailed);

        env.sleep(redial_at.saturating_sub(env.elapsed())).await;
        if is_refused {
            peer.rotate_url_after_refusal(&url);
        }
    }
}

/// An uninhabited type, used as the `Ok` value of functions that read a peer stream and can only return with an error.
enum Never {}

async fn receive_stream<E: Environment>(
    transport: &Transport<E>,
    peer: &Peer<E>,
    kind: StreamKind,
    url: &str,
) -> Result<Never, End> {
    let local = &transport.local;
    let mut connection = transport.connect(url).await?;
    let mut headers = transport.own_headers();
    transport.greeting.read().write(peer.id, &mut headers);
    if let Ok(to) = HeaderValue::from_str(&peer.id.to_string()) {
        headers.insert(headers::TO, to);
    }
    let path = format!("/raft/stream/{}/{}", kind.name(), local.id);
    let request = headers::build_request(Method::GET, &path, headers, None, Body::default());
    let response = within(&transport.env, local.link_timeout, connection.open_stream(request)).await??;

    // The history is checked before the status: a removal by a member of another history must not count as one.
    let cluster = headers::cluster_id(response.headers());
    if cluster == Some(local.cluster)
        && let Err(why) = transport.check_origin(peer.id, response.headers())
    {
        if response.status() == StatusCode::GONE {
            transport.record_foreign_remover(peer.id);
        }
        return Err(io::Error::other(why).into());
    }
    match response.status() {
        StatusCode::OK => {}
        StatusCode::GONE => return Err(End::Removed),
        status => {
            let body = transport.body_text(response.into_body()).await;
            return Err(classify_refusal(status, body.trim_end(), cluster, local.cluster));
        }
    }
    if response.headers().contains_key(headers::CLUSTER) && cluster != Some(local.cluster) {
        return Err(End::OtherCluster(cluster));
    }

    peer.update_capabilities(response.headers());
    if kind == StreamKind::Message {
        peer.set_leaving(false);
    }
    peer.set_incoming(&transport.env, kind, true);
    transport.log().reader_established(peer.id, kind);
    let Err(error) = read(transport, peer, kind, response).await;
    transport.log().reader_lost(peer.id, kind, &error, peer.is_leaving());
    Err(End::Broken(error))
}

/// The log message for a peer that rejects this member's version: etcd's text, followed by advice.
const INCOMPATIBLE: &str = "request sent was ignored by remote peer due to server version incompatibility: run \
    compatible versions on all members";

/// Classifies a peer's error response to a stream request. `cluster` is the cluster id in the response, and `own` is
/// this member's cluster id.
fn classify_refusal(status: StatusCode, body: &str, cluster: Option<ClusterId>, own: ClusterId) -> End {
    match status {
        StatusCode::PRECONDITION_FAILED if body == Mismatch::Cluster.text() => End::OtherCluster(cluster),
        StatusCode::PRECONDITION_FAILED if body == Mismatch::Version.text() => End::Incompatible,
        StatusCode::NOT_FOUND if cluster == Some(own) => End::Unknown(status_error(status, body)),
        // The peer is starting or stopping, or another program serves that URL.
        _ => End::Broken(status_error(status, body)),
    }
}

/// Reads frames from a peer's stream and delivers the Raft messages, until the stream breaks. A stream that stays
/// silent for 1.4 times the link timeout counts as broken.
async fn read<E: Environment>(
    transport: &Transport<E>,
    peer: &Peer<E>,
    kind: StreamKind,
    response: Response<Body>,
) -> io::Result<Never> {
    let origin = headers::origin(response.headers());
    let mut body = response.into_body();
    let Transport { env, local, .. } = transport;
    let mut reader = FrameReader::new(kind, peer.id, local.id);
    // Wait 7 s by default: after an outage of 3 to 6 s, TCP retransmits at 6.2 s, and the forwarded proposals that it
    // then delivers have not timed out yet.
    let silence_max = local.link_timeout * 7 / 5;
    // One timer serves many chunks: it is set again only when it has gone off.
    let mut timer = pin!(env.sleep(silence_max));
    loop {
        let deadline = env.elapsed() + silence_max;
        let chunk = loop {
            tokio::select! {
                biased;
                chunk = body.next() => break chunk,
                () = &mut timer => match deadline.saturating_sub(env.elapsed()) {
                    Duration::ZERO => return Err(io::ErrorKind::TimedOut.into()),
                    remaining => timer.set(env.sleep(remaining)),
                },
            }
        };
        let bytes = chunk.ok_or(io::ErrorKind::UnexpectedEof)??;
        // This member may have learned its own history id since the stream was opened.
        if transport.is_foreign(origin) {
            return Err(io::Error::other(OTHER_HISTORY));
        }

        env.count(&peer.env_state, Count::Received(bytes.len() as u64));
        reader.feed(&bytes);
        while let Some(frame) = reader.next_frame().map_err(io::Error::other)? {
            match frame {
                Frame::Message(message) if message.to == local.id => {
                    transport.deliver_message(message, Some(kind)).await;
                }
                // A message for another member is dropped. Raft repeats the messages that matter.
                Frame::Message(_) | Frame::Heartbeat | Frame::Ignored => {}
            }
        }

        if kind == StreamKind::Message {
            transport.headrooms.note(peer.id, reader.headroom);
        }
        if reader.is_stopping {
            peer.set_leaving(true);
        }
    }
}
