//! Injects a single power loss at a chosen disk operation of a restarted member. `run/power_losses.rs` repeats a run
//! with each operation in turn.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};

use super::{End, SimCluster, aftershocks::Armed};
use crate::{
    base::units::{Address, Micros},
    cluster::probe::Event,
    drivers::host::{Host, Process},
};

/// The restart and disk operation at which a run injects its one power loss, and whether the run got that far. All
/// simulated clusters of the run share it.
#[derive(Debug, Default)]
pub(crate) struct PlannedLoss {
    /// The index of the restart that gets the power loss, among all restarts in the run, counted from 0.
    pub restart: u32,
    /// The index of the restarted process's disk operation during which the power is lost, counted from 0.
    pub operation: u64,
    restarts: AtomicU32,
    pub(super) has_struck: AtomicBool,
}

impl PlannedLoss {
    pub fn new(restart: u32, operation: u64) -> Arc<Self> {
        Arc::new(Self { restart, operation, ..Self::default() })
    }

    /// Returns whether the run reached the restart for which the power loss is planned.
    pub fn was_armed(&self) -> bool {
        self.restarts.load(Relaxed) > self.restart
    }

    /// Returns whether the restarted process reached the planned disk operation, and so lost power.
    pub fn has_struck(&self) -> bool {
        self.has_struck.load(Relaxed)
    }
}

impl<H: Host> SimCluster<H> {
    /// Counts a member's restart. If it is the one that `loss` names, schedules the power loss on its disk, which is
    /// cancelled at the time `until`.
    pub(super) fn arm_planned_loss(&self, address: Address, loss: &Arc<PlannedLoss>, until: Micros) {
        let armed = self.slot(address, |slot| {
            let is_restart = self.host.now() < until && (slot.id.is_some() || slot.existing || slot.forced);
            if !is_restart {
                return None;
            }
            let restart = loss.restarts.fetch_add(1, Relaxed);
            if restart != loss.restart {
                return None;
            }
            let operation = slot.disk.operations() + loss.operation;
            slot.disk.crash_at(operation);
            slot.armed = Some(Armed { operation, planned: Some(loss.clone()) });
            slot.process
        });
        let Some(process) = armed.flatten() else { return };

        let cluster = self.clone();
        let strike = async move {
            tokio::select! {
                biased;
                () = cluster.until(until) => {}
                () = cluster.wait_until_struck(address, process) => {}
            }
            if cluster.process(address) != Some(process) {
                return;
            }
            if cluster.is_struck(address) {
                cluster
                    .probe
                    .event(|| Event::Fault { member: address, text: "the planned power loss".into() });
                cluster.crash(address, End::Power);
                cluster.start(address);
            } else {
                cluster.slot(address, |slot| {
                    if let Some(armed) = slot.armed.take() {
                        armed.disarm(&slot.disk);
                    }
                });
            }
        };
        self.host.spawn(Process::SIMULATOR, Box::pin(strike));
    }
}
