//! What the tasks of a run need to know of its phases: when the faults end, and whether the run may end, too.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use tokio::sync::Semaphore;

use super::SimCluster;
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    drivers::host::{Host, Process},
};

/// How long after the faults the cluster has to do what it still owes a client. It is shorter than the liveness phase.
const OWED_WITHIN: Micros = 29_000_000;

/// The state of a run's phases. Clones share it.
#[derive(Clone)]
pub(super) struct Phases {
    faults_end: Arc<OnceLock<Micros>>,
    /// The number of tasks in [`SimCluster::eventually`].
    obligations: Arc<AtomicU32>,
    /// Tells permanently stalled clients to close their streams: the semaphore has no permits, and gets closed.
    leaving: Arc<Semaphore>,
}

impl Default for Phases {
    fn default() -> Self {
        Self { faults_end: Arc::default(), obligations: Arc::default(), leaving: Arc::new(Semaphore::new(0)) }
    }
}

impl<H: Host> SimCluster<H> {
    /// Begins the fault phase, which lasts until the time `end`.
    pub(crate) fn begin_fault_phase(&self, end: Micros) {
        self.phases.faults_end.get_or_init(|| end);
    }

    /// Returns the time that is left of the fault phase, or 0 if the run is not in that phase.
    pub(crate) fn fault_phase_left(&self) -> Micros {
        self.phases.faults_end.get().map_or(0, |end| end.saturating_sub(self.host.now()))
    }

    /// Awaits `event`, which the cluster must bring about once the faults have ended. Returns `None` if it does not do
    /// so in time. Meanwhile the run does not end early.
    pub(crate) async fn eventually<T>(&self, event: impl Future<Output = T>) -> Option<T> {
        let deadline = self.phases.faults_end.get().copied().unwrap_or_default() + OWED_WITHIN;
        self.phases.obligations.fetch_add(1, Relaxed);
        let outcome = tokio::select! {
            biased;
            outcome = event => Some(outcome),
            () = self.until(deadline) => None,
        };
        self.phases.obligations.fetch_sub(1, Relaxed);
        outcome
    }

    /// Returns whether `process` still runs as a member that is expected to serve. No other owes a client anything.
    pub(crate) fn is_in_service(&self, member: Address, process: Process) -> bool {
        let has_ended = self.process(member) != Some(process) || !self.living().contains(&member);
        !Exemption::EndedProcess.applies(has_ended)
    }

    /// Returns whether a task still waits in [`Self::eventually`].
    pub(crate) fn has_pending_expectation(&self) -> bool {
        self.phases.obligations.load(Relaxed) > 0
    }

    /// Tells the permanently stalled clients to close their streams, so that members can release those streams'
    /// resources.
    pub(crate) fn let_clients_leave(&self) {
        self.phases.leaving.close();
    }

    pub(crate) fn have_clients_left(&self) -> bool {
        self.phases.leaving.is_closed()
    }

    /// Waits until [`Self::let_clients_leave`] tells the permanently stalled clients to close their streams.
    pub(crate) async fn wait_until_clients_leave(&self) {
        drop(self.phases.leaving.acquire().await);
    }
}
