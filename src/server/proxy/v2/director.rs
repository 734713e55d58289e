//! The endpoints that requests go to, and the task that keeps their list current.

use std::{convert::Infallible, sync::Arc, time::Duration};

use rand::seq::SliceRandom as _;

use super::{cluster::Cluster, endpoint::Endpoint};
use crate::{
    membership::urls::Url,
    server::{net::Tls, settings::V2ProxyOptions},
    sync::{Mutex, MutexGuard, lock},
};

/// The shortest time between two refreshes, and the longest while no endpoint is available.
const REFRESH_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_secs(1);

pub(super) struct Director {
    tls: Arc<Tls>,
    options: V2ProxyOptions,
    /// In the order in which they are tried.
    endpoints: Mutex<Vec<Arc<Endpoint>>>,
}

impl Director {
    pub(super) fn new(tls: Arc<Tls>, options: V2ProxyOptions) -> Self {
        Self { tls, options, endpoints: Mutex::default() }
    }

    /// The endpoints that have not failed lately.
    pub(super) fn available(&self) -> Vec<Arc<Endpoint>> {
        self.lock().iter().filter(|endpoint| endpoint.is_available()).cloned().collect()
    }

    /// Takes the endpoints from the cluster. If no peer responds, the known ones stay.
    pub(super) async fn refresh(&self, cluster: &mut Cluster) {
        let Some(urls) = cluster.refresh().await else { return };
        let known = self.lock().clone();
        let endpoint = |text: &String| {
            let url =
                Url::parse(text).inspect_err(|error| tracing::info!(%error, "upstream URL invalid")).ok()?;
            // One that stays keeps its idle connections.
            let kept = known.iter().find(|endpoint| *endpoint.url() == url).cloned();
            Some(kept.unwrap_or_else(|| Arc::new(Endpoint::new(url, Arc::clone(&self.tls), &self.options))))
        };
        let mut endpoints: Vec<_> = urls.iter().filter_map(endpoint).collect();
        if known.is_empty() && !endpoints.is_empty() {
            tracing::info!(endpoints = urls.join(","), "endpoints found");
        }
        // Requests go to the first that is available. This spreads the proxies of a cluster over its members.
        endpoints.shuffle(&mut rand::rng());
        endpoints.iter().for_each(|endpoint| endpoint.reset());
        *self.lock() = endpoints;
    }

    /// Refreshes the endpoints from time to time.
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
