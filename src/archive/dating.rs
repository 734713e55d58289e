//! Maps a time to a place in a timeline. Pure.
//!
//! The order of the entries is the log's. Each run of them has an interval in which it was committed. A member widens the
//! interval when it applies entries late, and this module widens it where the times contradict the log. A time is mapped
//! with certainty if it is in the interval of no change.

use super::{
    catalog::Timeline,
    delta::Delta,
    names::DeltaName,
    point::{Point, UnixMillis},
};

/// Members' clocks may differ by so many milliseconds without being wrong.
pub(crate) const SKEW_MS: u64 = 2_000;

/// A clock that leaps and returns was wrong in between, if the leap is so many times longer than that time.
const LEAP_FACTOR: u64 = 10;

/// The earliest and the latest time, in milliseconds since 1970.
type Interval = (u64, u64);

/// The entries since the run before, up to `end`.
#[derive(Clone, Copy, Debug)]
struct Run<'a> {
    end: Point,
    earliest: UnixMillis,
    changes: bool,
    ends_chain: bool,
    /// Set while the run stands for a whole delta, of which only the name is known.
    unread: Option<&'a DeltaName>,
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
    /// The moments around the last place where a clock was set back for good.
    pub set_back: Option<(Point, Point)>,
    /// A delta that has to be read before this can be relied on.
    pub unread: Option<DeltaName>,
}

/// Each chain's first moment, and its deltas.
pub(super) fn paths(timeline: &Timeline) -> Vec<(Point, Vec<DeltaName>)> {
    let chains = timeline.chains();
    let starts =
        chains.iter().filter_map(|chain| timeline.snapshots.iter().find(|name| name.at == chain.from));
    starts.map(|snapshot| (snapshot.at, timeline.path(snapshot.link()))).collect()
}

/// The runs of a timeline, in the order of the log.
pub(super) struct Dates<'a>(Vec<Run<'a>>);

impl<'a> Dates<'a> {
    pub fn of(paths: &'a [(Point, Vec<DeltaName>)]) -> Self {
        let run =
            |end: Point, unread| Run { end, earliest: end.time, changes: true, ends_chain: false, unread };
        let mut runs = Vec::new();
        for (start, path) in paths {
            runs.push(run(*start, None));
            runs.extend(path.iter().map(|name| run(name.end, Some(name))));
            runs.last_mut().into_iter().for_each(|last| last.ends_chain = true);
        }
        Self(runs)
    }

    /// Replaces what a delta's name says by its runs.
    pub fn refine(&mut self, name: &DeltaName, delta: &Delta) {
        let Some(at) = self.0.iter().position(|run| run.unread == Some(name)) else { return };
        let (after, ends_chain) = (self.0[at - 1].end.index, self.0[at].ends_chain);
        let runs = delta.runs_after(after).map(|(end, run)| Run {
            end,
            earliest: run.earliest,
            changes: run.changes(),
            ends_chain: ends_chain && end == name.end,
            unread: None,
        });
        self.0.splice(at..=at, runs);
    }

    pub fn place(&self, time: UnixMillis) -> Placement {
        let (runs, (intervals, set_back)) = (&self.0, self.intervals());
        let later = intervals.iter().position(|(earliest, _)| *earliest > time.0).unwrap_or(runs.len());
        let before = intervals[..later].iter().rposition(|(_, latest)| *latest <= time.0);
        let next = before.map_or(0, |at| at + 1);
        let mut unsure = (next..later).filter(|at| runs[*at].changes);
        let longest = unsure.clone().map(|at| intervals[at].1 - intervals[at].0).max();
        Placement {
            before: before.map(|at| runs[at].end),
            ends_chain: before.is_some_and(|at| runs[at].ends_chain),
            doubt: unsure.next_back().map(|at| runs[at].end).zip(longest),
            set_back,
            unread: [later, next].into_iter().chain(before).find_map(|at| runs.get(at)?.unread.copied()),
        }
    }

    /// When each run was committed, and [`Placement::set_back`].
    fn intervals(&self) -> (Vec<Interval>, Option<(Point, Point)>) {
        let mut intervals: Vec<_> = self.0.iter().map(|run| (run.earliest.0, run.end.time.0)).collect();
        let times: Vec<u64> = intervals.iter().map(|(_, latest)| *latest).collect();
        let mut set_back = None;
        for at in (1..times.len()).filter(|at| times[at - 1] > times[*at]) {
            // Either the runs `first..at` are dated too late, or the runs `at..end` too early.
            let (high, low) = (times[at - 1], times[at]);
            let first = times[..at].iter().rposition(|time| *time <= low).map_or(0, |sound| sound + 1);
            let end = at + times[at..].iter().take_while(|time| **time < high).count();
            let floor = first.checked_sub(1).map_or(0, |sound| times[sound]);
            let ceiling = times.get(end).copied().unwrap_or(u64::MAX);
            let is_leap = |lasted: u64, leap: u64| lasted.saturating_mul(LEAP_FACTOR) < leap;
            let step = high - low;
            if step > SKEW_MS && first > 0 && is_leap(low - floor + high.abs_diff(times[first]), step) {
                intervals[first..at].fill((floor, low));
            } else if step > SKEW_MS
                && is_leap((ceiling - high).saturating_add(low.abs_diff(times[end - 1])), step)
            {
                intervals[at..end].fill((high, ceiling));
            } else {
                // A clock may have been off by more than the step shows, since time has passed between the two runs.
                let error = if step > SKEW_MS { u64::MAX } else { step };
                let (floor, ceiling) =
                    (floor.max(low.saturating_sub(error)), ceiling.min(high.saturating_add(error)));
                intervals[first..at].iter_mut().for_each(|(earliest, _)| *earliest = floor.min(*earliest));
                intervals[at..end].iter_mut().for_each(|(_, latest)| *latest = ceiling.max(*latest));
                set_back = (step > SKEW_MS).then(|| (self.0[at - 1].end, self.0[at].end)).or(set_back);
            }
        }
        (intervals, set_back)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Index, Revision};

    /// Run `n` makes revision `n`, from 1. Times are in seconds.
    fn place(times: &[u64], time: u64) -> String {
        let run = |(n, time): (u64, &u64)| {
            let end = Point { index: Index(n), revision: Revision(n as i64), time: UnixMillis(time * 1000) };
            Run { end, earliest: end.time, changes: true, ends_chain: false, unread: None }
        };
        let placed = Dates((1..).zip(times).map(run).collect()).place(UnixMillis(time * 1000));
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
    fn a_time_that_a_clock_has_shown_twice_is_uncertain() {
        let times = [110, 120, 130, 140, 121, 131, 141, 151];
        assert_eq!([115, 135, 145].map(|time| place(&times, time)), ["1", "3..6", "7"]);
        assert_eq!(place(&[110, 120, 5], 125), "2..3");
    }
}
