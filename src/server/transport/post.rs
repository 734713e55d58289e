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
};
use crate::{runtime::PeerEvent, wire::raftpb};

/// The number of workers, and so of concurrent POSTs, that send Raft messages to one peer.
const WORKERS: usize = 4;

/// Starts the workers that take messages from the queue `parcels` and send them to `peer` by POST.
pub(super) fn start<E: Environment>(
    transport: &Arc<Transport<E>>,
    peer: &Arc<Peer<E>>,
    parcels: mpsc::Receiver<QueuedMessage>,
) {
    let parcels = Arc::new(Mutex::new(parcels));
    for _ in 0..WORKERS {
        peer.spawn(&transport.env, work(Arc::clone(transport), Arc::clone(peer), Arc::clone(&parcels)));
    }
}

async fn work<E: Environment>(
    transport: Arc<Transport<E>>,
    peer: Arc<Peer<E>>,
    parcels: Arc<Mutex<mpsc::Receiver<QueuedMessage>>>,
) {
    let env = &transport.env;
    let mut kept = None;
    loop {
        let Some(parcel) = parcels.lock().await.recv().await else { return };
        env.observe(Observation::Dequeued(parcel.message(), None));
        let body = raftpb::Message::from(parcel.message()).encode_to_vec();
        drop(parcel);
        let url = peer.url();
        let size = body.len();
        match post(&transport, &peer, &url, &mut kept, body).await {
            Ok(()) => env.count(&peer.outer, Count::Sent(size as u64)),
            Err(error) => {
                tracing::debug!(peer = %peer.id, url, %error, "failed to send raft message over the pipeline");
                kept = None;
                peer.url_failed(&url);
                env.count(&peer.outer, Count::SendFailed);
                transport.report(PeerEvent::Unreachable(peer.id));
            }
        }
    }
}

async fn post<E: Environment>(
    transport: &Transport<E>,
    peer: &Peer<E>,
    url: &str,
    kept: &mut Option<E::Connection>,
    body: Vec<u8>,
) -> io::Result<()> {
    let mut connection = match kept.take() {
        Some(connection) => connection,
        None => transport.connect(url).await?,
    };
    let headers = transport.own_headers();
    let body = Body::Whole(body.into());
    let request = headers::request(Method::POST, "/raft", headers, Some("application/protobuf"), body);
    let response = transport.request(&mut connection, request).await?;
    let status = response.status();
    let text = transport.body_text(response.into_body()).await;
    match status {
        StatusCode::NO_CONTENT | StatusCode::OK => {
            *kept = Some(connection);
            Ok(())
        }
        StatusCode::FORBIDDEN => {
            transport.deliver(PeerEvent::TurnedAwayBy(peer.id)).await;
            Err(io::Error::other("this member was removed from the cluster"))
        }
        _ => Err(io::Error::other(format!("{status}: {}", text.trim_end()))),
    }
}
