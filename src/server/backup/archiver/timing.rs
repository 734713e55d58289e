//! Bounds the wall-clock time at which an entry was committed, and detects steps of the member's wall clock. The
//! archiver stores these times in deltas, for restores to a point in time. This module does no I/O.
//!
//! A member applies entries late after a restart, a partition or a pause. So it makes a linearizable read each second:
//! any entry that it applies after the read was committed after the read began.

use std::collections::VecDeque;

use crate::{
    archive::{CLOCK_RECORDS_MAX, ClockStep, SKEW_MS, UnixMillis},
    types::{Index, Instant, NodeId, Term},
};

/// The interval, in milliseconds, between the linearizable reads with which the archiver confirms that the member keeps
/// up with its cluster.
pub(super) const CONFIRM_EVERY_MS: u64 = SKEW_MS / 2;

/// A simultaneous reading of a member's monotonic clock (`now`) and its wall clock (`time`).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub now: Instant,
    pub time: UnixMillis,
}

/// Bounds when applied entries were committed, using periodic linearizable reads, and detects steps of the member's
/// wall clock.
#[derive(Debug)]
pub(super) struct Timing {
    /// The clock reading at the start of the last successful linearizable read. Before the first such read, it holds
    /// the instant of the member's start and a wall-clock time of 0.
    confirmed: Reading,
    /// The term in which this member was the leader during the last successful linearizable read, or `None` if it was
    /// not the leader.
    led_term: Option<Term>,
    last: Reading,
    member: NodeId,
    /// The index of the last applied entry that was given a timestamp.
    pub applied: Index,
    /// The steps of the wall clock that have not been recorded in the archive yet, the oldest first.
    pub steps: VecDeque<ClockStep>,
    step_number: u64,
}

impl Timing {
    /// Creates the timing state of a member that starts at the reading `start`, having applied up to `applied`. `steps`
    /// are the clock steps that were saved before the restart.
    pub fn new(member: NodeId, start: Reading, applied: Index, steps: VecDeque<ClockStep>) -> Self {
        let confirmed = Reading { time: UnixMillis(0), ..start };
        let step_number = steps.back().map_or(0, |step| step.number);
        Self { confirmed, led_term: None, last: start, member, applied, steps, step_number }
    }

    /// Records that a linearizable read, started at `began`, has succeeded. `led` is the term if this member was the
    /// leader during the read.
    pub fn confirm(&mut self, began: Reading, led: Option<Term>) {
        self.confirmed = began;
        self.led_term = led;
    }

    /// Returns whether this member was the leader during the last successful linearizable read.
    pub fn has_led(&self) -> bool {
        self.led_term.is_some()
    }

    /// Returns the instant since which the cluster may have committed writes that this member does not know of. Returns
    /// `None` if a linearizable read that began within the last `SKEW_MS` has succeeded.
    pub fn cut_off_since(&self, now: Instant) -> Option<Instant> {
        let confirmed_at = self.confirmed.now;
        if now.since(confirmed_at) > SKEW_MS { Some(confirmed_at) } else { None }
    }

    /// Records the next clock reading. Returns `true`, and queues a clock step for the archive, if the wall clock was
    /// set since the previous reading.
    pub fn observe(&mut self, reading: Reading) -> bool {
        let last = std::mem::replace(&mut self.last, reading);
        let expected_time = last.time.0 + reading.now.since(last.now);
        let millis = reading.time.0 as i64 - expected_time as i64;
        let is_step = millis.unsigned_abs() > SKEW_MS && self.steps.len() < CLOCK_RECORDS_MAX;
        if is_step {
            self.step_number += 1;
            self.steps.push_back(ClockStep {
                member: self.member,
                after: self.applied,
                number: self.step_number,
                time: reading.time,
                millis,
            });
        }
        is_step
    }

    /// Returns the earliest time at which a batch of entries that is applied at `reading` may have been committed.
    /// `terms` are those of its first and last entry. For a current leader's own entries this is the time of `reading`,
    /// because the leader commits them itself.
    pub fn earliest(&self, reading: Reading, terms: [Term; 2]) -> UnixMillis {
        let are_own_entries = terms.iter().all(|term| self.led_term == Some(*term));
        if are_own_entries && self.cut_off_since(reading.now).is_none() {
            return reading.time;
        }
        // The wall clock may have been set back since the read.
        let elapsed_ms = reading.now.since(self.confirmed.now);
        let confirmed_by_current_clock = UnixMillis(reading.time.0.saturating_sub(elapsed_ms));
        confirmed_by_current_clock.min(self.confirmed.time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_up_to_date_leader_has_exact_commit_times() {
        let at = |now, ahead: u64| Reading { now: Instant(now), time: UnixMillis(50_000 + now + ahead) };
        let mut timing = Timing::new(NodeId(1), at(0, 0), Index(1), VecDeque::new());
        assert_eq!(timing.earliest(at(5, 0), [Term(2); 2]).0, 0);
        timing.confirm(at(10, 0), Some(Term(3)));
        for (reading, term, earliest) in [
            (at(20, 0), 2, 50_010),
            (at(30, 0), 3, 50_030),
            (at(40, 900_000), 3, 950_040),
            (at(50, 0), 3, 50_050),
            (at(9_000, 0), 3, 50_010),
        ] {
            timing.observe(reading);
            assert_eq!(timing.earliest(reading, [Term(term); 2]).0, earliest, "{reading:?}");
        }
        assert!(timing.steps.iter().map(|step| step.millis).eq([900_000, -900_000]));
        assert_eq!(timing.cut_off_since(Instant(9_000)), Some(Instant(10)));
    }
}
