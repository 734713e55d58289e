//! The interface between a run and its clients. `run/workloads.rs` lists the workloads, and `docs/simulator.md` adds one.

use super::client::Passwords;
use crate::{base::units::Micros, cluster::world::World, drivers::host::Host, plan::Plan};

/// What a workload is told of its run.
pub(crate) struct Setup<'a, H: Host> {
    pub world: &'a World<H>,
    pub plan: &'a Plan,
    /// The users' passwords, which all workloads share.
    pub passwords: Passwords,
    /// When the grace period after the faults ends. From then on, each call has to succeed.
    pub settled_at: Micros,
    /// When the run ends at the earliest, unless it ends early.
    pub ends_at: Micros,
}

/// A group of clients with one purpose. The oracles judge each call that goes through a [`Client`](super::client::Client).
pub(crate) trait Workload<H: Host>: Sized + Send + 'static {
    /// Spawns the clients' tasks, before the members have started to serve. None if the run does not have this workload.
    fn start(setup: &Setup<'_, H>) -> Option<Self>;

    /// Judges what only this workload knows, and reports violations with [`World::fail`]. The faults have ended, but members
    /// may still be recovering.
    fn check(self) -> impl Future<Output = ()> + Send + 'static {
        async {}
    }
}
