//! The record of a member's past self-repairs, stored in `member/repairs.json`. It limits how often the member repairs
//! itself, and supplies the repair metrics.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    error::Fault,
    runtime::IntegrityOptions,
    storage::{Disk, OpenMode, Paths, StagedFile, read_all},
};

const NAME: &str = "repairs.json";

/// The persistent record of a member's past self-repairs, used for rate limiting and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// The number of repairs that fetched a snapshot from another member.
    pub repairs: u64,
    /// The times of the most recent snapshot repairs, in Unix seconds, newest first.
    pub times: Vec<u64>,
    /// The log index of the snapshot that the last repair installed. The member's data before that index may have been
    /// wrong.
    pub index: u64,
    /// Whether the member may disarm a CORRUPT alarm that names it, once its data match the majority's.
    pub owns_alarm: bool,
    /// The number of times since its last repair that the member has stopped for a repair and obtained no snapshot.
    pub failures: u32,
    /// The number of WAL repairs that needed only a backend checkpoint. `checkpoint_time` is the Unix time of the last
    /// such repair.
    pub checkpoints: u64,
    pub checkpoint_time: u64,
}

impl Ledger {
    /// Reads `member/repairs.json`. Returns an empty ledger if the file can't be read, since safety does not depend on
    /// it.
    pub fn read(disk: &impl Disk, paths: &Paths) -> Self {
        let bytes = disk.open(&paths.member.join(NAME), OpenMode::Read).and_then(|file| read_all(&file));
        serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
    }

    pub fn write(&self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        let json = serde_json::to_vec(self).expect("failed to encode the ledger as JSON");
        StagedFile::replace(disk, &paths.member, NAME, &json)
            .map_err(|error| Fault::io(format!("write {}", paths.member.join(NAME).display()), error))
    }

    /// Returns the total number of repairs, whether by snapshot or by checkpoint.
    pub fn count(&self) -> u64 {
        self.repairs.saturating_add(self.checkpoints)
    }

    /// Returns the Unix time of the last repair, whether by snapshot or by checkpoint, or 0 if there was none.
    pub fn last_time(&self) -> u64 {
        let snapshot_time = self.times.first().copied().unwrap_or(0);
        snapshot_time.max(self.checkpoint_time)
    }

    /// Counts and logs a WAL repair that needed only a backend checkpoint. `now` is in Unix seconds.
    pub(super) fn note_checkpoint(&mut self, now: u64) {
        self.checkpoints = self.checkpoints.saturating_add(1);
        self.checkpoint_time = now;
        tracing::warn!(
            "repaired the WAL with a checkpoint; the old segments are kept as *.wal.broken, and can be deleted"
        );
    }

    /// Returns how long a damaged member keeps serving after a start before it stops for another repair attempt. The
    /// pause doubles with each failed attempt, up to `window`.
    pub(super) fn pause(&self, window: Duration) -> Duration {
        if self.failures == 0 {
            return Duration::ZERO;
        }
        let doublings = (self.failures - 1).min(6);
        (window / 60).saturating_mul(1 << doublings).min(window)
    }

    pub(super) fn with_repair(self, now: u64) -> Self {
        let times = [now].iter().chain(&self.times).copied().take(IntegrityOptions::REPAIRS_MAX).collect();
        Self { repairs: self.repairs.saturating_add(1), times, owns_alarm: true, failures: 0, ..self }
    }

    /// Returns how long the next repair must wait, so that at most `REPAIRS_MAX` repairs fall within `window`. Repair
    /// times after `now` are ignored, because the clock may have been set back by years.
    pub(super) fn wait(&self, now: u64, window: Duration) -> Duration {
        match self.times.get(IntegrityOptions::REPAIRS_MAX - 1) {
            Some(&oldest) if oldest <= now => window.saturating_sub(Duration::from_secs(now - oldest)),
            Some(_) | None => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fourth_repair_in_a_window_waits() {
        let hour = Duration::from_secs(3600);
        let two = Ledger::default().with_repair(1_000).with_repair(1_100);
        assert_eq!(two.wait(1_101, hour), Duration::ZERO);
        let three = two.with_repair(1_200);
        assert_eq!([1_600, 4_600].map(|now| three.wait(now, hour).as_secs()), [3_000, 0]);
        assert_eq!(three.with_repair(4_600).wait(4_601, hour).as_secs(), 99);
    }

    #[test]
    fn clock_set_back_neither_blocks_repairs_nor_lifts_their_rate_limit() {
        let hour = Duration::from_secs(3600);
        let before = [90_000; 3].into_iter().fold(Ledger::default(), Ledger::with_repair);
        assert_eq!(before.wait(5, hour), Duration::ZERO);
        assert_eq!([5; 3].into_iter().fold(before, Ledger::with_repair).wait(5, hour), hour);
    }

    #[test]
    fn each_failed_repair_doubles_the_pause() {
        let pause =
            |failures| Ledger { failures, ..Ledger::default() }.pause(Duration::from_secs(3600)).as_secs();
        assert_eq!([0, 1, 2, 3, 7, u32::MAX].map(pause), [0, 60, 120, 240, 3600, 3600]);
    }
}
