//! What a member knows of one timeline from its listings, and whether a snapshot is due. Pure.
//!
//! It keeps the snapshots' names and the newest deltas', however long the timeline is.

use std::time::Duration;

use crate::{
    archive::{About, DeltaName, Listed, Object, SnapshotName, TimelineId, UnixMillis},
    types::Index,
};

/// Members that upload at once use the same numbers. So a delta with entries after a snapshot may have a number that is a
/// little lower than the snapshot's.
pub(super) const NUMBER_SLACK: u64 = 4;

/// How many names of deltas are kept.
const RECENT_MAX: usize = 64;

/// Why a full snapshot is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// No snapshot leads to the newest delta.
    Missing,
    /// The last one is older than the interval.
    Old,
    /// The deltas since the last one are larger than it is, so that a restore would mostly replay.
    Outgrown,
    /// This member was repaired since the last one, so what it has uploaded may have the damage.
    Suspect,
    /// A recheck has found that the last one does not lead to the newest delta.
    Damaged,
    /// An operator has asked for one.
    Requested,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Cursor {
    pub id: TimelineId,
    /// By index, each with whether it was read back.
    pub snapshots: Vec<(SnapshotName, bool)>,
    pub about: About,
    /// A base whose chain has failed a recheck.
    pub damaged: Option<SnapshotName>,
    /// The delta that reaches furthest.
    pub tail: Option<DeltaName>,
    /// A delta that this member has read back.
    pub checked: Option<DeltaName>,
    /// The last deltas that were listed or written.
    pub recent: Vec<DeltaName>,
    /// The number at which the last listing ended.
    listed: u64,
    /// The highest number of a delta.
    number: Option<u64>,
    /// How far the deltas lead from the base.
    reach: Option<Index>,
    bytes_since_base: u64,
}

impl Cursor {
    pub fn new(id: TimelineId) -> Self {
        Self {
            id,
            snapshots: Vec::new(),
            about: About::default(),
            damaged: None,
            tail: None,
            checked: None,
            recent: Vec::new(),
            listed: 0,
            number: None,
            reach: None,
            bytes_since_base: 0,
        }
    }

    /// The newest snapshot that was read back.
    pub fn base(&self) -> Option<SnapshotName> {
        self.snapshots.iter().rfind(|(_, verified)| *verified).map(|(name, _)| *name)
    }

    pub fn is_empty(&self) -> bool {
        self.snapshots.is_empty() && self.tail.is_none()
    }

    /// About how many deltas follow the base, and the bytes of all these objects.
    pub fn chain_size(&self) -> (u64, u64) {
        self.base()
            .map_or((0, 0), |base| (self.next_number() - base.number, base.bytes + self.bytes_since_base))
    }

    /// About how many deltas the timeline has.
    pub fn deltas(&self) -> u64 {
        self.next_number() - self.snapshots.first().map_or(0, |(oldest, _)| oldest.number)
    }

    /// How far the deltas can be relied on. The tail may be damaged until it is read back.
    pub fn settled(&self) -> Index {
        self.tail.map_or(
            Index(0),
            |tail| if self.checked == self.tail { tail.end.index } else { tail.after.index },
        )
    }

    /// Takes a whole listing of the snapshots.
    pub fn take_snapshots(&mut self, listing: &[Listed]) {
        let objects = || listing.iter().filter_map(|listed| Object::parse(&listed.name, listed.bytes));
        let before = self.base();
        self.snapshots.clear();
        for object in objects() {
            if let Object::Snapshot(name) = object {
                let marker = name.verified_marker();
                self.snapshots.push((name, listing.iter().any(|listed| listed.name == marker)));
            }
        }
        self.snapshots.sort_by_key(|(name, _)| (name.at.index, name.at.time));
        if self.base() != before {
            self.forget_deltas();
        }
    }

    /// Makes the next listing begin at the base.
    pub fn forget_deltas(&mut self) {
        (self.tail, self.bytes_since_base) = (None, 0);
        (self.number, self.reach) = (None, self.base().map(|base| base.at.index));
    }

    /// Begins a listing of deltas, and returns where. It has the tail again, unless that was removed, and what others have
    /// written beside this member's own uploads.
    pub fn begin_listing(&mut self) -> String {
        self.recent.clear();
        let base = self.base().map_or(0, |base| base.number);
        let first = self.tail.map_or(base, |tail| tail.number.min(self.listed));
        self.id.deltas_from(first.saturating_sub(NUMBER_SLACK))
    }

    /// Takes the next delta of a listing.
    pub fn take_listed(&mut self, name: DeltaName) {
        self.listed = name.number;
        self.take_delta(name);
    }

    /// Takes a delta that was listed or written.
    pub fn take_delta(&mut self, name: DeltaName) {
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX - 1));
        self.recent.push(name);
        if Some(name.number) > self.number {
            self.number = Some(name.number);
            self.bytes_since_base += if self.reach < Some(name.end.index) { name.bytes } else { 0 };
        }
        if self.reach >= Some(name.after.index) {
            self.reach = self.reach.max(Some(name.end.index));
        }
        if self.tail.is_none_or(|tail| (tail.end.index, tail.number) < (name.end.index, name.number)) {
            self.tail = Some(name);
        }
    }

    pub fn next_number(&self) -> u64 {
        let snapshots = self.snapshots.iter().map(|(name, _)| name.number);
        snapshots.chain(self.number).max().map_or(0, |number| number + 1)
    }

    /// Whether a snapshot and the deltas after it lead to the tail.
    pub fn is_restorable(&self) -> bool {
        self.reach.is_some()
            && self.damaged != self.base()
            && self.reach >= self.tail.map(|tail| tail.end.index)
    }

    /// A snapshot whose writer has not read it back, and that would be the base.
    pub fn unverified(&self) -> Option<SnapshotName> {
        self.snapshots.last().filter(|(_, verified)| !verified).map(|(name, _)| *name)
    }

    /// Deltas of less than `bytes_min` have not outgrown a snapshot, however small it is.
    pub fn snapshot_due(&self, now: UnixMillis, interval: Duration, bytes_min: u64) -> Option<Reason> {
        if self.damaged.is_some() && self.damaged == self.base() {
            return Some(Reason::Damaged);
        }
        let Some(base) = self.base().filter(|_| self.is_restorable()) else { return Some(Reason::Missing) };
        let changed = self.tail.is_some_and(|tail| tail.end.index > base.at.index);
        if changed && u128::from(now.0.abs_diff(base.at.time.0)) >= interval.as_millis() {
            return Some(Reason::Old);
        }
        (self.bytes_since_base > base.bytes.max(bytes_min)).then_some(Reason::Outgrown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        archive::{Link, Point},
        types::{ClusterId, NodeId, Revision},
    };

    const ID: TimelineId = TimelineId { number: 1, cluster: ClusterId(1) };
    const SECOND: Duration = Duration::from_secs(1);

    fn point(index: u64, second: u64) -> Point {
        Point { index: Index(index), revision: Revision(1), time: UnixMillis(second * 1000) }
    }

    /// Snapshots by index, second, and whether they are verified.
    fn cursor(snapshots: &[(u64, u64, bool)]) -> Cursor {
        let mut listing = Vec::new();
        for &(index, second, verified) in snapshots {
            let at = point(index, second);
            let name =
                SnapshotName { timeline: ID, number: index, at, digest: 0, writer: NodeId(1), bytes: 0 };
            listing.push(Listed { name: name.to_string(), bytes: 100 });
            listing.extend(verified.then(|| Listed { name: name.verified_marker(), bytes: 0 }));
        }
        let mut cursor = Cursor::new(ID);
        cursor.take_snapshots(&listing);
        cursor
    }

    fn delta(after: u64, last: u64) -> DeltaName {
        let (after, end) = (Link { index: Index(after), digest: 0 }, point(last, 0));
        DeltaName { timeline: ID, number: last, after, end, digest: 0, writer: NodeId(1), bytes: 60 }
    }

    #[test]
    fn a_snapshot_is_due_when_it_is_missing_old_or_outgrown() {
        let due =
            |cursor: &Cursor, second: u64| cursor.snapshot_due(UnixMillis(second * 1000), 10 * SECOND, 0);
        assert_eq!(due(&cursor(&[(5, 0, false)]), 0), Some(Reason::Missing));
        let mut cursor = cursor(&[(5, 0, true)]);
        cursor.take_delta(delta(2, 5));
        assert_eq!(due(&cursor, 1000), None, "nothing has changed");
        cursor.take_delta(delta(5, 8));
        cursor.take_delta(delta(5, 8));
        assert_eq!((due(&cursor, 9), due(&cursor, 10)), (None, Some(Reason::Old)));
        cursor.take_delta(delta(7, 9));
        assert_eq!(due(&cursor, 0), Some(Reason::Outgrown));
        cursor.take_delta(delta(10, 12));
        assert_eq!(due(&cursor, 0), Some(Reason::Missing));
    }
}
