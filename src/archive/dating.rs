//! Maps a time to a place in a timeline. Pure.
//!
//! The order of the entries is the log's. Each run of them has an interval in which it was committed. A member widens the
//! interval when it applies entries late. This module widens it by what members have recorded about their clocks, and where
//! the times still contradict the log. A time is mapped with certainty if it is in the interval of no change.

use super::{
    catalog::Timeline,
    clocks::{Clocks, SKEW_MS, STEP_DOUBTED_MS},
    delta::Delta,
    names::{DeltaName, SnapshotName},
    point::{Point, UnixMillis},
};
use crate::types::NodeId;

/// A clock that leaps and returns was wrong in between, if the leap is so many times longer than that time.
const LEAP_FACTOR: u64 = 10;

/// The earliest and the latest time, in milliseconds since 1970.
type Interval = (u64, u64);

/// The entries since the run before, up to `end`.
#[derive(Clone, Copy, Debug)]
struct Run {
    end: Point,
    /// The member whose clock has dated the run.
    writer: NodeId,
    interval: Interval,
    changes: bool,
    ends_chain: bool,
    /// Set while the run stands for a whole delta, of which only the name is known.
    unread: Option<DeltaName>,
}

impl Run {
    fn new((least, most): (i64, i64), writer: NodeId, earliest: UnixMillis, end: Point) -> Self {
        let interval = (earliest.0.saturating_add_signed(least), end.time.0.saturating_add_signed(most));
        Self { end, writer, interval, changes: true, ends_chain: false, unread: None }
    }
}

/// Where a time lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    /// The last moment that is certainly not later.
    pub before: Option<Point>,
    /// Whether a chain ends there.
    pub ends_chain: bool,
    /// The last change after that which may not be later either, and the length of the longest interval in milliseconds.
    pub doubt: Option<(Point, u64)>,
    /// The moment that the time stands for if the archive's times are taken as they are.
    pub dated: Option<Point>,
    /// The moments around the last place where a clock was set back for good, and no member has recorded that.
    pub set_back: Option<(Point, Point)>,
    /// A delta that has to be read before this can be relied on.
    pub unread: Option<DeltaName>,
}

/// The runs of a timeline, in the order of the log.
pub(super) struct Dates<'a> {
    runs: Vec<Run>,
    clocks: &'a Clocks,
}

impl<'a> Dates<'a> {
    pub fn of(timeline: &'a Timeline) -> Self {
        let (mut runs, clocks) = (Vec::new(), &timeline.about.clocks);
        let unread = |name @ DeltaName { writer, end, .. }| Run {
            unread: Some(name),
            ..Run::new(clocks.errors(writer, end), writer, end.time, end)
        };
        for (SnapshotName { writer, at, .. }, path) in timeline.paths() {
            runs.push(Run::new(clocks.errors_of_snapshot(writer, at), writer, at.time, at));
            runs.extend(path.into_iter().map(unread));
            runs.last_mut().into_iter().for_each(|last| last.ends_chain = true);
        }
        Self { runs, clocks }
    }

    /// Replaces what a delta's name says by its runs.
    pub fn refine(&mut self, name: DeltaName, delta: &Delta) {
        let Some(at) = self.runs.iter().position(|run| run.unread == Some(name)) else { return };
        let (after, ends_chain) = (self.runs[at - 1].end.index, self.runs[at].ends_chain);
        let runs = delta.runs_after(after).map(|(end, run)| Run {
            changes: run.changes(),
            ends_chain: ends_chain && end == name.end,
            ..Run::new(self.clocks.errors(name.writer, end), name.writer, run.earliest, end)
        });
        self.runs.splice(at..=at, runs);
    }

    /// Whether the clock that has dated the first snapshot or the first delta may have been ahead.
    pub fn may_begin_earlier(&self) -> bool {
        let (intervals, set_back) = self.intervals(None);
        let mut first = self.runs.iter().zip(intervals).take(2);
        !set_back.is_empty() || first.any(|(run, (earliest, _))| earliest + SKEW_MS < run.end.time.0)
    }

    pub fn place(&self, time: UnixMillis) -> Placement {
        // A time in the future can only be meant by the archive's clock.
        let (intervals, set_back) = self.intervals(self.clocks.listed_at.filter(|now| time <= *now));
        let runs = &self.runs;
        let later = intervals.iter().position(|(earliest, _)| *earliest > time.0).unwrap_or(runs.len());
        let before = intervals[..later].iter().rposition(|(_, latest)| *latest <= time.0);
        let next = before.map_or(0, |at| at + 1);
        let dated_later = (next..later).find(|at| runs[*at].end.time > time).unwrap_or(later);
        let mut unsure = (next..later).filter(|at| runs[*at].changes);
        let longest = unsure.clone().map(|at| intervals[at].1 - intervals[at].0).max();
        let mut needed = [later, next, dated_later].into_iter().chain(before).chain(set_back.iter().copied());
        Placement {
            before: before.map(|at| runs[at].end),
            ends_chain: before.is_some_and(|at| runs[at].ends_chain),
            doubt: unsure.next_back().map(|at| runs[at].end).zip(longest),
            dated: runs[..dated_later].last().map(|run| run.end),
            set_back: set_back.iter().rev().find_map(|at| Some((runs[*at].end, runs.get(at + 1)?.end))),
            unread: needed.find_map(|at| runs.get(at)?.unread),
        }
    }

    /// When each run was committed, given that all were by `now`; and the runs after which a clock was set back unrecorded.
    fn intervals(&self, now: Option<UnixMillis>) -> (Vec<Interval>, Vec<usize>) {
        let now = now.map(|now| now.0 + SKEW_MS);
        let known: Vec<_> = self.runs.iter().map(|run| run.interval).chain(now.zip(now)).collect();
        let times: Vec<u64> = self.runs.iter().map(|run| run.end.time.0).chain(now).collect();
        let (mut intervals, mut set_back) = (known.clone(), Vec::new());
        for at in (1..known.len()).filter(|at| known[at - 1].0 > known[*at].1) {
            // Either the runs `first..at` are dated too late, or the runs `at..end` too early.
            let (high, low) = (times[at - 1], times[at]);
            let first = times[..at].iter().rposition(|time| *time <= low).map_or(0, |sound| sound + 1);
            let end = at + times[at..].iter().take_while(|time| **time < high).count();
            let floor = first.checked_sub(1).map_or(0, |sound| times[sound]);
            let ceiling = times.get(end).copied().unwrap_or(u64::MAX);
            let step = known[at - 1].0 - known[at].1;
            let is_leap = |lasted: u64| lasted.saturating_mul(LEAP_FACTOR) < step;
            if step <= SKEW_MS {
                let (floor, ceiling) = (floor.max(low.saturating_sub(step)), ceiling.min(high + step));
                intervals[first..at].iter_mut().for_each(|interval| widen(interval, floor));
                intervals[at..end].iter_mut().for_each(|interval| widen(interval, ceiling));
            } else if self.is_late_snapshot(at - 1)
                || first > 0 && is_leap(low - floor + high.abs_diff(times[first]))
            {
                intervals[first..at].iter_mut().for_each(|interval| widen(interval, floor));
            } else if is_leap((ceiling - high).saturating_add(low.abs_diff(times[end - 1]))) {
                intervals[at..end].iter_mut().for_each(|interval| widen(interval, ceiling));
            } else {
                // A clock may have been off by more than the step shows, since time has passed between the two runs.
                intervals[first..at].iter_mut().for_each(|interval| widen(interval, floor));
                intervals[at..end].iter_mut().for_each(|interval| widen(interval, ceiling));
                self.doubt_around(at, step, &mut intervals);
                set_back.push(at - 1);
            }
        }
        intervals.truncate(self.runs.len());
        (intervals, set_back)
    }

    /// Whether this run may be the snapshot of a member that was behind, while another member has dated the next entries.
    fn is_late_snapshot(&self, at: usize) -> bool {
        let begins_chain = at == 0 || self.runs[at - 1].ends_chain;
        begins_chain && self.runs.get(at + 1).is_some_and(|next| next.writer != self.runs[at].writer)
    }

    /// Treats a step back before the run `at` like one that a member has recorded.
    fn doubt_around(&self, at: usize, step: u64, intervals: &mut [Interval]) {
        // An unread delta may turn out to have been applied late.
        let Run { writer, unread: None, .. } = self.runs[at - 1] else { return };
        for (nth, (run, interval)) in self.runs.iter().zip(intervals).enumerate() {
            if nth < at && run.writer == writer {
                widen(interval, run.end.time.0.saturating_sub(step));
            } else if nth >= at && run.end.time.0 <= self.runs[at].end.time.0 + STEP_DOUBTED_MS {
                widen(interval, run.end.time.0 + step);
            }
        }
    }
}

fn widen(interval: &mut Interval, time: u64) {
    *interval = (interval.0.min(time), interval.1.max(time));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Index, Revision};

    /// Run `n` makes revision `n`, from 1. Times are in seconds, and it is 9100 now.
    fn place(times: &[u64], time: u64) -> String {
        let mut clocks = Clocks::default();
        clocks.listed_at = Some(UnixMillis(9_100_000));
        let run = |(n, time): (u64, &u64)| {
            let end = Point { index: Index(n), revision: Revision(n as i64), time: UnixMillis(time * 1000) };
            Run::new((0, 0), NodeId(1), end.time, end)
        };
        let placed = Dates { runs: (1..).zip(times).map(run).collect(), clocks: &clocks }
            .place(UnixMillis(time * 1000));
        let doubt = placed.doubt.map_or(String::new(), |(until, _)| format!("..{}", until.revision));
        format!("{}{doubt}", placed.before.unwrap_or_default().revision)
    }

    #[test]
    fn a_clock_that_leaps_and_returns_blurs_only_the_time_between() {
        for wrong in [5, 900_000] {
            let times = [9010, 9020, wrong, wrong + 10, 9050, 9060];
            assert_eq!([9000, 9015, 9035, 9055].map(|time| place(&times, time)), ["0", "1", "2..4", "5"]);
        }
    }

    #[test]
    fn a_clock_that_was_set_back_may_have_been_wrong_on_either_side() {
        let times = [50, 110, 120, 130, 140, 121, 131, 141, 151, 800, 801];
        assert_eq!(
            [60, 115, 135, 165, 800].map(|time| place(&times, time)),
            ["1", "2..4", "4..7", "8..9", "10"]
        );
        assert_eq!(place(&[110, 120, 5], 125), "2..3");
    }

    #[test]
    fn times_in_the_future_are_wrong_unless_the_target_is_there_too() {
        let times = [9010, 9020, 900_000, 900_010];
        assert_eq!([9015, 9050, 900_005].map(|time| place(&times, time)), ["1", "2..4", "3"]);
        assert_eq!(place(&[9010, 9020, 9030, 9090, 9120], 9015), "1..3");
    }
}
