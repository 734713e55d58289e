//! Forwards the lease renewals and lease lookups of this member's clients to the leader, on behalf of `HttpPeers`.
//! Connections are opened on demand and reused.
//!
//! A leader that runs Kontiki renews many leases in one request: the renewals that arrive while one request is in
//! flight form the next batch. A leader that runs etcd accepts one lease per request, so many requests run
//! concurrently.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{
    PEER_TIMEOUT,
    client::{ClientError, Renewer, response_or_log},
};
use crate::{
    error::Refusal,
    server::{
        api::LeaseInfo,
        net::{Tls, tasks::JoinSet},
        transport::{Environment, link::Peer},
    },
    sync::{Mutex, lock},
    types::LeaseId,
};

/// The maximum number of lease renewals queued for batching to one peer. Further renewals fail at once.
const RENEWALS_MAX: usize = 64 * 1024;
/// The maximum number of lease renewals sent to the leader in one request.
const BATCH_MAX: usize = 4096;
/// How long a batch of lease renewals waits for the previous batch to finish before it is sent anyway. A renewal keeps
/// its lease alive only once it has reached the leader.
const NEXT_BATCH_AFTER: Duration = Duration::from_millis(200);

const RENEWAL_CONNECTIONS_MAX: usize = 256;
const READ_CONNECTIONS_MAX: usize = 64;

/// The outcome of a lease request to the leader: its response or its `Refusal`, or `None` if no response arrived.
type Response<T> = Option<Result<T, Refusal>>;

/// A queued lease renewal: the lease's id, and the channel for its TTL in seconds after the renewal, or `None` if the
/// lease does not exist. The sender is dropped if the leader does not respond.
type Renewal = (LeaseId, oneshot::Sender<Result<Option<i64>, Refusal>>);

/// The client for lease renewals and lease lookups to one peer, used while that peer is the leader.
pub(super) struct LeaseClient {
    batched: OnceLock<mpsc::Sender<Renewal>>,
    renewals: Arc<Connections>,
    /// The connections for time-to-live lookups. They are a separate pool, so that a renewal never waits for a lookup.
    reads: Connections,
}

impl LeaseClient {
    pub fn new(tls: &Arc<Tls>) -> Self {
        Self {
            batched: OnceLock::new(),
            renewals: Arc::new(Connections::new(tls, RENEWAL_CONNECTIONS_MAX)),
            reads: Connections::new(tls, READ_CONNECTIONS_MAX),
        }
    }

    /// Starts the background task that sends batches of lease renewals to `peer`, unless it is already running.
    pub fn start<E: Environment>(&self, env: &E, peer: &Arc<Peer<E>>) {
        self.batched.get_or_init(|| {
            let (queue, renewals) = mpsc::channel(RENEWALS_MAX);
            peer.spawn(env, send_batches(peer.clone(), self.renewals.clone(), renewals));
            queue
        });
    }

    pub async fn renew(&self, peer: &Peer<impl Environment>, id: LeaseId) -> Response<Option<i64>> {
        if !peer.capabilities().runs_kontiki {
            let result = self.renewals.renew(peer, &[id]).await?;
            return Some(result.map(|ttls| ttls[0]));
        }

        let (waiter, renewed) = oneshot::channel();
        let queue = self.batched.get()?;
        queue.try_send((id, waiter)).ok()?;
        let received = tokio::time::timeout(PEER_TIMEOUT, renewed).await.ok()?;
        received.ok()
    }

    pub async fn read(
        &self,
        peer: &Peer<impl Environment>,
        id: LeaseId,
        keys: bool,
    ) -> Response<Option<LeaseInfo>> {
        let read = self.reads.request(peer, |mut client| async move {
            let result = client.lease_info(&peer.url(), id, keys, PEER_TIMEOUT).await;
            (result, client)
        });
        match read.await? {
            Err(Refusal::LeaseNotFound) => Some(Ok(None)),
            info => Some(info.map(Some)),
        }
    }
}

async fn send_batches<E: Environment>(
    peer: Arc<Peer<E>>,
    connections: Arc<Connections>,
    mut queue: mpsc::Receiver<Renewal>,
) {
    let mut batch = Vec::new();
    // The requests are aborted along with this task, when the peer is removed.
    let mut requests = JoinSet::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let (ids, waiters): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
        let peer = peer.clone();
        let connections = connections.clone();
        let request = requests.spawn(async move {
            let Some(renewed) = connections.renew(&peer, &ids).await else { return };
            for (position, waiter) in waiters.into_iter().enumerate() {
                let result = match &renewed {
                    Ok(ttls) => Ok(ttls[position]),
                    Err(refusal) => Err(*refusal),
                };
                // Sending fails if the client has disconnected.
                let _ = waiter.send(result);
            }
        });

        // The renewals that arrive during this wait form the next batch. An earlier request may finish first.
        let request_finished = async {
            while requests.join_next().await.is_some() {
                if request.is_finished() {
                    break;
                }
            }
        };
        drop(tokio::time::timeout(NEXT_BATCH_AFTER, request_finished).await);
    }
}

/// A pool of reusable connections for lease requests to one peer. Each request holds a permit of `slots`, which limits
/// how many are in flight.
struct Connections {
    tls: Arc<Tls>,
    slots: Semaphore,
    idle: Mutex<Vec<Renewer>>,
}

impl Connections {
    fn new(tls: &Arc<Tls>, connections_max: usize) -> Self {
        Self { tls: tls.clone(), slots: Semaphore::new(connections_max), idle: Mutex::default() }
    }

    async fn renew(&self, peer: &Peer<impl Environment>, ids: &[LeaseId]) -> Response<Vec<Option<i64>>> {
        self.request(peer, |mut client| async move {
            let result = client.renew(&peer.url(), ids, PEER_TIMEOUT).await;
            (result, client)
        })
        .await
    }

    /// Waits for a free slot, then calls `send` with a pooled lease client and returns the client to the pool. If the
    /// peer was unreachable, all idle connections are closed instead.
    async fn request<T, F: Future<Output = (Result<T, ClientError>, Renewer)>>(
        &self,
        peer: &Peer<impl Environment>,
        send: impl FnOnce(Renewer) -> F,
    ) -> Response<T> {
        let _slot = self.slots.acquire().await;
        let client = lock(&self.idle).pop().unwrap_or_else(|| Renewer::new(self.tls.clone()));
        let (result, client) = Box::pin(send(client)).await;
        if let Err(ClientError::Unreachable { url, .. }) = &result {
            peer.rotate_url_after_failure(url);
            // The idle connections may be dead too, and each would cost a timeout.
            lock(&self.idle).clear();
        } else {
            lock(&self.idle).push(client);
        }
        response_or_log(peer.id, result)
    }
}
