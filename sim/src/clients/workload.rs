//! The `Workload` trait, through which a run starts its groups of clients and collects their checks. `run/workloads.rs`
//! lists all workloads, and the tutorial in `docs/simulator.md` shows how to add one.

use std::sync::Arc;

use super::{client::Passwords, quotas::Quotas, worker::Shared};
use crate::{base::units::Micros, cluster::simulated::SimCluster, drivers::host::Host, plan::Plan};

/// The parameters of a run that each [`Workload`] receives when it starts.
pub(crate) struct Setup<'a, H: Host> {
    pub cluster: &'a SimCluster<H>,
    pub plan: &'a Plan,
    /// The registry of the users' passwords, which all workloads share.
    pub passwords: Passwords,
    /// The leases and old requests that the clients of the plan and of the prologue share.
    pub shared: Arc<Shared>,
    /// The record of the quotas, if the run's prologue or workload changes any.
    pub quotas: Option<Arc<Quotas<H>>>,
    /// The end of the grace period after the faults. From then on, each call has to succeed.
    pub settled_at: Micros,
    /// The earliest time at which the run ends, unless it has `ScenarioOption::EarlyEnd`.
    pub ends_at: Micros,
}

/// A group of simulated clients with one purpose. The oracles check each call that goes through a
/// [`Client`](super::client::Client).
pub(crate) trait Workload<H: Host>: Sized + Send + 'static {
    /// Spawns the workload's client tasks, before the members have started to serve. Returns `None` if this run does
    /// not use the workload.
    fn start(setup: &Setup<'_, H>) -> Option<Self>;

    /// Runs the workload's own checks, and reports violations with [`SimCluster::fail`]. It is called after the faults
    /// have ended, but members may still be recovering.
    fn check(self) -> impl Future<Output = ()> + Send + 'static {
        async {}
    }
}
