//! Assembles the gRPC proxy's KV, watch and lease services, which do more than forward requests. They run on any
//! [`Runtime`], so `grpc` and the simulator both use them.

use std::{sync::Arc, time::Duration};

use tonic::Code;

use super::{
    cache::Cache, caller::Caller, kv::KvProxy, lease::LeaseProxy, leasing::Leasing, namespace::Namespace,
    remote::Remote, runtime::Runtime, watch::WatchProxy,
};
use crate::{sync::Mutex, wire::etcdserverpb::RangeRequest};

/// The KV, watch and lease services of one gRPC proxy.
#[derive(Clone)]
#[allow(missing_docs, reason = "etcd's services")]
pub struct Services {
    pub kv: KvProxy,
    pub watch: WatchProxy,
    pub lease: LeaseProxy,
}

impl Services {
    /// Creates the proxy's services. `ordering` keeps the revisions of serializable reads from decreasing. An empty
    /// `namespace` or `leasing_prefix` disables that feature.
    pub fn new(runtime: Runtime, namespace: &str, ordering: bool, leasing_prefix: &str) -> Self {
        let namespace = Namespace::new(namespace);
        let cache = Arc::new(Mutex::new(Cache::new(runtime.limits.cached_max)));
        let lease = LeaseProxy::new(runtime.clone(), namespace.clone());
        let watch = WatchProxy::new(runtime.clone(), namespace.clone());
        let ordering = if ordering { Some(Arc::default()) } else { None };
        let remote = Remote { runtime, namespace, ordering };
        let leasing = if leasing_prefix.is_empty() {
            None
        } else {
            Some(Leasing::new(remote.clone(), lease.clone(), leasing_prefix))
        };
        Self { kv: KvProxy { remote, leasing, cache }, watch, lease }
    }

    /// Initializes serializable ordering and leasing, if they are enabled, and waits until they are ready.
    pub async fn start(&self) {
        if self.kv.remote.ordering.is_some() {
            recover_ordering(&self.kv.remote).await;
        }
        if let Some(leasing) = self.kv.leasing.clone() {
            leasing.start().await;
        }
    }
}

/// Initializes serializable ordering with a linearizable read, retrying while the cluster is unavailable. The resulting
/// revision is at least that of any response sent before the proxy restarted.
async fn recover_ordering(remote: &Remote) {
    tracing::info!("waiting for linearized read from cluster to recover ordering");
    let read = RangeRequest { key: "_".into(), keys_only: true, ..RangeRequest::default() };
    while let Err(status) = remote.range(&Caller::default(), read.clone()).await {
        let error = status.message();
        if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied) {
            tracing::warn!(
                error,
                "the proxy has no user to read with; ordering begins with the first response"
            );
            return;
        }
        tracing::warn!(error, "ordering recovery failed, retrying in 1s");
        remote.runtime.sleep(Duration::from_secs(1)).await;
    }
}
