//! Leases through a proxy: renewals of all clients with the same token go over one stream, and those of the same lease
//! that come at the same time are one.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{
    namespace::Namespace,
    upstream::{Caller, Upstream},
};
use crate::wire::etcdserverpb::{self as pb, lease_client::LeaseClient, lease_server::Lease};

/// How many renewals of a client's stream may be under way.
const RENEWALS_MAX: usize = 1_024;
/// After this time without a renewal, the stream to the cluster is given up.
const IDLE_MAX: Duration = Duration::from_secs(60);

type Renewed = Result<pb::LeaseKeepAliveResponse, Status>;
/// A lease, and who waits for its renewal.
type Asked = (i64, oneshot::Sender<Renewed>);

/// The service.
#[derive(Clone)]
pub(super) struct LeaseProxy {
    upstream: Upstream,
    namespace: Namespace,
    /// The streams to the cluster, by who renews there.
    lines: Arc<Mutex<BTreeMap<Caller, mpsc::UnboundedSender<Asked>>>>,
}

impl LeaseProxy {
    pub(super) fn new(upstream: Upstream, namespace: Namespace) -> Self {
        Self { upstream, namespace, lines: Arc::default() }
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<Caller, mpsc::UnboundedSender<Asked>>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn renew(&self, caller: &Caller, id: i64) -> Renewed {
        let (waiter, renewed) = oneshot::channel();
        {
            let mut lines = self.lines();
            // The task of one that was idle has just ended.
            if lines.get(caller).is_none_or(mpsc::UnboundedSender::is_closed) {
                let (line, asked) = mpsc::unbounded_channel();
                lines.insert(caller.clone(), line);
                tokio::spawn(self.clone().run(caller.clone(), asked));
            }
            let _ = lines[caller].send((id, waiter));
        }
        renewed.await.unwrap_or_else(|_| Err(Status::unavailable("lease keepalive was aborted")))
    }

    /// Renews leases in the name of `caller` until nobody asks for a while.
    async fn run(self, caller: Caller, mut asked: mpsc::UnboundedReceiver<Asked>) {
        while let Ok(Some(first)) = tokio::time::timeout(IDLE_MAX, asked.recv()).await {
            let mut waiting = BTreeMap::new();
            if let Err(status) = self.renew_all(&caller, first, &mut asked, &mut waiting).await {
                let waiters = waiting.into_values().flatten();
                waiters.for_each(|waiter: oneshot::Sender<Renewed>| drop(waiter.send(Err(status.clone()))));
            }
        }
        // Under the lock, so that nobody asks in between.
        let mut lines = self.lines();
        asked.close();
        lines.retain(|_, line| !line.is_closed());
        drop(lines);
        while let Ok((_, waiter)) = asked.try_recv() {
            let _ = waiter.send(Err(Status::unavailable("lease keepalive was aborted")));
        }
    }

    /// Passes on renewals over one stream, until that breaks.
    async fn renew_all(
        &self,
        caller: &Caller,
        (first, waiter): Asked,
        asked: &mut mpsc::UnboundedReceiver<Asked>,
        waiting: &mut BTreeMap<i64, Vec<oneshot::Sender<Renewed>>>,
    ) -> Result<(), Status> {
        waiting.insert(first, vec![waiter]);
        let (requests, sent) = mpsc::unbounded_channel();
        let sent = Mutex::new(Some(sent));
        let _ = requests.send(pb::LeaseKeepAliveRequest { id: first });
        let opened = self.upstream.call(caller, (), |channel, request| {
            let sent = sent.lock().unwrap_or_else(PoisonError::into_inner).take();
            async move {
                let sent = sent.ok_or_else(|| Status::unavailable("the cluster is unreachable"))?;
                let request = request.map(|()| UnboundedReceiverStream::new(sent));
                LeaseClient::new(channel).lease_keep_alive(request).await
            }
        });
        let mut answers = opened.await?.into_inner();
        loop {
            let mut idle = pin!(tokio::time::sleep(IDLE_MAX));
            tokio::select! {
                biased;
                answer = answers.message() => {
                    let answer = answer?
                        .ok_or_else(|| Status::unavailable("the cluster closed the lease keepalive stream"))?;
                    for waiter in waiting.remove(&answer.id).unwrap_or_default() {
                        let _ = waiter.send(Ok(answer));
                    }
                }
                more = asked.recv() => {
                    let Some((id, waiter)) = more else { return Ok(()) };
                    let waiters = waiting.entry(id).or_default();
                    waiters.push(waiter);
                    if waiters.len() == 1 {
                        let _ = requests.send(pb::LeaseKeepAliveRequest { id });
                    }
                }
                () = &mut idle, if waiting.is_empty() => return Ok(()),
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
        let grant = self.upstream.call(&caller, request.into_inner(), |channel, request| async move {
            LeaseClient::new(channel).lease_grant(request).await
        });
        grant.await
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let revoke = self.upstream.call(&caller, request.into_inner(), |channel, request| async move {
            LeaseClient::new(channel).lease_revoke(request).await
        });
        revoke.await
    }

    type LeaseKeepAliveStream = BoxStream<'static, Renewed>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (this, caller) = (self.clone(), Arc::new(Caller::of(request.metadata())));
        let renewed = request.into_inner().map_ok(move |request| {
            let (this, caller) = (this.clone(), caller.clone());
            async move { this.renew(&caller, request.id).await }
        });
        Ok(Response::new(renewed.try_buffer_unordered(RENEWALS_MAX).boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let look = self.upstream.call(&caller, request.into_inner(), |channel, request| async move {
            LeaseClient::new(channel).lease_time_to_live(request).await
        });
        let mut answer = look.await?;
        let keys = std::mem::take(&mut answer.get_mut().keys);
        answer.get_mut().keys = self.namespace.leave_keys(keys);
        Ok(answer)
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let list = self.upstream.call(&caller, request.into_inner(), |channel, request| async move {
            LeaseClient::new(channel).lease_leases(request).await
        });
        list.await
    }
}
