//! Which snapshots have expired. Pure.
//!
//! A wall clock may be wrong for seconds, or since the start. So two measures must agree that a snapshot is old:
//!
//! - the wall clock, in all its readings for some time;
//! - the time for which there is other evidence: this member has known the snapshot for so long by its monotonic clock, or
//!   later snapshots lead up to now. A long pause between two of those counts only in part, and one pause
//!   is not counted: a step of the clock may have made it up.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use super::timing::Reading;
use crate::{
    archive::{ArchiveOptions, SnapshotName},
    types::{Index, Instant},
};

/// For how long the readings of the wall clock must agree, unless half the retention is less.
const AGREEMENT_MS: u64 = 600_000;

/// About how many readings of that time are kept.
const READINGS: u64 = 16;

/// What retention removes: the snapshots `older` than `kept`, and then the deltas before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub kept: SnapshotName,
    pub older: Vec<SnapshotName>,
}

/// See the module. Times are in milliseconds.
#[derive(Debug)]
pub(super) struct Retention {
    span: u64,
    /// How much of a pause between two snapshots counts.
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

    /// The earliest time that it is by the recent readings. None until they cover enough time.
    fn agreed_time(&mut self, reading: Reading) -> Option<u64> {
        let (agreement, age) = (AGREEMENT_MS.min(self.span / 2), |old: &Reading| reading.now.since(old.now));
        if self.readings.back().is_none_or(|last| age(last) >= agreement / READINGS) {
            self.readings.push_back(reading);
        }
        while self.readings.get(1).is_some_and(|second| age(second) >= agreement) {
            self.readings.pop_front();
        }
        self.readings.front().filter(|first| age(first) >= agreement)?;
        self.readings.iter().chain([&reading]).map(|old| old.time.0 + age(old)).min()
    }

    /// Keeps the newest snapshot from before the retention: the oldest moment within it is restored from that one.
    /// `snapshots` are in the order of the log, each with whether it was read back.
    pub fn expiry(&mut self, snapshots: &[(SnapshotName, bool)], reading: Reading) -> Option<Expiry> {
        let time = self.agreed_time(reading);
        // A look that has found no timeline says nothing about the known snapshots.
        snapshots.first()?;
        let since = |index| (index, self.known_since.get(&index).copied().unwrap_or(reading.now));
        self.known_since = snapshots.iter().map(|(name, _)| since(name.at.index)).collect();
        let time = time.filter(|_| self.span > 0)?;
        let (mut age, mut next) = (0, time);
        let proven = snapshots.iter().rposition(|(name, _)| {
            age += std::mem::replace(&mut next, name.at.time.0)
                .saturating_sub(name.at.time.0)
                .min(self.pause_max);
            let known_for = reading.now.since(self.known_since[&name.at.index]);
            age = age.max(known_for);
            known_for.max(age.saturating_sub(self.pause_max)) >= self.span
        })?;
        // A clock that was behind does not make the snapshots before its own expire, and one that was far ahead does not
        // keep them for ever.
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

    /// With the default options: the hour of the oldest snapshot that stays, after readings of (minutes since the start, hour).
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
            (SnapshotName { timeline, number, at, digest: 0, writer: NodeId(1), bytes: 0 }, hour != 7)
        };
        let snapshots: Vec<_> = (1..).zip(hours).map(snapshot).collect();
        let (mut retention, mut expiry) =
            (Retention::new(ArchiveOptions { retention, ..ArchiveOptions::default() }), None);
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
