//! Requests to the leader about leases, for clients of this member. Connections are opened on demand, and used again.
//!
//! A leader that runs Kontiki renews many leases in one request: renewals that arrive during one request form the
//! next. A leader that runs etcd takes one lease in each, so many requests run at the same time.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{
    ASK_TIMEOUT,
    client::{ClientError, Renewer, answered},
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

/// The most lease renewals that wait for a batch.
const RENEWALS_MAX: usize = 64 * 1024;
/// The most renewals in one request.
const BATCH_MAX: usize = 4096;
/// A batch waits no longer for the one before it: only a renewal that waits at the leader keeps its lease.
const NEXT_BATCH_AFTER: Duration = Duration::from_millis(200);

const RENEWAL_CONNECTIONS_MAX: usize = 256;
const READ_CONNECTIONS_MAX: usize = 64;

/// The leader's response or refusal; None if neither came.
type Response<T> = Option<Result<T, Refusal>>;

/// A lease to renew, and the channel for the seconds that it has after that: None if the lease does not exist. The
/// channel is dropped if no response came.
type Renewal = (LeaseId, oneshot::Sender<Result<Option<i64>, Refusal>>);

/// The requests to one peer.
pub(super) struct LeaseClient {
    batched: OnceLock<mpsc::Sender<Renewal>>,
    renewals: Arc<Connections>,
    /// Separate, so that no renewal waits for a read.
    reads: Connections,
}

impl LeaseClient {
    pub fn new(tls: &Arc<Tls>) -> Self {
        let connections =
            |count| Connections { tls: tls.clone(), turns: Semaphore::new(count), idle: Mutex::default() };
        Self {
            batched: OnceLock::new(),
            renewals: Arc::new(connections(RENEWAL_CONNECTIONS_MAX)),
            reads: connections(READ_CONNECTIONS_MAX),
        }
    }

    /// Starts the task that sends batches.
    pub fn start<E: Environment>(&self, env: &E, peer: &Arc<Peer<E>>) {
        self.batched.get_or_init(|| {
            let (queue, renewals) = mpsc::channel(RENEWALS_MAX);
            peer.spawn(env, send_batches(peer.clone(), self.renewals.clone(), renewals));
            queue
        });
    }

    pub async fn renew(&self, peer: &Peer<impl Environment>, id: LeaseId) -> Response<Option<i64>> {
        if !peer.capabilities().runs_kontiki {
            return Some(self.renewals.renew(peer, &[id]).await?.map(|renewed| renewed[0]));
        }
        let (waiter, renewed) = oneshot::channel();
        self.batched.get()?.try_send((id, waiter)).ok()?;
        tokio::time::timeout(ASK_TIMEOUT, renewed).await.ok()?.ok()
    }

    pub async fn read(
        &self,
        peer: &Peer<impl Environment>,
        id: LeaseId,
        keys: bool,
    ) -> Response<Option<LeaseInfo>> {
        let read = self.reads.request(peer, |mut client| async move {
            (client.lease_info(&peer.url(), id, keys, ASK_TIMEOUT).await, client)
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
    // The requests end with this task, which ends with the peer.
    let mut requests = JoinSet::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let (ids, waiters): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
        let (peer, connections) = (peer.clone(), connections.clone());
        let request = requests.spawn(async move {
            let Some(renewed) = connections.renew(&peer, &ids).await else { return };
            for (at, waiter) in waiters.into_iter().enumerate() {
                // Sending fails if the client has disconnected.
                let _ = waiter.send(renewed.as_ref().map(|renewed| renewed[at]).map_err(|refusal| *refusal));
            }
        });
        let ended = async { while requests.join_next().await.is_some() && !request.is_finished() {} };
        drop(tokio::time::timeout(NEXT_BATCH_AFTER, ended).await);
    }
}

/// A pool of connections. A request holds one of the `turns`.
struct Connections {
    tls: Arc<Tls>,
    turns: Semaphore,
    idle: Mutex<Vec<Renewer>>,
}

impl Connections {
    async fn renew(&self, peer: &Peer<impl Environment>, ids: &[LeaseId]) -> Response<Vec<Option<i64>>> {
        self.request(
            peer,
            |mut client| async move { (client.renew(&peer.url(), ids, ASK_TIMEOUT).await, client) },
        )
        .await
    }

    /// Lends `send` a connection when its turn has come.
    async fn request<T, F: Future<Output = (Result<T, ClientError>, Renewer)>>(
        &self,
        peer: &Peer<impl Environment>,
        send: impl FnOnce(Renewer) -> F,
    ) -> Response<T> {
        let _turn = self.turns.acquire().await;
        let client = lock(&self.idle).pop().unwrap_or_else(|| Renewer::new(self.tls.clone()));
        let (result, client) = Box::pin(send(client)).await;
        if let Err(ClientError::Unreachable { url, .. }) = &result {
            peer.url_failed(url);
            // The others may be as dead, and each would cost a timeout.
            lock(&self.idle).clear();
        } else {
            lock(&self.idle).push(client);
        }
        answered(peer.id, result)
    }
}
