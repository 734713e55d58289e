//! The gRPC proxy's Lease service. Renewals from all clients with the same token share one keepalive stream to the
//! cluster, and concurrent renewals of the same lease are merged into one request. The other lease RPCs are forwarded.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{Stream, StreamExt, TryStreamExt, stream::BoxStream};
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status, Streaming};

use super::{caller::Caller, namespace::Namespace, runtime::Runtime};
use crate::{
    sync::{Mutex, MutexGuard, lock},
    wire::etcdserverpb::{self as pb, lease_server::Lease},
};

type Renewed = Result<pb::LeaseKeepAliveResponse, Status>;
/// A queued lease renewal: the lease id, and the channel on which the client waits for the result.
type Renewal = (i64, oneshot::Sender<Renewed>);

/// The gRPC proxy's implementation of etcd's Lease service, which multiplexes its clients' renewals onto shared
/// streams.
#[derive(Clone)]
pub struct LeaseProxy {
    runtime: Runtime,
    namespace: Namespace,
    /// For each set of client credentials, the queue of the task that runs the keepalive stream to the cluster with
    /// those credentials.
    queues: Arc<Mutex<BTreeMap<Caller, mpsc::UnboundedSender<Renewal>>>>,
}

impl LeaseProxy {
    pub(super) fn new(runtime: Runtime, namespace: Namespace) -> Self {
        Self { runtime, namespace, queues: Arc::default() }
    }

    fn queues(&self) -> MutexGuard<'_, BTreeMap<Caller, mpsc::UnboundedSender<Renewal>>> {
        lock(&self.queues)
    }

    /// Serves [`Lease::lease_keep_alive`] from any stream of requests, so that it can be called without a gRPC
    /// transport.
    pub fn keep_alive_over<R>(&self, request: Request<R>) -> BoxStream<'static, Renewed>
    where
        R: Stream<Item = Result<pb::LeaseKeepAliveRequest, Status>> + Send + 'static,
    {
        let this = self.clone();
        let caller = Arc::new(Caller::of(request.metadata()));
        let renewed = request.into_inner().map_ok(move |request| {
            let this = this.clone();
            let caller = caller.clone();
            async move { this.renew(&caller, request.id).await }
        });
        renewed.try_buffer_unordered(self.runtime.limits.renewals_max).boxed()
    }

    pub(super) async fn renew(&self, caller: &Caller, id: i64) -> Renewed {
        let (waiter, renewed) = oneshot::channel();
        {
            let mut queues = self.queues();
            // A closed queue means that its task has just exited after being idle.
            if queues.get(caller).is_none_or(mpsc::UnboundedSender::is_closed) {
                let (queue, queued) = mpsc::unbounded_channel();
                queues.insert(caller.clone(), queue);
                self.runtime.spawn(self.clone().run(caller.clone(), queued));
            }
            let _ = queues[caller].send((id, waiter));
        }
        renewed.await.unwrap_or_else(|_| Err(Status::unavailable("lease keepalive was aborted")))
    }

    /// Sends the queued lease renewals to the cluster with the credentials of `caller`, reopening the stream as needed.
    /// Exits when no renewal has arrived for `idle_max`.
    async fn run(self, caller: Caller, mut queued: mpsc::UnboundedReceiver<Renewal>) {
        let idle_max = self.runtime.limits.idle_max;
        while let Some(received) = self.runtime.timeout(idle_max, queued.recv()).await
            && let Some(first) = received
        {
            let mut waiting = BTreeMap::new();
            if let Err(status) = self.renew_all(&caller, first, &mut queued, &mut waiting).await {
                for waiter in waiting.into_values().flatten() {
                    let _ = waiter.send(Err(status.clone()));
                }
            }
        }

        // Close the queue under the lock, so that no renewal is queued in between.
        let mut queues = self.queues();
        queued.close();
        queues.retain(|_, queue| !queue.is_closed());
        drop(queues);
        while let Ok((_, waiter)) = queued.try_recv() {
            let _ = waiter.send(Err(Status::unavailable("lease keepalive was aborted")));
        }
    }

    /// Opens one keepalive stream to the cluster and forwards renewals over it, until it fails or has been idle for
    /// `idle_max`. On failure, `waiting` holds the clients that have no response yet, by lease id.
    async fn renew_all(
        &self,
        caller: &Caller,
        (first, waiter): Renewal,
        queued: &mut mpsc::UnboundedReceiver<Renewal>,
        waiting: &mut BTreeMap<i64, Vec<oneshot::Sender<Renewed>>>,
    ) -> Result<(), Status> {
        waiting.insert(first, vec![waiter]);
        let (requests, outgoing) = mpsc::unbounded_channel();
        let _ = requests.send(pb::LeaseKeepAliveRequest { id: first });
        let mut responses = self.runtime.cluster.lease_keep_alive(caller, outgoing).await?;

        loop {
            tokio::select! {
                biased;
                response = responses.next() => {
                    let Some(response) = response.transpose()? else {
                        return Err(Status::unavailable("the cluster closed the lease keepalive stream"));
                    };
                    for waiter in waiting.remove(&response.id).unwrap_or_default() {
                        let _ = waiter.send(Ok(response));
                    }
                }
                renewal = queued.recv() => {
                    let Some((id, waiter)) = renewal else { return Ok(()) };
                    let waiters = waiting.entry(id).or_default();
                    waiters.push(waiter);
                    // A renewal that is already in flight for this lease serves this client too.
                    if waiters.len() == 1 {
                        let _ = requests.send(pb::LeaseKeepAliveRequest { id });
                    }
                }
                () = self.runtime.sleep(self.runtime.limits.idle_max), if waiting.is_empty() => return Ok(()),
            }
        }
    }
}

#[tonic::async_trait]
impl Lease for LeaseProxy {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let caller = Caller::of(request.metadata());
        self.runtime.cluster.lease_grant(&caller, request.into_inner()).await
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        self.runtime.cluster.lease_revoke(&caller, request.into_inner()).await
    }

    type LeaseKeepAliveStream = BoxStream<'static, Renewed>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        Ok(Response::new(self.keep_alive_over(request)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let mut response = self.runtime.cluster.lease_time_to_live(&caller, request.into_inner()).await?;
        let keys = std::mem::take(&mut response.get_mut().keys);
        response.get_mut().keys = self.namespace.strip_keys(keys);
        Ok(response)
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let caller = Caller::of(request.metadata());
        self.runtime.cluster.lease_leases(&caller, request.into_inner()).await
    }
}
