//! The traits through which the gRPC proxy's services call the cluster, spawn tasks, read the time and update metrics.
//!
//! The services do these things only through [`Runtime`], so the simulator runs the same code as production.

use std::{sync::Arc, time::Duration};

use futures_util::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use tonic::{Response, Status};

pub use super::caller::Caller;
use crate::{types::Instant, wire::etcdserverpb as pb};

/// The result of a unary gRPC call to the cluster.
pub type UnaryResult<R> = Result<Response<R>, Status>;

/// The responses of a streaming gRPC call to the cluster. Dropping the stream cancels the call.
pub type Responses<R> = BoxStream<'static, Result<R, Status>>;

/// The client interface to the cluster behind a proxy. Each request goes to the next endpoint in turn, carries the
/// credentials of `caller`, and is applied at most once.
#[tonic::async_trait]
#[allow(missing_docs, reason = "etcd's methods")]
pub trait Cluster: Send + Sync {
    /// Returns the number of cluster endpoints among which the requests rotate.
    fn endpoints(&self) -> usize;

    async fn range(&self, caller: &Caller, request: pb::RangeRequest) -> UnaryResult<pb::RangeResponse>;
    async fn put(&self, caller: &Caller, request: pb::PutRequest) -> UnaryResult<pb::PutResponse>;
    async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> UnaryResult<pb::DeleteRangeResponse>;
    async fn txn(&self, caller: &Caller, request: pb::TxnRequest) -> UnaryResult<pb::TxnResponse>;
    async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> UnaryResult<pb::CompactionResponse>;
    async fn lease_grant(
        &self,
        caller: &Caller,
        request: pb::LeaseGrantRequest,
    ) -> UnaryResult<pb::LeaseGrantResponse>;
    async fn lease_revoke(
        &self,
        caller: &Caller,
        request: pb::LeaseRevokeRequest,
    ) -> UnaryResult<pb::LeaseRevokeResponse>;
    async fn lease_time_to_live(
        &self,
        caller: &Caller,
        request: pb::LeaseTimeToLiveRequest,
    ) -> UnaryResult<pb::LeaseTimeToLiveResponse>;
    async fn lease_leases(
        &self,
        caller: &Caller,
        request: pb::LeaseLeasesRequest,
    ) -> UnaryResult<pb::LeaseLeasesResponse>;

    /// Opens a `LeaseKeepAlive` stream to the cluster that sends `requests`, and returns its responses.
    async fn lease_keep_alive(
        &self,
        caller: &Caller,
        requests: mpsc::UnboundedReceiver<pb::LeaseKeepAliveRequest>,
    ) -> Result<Responses<pb::LeaseKeepAliveResponse>, Status>;

    /// Opens a `Watch` stream that carries several clients' watches, on a connection reserved for watches. The default
    /// implementation fails with `Unimplemented`, and the proxy then calls [`Self::watch`] once for each watch.
    async fn watches(
        &self,
        _caller: &Caller,
        _requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
    ) -> Result<Responses<pb::WatchResponse>, Status> {
        Err(Status::unimplemented("this cluster opens no stream with several watches"))
    }

    /// Opens a `Watch` stream that carries only the watch described by `create`, and returns its responses.
    async fn watch(
        &self,
        caller: &Caller,
        create: pb::WatchCreateRequest,
    ) -> Result<Responses<pb::WatchResponse>, Status>;
}

/// The tasks, clock and metrics of the process in which a proxy runs. Production implements it with tokio, and the
/// simulator with simulated time.
pub trait Process: Send + Sync {
    /// Spawns `task` to run in the background.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Returns the current time on a monotonic clock.
    fn now(&self) -> Instant;

    /// Waits for `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Applies an update to one of the proxy's metrics.
    fn measure(&self, metric: Metric);
}

/// An update of one of the proxy's metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// A serializable range request was served from the proxy's cache.
    CacheHit,
    /// A serializable range request could not be served from the proxy's cache.
    CacheMiss,
    /// Sets the current number of responses in the range cache.
    CacheKeys(usize),
    /// Sets the current number of client watches that share an upstream watch with another client watch.
    WatchersCoalescing(usize),
    /// Counts the additional client watches, beyond the first, to which one upstream watch response was delivered.
    EventsCoalescing(usize),
}

/// The gRPC proxy's limits that no flag controls. The simulator lowers them so that its runs reach them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of range responses in the proxy's cache, as in etcd.
    pub cached_max: usize,
    /// The maximum number of watch responses queued for one client stream. It is large enough for one response per
    /// watch if all of a client's watches fire at once. (etcd queues 1,024, and waits briefly when the queue is full.)
    pub unread_max: usize,
    /// The maximum number of lease renewals in flight for one client's keepalive stream.
    pub renewals_max: usize,
    /// How long a keepalive stream to the cluster stays open without any lease renewal.
    pub idle_max: Duration,
    /// The maximum number of keys in the leasing cache. Beyond it, the least recently read key is released.
    pub held_keys_max: usize,
    /// The maximum total size of the values in the leasing cache, in bytes. Beyond it, the least recently read key is
    /// released.
    pub held_bytes_max: usize,
    /// How long the leasing proxy waits before it caches a key again after a writer has revoked it, in milliseconds.
    /// etcd uses the same value.
    pub backoff_ms: u64,
    /// The TTL of the lease of a leasing session, in seconds, as in etcd.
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

/// The environment of the gRPC proxy's services: the cluster, the process's tasks and clock, and the limits. Production
/// and the simulator each supply their own.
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

    /// Runs `work` and returns its result, or `None` if it does not finish within `duration`.
    pub(super) async fn timeout<R>(&self, duration: Duration, work: impl Future<Output = R>) -> Option<R> {
        tokio::select! {
            biased;
            result = work => Some(result),
            () = self.sleep(duration) => None,
        }
    }

    pub(super) fn measure(&self, metric: Metric) {
        self.process.measure(metric);
    }
}
