//! Audits a member's in-memory state, such as its key index, leases and users, by comparing it with a fresh load of its
//! backend. With `ScenarioOption::Audits`, this happens after each start and installed snapshot, and at random times.

use kontiki::internals;

use super::SimCluster;
use crate::{
    base::{
        fiber::atomically,
        rng::Rng,
        units::{Address, Micros},
    },
    check::Exemption,
    drivers::host::Host,
    plan::ScenarioOption,
};

/// The base of the longest pause between two audits of a member. Half of the elapsed run time is added, because
/// backends grow and faults end.
const PAUSE_MAX: Micros = 200_000;

impl<H: Host> SimCluster<H> {
    /// Compares the in-memory state of the member at `address` with its backend at random intervals, until its process
    /// exits. Does nothing without `ScenarioOption::Audits`.
    pub(super) fn keep_auditing(&self, address: Address) {
        if !self.has(ScenarioOption::Audits) {
            return;
        }
        let Some(process) = self.process(address) else { return };
        let cluster = self.clone();
        let rng = Rng::of(self.seed ^ self.host.now(), "audits");
        let audits = async move {
            loop {
                cluster.audit(address);
                cluster.host.sleep(rng.below(PAUSE_MAX + cluster.host.now() / 2)).await;
            }
        };
        self.host.spawn(process, Box::pin(audits));
    }

    /// Schedules one comparison of the member's in-memory state with its backend, for when its apply worker has
    /// finished its current job.
    pub(super) fn audit(&self, address: Address) {
        if !self.has(ScenarioOption::Audits) {
            return;
        }
        let Some(process) = self.process(address) else { return };
        let Some(handle) = self.handle(address) else { return };
        let cluster = self.clone();
        let audit = async move {
            // The audit returns an error only if the member is stopping.
            let _ = internals::audit(&handle, move |audit| {
                judge::judged!("derived/load");
                cluster.probe.count("memory audited");
                if let Some(Err(fault)) = atomically(|| cluster.copy_of_tables(address).map(audit)) {
                    cluster.fail(format!(
                        "derived/load: the backend of member {address} can't be loaded: {fault}"
                    ));
                }
            })
            .await;
            if internals::audit_node(&handle).await == Ok(false) {
                Exemption::LockedNode.count();
            }
        };
        self.host.spawn(process, Box::pin(audit));
    }
}
