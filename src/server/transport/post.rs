//! Sends Raft messages by `POST /raft`, like etcd's pipeline, while the peer has no stream open to this member. That
//! covers a member's first vote messages, and responses to senders that are not in the member list.

use std::{io, sync::Arc};

use http::{Method, StatusCode};
use prost::Message as _;
use tokio::sync::{Mutex, mpsc};

use super::{
    Transport, headers,
    link::{Peer, QueuedMessage},
    seam::{Body, Count, Environment, Observation},
    status_error,
};
use crate::{runtime::PeerEvent, wire::raftpb};

/// The number of workers, and so of concurrent POSTs, that send Raft messages to one peer.
const WORKERS: usize = 4;

/// Starts the workers that take messages from the queue `queue` and send them to `peer` by POST.
pub(super) fn start<E: Environment>(
    transport: &Arc<Transport<E>>,
    peer: &Arc<Peer<E>>,
    queue: mpsc::Receiver<QueuedMessage>,
) {
    let queue = Arc::new(Mutex::new(queue));
    for _ in 0..WORKERS {
        peer.spawn(
            &transport.env,
            run_post_worker(Arc::clone(transport), Arc::clone(peer), Arc::clone(&queue)),
        );
    }
}

async fn run_post_worker<E: Environment>(
    transport: Arc<Transport<E>>,
    peer: Arc<Peer<E>>,
    queue: Arc<Mutex<mpsc::Receiver<QueuedMessage>>>,
) {
    let env = &transport.env;
    let mut idle_connection = None;
    loop {
        let Some(queued) = queue.lock().await.recv().await else { return };
        env.observe(Observation::Dequeued(queued.message(), None));
        let body = raftpb::Message::from(queued.message()).encode_to_vec();
        // From here on, the message no longer counts against the peer's limit on queued bytes.
        drop(queued);

        let url = peer.url();
        let size = body.len();
        match post(&transport, &peer, &url, &mut idle_connection, body).await {
            Ok(()) => env.count(&peer.env_state, Count::Sent(size as u64)),
            Err(error) => {
                tracing::debug!(peer = %peer.id, url, %error, "failed to send raft message over the pipeline");
                idle_connection = None;
                peer.rotate_url_after_failure(&url);
                env.count(&peer.env_state, Count::SendFailed);
                transport.report(PeerEvent::Unreachable(peer.id));
            }
        }
    }
}

async fn post<E: Environment>(
    transport: &Transport<E>,
    peer: &Peer<E>,
    url: &str,
    idle_connection: &mut Option<E::Connection>,
    body: Vec<u8>,
) -> io::Result<()> {
    let mut connection = match idle_connection.take() {
        Some(connection) => connection,
        None => transport.connect(url).await?,
    };
    let headers = transport.own_headers();
    let body = Body::Whole(body.into());
    let request = headers::build_request(Method::POST, "/raft", headers, Some("application/protobuf"), body);
    let response = transport.request(&mut connection, request).await?;

    let status = response.status();
    let text = transport.body_text(response.into_body()).await;
    match status {
        StatusCode::NO_CONTENT | StatusCode::OK => {
            *idle_connection = Some(connection);
            Ok(())
        }
        StatusCode::FORBIDDEN => {
            transport.deliver(PeerEvent::TurnedAwayBy(peer.id)).await;
            Err(io::Error::other("this member was removed from the cluster"))
        }
        _ => Err(status_error(status, &text)),
    }
}
