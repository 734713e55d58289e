//! Decides when the scrubber's next pass is due.
//!
//! With `--corrupt-check-time`, passes follow each other at that interval. Otherwise their reads follow what clients
//! write: a pass is due once the WAL has grown by as much as the last pass has read. Data also rot without writes, so a
//! pass is due after a day in any case.

use std::time::Duration;

use crate::{
    knob::Knob,
    types::{Index, Instant},
};

/// The minimum pause between passes, in milliseconds, if `--corrupt-check-time` is not set. The pause is also at least
/// `PAUSE_FACTOR` times the duration of the last pass.
const PAUSE_MIN_MS: Knob<u64> = Knob::new("scrubber.pause_min_ms", 60_000, 2_000..=20_000);
const PAUSE_FACTOR: u64 = 19;

/// The longest pause between passes on a quiet member, in milliseconds.
pub(crate) const QUIET_PAUSE_MS: Knob<u64> =
    Knob::new("scrubber.quiet_pause_ms", 24 * 3_600_000, 2_000..=20_000);

/// The fewest bytes of WAL records that make a pass due before [`QUIET_PAUSE_MS`] is over.
const LOGGED_BYTES_MIN: u64 = 64 << 20;

/// The initial pause, in milliseconds, after a consistency check that ended without agreement. It doubles with each
/// retry, up to the minimum pause.
pub(super) const RETRY_MS: u64 = 2_000;

/// The delay, in milliseconds, between the start of a member that has data and its first pass.
const FIRST_PASS_MS: u64 = 500;

/// The state of the member that decides whether a pass is due.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    pub now: Instant,
    /// The bytes that the member has appended to its WAL since it started.
    pub logged_bytes: u64,
    /// The applied index at which the backend was opened, or was replaced by a snapshot.
    pub opened_at: Index,
    pub is_leader: bool,
    /// Whether the member is damaged, or a CORRUPT alarm names it. Only a pass can end that.
    pub is_suspect: bool,
}

/// How a pass has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// All data were read and are intact. A majority has the same data, or no peer can compare them.
    Clean,
    /// Some data are damaged, or could not be read.
    Unread,
    /// No majority has confirmed the data.
    Unconfirmed,
}

/// The conditions for the scrubber's next pass.
#[derive(Debug)]
pub(super) struct Schedule {
    /// The value of `--corrupt-check-time`, or zero if it is not set.
    interval: Duration,
    /// When the last pass ended, or when the member started if there was none.
    pub pass_ended_at: Instant,
    /// The time after `pass_ended_at` before which no pass is due.
    pub pause_ms: u64,
    /// What has to happen, besides the pause, before a pass is due. `None` if the pause suffices.
    quiet: Option<Quiet>,
    /// The number of consecutive passes that no majority has confirmed.
    retries: u32,
}

/// The limits within which a member counts as quiet, and needs no pass.
#[derive(Debug)]
struct Quiet {
    pause_ms: u64,
    logged_bytes: u64,
    opened_at: Index,
}

impl Schedule {
    /// Returns the schedule of a member that has just started. One with data reads them at once, so restarts never
    /// postpone the daily pass. One that `is_new` has nothing to read yet.
    pub fn new(interval: Duration, start: Activity, is_new: bool) -> Self {
        let mut schedule =
            Self { interval, pass_ended_at: start.now, pause_ms: FIRST_PASS_MS, quiet: None, retries: 0 };
        if is_new {
            schedule.note_pass(start, start.now, 0, 0, Outcome::Clean);
            // The alerts expect a first pass within two hours of a start.
            if let Some(quiet) = &mut schedule.quiet {
                quiet.pause_ms /= 24;
            }
        }
        schedule
    }

    /// Schedules the pass after one that has ended at `ended`. `before` is the member's state at the beginning of that
    /// pass, which has read `read_bytes` in `took_ms`.
    pub fn note_pass(
        &mut self,
        before: Activity,
        ended: Instant,
        took_ms: u64,
        read_bytes: u64,
        outcome: Outcome,
    ) {
        self.pass_ended_at = ended;
        self.pause_ms = match self.interval {
            Duration::ZERO => PAUSE_MIN_MS.get().max(PAUSE_FACTOR * took_ms),
            interval => (interval.as_millis() as u64).max(100),
        };
        if outcome == Outcome::Unconfirmed {
            let backoff_ms = RETRY_MS << self.retries.min(16);
            self.pause_ms = self.pause_ms.min(backoff_ms.max(took_ms));
            self.retries += 1;
        } else {
            self.retries = 0;
        }
        self.quiet = None;
        if outcome == Outcome::Clean && self.interval.is_zero() {
            self.quiet = Some(Quiet {
                pause_ms: QUIET_PAUSE_MS.get(),
                logged_bytes: before.logged_bytes + read_bytes.max(LOGGED_BYTES_MIN),
                opened_at: before.opened_at,
            });
        }
    }

    pub fn is_due(&self, activity: Activity) -> bool {
        let paused_ms = activity.now.since(self.pass_ended_at);
        if paused_ms < self.pause_ms {
            return false;
        }
        let Some(quiet) = &self.quiet else { return true };
        // All members end a check at about the same time. The leader goes first, so that its one entry serves all.
        let lead_ms = if activity.is_leader { quiet.pause_ms / 100 } else { 0 };
        paused_ms + lead_ms >= quiet.pause_ms
            || activity.logged_bytes >= quiet.logged_bytes
            || activity.opened_at != quiet.opened_at
            || activity.is_suspect
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;
    const MIB: u64 = 1 << 20;

    fn at(millis: u64) -> Activity {
        Activity { now: Instant(millis), ..Activity::default() }
    }

    /// Returns the schedule after a pass that has read `read_bytes` and ended at the time 0.
    fn after_pass(interval: Duration, read_bytes: u64, outcome: Outcome) -> Schedule {
        let mut schedule = Schedule::new(interval, at(0), false);
        schedule.note_pass(at(0), Instant(0), 10, read_bytes, outcome);
        schedule
    }

    #[test]
    fn idle_member_reads_its_data_at_each_start_and_once_a_day() {
        assert!(Schedule::new(Duration::ZERO, at(0), false).is_due(at(FIRST_PASS_MS)));
        let schedule = after_pass(Duration::ZERO, 6 * MIB, Outcome::Clean);
        let shortly_before = at(24 * HOUR - MINUTE);
        assert!(!schedule.is_due(shortly_before));
        assert!(schedule.is_due(Activity { is_leader: true, ..shortly_before }));
        assert!(schedule.is_due(at(24 * HOUR)));
    }

    #[test]
    fn new_member_reads_its_data_after_an_hour() {
        let schedule = Schedule::new(Duration::ZERO, at(0), true);
        assert!(!schedule.is_due(Activity { logged_bytes: 10 * MIB, ..at(HOUR - 1) }));
        assert!(schedule.is_due(at(HOUR)));
    }

    #[test]
    fn pass_is_due_once_clients_have_written_as_much_as_it_reads() {
        for (read_bytes, due_bytes) in [(6 * MIB, 64 * MIB), (500 * MIB, 500 * MIB)] {
            let schedule = after_pass(Duration::ZERO, read_bytes, Outcome::Clean);
            assert!(!schedule.is_due(Activity { logged_bytes: due_bytes - 1, ..at(HOUR) }));
            assert!(!schedule.is_due(Activity { logged_bytes: due_bytes, ..at(MINUTE - 1) }));
            assert!(schedule.is_due(Activity { logged_bytes: due_bytes, ..at(MINUTE) }));
        }
    }

    #[test]
    fn doubtful_or_new_data_do_not_wait_for_writes() {
        assert!(after_pass(Duration::ZERO, MIB, Outcome::Unconfirmed).is_due(at(RETRY_MS)));
        assert!(after_pass(Duration::ZERO, MIB, Outcome::Unread).is_due(at(MINUTE)));
        let schedule = after_pass(Duration::ZERO, MIB, Outcome::Clean);
        assert!(schedule.is_due(Activity { is_suspect: true, ..at(MINUTE) }));
        assert!(schedule.is_due(Activity { opened_at: Index(7), ..at(MINUTE) }));
    }

    #[test]
    fn given_interval_holds_whatever_clients_write() {
        for interval_ms in [1_000, 48 * HOUR] {
            let schedule = after_pass(Duration::from_millis(interval_ms), MIB, Outcome::Clean);
            assert!(!schedule.is_due(Activity { logged_bytes: 1024 * MIB, ..at(interval_ms - 1) }));
            assert!(schedule.is_due(at(interval_ms)));
        }
    }
}
