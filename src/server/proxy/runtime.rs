//! What the gRPC proxy's services take from their surroundings: the cluster, tasks, the time, and metrics.
//!
//! They reach these only through [`Runtime`], so the simulator runs the same code as production.

use std::{sync::Arc, time::Duration};

use futures_util::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use tonic::{Response, Status};

pub use super::caller::Caller;
use crate::{types::Instant, wire::etcdserverpb as pb};

/// The cluster's response to a request.
pub type Answer<R> = Result<Response<R>, Status>;

/// The cluster's responses on a stream. Dropping this ends the stream.
pub type Answers<R> = BoxStream<'static, Result<R, Status>>;

/// The cluster behind a proxy. Each request goes to the next endpoint, in the name of `caller`, and is applied once at
/// most.
#[tonic::async_trait]
#[allow(missing_docs, reason = "etcd's methods")]
pub trait Cluster: Send + Sync {
    /// How many endpoints there are.
    fn endpoints(&self) -> usize;

    async fn range(&self, caller: &Caller, request: pb::RangeRequest) -> Answer<pb::RangeResponse>;
    async fn put(&self, caller: &Caller, request: pb::PutRequest) -> Answer<pb::PutResponse>;
    async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Answer<pb::DeleteRangeResponse>;
    async fn txn(&self, caller: &Caller, request: pb::TxnRequest) -> Answer<pb::TxnResponse>;
    async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Answer<pb::CompactionResponse>;
    async fn lease_grant(
        &self,
        caller: &Caller,
        request: pb::LeaseGrantRequest,
    ) -> Answer<pb::LeaseGrantResponse>;
    async fn lease_revoke(
        &self,
        caller: &Caller,
        request: pb::LeaseRevokeRequest,
    ) -> Answer<pb::LeaseRevokeResponse>;
    async fn lease_time_to_live(
        &self,
        caller: &Caller,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Answer<pb::LeaseTimeToLiveResponse>;
    async fn lease_leases(
        &self,
        caller: &Caller,
        request: pb::LeaseLeasesRequest,
    ) -> Answer<pb::LeaseLeasesResponse>;

    /// Opens a stream of renewals.
    async fn lease_keep_alive(
        &self,
        caller: &Caller,
        requests: mpsc::UnboundedReceiver<pb::LeaseKeepAliveRequest>,
    ) -> Result<Answers<pb::LeaseKeepAliveResponse>, Status>;

    /// Opens a stream for clients' watches, on a connection that no other kind of request uses. By default it fails with
    /// `Unimplemented`, and the proxy then opens one [`Self::watch`] for each watch.
    async fn watches(
        &self,
        _caller: &Caller,
        _requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
    ) -> Result<Answers<pb::WatchResponse>, Status> {
        Err(Status::unimplemented("this cluster opens no stream with several watches"))
    }

    /// Opens a stream with one watch, for the proxy's own use.
    async fn watch(
        &self,
        caller: &Caller,
        create: pb::WatchCreateRequest,
    ) -> Result<Answers<pb::WatchResponse>, Status>;
}

/// The process that a proxy runs in.
pub trait Process: Send + Sync {
    /// Starts a task.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Monotonic time.
    fn now(&self) -> Instant;

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Updates a metric.
    fn measure(&self, metric: Metric);
}

/// An update of one of the proxy's metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// A serializable range was served from the cache.
    CacheHit,
    /// One was not.
    CacheMiss,
    /// The cache has so many responses.
    CacheKeys(usize),
    /// So many watches share another one's watch of the cluster.
    WatchersCoalescing(usize),
    /// A response of the cluster went to so many watches beside the first.
    EventsCoalescing(usize),
}

/// Limits that no flag sets. The simulator makes them small, so that its runs reach them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How many responses the cache keeps; etcd's value.
    pub cached_max: usize,
    /// How many responses may wait for a client: one for each of its watches, if all fire at once. (etcd has room for
    /// 1,024, and waits a little if that is full.)
    pub unread_max: usize,
    /// How many renewals of a client's stream may be under way.
    pub renewals_max: usize,
    /// After this time without a renewal, their stream to the cluster is given up.
    pub idle_max: Duration,
    /// Beyond so many held keys, the one that was not read for longest is given up.
    pub held_keys_max: usize,
    /// The same for the bytes of their values.
    pub held_bytes_max: usize,
    /// How long a revoked key is left to its writers, in milliseconds; etcd's value.
    pub backoff_ms: u64,
    /// The TTL of a leasing session, in seconds; etcd's value.
    pub session_ttl: i64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            cached_max: 2_048,
            unread_max: 16 * 1_024,
            renewals_max: 1_024,
            idle_max: Duration::from_secs(60),
            held_keys_max: 16_384,
            held_bytes_max: 64 << 20,
            backoff_ms: 2_000,
            session_ttl: 60,
        }
    }
}

/// See the module.
#[derive(Clone)]
#[allow(missing_docs, reason = "their types say it")]
pub struct Runtime {
    pub cluster: Arc<dyn Cluster>,
    pub process: Arc<dyn Process>,
    pub limits: Limits,
}

impl Runtime {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.process.spawn(Box::pin(task));
    }

    pub(super) fn now(&self) -> Instant {
        self.process.now()
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.process.sleep(duration).await;
    }

    /// None if `work` takes longer than `duration`.
    pub(super) async fn timeout<R>(&self, duration: Duration, work: impl Future<Output = R>) -> Option<R> {
        tokio::select! { biased; result = work => Some(result), () = self.sleep(duration) => None }
    }

    pub(super) fn measure(&self, metric: Metric) {
        self.process.measure(metric);
    }
}
