//! One power loss at a given disk operation of a restarted member. `run/power_losses.rs` tries each operation in turn.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};

use super::{End, World, aftershocks::Armed};
use crate::{
    base::units::{Address, Micros},
    cluster::probe::Event,
    drivers::host::{Host, Process},
};

/// Where the power is lost, and whether the run has come that far. The worlds of one run share it.
#[derive(Debug, Default)]
pub(crate) struct PlannedLoss {
    /// Which of the run's restarts is hit, counted from 0.
    pub restart: u32,
    /// In which disk operation of that process, counted from 0.
    pub operation: u64,
    restarts: AtomicU32,
    pub(super) has_struck: AtomicBool,
}

impl PlannedLoss {
    pub fn new(restart: u32, operation: u64) -> Arc<Self> {
        Arc::new(Self { restart, operation, ..Self::default() })
    }

    /// Whether the run had the restart.
    pub fn was_armed(&self) -> bool {
        self.restarts.load(Relaxed) > self.restart
    }

    /// Whether the restarted process came to the operation.
    pub fn has_struck(&self) -> bool {
        self.has_struck.load(Relaxed)
    }
}

impl<H: Host> World<H> {
    /// A member's process has just been started. If it is the planned one, its disk will lose power, unless the faults end first.
    pub(super) fn arm_planned_loss(&self, address: Address, loss: &Arc<PlannedLoss>, until: Micros) {
        let armed = self.slot(address, |slot| {
            let is_restart = self.host.now() < until && (slot.id.is_some() || slot.existing || slot.forced);
            (is_restart && loss.restarts.fetch_add(1, Relaxed) == loss.restart).then_some(())?;
            let operation = slot.disk.operations() + loss.operation;
            slot.disk.crash_at(operation);
            slot.armed = Some(Armed { operation, planned: Some(loss.clone()) });
            slot.process
        });
        let Some(process) = armed.flatten() else { return };
        let world = self.clone();
        let strike = async move {
            tokio::select! {
                biased;
                () = world.until(until) => {}
                () = world.wait_until_struck(address, process) => {}
            }
            if world.process(address) != Some(process) {
                return;
            }
            if world.is_struck(address) {
                world.probe.event(|| Event::Fault { member: address, text: "the planned power loss".into() });
                world.crash(address, End::Power);
                world.start(address);
            } else {
                world.slot(address, |slot| slot.armed.take().map(|armed| armed.disarm(&slot.disk)));
            }
        };
        self.host.spawn(Process::WORLD, Box::pin(strike));
    }
}
