//! Pauses all members at once, and records the times in which none of them ran. No client could renew a lease then, so
//! the ledger oracle demands that leases last longer by those times.

use std::ops::Range;

use super::SimCluster;
use crate::{
    base::units::Micros,
    drivers::host::{Host, Process},
};

#[derive(Default)]
pub(super) struct Pauses {
    /// When a paused process last resumed.
    resumed_at: Micros,
    /// The times in which all members were paused or down.
    pub of_all: Vec<Range<Micros>>,
}

impl<H: Host> SimCluster<H> {
    /// Lets a member's `process` run again, if it is paused.
    pub(crate) fn resume(&self, process: Process) {
        self.lock().pauses.resumed_at = self.host.now();
        self.host.pause(process, false);
    }

    /// Pauses all running members until the time `end`.
    pub(crate) async fn pause_all_until(&self, end: Micros) {
        let begin = self.host.now();
        if end <= begin {
            return;
        }
        let processes: Vec<Process> =
            self.living().into_iter().filter_map(|member| self.process(member)).collect();
        for process in &processes {
            self.host.pause(*process, true);
        }
        self.probe.count("all members paused");
        self.until(end).await;

        // The end of another fault may have resumed a member, or started one.
        let was_resumed = self.lock().pauses.resumed_at >= begin;
        let was_started = self.record(|history| history.ups.last().is_some_and(|up| up.at.0 >= begin));
        if !was_resumed && !was_started {
            self.lock().pauses.of_all.push(begin..end);
        }
        // A member that was lost for good meanwhile may have to stay paused.
        for process in self.living().into_iter().filter_map(|member| self.process(member)) {
            if processes.contains(&process) {
                self.resume(process);
            }
        }
    }
}
