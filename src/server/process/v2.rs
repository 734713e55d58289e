//! Builds the HTTP routes of etcd's v2 API for a production member, backed by the v2 store or by its emulation on v3
//! keys.

use std::sync::Arc;

use axum::Router;
use tokio::sync::watch;

use super::production::Production;
use crate::server::{
    api::{GrpcRouter, V2Api, V2OverV3},
    member::Handle,
    settings::{Config, V2Options},
    v2,
};

/// Returns the store behind the v2 API, or `None` if that API is not enabled.
pub(super) fn store(
    options: &V2Options,
    handle: &Handle<Production>,
    grpc: &GrpcRouter,
) -> Option<Arc<dyn V2Api>> {
    if !options.enabled {
        return None;
    }
    match &options.v2v3_prefix {
        Some(prefix) => Some(Arc::new(V2OverV3::new(handle.clone(), prefix, grpc.services().clone()))),
        None => Some(Arc::new(handle.clone())),
    }
}

/// Returns the HTTP routes under `/v2/`, which serve `store`.
pub(super) fn routes(
    config: &Config,
    store: Arc<dyn V2Api>,
    handle: &Handle<Production>,
    grpc: &GrpcRouter,
    stopping: &watch::Receiver<bool>,
) -> Router {
    let host = v2::Host {
        store,
        member: handle.clone(),
        name: config.name.clone(),
        budget: grpc.services().budget.clone(),
        traffic: handle.peers().measure_traffic(),
        stopping: stopping.clone(),
    };
    v2::router(host, &handle.metrics())
}
