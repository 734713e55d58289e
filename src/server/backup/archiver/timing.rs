//! How much a member's clock says about when an entry was committed. Pure.
//!
//! A member applies entries late after a restart, a partition or a pause. So it makes a linearizable read each second: what it
//! applies after the read was committed after the read began.

use std::collections::VecDeque;

use crate::{
    archive::{CLOCK_RECORDS_MAX, ClockStep, SKEW_MS, UnixMillis},
    types::{Index, Instant, NodeId, Term},
};

/// The time between two reads.
pub(super) const CONFIRM_EVERY_MS: u64 = SKEW_MS / 2;

/// Both clocks of a member, read together.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub now: Instant,
    pub time: UnixMillis,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Timing {
    /// When the last successful read began. Until there is one, the member's start and no time.
    confirmed: Reading,
    /// The term in which this member led then.
    led: Option<Term>,
    last: Reading,
    member: NodeId,
    /// The last entry that was dated.
    pub applied: Index,
    /// The steps of the wall clock that the archive does not have yet.
    pub steps: VecDeque<ClockStep>,
    step_number: u64,
}

impl Timing {
    /// `steps` are those that the last process has saved.
    pub fn new(member: NodeId, start: Reading, applied: Index, steps: VecDeque<ClockStep>) -> Self {
        let confirmed = Reading { time: UnixMillis(0), ..start };
        let step_number = steps.back().map_or(0, |step| step.number);
        Self { confirmed, led: None, last: start, member, applied, steps, step_number }
    }

    /// A linearizable read has succeeded.
    pub fn confirm(&mut self, began: Reading, led: Option<Term>) {
        (self.confirmed, self.led) = (began, led);
    }

    /// Whether this member was the leader at the last read.
    pub fn has_led(&self) -> bool {
        self.led.is_some()
    }

    /// Since when the cluster may have had writes that this member does not know of. None while it keeps up.
    pub fn cut_off_since(&self, now: Instant) -> Option<Instant> {
        Some(self.confirmed.now).filter(|since| now.since(*since) > SKEW_MS)
    }

    /// Takes the next reading. Returns whether the wall clock was set since the last one.
    pub fn observe(&mut self, reading: Reading) -> bool {
        let last = std::mem::replace(&mut self.last, reading);
        let millis = reading.time.0 as i64 - (last.time.0 + reading.now.since(last.now)) as i64;
        let is_step = millis.unsigned_abs() > SKEW_MS && self.steps.len() < CLOCK_RECORDS_MAX;
        if is_step {
            self.step_number += 1;
            let Self { member, applied: after, step_number: number, .. } = *self;
            self.steps.push_back(ClockStep { member, after, number, time: reading.time, millis });
        }
        is_step
    }

    /// When entries of these terms, which are applied now, were committed at the earliest. A leader commits its own.
    pub fn earliest(&self, reading: Reading, terms: [Term; 2]) -> UnixMillis {
        if terms.map(Some) == [self.led; 2] && self.cut_off_since(reading.now).is_none() {
            return reading.time;
        }
        // The wall clock may have been set back since the read.
        UnixMillis(reading.time.0.saturating_sub(reading.now.since(self.confirmed.now)))
            .min(self.confirmed.time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_that_keeps_up_dates_its_entries_exactly() {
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
