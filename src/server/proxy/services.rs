//! The services that the gRPC proxy does not just forward: keys, watches and leases, on any [`Runtime`].

use std::{sync::Arc, time::Duration};

use tonic::Code;

use super::{
    cache::Cache, caller::Caller, kv::KvProxy, lease::LeaseProxy, leasing::Leasing, namespace::Namespace,
    remote::Remote, runtime::Runtime, watch::WatchProxy,
};
use crate::{sync::Mutex, wire::etcdserverpb::RangeRequest};

/// See the module.
#[derive(Clone)]
#[allow(missing_docs, reason = "etcd's services")]
pub struct Services {
    pub kv: KvProxy,
    pub watch: WatchProxy,
    pub lease: LeaseProxy,
}

impl Services {
    /// An empty `namespace` or `leasing_prefix` is none.
    pub fn new(runtime: Runtime, namespace: &str, ordering: bool, leasing_prefix: &str) -> Self {
        let namespace = Namespace::new(namespace);
        let cache = Arc::new(Mutex::new(Cache::new(runtime.limits.cached_max)));
        let lease = LeaseProxy::new(runtime.clone(), namespace.clone());
        let watch = WatchProxy::new(runtime.clone(), namespace.clone());
        let remote = Remote { runtime, namespace, ordering: ordering.then(Arc::default) };
        let leasing =
            (!leasing_prefix.is_empty()).then(|| Leasing::new(remote.clone(), lease.clone(), leasing_prefix));
        Self { kv: KvProxy { remote, leasing, cache }, watch, lease }
    }

    /// Returns when ordering and leasing are ready.
    pub async fn start(&self) {
        if self.kv.remote.ordering.is_some() {
            recover_ordering(&self.kv.remote).await;
        }
        if let Some(leasing) = self.kv.leasing.clone() {
            leasing.start().await;
        }
    }
}

/// Learns the cluster's revision, which is at least that of any response before a restart of the proxy.
async fn recover_ordering(remote: &Remote) {
    tracing::info!("waiting for linearized read from cluster to recover ordering");
    let read = RangeRequest { key: "_".into(), keys_only: true, ..RangeRequest::default() };
    while let Err(status) = remote.range(&Caller::default(), read.clone()).await {
        let error = status.message();
        if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied) {
            return tracing::warn!(
                error,
                "the proxy has no user to read with; ordering begins with the first response"
            );
        }
        tracing::warn!(error, "ordering recovery failed, retrying in 1s");
        remote.runtime.sleep(Duration::from_secs(1)).await;
    }
}
