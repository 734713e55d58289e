//! Decides when to refresh the backup at `member/snap/db`, so that its disk writes, CPU time and space stay within
//! fixed budgets. The refresher uses this policy unless `--snap-db-interval` is given.

use std::time::Duration;

use crate::storage::snapshot_body::FREE_BYTES_MIN;

const MIB: u64 = 1 << 20;

/// The average rate, in bytes per second, at which refreshes of `member/snap/db` may write to the disk.
const BYTES_PER_SECOND: u64 = 256 << 10;

/// Limits the refreshes of `member/snap/db` to `1 / CPU_PARTS` of one core's time.
const CPU_PARTS: u32 = 100;

/// The longest wait that [`BYTES_PER_SECOND`] may impose while there is no backup at all, for each GiB (rounded up) of
/// the store. The CPU time of a first backup is not known beforehand, and this wait keeps it near the limit of
/// [`CPU_PARTS`].
const PLACEHOLDER_WAIT_MAX: Duration = Duration::from_secs(600);

/// The largest store, in bytes, for which a clean stop writes a final backup to `member/snap/db`.
const SMALL_BYTES: u64 = 256 * MIB;

/// The inputs to the decision whether to refresh, keep or discard the backup at `member/snap/db`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PaceInputs {
    pub store_bytes: u64,
    /// The size of the existing backup in bytes, or `None` if `member/snap/db` is not a backup of this member.
    pub backup_bytes: Option<u64>,
    pub free_bytes: u64,
    /// The time since the last backup was begun.
    pub age: Duration,
    /// The CPU time that the last backup took.
    pub cpu: Duration,
    /// Whether the existing backup contains everything that the member has applied.
    pub is_current: bool,
    /// Whether the member is stopping, so that this is the last chance to write a backup.
    pub is_last: bool,
}

/// The action to take on the file `member/snap/db`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Keep,
    Write,
    /// Replace the file with the placeholder until a backup is due. This applies if the file has none of the store's
    /// data or less than half, or lacks any of it at a stop.
    Discard,
    /// Replace the file with the placeholder until the disk has more free space.
    FreeSpace,
}

impl PaceInputs {
    pub fn step(&self) -> Step {
        let mut wait = Duration::from_millis(self.bytes() * 1000 / BYTES_PER_SECOND);
        if self.backup_bytes.is_none() {
            wait = wait.min(PLACEHOLDER_WAIT_MAX * self.store_bytes.div_ceil(1024 * MIB) as u32);
        }
        let is_due = !self.is_current
            && if self.is_last {
                self.store_bytes <= SMALL_BYTES
            } else {
                self.age >= wait.max(self.cpu * CPU_PARTS)
            };
        if self.free_bytes < if is_due { self.needed_bytes() } else { self.reserve_bytes() } {
            Step::FreeSpace
        } else if is_due {
            Step::Write
        } else if self.is_current
            || !self.is_last && self.backup_bytes.is_some_and(|bytes| self.store_bytes <= 2 * bytes + MIB)
        {
            Step::Keep
        } else {
            Step::Discard
        }
    }

    /// Returns the disk space, in bytes, that a backup must leave free: for the WAL, for a defragmentation and a
    /// received snapshot, and up to 1 GiB for the continuous backup. That last part is smaller for a tiny store, whose
    /// backup makes no difference to it.
    pub fn reserve_bytes(&self) -> u64 {
        FREE_BYTES_MIN + 2 * self.store_bytes + (64 * self.store_bytes).min(1024 * MIB)
    }

    /// Returns the free disk space, in bytes, that is required to begin a backup. Half-empty pages can make the file
    /// twice as large as the store.
    pub fn needed_bytes(&self) -> u64 {
        self.reserve_bytes() + 2 * self.store_bytes
    }

    /// Returns the estimated bytes that a backup writes: the size of the store or of the last backup, whichever is
    /// larger.
    fn bytes(&self) -> u64 {
        self.store_bytes.max(self.backup_bytes.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_paced_by_its_cost_and_discarded_if_space_is_low() {
        let seconds = Duration::from_secs;
        let due = PaceInputs {
            store_bytes: 1024 * MIB,
            backup_bytes: Some(1024 * MIB),
            free_bytes: 6000 * MIB,
            age: seconds(4096),
            ..PaceInputs::default()
        };
        let early = PaceInputs { age: seconds(4095), ..due };
        let large =
            PaceInputs { store_bytes: 8192 * MIB, backup_bytes: None, free_bytes: 40_000 * MIB, ..due };
        let tiny = PaceInputs {
            store_bytes: 9000,
            backup_bytes: Some(30_000),
            free_bytes: 130 * MIB,
            age: seconds(1),
            ..due
        };
        for (facts, step) in [
            (due, Step::Write),
            (early, Step::Keep),
            (tiny, Step::Write),
            (PaceInputs { is_current: true, ..due }, Step::Keep),
            (PaceInputs { cpu: seconds(41), ..due }, Step::Keep),
            (PaceInputs { is_last: true, ..due }, Step::Discard),
            (PaceInputs { is_last: true, is_current: true, ..due }, Step::Keep),
            (PaceInputs { is_last: true, cpu: seconds(1), ..tiny }, Step::Write),
            (PaceInputs { backup_bytes: Some(500 * MIB), ..early }, Step::Discard),
            (PaceInputs { backup_bytes: None, age: seconds(599), ..due }, Step::Discard),
            (PaceInputs { backup_bytes: None, age: seconds(600), ..due }, Step::Write),
            (PaceInputs { age: seconds(4799), ..large }, Step::Discard),
            (PaceInputs { age: seconds(4800), ..large }, Step::Write),
            (PaceInputs { free_bytes: 4000 * MIB, ..early }, Step::Keep),
            (PaceInputs { free_bytes: 4000 * MIB, ..due }, Step::FreeSpace),
            (PaceInputs { free_bytes: 3000 * MIB, is_current: true, ..due }, Step::FreeSpace),
        ] {
            assert_eq!(facts.step(), step, "{facts:?}");
        }
    }
}
