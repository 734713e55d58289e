//! Decides which snapshots in the archive are past the retention period, so that the archiver can remove them. This
//! module does no I/O.
//!
//! A wall clock may be wrong for a few seconds, or ever since the member started. So two measures must agree that a
//! snapshot is old:
//!
//! - the wall clock, in all its readings over some period;
//! - an age for which there is other evidence: either this member has known the snapshot for that long by its monotonic
//!   clock, or the intervals between later snapshots add up to it. A long interval counts only in part, and one
//!   interval is not counted at all, because a clock step may have caused it.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use super::timing::Reading;
use crate::{
    archive::{ArchiveOptions, SnapshotName},
    types::{Index, Instant},
};

/// The period, in milliseconds, over which all wall-clock readings must agree that a snapshot has expired. Half the
/// retention is used if that is shorter.
const AGREEMENT_MS: u64 = 600_000;

/// The approximate number of wall-clock readings that are kept over the period `AGREEMENT_MS`.
const READINGS: u64 = 16;

/// The objects that retention should remove: the snapshots in `older`, and then the deltas before `kept`, the oldest
/// snapshot that stays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub kept: SnapshotName,
    pub older: Vec<SnapshotName>,
}

/// Decides which archived snapshots have expired, in a way that a wrong wall clock can't remove history early. All
/// durations are in milliseconds.
#[derive(Debug)]
pub(super) struct Retention {
    span: u64,
    /// The most milliseconds that the interval between two consecutive snapshots can add to a snapshot's age.
    pause_max: u64,
    readings: VecDeque<Reading>,
    known_since: BTreeMap<Index, Instant>,
}

impl Retention {
    pub fn new(options: ArchiveOptions) -> Self {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let span = millis(options.retention);
        let pause_max = millis(options.snapshot_interval).saturating_mul(2).min(span / 4);
        Self { span, pause_max, readings: VecDeque::new(), known_since: BTreeMap::new() }
    }

    /// Records `reading`, and returns the earliest current time, in milliseconds since 1970, that any recent clock
    /// reading implies. Returns `None` until the readings span the agreement period.
    fn agreed_time(&mut self, reading: Reading) -> Option<u64> {
        let agreement = AGREEMENT_MS.min(self.span / 2);
        let age = |old: &Reading| reading.now.since(old.now);
        if self.readings.back().is_none_or(|last| age(last) >= agreement / READINGS) {
            self.readings.push_back(reading);
        }
        while self.readings.get(1).is_some_and(|second| age(second) >= agreement) {
            self.readings.pop_front();
        }
        self.readings.front().filter(|first| age(first) >= agreement)?;
        self.readings.iter().chain([&reading]).map(|old| old.time.0 + age(old)).min()
    }

    /// Returns what retention should remove, or `None` if no snapshot has expired. The newest verified snapshot from
    /// before the retention period is kept, because the oldest point within the period is restored from it. `snapshots`
    /// are in log order, each with whether it was verified.
    pub fn expiry(&mut self, snapshots: &[(SnapshotName, bool)], reading: Reading) -> Option<Expiry> {
        let time = self.agreed_time(reading);
        // A listing that found no timeline says nothing about the known snapshots.
        snapshots.first()?;
        let since = |index| (index, self.known_since.get(&index).copied().unwrap_or(reading.now));
        self.known_since = snapshots.iter().map(|(name, _)| since(name.at.index)).collect();
        let time = time.filter(|_| self.span > 0)?;
        let mut age = 0;
        let mut next = time;
        let proven = snapshots.iter().rposition(|(name, _)| {
            age += std::mem::replace(&mut next, name.at.time.0)
                .saturating_sub(name.at.time.0)
                .min(self.pause_max);
            let known_for = reading.now.since(self.known_since[&name.at.index]);
            age = age.max(known_for);
            known_for.max(age.saturating_sub(self.pause_max)) >= self.span
        })?;
        // A snapshot timestamped by a clock that was behind does not expire the snapshots before it, and one
        // timestamped far in the future does not keep them forever.
        let within = |name: &SnapshotName| name.at.time.0.abs_diff(time) < self.span;
        let expired = snapshots[..=proven].iter().take_while(|(name, _)| !within(name)).count();
        let kept =
            snapshots[..expired].iter().rposition(|(name, verified)| *verified && name.at.time.0 < time)?;
        Some(Expiry {
            kept: snapshots[kept].0,
            older: snapshots[..kept].iter().map(|(name, _)| *name).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        archive::{Point, TimelineId, UnixMillis},
        types::{ClusterId, NodeId},
    };

    const HOUR: u64 = 3_600_000;

    /// Returns the hour of the oldest snapshot that the default retention keeps, or `None` if none has expired. The
    /// snapshots were taken at `hours`. Each reading has the minutes since the member's start, and the hour on its wall
    /// clock.
    fn kept(hours: impl IntoIterator<Item = u64>, readings: &[(u64, u64)]) -> Option<u64> {
        kept_for(ArchiveOptions::default().retention, hours, readings)
    }

    fn kept_for(
        retention: Duration,
        hours: impl IntoIterator<Item = u64>,
        readings: &[(u64, u64)],
    ) -> Option<u64> {
        let timeline = TimelineId { number: 1, cluster: ClusterId(1) };
        let snapshot = |(number, hour): (u64, u64)| {
            let at = Point { index: Index(number), time: UnixMillis(hour * HOUR), ..Point::default() };
            (
                SnapshotName { timeline, number, at, digest: 0, writer: NodeId(1), key: None, bytes: 0 },
                hour != 7,
            )
        };
        let snapshots: Vec<_> = (1..).zip(hours).map(snapshot).collect();
        let mut retention = Retention::new(ArchiveOptions { retention, ..ArchiveOptions::default() });
        let mut expiry = None;
        for (minute, hour) in readings {
            let reading = Reading { now: Instant(minute * 60_000), time: UnixMillis(hour * HOUR) };
            expiry = retention.expiry(&snapshots, reading);
        }
        expiry.map(|expiry| expiry.kept.at.time.0 / HOUR)
    }

    #[test]
    fn no_wrong_clock_removes_the_history() {
        let regular = || (0..=198).step_by(6);
        assert_eq!(kept(regular(), &[(0, 200), (10, 200)]), Some(18));
        assert_eq!(kept(regular(), &[(0, 9000)]), None, "one reading");
        assert_eq!(kept(regular(), &[(0, 200), (10, 200), (11, 9000)]), Some(18), "a leap");
        assert_eq!(kept(regular(), &[(0, 9000), (10, 9000)]), Some(30), "wrong since the start");
        assert_eq!(kept([1, 2, 9000], &[(0, 9000), (10, 9000)]), None, "it was behind");
    }

    #[test]
    fn rare_snapshots_expire_while_the_member_runs() {
        let week = [(0, 100), (168 * 60, 268)];
        assert_eq!(kept([1, 90], &week), Some(90));
        assert_eq!(kept([1, 7], &week), Some(1), "not read back");
        assert_eq!(kept([9000, 40, 9000], &week), Some(40), "a clock was ahead");
        assert_eq!(kept([1, 200, 2], &week), Some(1), "a clock was behind");
    }

    #[test]
    fn a_retention_of_0_keeps_all() {
        assert_eq!(kept_for(Duration::ZERO, [1, 90], &[(0, 100), (168 * 60, 268)]), None);
    }
}
