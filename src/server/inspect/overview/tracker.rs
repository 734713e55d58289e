//! Follows the problem list over time, and decides when a problem has begun or ended for the log and the gauge. It does
//! no I/O.
//!
//! An election or the restart of a member is a problem for a few seconds, and nobody needs to be told. So a problem
//! begins only when several evaluations have found it. One evaluation that lacks it changes nothing, because the report
//! of a troubled member is often missing.

use std::collections::BTreeMap;

use super::problems::{Finding, Kind};

/// How many evaluations must find a problem before it begins.
const FOUND_MIN: u32 = 3;

/// The same for the absence of a member that was stopped on request, which usually starts again.
const PLANNED_FOUND_MIN: u32 = 9;

/// How many evaluations in a row must lack a problem before it ends, or is forgotten.
const MISSED_MIN: u32 = 2;

#[derive(Debug)]
pub(super) enum Change {
    Began(Finding),
    Ended(Finding),
}

#[derive(Debug)]
struct Tracked {
    /// The problem as it was last found.
    finding: Finding,
    times_found: u32,
    times_missed: u32,
    has_begun: bool,
}

/// The problems that have begun or are about to, by their kind and subject.
#[derive(Debug, Default)]
pub(super) struct Tracker(BTreeMap<(Kind, String), Tracked>);

impl Tracker {
    /// Takes the result of the next evaluation, and returns what has changed. Problems begin in the order of
    /// `findings`.
    pub fn update(&mut self, findings: Vec<Finding>) -> Vec<Change> {
        let mut changes = Vec::new();
        for tracked in self.0.values_mut() {
            tracked.times_missed += 1;
        }
        for finding in findings {
            let key = (finding.kind, finding.subject.clone());
            let previous = self.0.get(&key);
            let times_found = previous.map_or(0, |tracked| tracked.times_found) + 1;
            let had_begun = previous.is_some_and(|tracked| tracked.has_begun);
            let found_min = if finding.is_planned { PLANNED_FOUND_MIN } else { FOUND_MIN };
            let has_begun = had_begun || times_found >= found_min;
            if has_begun && !had_begun {
                changes.push(Change::Began(finding.clone()));
            }
            self.0.insert(key, Tracked { finding, times_found, times_missed: 0, has_begun });
        }
        self.0.retain(|_, tracked| {
            let is_over = tracked.times_missed >= MISSED_MIN;
            if is_over && tracked.has_begun {
                changes.push(Change::Ended(tracked.finding.clone()));
            }
            !is_over
        });
        changes
    }

    /// Returns the problems that have begun and not ended.
    pub fn active(&self) -> impl Iterator<Item = &Finding> {
        self.0.values().filter(|tracked| tracked.has_begun).map(|tracked| &tracked.finding)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one evaluation for each letter of `found`: `x` finds a problem, `p` finds a planned one, and `.` finds
    /// none. Returns for each whether the problem began (`B`), ended (`E`), is active (`-`) or is not (`.`).
    fn follow(found: &str) -> String {
        let mut tracker = Tracker::default();
        let step = |letter| {
            let finding = Finding {
                kind: Kind::Unreachable,
                subject: "m1".into(),
                is_planned: letter == 'p',
                problem: Default::default(),
            };
            match tracker.update(if letter == '.' { Vec::new() } else { vec![finding] })[..] {
                [Change::Began(_)] => 'B',
                [Change::Ended(_)] => 'E',
                _ if tracker.active().count() == 1 => '-',
                _ => '.',
            }
        };
        found.chars().map(step).collect()
    }

    #[test]
    fn problem_begins_and_ends_once_it_has_lasted() {
        assert_eq!(follow("xx..xx..x"), ".........");
        assert_eq!(follow("x.x.x.x.."), "....B---E");
        assert_eq!(follow("xxxx.xx...xxx"), "..B-----E...B");
    }

    #[test]
    fn planned_absence_gets_more_time() {
        assert_eq!(follow("pppppppp."), ".........");
        assert_eq!(follow("pppppppppp.."), "........B--E");
    }
}
