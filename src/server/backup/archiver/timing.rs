//! How much a member's clock says about when an entry was committed. Pure.
//!
//! A member applies entries late after a restart, a partition or a pause. So it makes a linearizable read each second: what it
//! applies after the read was committed after the read began.

use std::collections::VecDeque;

use crate::{
    archive::{SKEW_MS, UnixMillis},
    types::{Instant, Revision, Term},
};

/// The time between two reads.
pub(super) const CONFIRM_EVERY_MS: u64 = SKEW_MS / 2;

/// For so long after the wall clock was set forward, its earlier reading may still be the right one.
const STEP_DOUBTED_MS: u64 = 600_000;

/// How many steps of the wall clock may wait to be recorded.
const STEPS_MAX: usize = 64;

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
    /// By how many milliseconds the wall clock was recently set forward, and when last.
    stepped: (i64, Instant),
    /// The store's revision at the start, and now.
    pub revisions: (Revision, Revision),
    /// The steps that the archive does not know yet: those revisions then, and the milliseconds.
    pub steps: VecDeque<(Revision, Revision, i64)>,
}

impl Timing {
    pub fn new(start: Reading, revision: Revision) -> Self {
        Self {
            confirmed: Reading { time: UnixMillis(0), ..start },
            led: None,
            last: start,
            revisions: (revision, revision),
            steps: VecDeque::new(),
            stepped: (0, start.now),
        }
    }

    /// A linearizable read has succeeded. `began` is from [`Self::cautious`].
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

    /// A reading without the recent steps forward.
    pub fn cautious(&mut self, reading: Reading) -> Reading {
        let last = std::mem::replace(&mut self.last, reading);
        let step = reading.time.0 as i64 - (last.time.0 + reading.now.since(last.now)) as i64;
        if step.unsigned_abs() > SKEW_MS && self.steps.len() < STEPS_MAX {
            self.steps.push_back((self.revisions.0, self.revisions.1, step));
        }
        if step.unsigned_abs() > CONFIRM_EVERY_MS {
            self.stepped = (self.stepped.0 + step, reading.now);
        } else if reading.now.since(self.stepped.1) > STEP_DOUBTED_MS {
            self.stepped.0 = 0;
        }
        // Steps forth and back cancel each other only roughly.
        let ahead = u64::try_from(self.stepped.0).ok().filter(|ahead| *ahead > CONFIRM_EVERY_MS);
        Reading { time: UnixMillis(reading.time.0.saturating_sub(ahead.unwrap_or(0))), ..reading }
    }

    /// When entries of these terms, which are applied now, were committed at the earliest. A leader commits its own.
    pub fn earliest(&mut self, reading: Reading, terms: [Term; 2]) -> UnixMillis {
        let is_prompt = terms.map(Some) == [self.led; 2] && self.cut_off_since(reading.now).is_none();
        let time = self.cautious(reading).time;
        if is_prompt { time } else { time.min(self.confirmed.time) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_that_keeps_up_dates_its_entries_exactly() {
        let at = |now, ahead: u64| Reading { now: Instant(now), time: UnixMillis(50_000 + now + ahead) };
        let mut timing = Timing::new(at(0, 0), Revision(1));
        assert_eq!(timing.earliest(at(5, 0), [Term(2); 2]).0, 0);
        timing.confirm(at(10, 0), Some(Term(3)));
        for (reading, term, earliest) in [
            (at(20, 0), 2, 50_010),
            (at(30, 0), 3, 50_030),
            (at(40, 900_000), 3, 50_040),
            (at(50, 0), 3, 50_050),
            (at(9_000, 0), 3, 50_010),
        ] {
            assert_eq!(timing.earliest(reading, [Term(term); 2]).0, earliest, "{reading:?}");
        }
        assert!(timing.steps.iter().map(|step| step.2).eq([900_000, -900_000]));
        assert_eq!(timing.cut_off_since(Instant(9_000)), Some(Instant(10)));
    }
}
