//! The streams that this member dials. The peers send their messages down these streams.

use std::{io, sync::Arc, time::Duration};

use axum::body::Body;
use http_body_util::BodyExt;
use hyper::{Method, StatusCode, body::Incoming, header::HeaderValue};
use tokio::time::Instant;

use super::{
    Shared, StreamKind,
    dial::{self, Connection},
    frames::{Frame, FrameReader},
    link::Peer,
};
use crate::{runtime::PeerEvent, types::ClusterId};

/// The shortest time between two attempts to dial a stream.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// How long a peer can't be reached before the log tells why. It is normal while members start and stop.
const LOG_AFTER: Duration = Duration::from_secs(1);

/// How often a peer is probed, for the round trip's metric.
const PROBE_PERIOD: Duration = Duration::from_secs(4);

/// Why a stream ended.
enum End {
    /// The link broke, or the peer is not there yet.
    Broken(io::Error),
    /// The peer is of another cluster.
    OtherCluster(Option<ClusterId>),
    /// The peer refuses this member's version.
    Incompatible,
    /// The peer says that this member was removed.
    Removed,
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

/// Dials one kind of stream to a peer, again and again, until it is aborted.
pub(super) async fn run(shared: Arc<Shared>, peer: Arc<Peer>, kind: StreamKind) {
    loop {
        let next = Instant::now() + RECONNECT_PAUSE;
        let url = peer.url();
        let end = stream(&shared, &peer, kind, &url).await;
        peer.set_incoming(&shared, kind, false);
        let Err(end) = end;
        match end {
            End::Removed => {
                shared.deliver(PeerEvent::TurnedAwayBy(peer.id)).await;
                return;
            }
            End::Broken(error) => {
                let text = error.to_string();
                if peer.is_news(&text, LOG_AFTER) {
                    tracing::info!(
                        remote_peer_id = %peer.id, url, error = text, "failed to reach peer; retrying"
                    );
                }
            }
            End::OtherCluster(theirs) if peer.is_news(dial::OTHER_CLUSTER, Duration::ZERO) => {
                shared.log.dialled_other_cluster(peer.id, &url, theirs);
            }
            End::Incompatible if peer.is_news(INCOMPATIBLE, Duration::ZERO) => {
                tracing::warn!(remote_peer_id = %peer.id, url, "{INCOMPATIBLE}");
            }
            End::OtherCluster(_) | End::Incompatible => {}
        }
        peer.url_failed(&url);
        peer.counters.received_failures.inc();
        tokio::time::sleep_until(next).await;
    }
}

/// Has no value: a stream never ends without an error.
pub(super) enum Never {}

async fn stream(shared: &Shared, peer: &Peer, kind: StreamKind, url: &str) -> Result<Never, End> {
    let local = &shared.local;
    let mut connection = Connection::open(url, local).await?;
    let mut headers = dial::own_headers(local);
    if let Ok(to) = HeaderValue::from_str(&peer.id.to_string()) {
        headers.insert(dial::TO, to);
    }
    let path = format!("/raft/stream/{}/{}", kind.name(), local.id);
    let request = dial::request(Method::GET, &path, headers, None, Body::empty());
    let response = connection.send(request, local.link_timeout).await?;
    let cluster = dial::cluster(response.headers());
    match response.status() {
        StatusCode::OK => {}
        StatusCode::GONE => return Err(End::Removed),
        status => {
            let body = dial::body_text(response.into_body(), local.link_timeout).await;
            return Err(refusal(status, body.trim_end(), cluster));
        }
    }
    if response.headers().contains_key(dial::CLUSTER) && cluster != Some(local.cluster) {
        return Err(End::OtherCluster(cluster));
    }
    peer.set_level(dial::level(response.headers()));
    shared.record_version(peer.id, response.headers());
    peer.set_incoming(shared, kind, true);
    shared.log.reading(peer.id, kind);
    let Err(error) = read(shared, peer, kind, response.into_body()).await;
    shared.log.lost(peer.id, kind, &error);
    Err(End::Broken(error))
}

/// etcd's text, and what to do.
const INCOMPATIBLE: &str = "request sent was ignored by remote peer due to server version incompatibility: run \
    compatible versions on all members";

/// Says why a peer of `cluster` did not open the stream.
fn refusal(status: StatusCode, body: &str, cluster: Option<ClusterId>) -> End {
    match (status, body) {
        (StatusCode::PRECONDITION_FAILED, dial::OTHER_CLUSTER) => End::OtherCluster(cluster),
        (StatusCode::PRECONDITION_FAILED, "incompatible version") => End::Incompatible,
        // The peer does not know this member yet, or it is starting or stopping.
        _ => End::Broken(io::Error::other(format!("{status}: {body}"))),
    }
}

/// Reads frames until the stream breaks. A stream counts as broken when it is silent for too long.
async fn read(shared: &Shared, peer: &Peer, kind: StreamKind, mut body: Incoming) -> io::Result<Never> {
    let mut reader = FrameReader::new(kind, peer.id, shared.local.id);
    loop {
        let chunk =
            tokio::time::timeout(shared.local.link_timeout, body.frame()).await.map_err(io::Error::from)?;
        let chunk = chunk.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?;
        let chunk = chunk.map_err(io::Error::other)?;
        let Some(bytes) = chunk.data_ref() else { continue };
        peer.counters.received_bytes.inc_by(bytes.len() as u64);
        reader.feed(bytes);
        while let Some(frame) = reader.next_frame().map_err(io::Error::other)? {
            match frame {
                Frame::Message(message) if message.to == shared.local.id => {
                    shared.deliver(PeerEvent::Message(message)).await;
                }
                // A message for another member is dropped. Raft repeats the messages that matter.
                Frame::Message(_) | Frame::Heartbeat | Frame::Ignored => {}
            }
        }
    }
}

/// Measures the round trip to a peer, until it is aborted.
pub(super) async fn probe(shared: Arc<Shared>, peer: Arc<Peer>) {
    let mut period = tokio::time::interval(PROBE_PERIOD);
    let seconds = shared.metrics.network.peer_round_trip.with_label_values(&[&peer.id.to_string()]);
    let mut kept: Option<Connection> = None;
    loop {
        period.tick().await;
        let connection = match kept.take() {
            Some(connection) => Ok(connection),
            None => Connection::open(&peer.url(), &shared.local).await,
        };
        let Ok(mut connection) = connection else { continue };
        let request = dial::request(Method::GET, "/raft/probing", Default::default(), None, Body::empty());
        let started = Instant::now();
        let Ok(response) = connection.send(request, shared.local.link_timeout).await else { continue };
        seconds.observe(started.elapsed().as_secs_f64());
        if response.status() == StatusCode::OK {
            dial::body_text(response.into_body(), shared.local.link_timeout).await;
            kept = Some(connection);
        }
    }
}
