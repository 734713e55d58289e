//! Simulates the gRPC proxy in front of the cluster, in runs with [`ScenarioOption::Proxy`]. The production proxy
//! services run in simulated processes and have clients of their own. An `Observer` checks each proxy's responses
//! against what the cluster sent to it.
//!
//! ```text
//!   callers, watchers ──▶ instance: the proxy's services ──▶ upstream ──▶ members
//!                             └──────▶ Observer ◀──────────────┘└──▶ History
//! ```
//!
//! The proxies' settings, clients and faults are drawn from the seed, and are not part of the plan. The rules are in
//! [`crate::check::proxy`].

mod callers;
mod examine;
mod instance;
mod logins;
mod requests;
mod site;
mod upstream;
mod watchers;

use std::sync::Arc;

use futures_util::future::{join, join_all};
use tokio::sync::oneshot;

use self::{instance::Proxies, site::Site};
use crate::{
    base::{lock::lock, rng::Rng},
    check::timeline_with_ledger,
    clients::workload::{Setup, Workload},
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    history::History,
    plan::ScenarioOption,
};

/// The workload that runs the gRPC proxies and their clients, in a run with [`ScenarioOption::Proxy`]. Its channel
/// closes when the proxies' liveness checks have finished.
pub(crate) struct ProxyClients {
    examined: oneshot::Receiver<()>,
}

impl<H: Host> Workload<H> for ProxyClients {
    fn start(&Setup { cluster, plan, ref passwords, .. }: &Setup<'_, H>) -> Option<Self> {
        if !cluster.has(ScenarioOption::Proxy) {
            return None;
        }
        let (running, examined) = oneshot::channel();
        let site = Site::draw(cluster.clone(), plan, passwords.clone(), Rng::of(plan.seed, "proxy"));
        cluster.host.spawn(Process::SIMULATOR, Box::pin(run(Arc::new(site), running)));
        Some(Self { examined })
    }

    async fn check(self) {
        let _ = self.examined.await;
    }
}

async fn run<H: Host>(site: Arc<Site<H>>, running: oneshot::Sender<()>) {
    let cluster = &site.cluster;
    let rng = &site.rng;
    let proxies = Proxies::start(&site);
    let watchers = join_all((0..rng.between(1, 4)).map(|_| watchers::run_client(&proxies)));
    let work = async {
        let callers = join_all((0..rng.between(2, 4)).map(|_| callers::run_client(&proxies)));
        tokio::select! {
            biased;
            () = cluster.until(site.calm_from) => {}
            _ = join(callers, proxies.inject_faults()) => {}
        }
        proxies.heal();
        examine::check_liveness(&proxies).await;
    };
    tokio::select! {
        biased;
        () = work => {}
        _ = join(watchers, std::future::pending::<()>()) => {}
    }
    examine::check_watches_closed(&proxies).await;
    proxies.stop();
    drop(running);
    if let Some(leader) = cluster.leader() {
        examine::revoke_lost_sessions(&site, &[], leader).await;
    }
}

/// Checks what the run's proxies told their clients against the cluster's recorded history, and returns the violations.
pub(crate) fn check<H: Host>(cluster: &SimCluster<H>, history: &History) -> Vec<String> {
    let observers = lock(&cluster.proxies);
    if observers.is_empty() {
        return Vec::new();
    }
    let timeline = timeline_with_ledger(history, &cluster.ledger());
    observers.iter().flat_map(|observer| lock(observer).check(history, &timeline, logins::is_proxy)).collect()
}
