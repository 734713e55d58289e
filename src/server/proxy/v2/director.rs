//! Maintains the v2 proxy's list of member endpoints, which `forward` tries in order. It refreshes the list
//! periodically from the cluster's member list.

use std::{convert::Infallible, sync::Arc, time::Duration};

use rand::seq::SliceRandom as _;

use super::{cluster::Cluster, endpoint::Endpoint};
use crate::{
    membership::urls::Url,
    server::{net::Tls, settings::V2ProxyOptions},
    sync::{Mutex, MutexGuard, lock},
};

/// The minimum interval between two refreshes of the endpoint list. `RETRY_MAX` is the maximum interval while no
/// endpoint is available.
const REFRESH_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_secs(1);

pub(super) struct Director {
    tls: Arc<Tls>,
    options: V2ProxyOptions,
    /// The members' client endpoints, in the order in which a request tries them.
    endpoints: Mutex<Vec<Arc<Endpoint>>>,
}

impl Director {
    pub(super) fn new(tls: Arc<Tls>, options: V2ProxyOptions) -> Self {
        Self { tls, options, endpoints: Mutex::default() }
    }

    /// Returns the endpoints that have not failed recently, in the order in which to try them.
    pub(super) fn available(&self) -> Vec<Arc<Endpoint>> {
        self.lock().iter().filter(|endpoint| endpoint.is_available()).cloned().collect()
    }

    /// Replaces the endpoints with the members' current client URLs, shuffled and all marked available. If no peer
    /// responds, the list stays unchanged.
    pub(super) async fn refresh(&self, cluster: &mut Cluster) {
        let Some(urls) = cluster.refresh().await else { return };
        let known = self.lock().clone();
        let mut endpoints = Vec::new();
        for text in &urls {
            let url = match Url::parse(text) {
                Ok(url) => url,
                Err(error) => {
                    tracing::info!(%error, "upstream URL invalid");
                    continue;
                }
            };
            // Reuse a known endpoint, so that it keeps its idle connections.
            let endpoint = match known.iter().find(|endpoint| *endpoint.url() == url) {
                Some(endpoint) => Arc::clone(endpoint),
                None => Arc::new(Endpoint::new(url, Arc::clone(&self.tls), &self.options)),
            };
            endpoints.push(endpoint);
        }
        if known.is_empty() && !endpoints.is_empty() {
            tracing::info!(endpoints = urls.join(","), "endpoints found");
        }

        // Requests go to the first available endpoint, so shuffling spreads a cluster's proxies over its members.
        endpoints.shuffle(&mut rand::rng());
        for endpoint in &endpoints {
            endpoint.reset();
        }
        *self.lock() = endpoints;
    }

    /// Refreshes the endpoint list forever at the configured interval, and at least once a second while no endpoint is
    /// available.
    pub(super) async fn follow(&self, mut cluster: Cluster) -> Infallible {
        let interval = self.options.refresh_interval.max(REFRESH_MIN);
        loop {
            let pause = if self.available().is_empty() { interval.min(RETRY_MAX) } else { interval };
            tokio::time::sleep(pause).await;
            self.refresh(&mut cluster).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Endpoint>>> {
        // The value is consistent even if a thread panicked while it held the lock.
        lock(&self.endpoints)
    }
}
