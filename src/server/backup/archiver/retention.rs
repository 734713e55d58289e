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

use super::{cursor::ListedSnapshot, timing::Reading};
use crate::{
    archive::{ArchiveOptions, SnapshotName},
    types::{Index, Instant},
};

/// The period, in milliseconds, over which all wall-clock readings must agree that a snapshot has expired. Half the
/// retention is used if that is shorter.
const AGREEMENT_MS: u64 = 600_000;

/// The approximate number of wall-clock readings that are kept over the period `AGREEMENT_MS`.
const READINGS: u64 = 16;

/// The objects that retention should remove: the snapshots in `older`, and then the deltas before `retained`, the
/// oldest snapshot that stays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub retained: SnapshotName,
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

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Retention {
    pub fn new(options: ArchiveOptions) -> Self {
        let span = millis(options.retention);
        let pause_max = millis(options.snapshot_interval).saturating_mul(2).min(span / 4);
        Self { span, pause_max, readings: VecDeque::new(), known_since: BTreeMap::new() }
    }

    /// Records `reading`, and returns the earliest current time, in milliseconds since 1970, that any recent clock
    /// reading implies. Returns `None` until the readings span the agreement period.
    fn agreed_time(&mut self, reading: Reading) -> Option<u64> {
        let agreement = AGREEMENT_MS.min(self.span / 2);
        let now = reading.now;
        if self.readings.back().is_none_or(|last| now.since(last.now) >= agreement / READINGS) {
            self.readings.push_back(reading);
        }
        while self.readings.get(1).is_some_and(|second| now.since(second.now) >= agreement) {
            self.readings.pop_front();
        }

        let oldest = self.readings.front()?;
        if now.since(oldest.now) < agreement {
            return None;
        }
        self.readings.iter().chain([&reading]).map(|old| old.time.0 + now.since(old.now)).min()
    }

    /// Returns what retention should remove, or `None` if no snapshot has expired. The newest verified snapshot from
    /// before the retention period is kept, because the oldest point within the period is restored from it. `snapshots`
    /// are in log order.
    pub fn expiry(&mut self, snapshots: &[ListedSnapshot], reading: Reading) -> Option<Expiry> {
        let agreed_time = self.agreed_time(reading);
        // A listing that found no timeline says nothing about the known snapshots.
        if snapshots.is_empty() {
            return None;
        }
        self.note_known(snapshots, reading.now);
        if self.span == 0 {
            return None;
        }
        let time = agreed_time?;
        let proven = self.newest_proven_old(snapshots, reading.now, time)?;

        // A snapshot timestamped by a clock that was behind does not expire the snapshots before it, and one
        // timestamped far in the future does not keep them forever.
        let expired_count = snapshots[..=proven]
            .iter()
            .take_while(|snapshot| snapshot.name.at.time.0.abs_diff(time) >= self.span)
            .count();
        let position = snapshots[..expired_count]
            .iter()
            .rposition(|snapshot| snapshot.is_verified && snapshot.name.at.time.0 < time)?;
        let older = snapshots[..position].iter().map(|snapshot| snapshot.name).collect();
        Some(Expiry { retained: snapshots[position].name, older })
    }

    /// Notes that the new ones among `snapshots` are known since `now`, and forgets the snapshots that are gone.
    fn note_known(&mut self, snapshots: &[ListedSnapshot], now: Instant) {
        let mut known_since = BTreeMap::new();
        for snapshot in snapshots {
            let index = snapshot.name.at.index;
            let since = self.known_since.get(&index).copied().unwrap_or(now);
            known_since.insert(index, since);
        }
        self.known_since = known_since;
    }

    /// Returns the position of the newest snapshot that is older than the retention by other evidence than the wall
    /// clock alone. `time` is the agreed wall-clock time at `now`.
    fn newest_proven_old(&self, snapshots: &[ListedSnapshot], now: Instant, time: u64) -> Option<usize> {
        let mut age = 0;
        let mut next_time = time;
        for (position, snapshot) in snapshots.iter().enumerate().rev() {
            let at = snapshot.name.at;
            age += next_time.saturating_sub(at.time.0).min(self.pause_max);
            next_time = at.time.0;
            let known_for = now.since(self.known_since[&at.index]);
            age = age.max(known_for);

            // One interval is not counted, because a clock step may have caused it.
            let proven_age = known_for.max(age.saturating_sub(self.pause_max));
            if proven_age >= self.span {
                return Some(position);
            }
        }
        None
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
            let name =
                SnapshotName { timeline, number, at, digest: 0, writer: NodeId(1), key: None, bytes: 0 };
            ListedSnapshot { name, is_verified: hour != 7 }
        };
        let snapshots: Vec<_> = (1..).zip(hours).map(snapshot).collect();
        let mut retention = Retention::new(ArchiveOptions { retention, ..ArchiveOptions::default() });
        let mut expiry = None;
        for (minute, hour) in readings {
            let reading = Reading { now: Instant(minute * 60_000), time: UnixMillis(hour * HOUR) };
            expiry = retention.expiry(&snapshots, reading);
        }
        expiry.map(|expiry| expiry.retained.at.time.0 / HOUR)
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
