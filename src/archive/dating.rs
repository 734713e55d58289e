//! Maps a wall-clock time to a log position in a timeline, for a restore to a point in time. This module does no I/O.
//!
//! The log alone decides the order of entries. Each run (entries that were applied together) has a time interval in
//! which it was committed. A member widens the interval when it applies entries late. This module widens it further by
//! the clock errors that members have recorded, and wherever the timestamps still contradict the order of the log. A
//! time maps to a position with certainty if it lies in the interval of no run that changes data.

use super::{
    catalog::Timeline,
    clocks::{Clocks, ErrorBounds, SKEW_MS, STEP_DOUBTED_MS},
    delta::Delta,
    names::{DeltaName, SnapshotName},
    point::{Point, UnixMillis},
};
use crate::types::NodeId;

/// If a clock jumps and later returns, and the jump is more than this many times the time in between, the timestamps in
/// between are taken to be the wrong ones.
const LEAP_FACTOR: u64 = 10;

/// A time interval, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
struct Interval {
    earliest: u64,
    latest: u64,
}

impl Interval {
    /// Extends the interval so that it includes `time`.
    fn widen(&mut self, time: u64) {
        self.earliest = self.earliest.min(time);
        self.latest = self.latest.max(time);
    }
}

/// The commit-time intervals of a timeline's runs, widened wherever the timestamps contradict the order of the log.
struct Widened {
    /// One interval for each run.
    intervals: Vec<Interval>,
    /// The positions of the runs after which a clock was set back without a record.
    set_back: Vec<usize>,
}

/// Consecutive log entries that share one commit-time interval: those after the previous run, up to `end`. A snapshot
/// also counts as a run.
#[derive(Clone, Copy, Debug)]
struct Run {
    end: Point,
    /// The member whose clock timestamped these entries.
    writer: NodeId,
    interval: Interval,
    changes: bool,
    ends_chain: bool,
    /// The delta that this run stands for as a whole, as long as that delta has not been read and only its name is
    /// known.
    unread: Option<DeltaName>,
}

impl Run {
    fn new(errors: ErrorBounds, writer: NodeId, earliest: UnixMillis, end: Point) -> Self {
        let interval = Interval {
            earliest: earliest.0.saturating_add_signed(errors.least),
            latest: end.time.0.saturating_add_signed(errors.most),
        };
        Self { end, writer, interval, changes: true, ends_chain: false, unread: None }
    }
}

/// The position of a wall-clock time among the entries of a timeline, and how uncertain that position is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    /// The last point of the timeline that is certainly not after the requested time.
    pub before: Option<Point>,
    /// Whether `before` is the last point of a restorable range (chain).
    pub ends_chain: bool,
    /// Set if changes after `before` may also have been committed by the requested time.
    pub doubt: Option<Doubt>,
    /// The point that the requested time maps to if the archive's timestamps are taken at face value.
    pub dated: Option<Point>,
    /// The points before and after the last position where the timestamps jump back and stay back, although no member
    /// has recorded a clock step.
    pub set_back: Option<(Point, Point)>,
    /// A delta that must be read, and passed to `Dates::refine`, before this placement can be relied on.
    pub unread: Option<DeltaName>,
}

/// The changes that may or may not have been committed by a requested time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Doubt {
    /// The last of these changes.
    pub until: Point,
    /// The length of the longest commit-time interval among them, in milliseconds.
    pub longest_ms: u64,
}

/// The commit-time intervals of a timeline's entries, in log order. It maps a wall-clock time to a log position.
pub(super) struct Dates<'a> {
    runs: Vec<Run>,
    clocks: &'a Clocks,
}

impl<'a> Dates<'a> {
    pub fn of(timeline: &'a Timeline) -> Self {
        let mut runs = Vec::new();
        let clocks = &timeline.about.clocks;
        for (SnapshotName { writer, at, .. }, path) in timeline.paths() {
            runs.push(Run::new(clocks.snapshot_error_bounds(writer, at), writer, at.time, at));
            for name in path {
                let errors = clocks.error_bounds(name.writer, name.end);
                let run = Run::new(errors, name.writer, name.end.time, name.end);
                runs.push(Run { unread: Some(name), ..run });
            }
            if let Some(last) = runs.last_mut() {
                last.ends_chain = true;
            }
        }
        Self { runs, clocks }
    }

    /// Replaces the single run that was derived from the delta's `name` with the more precise runs in the decoded
    /// `delta`.
    pub fn refine(&mut self, name: DeltaName, delta: &Delta) {
        let Some(at) = self.runs.iter().position(|run| run.unread == Some(name)) else { return };
        // Every chain begins with a snapshot, so a delta is never the first run.
        let after = self.runs[at - 1].end.index;
        let ends_chain = self.runs[at].ends_chain;
        let runs = delta.runs_after(after).map(|(end, run)| Run {
            changes: run.changes(),
            ends_chain: ends_chain && end == name.end,
            ..Run::new(self.clocks.error_bounds(name.writer, end), name.writer, run.earliest, end)
        });
        self.runs.splice(at..=at, runs);
    }

    /// Returns whether the timeline may have begun before its first timestamps, because the clock that timestamped the
    /// first snapshot or the first delta may have been ahead.
    pub fn may_begin_earlier(&self) -> bool {
        let Widened { intervals, set_back } = self.intervals(None);
        if !set_back.is_empty() {
            return true;
        }
        self.runs
            .iter()
            .zip(intervals)
            .take(2)
            .any(|(run, interval)| interval.earliest + SKEW_MS < run.end.time.0)
    }

    /// Returns the position of `time` among the timeline's entries.
    pub fn place(&self, time: UnixMillis) -> Placement {
        // A time in the reader's future can only refer to the archive's clock, so the reader's clock is no bound then.
        let now = self.clocks.listed_at.filter(|now| time <= *now);
        let Widened { intervals, set_back } = self.intervals(now);
        let runs = &self.runs;

        // The run `before` was certainly committed by `time`, and the run `later` certainly was not. That leaves the
        // runs `next..later` uncertain.
        let later = intervals.iter().position(|interval| interval.earliest > time.0).unwrap_or(runs.len());
        let before = intervals[..later].iter().rposition(|interval| interval.latest <= time.0);
        let next = before.map_or(0, |at| at + 1);
        let dated_later = (next..later).find(|at| runs[*at].end.time > time).unwrap_or(later);

        let mut doubt = None;
        let mut longest_ms = 0;
        for (run, interval) in runs[next..later].iter().zip(&intervals[next..later]) {
            if run.changes {
                longest_ms = longest_ms.max(interval.latest - interval.earliest);
                doubt = Some(Doubt { until: run.end, longest_ms });
            }
        }

        // The placement rests on these runs, so the names of their deltas are not enough.
        let mut needed = [later, next, dated_later].into_iter().chain(before).chain(set_back.iter().copied());
        Placement {
            before: before.map(|at| runs[at].end),
            ends_chain: before.is_some_and(|at| runs[at].ends_chain),
            doubt,
            dated: runs[..dated_later].last().map(|run| run.end),
            set_back: set_back.iter().rev().find_map(|at| Some((runs[*at].end, runs.get(at + 1)?.end))),
            unread: needed.find_map(|at| runs.get(at)?.unread),
        }
    }

    /// Returns the interval in which each run of entries was committed, given that all were committed by `now`. Also
    /// returns the positions of the runs after which a clock was set back without a record.
    fn intervals(&self, now: Option<UnixMillis>) -> Widened {
        let mut known: Vec<Interval> = self.runs.iter().map(|run| run.interval).collect();
        let mut times: Vec<u64> = self.runs.iter().map(|run| run.end.time.0).collect();
        if let Some(now) = now {
            // The reader's clock counts as one more run, so that timestamps in its future contradict the log's order.
            let time = now.0 + SKEW_MS;
            known.push(Interval { earliest: time, latest: time });
            times.push(time);
        }

        let mut intervals = known.clone();
        let mut set_back = Vec::new();
        for at in 1..known.len() {
            if known[at - 1].earliest <= known[at].latest {
                continue;
            }

            // Either the runs `first..at` are dated too late, or the runs `at..end` too early.
            let high = times[at - 1];
            let low = times[at];
            let first = times[..at].iter().rposition(|time| *time <= low).map_or(0, |sound| sound + 1);
            let end = at + times[at..].iter().take_while(|time| **time < high).count();
            let floor = first.checked_sub(1).map_or(0, |sound| times[sound]);
            let ceiling = times.get(end).copied().unwrap_or(u64::MAX);
            let step = known[at - 1].earliest - known[at].latest;
            let leapt_forward = first > 0 && is_leap(step, low - floor + high.abs_diff(times[first]));
            let leapt_back = is_leap(step, (ceiling - high).saturating_add(low.abs_diff(times[end - 1])));

            if step <= SKEW_MS {
                widen_all(&mut intervals[first..at], floor.max(low.saturating_sub(step)));
                widen_all(&mut intervals[at..end], ceiling.min(high + step));
            } else if self.is_late_snapshot(at - 1) || leapt_forward {
                widen_all(&mut intervals[first..at], floor);
            } else if leapt_back {
                widen_all(&mut intervals[at..end], ceiling);
            } else {
                // A clock may have been off by more than the step shows, since time has passed between the two runs.
                widen_all(&mut intervals[first..at], floor);
                widen_all(&mut intervals[at..end], ceiling);
                self.widen_around_step(at, step, &mut intervals);
                set_back.push(at - 1);
            }
        }
        intervals.truncate(self.runs.len());
        Widened { intervals, set_back }
    }

    /// Returns whether the run at position `at` may be a snapshot that a lagging member timestamped late: it begins a
    /// chain, and another member timestamped the next entries.
    fn is_late_snapshot(&self, at: usize) -> bool {
        let begins_chain = at == 0 || self.runs[at - 1].ends_chain;
        begins_chain && self.runs.get(at + 1).is_some_and(|next| next.writer != self.runs[at].writer)
    }

    /// Widens `intervals` for a backward clock jump of `step` milliseconds before the run at position `at`, as if a
    /// member had recorded that clock step.
    fn widen_around_step(&self, at: usize, step: u64, intervals: &mut [Interval]) {
        // An unread delta may turn out to have been applied late.
        let Run { writer, unread: None, .. } = self.runs[at - 1] else { return };
        for (nth, (run, interval)) in self.runs.iter().zip(intervals).enumerate() {
            if nth < at && run.writer == writer {
                interval.widen(run.end.time.0.saturating_sub(step));
            } else if nth >= at && run.end.time.0 <= self.runs[at].end.time.0 + STEP_DOUBTED_MS {
                interval.widen(run.end.time.0 + step);
            }
        }
    }
}

/// Returns whether a clock's jump of `step_ms`, which lasted for `lasted_ms`, is large enough by `LEAP_FACTOR` to blame
/// the timestamps of that period.
fn is_leap(step_ms: u64, lasted_ms: u64) -> bool {
    lasted_ms.saturating_mul(LEAP_FACTOR) < step_ms
}

fn widen_all(intervals: &mut [Interval], time: u64) {
    for interval in intervals {
        interval.widen(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Index, Revision};

    /// Places `time` among runs with the timestamps `times`, and returns the revision, or a range such as `2..4` if it
    /// is uncertain. Run `n` creates revision `n`, from 1. Times are in seconds, and the reader's clock shows 9100.
    fn place(times: &[u64], time: u64) -> String {
        let mut clocks = Clocks::default();
        clocks.listed_at = Some(UnixMillis(9_100_000));
        let run = |(n, time): (u64, &u64)| {
            let end = Point { index: Index(n), revision: Revision(n as i64), time: UnixMillis(time * 1000) };
            Run::new(ErrorBounds::default(), NodeId(1), end.time, end)
        };
        let placed = Dates { runs: (1..).zip(times).map(run).collect(), clocks: &clocks }
            .place(UnixMillis(time * 1000));
        let doubt = placed.doubt.map_or(String::new(), |doubt| format!("..{}", doubt.until.revision));
        format!("{}{doubt}", placed.before.unwrap_or_default().revision)
    }

    #[test]
    fn temporary_clock_jump_makes_only_its_period_uncertain() {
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
    fn future_timestamps_are_uncertain_unless_the_target_is_in_the_future() {
        let times = [9010, 9020, 900_000, 900_010];
        assert_eq!([9015, 9050, 900_005].map(|time| place(&times, time)), ["1", "2..4", "3"]);
        assert_eq!(place(&[9010, 9020, 9030, 9090, 9120], 9015), "1..3");
    }
}
