//! Asks the leader to renew leases, for clients of this member.
//!
//! A leader that runs Kontiki takes many leases in one request: renewals that arrive during one request form the
//! next. A leader that runs etcd takes one lease in each request, so a few requests run at the same time.

use std::{sync::Arc, time::Duration};

use tokio::sync::{Mutex, mpsc, oneshot};

use super::client::{ClientError, Renewer};
use crate::{
    error::Refusal,
    server::{
        net::Tls,
        transport::{Environment, link::Peer},
    },
    types::LeaseId,
};

/// The most lease renewals that wait for one leader.
const RENEWALS_MAX: usize = 64 * 1024;
/// How many requests run at the same time to a leader that takes one lease in each.
const WORKERS: usize = 4;
/// The most renewals in one request.
const BATCH_MAX: usize = 4096;
/// How long the leader may take to answer.
const TIMEOUT: Duration = super::ASK_TIMEOUT;

/// A lease to renew, and the channel for the seconds that it has after that: None if the lease does not exist. The
/// channel is dropped if no answer came.
pub(super) type Renewal = (LeaseId, oneshot::Sender<Result<Option<i64>, Refusal>>);

type Queue = Arc<Mutex<mpsc::Receiver<Renewal>>>;

/// Starts the workers for a peer, and returns their queue.
pub(super) fn start<E: Environment>(env: &E, tls: &Arc<Tls>, peer: &Arc<Peer<E>>) -> mpsc::Sender<Renewal> {
    let (queue, renewals) = mpsc::channel(RENEWALS_MAX);
    let renewals = Arc::new(Mutex::new(renewals));
    for _ in 0..WORKERS {
        peer.spawn(env, work(Arc::clone(peer), Arc::clone(&renewals), Renewer::new(Arc::clone(tls))));
    }
    queue
}

async fn work<E: Environment>(peer: Arc<Peer<E>>, renewals: Queue, mut renewer: Renewer) {
    let mut batch: Vec<Renewal> = Vec::new();
    loop {
        let mut queue = renewals.lock().await;
        let together = peer.capabilities().runs_kontiki;
        if queue.recv_many(&mut batch, if together { BATCH_MAX } else { 1 }).await == 0 {
            return;
        }
        // While the queue is locked, arriving renewals collect for the next request.
        let _held = together.then_some(queue);
        let ids: Vec<LeaseId> = batch.iter().map(|(id, _)| *id).collect();
        let url = peer.url();
        match renewer.renew(&url, &ids, TIMEOUT).await {
            Ok(renewed) => {
                // Sending fails if the client has disconnected.
                for ((_, waiter), seconds) in batch.drain(..).zip(renewed) {
                    let _ = waiter.send(Ok(seconds));
                }
            }
            Err(ClientError::Refused(refusal)) => {
                for (_, waiter) in batch.drain(..) {
                    let _ = waiter.send(Err(refusal));
                }
            }
            Err(ClientError::Unreachable { url, error }) => {
                tracing::debug!(peer = %peer.id, url, %error, "failed to forward lease renewals to the leader");
                peer.url_failed(&url);
                batch.clear();
            }
        }
    }
}
