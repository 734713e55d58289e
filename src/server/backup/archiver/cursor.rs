//! Tracks what a member has learned about one timeline from its listings, and decides whether a full snapshot is due.
//! The archiver keeps one `Cursor` for each timeline that may be its own. This module does no I/O.
//!
//! A cursor keeps the names of all snapshots but only of the newest deltas, however long the timeline is.

use std::time::Duration;

use crate::{
    archive::{About, DeltaName, Listed, Object, SnapshotName, TimelineId, UnixMillis},
    types::Index,
};

/// How many delta numbers before the expected one a listing starts. Members that upload concurrently use the same
/// numbers, so a delta with entries after a snapshot may have a slightly lower number than the snapshot.
pub(super) const NUMBER_SLACK: u64 = 4;

/// The maximum number of recent delta names that a `Cursor` keeps.
const RECENT_MAX: usize = 64;

/// Why a full snapshot is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// No verified snapshot is connected to the newest delta by an unbroken chain of deltas.
    Missing,
    /// The last snapshot is older than the snapshot interval, and entries were archived since.
    Old,
    /// The deltas since the last snapshot are larger than that snapshot, so a restore would spend most of its time
    /// replaying.
    Outgrown,
    /// This member was repaired after the last snapshot, so the objects that it uploaded before may contain the damaged
    /// data.
    Suspect,
    /// The last snapshot, or a delta between it and the newest delta, was found to be damaged or wrong.
    Damaged,
    /// An operator has requested a snapshot.
    Requested,
    /// The archive has switched to another key than that of the last snapshot.
    NewKey,
}

/// A snapshot that a listing has returned.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListedSnapshot {
    pub name: SnapshotName,
    /// Whether a member has verified the snapshot by reading it back.
    pub is_verified: bool,
}

/// The size of a timeline's newest chain, which is the newest verified snapshot and the deltas after it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ChainSize {
    /// The approximate number of deltas.
    pub deltas: u64,
    /// The total size of the snapshot and the deltas.
    pub bytes: u64,
}

/// A member's view of one timeline in the archive, built from listings and its own uploads: the snapshots, the metadata
/// and the newest deltas.
#[derive(Clone, Debug)]
pub(super) struct Cursor {
    pub id: TimelineId,
    /// The timeline's snapshots sorted by index.
    pub snapshots: Vec<ListedSnapshot>,
    pub about: About,
    /// The snapshot whose chain (the snapshot and the deltas after it) was found to be damaged, if any.
    pub damaged: Option<SnapshotName>,
    /// The delta that ends at the highest index in the timeline.
    pub tail: Option<DeltaName>,
    /// The last delta that this member has read back from the store to check it.
    pub checked_delta: Option<DeltaName>,
    /// The deltas most recently listed or written, at most `RECENT_MAX`.
    pub recent: Vec<DeltaName>,
    /// The sequence number of the delta at which the last listing ended.
    last_listed_number: u64,
    /// The highest sequence number among the deltas that were listed or written.
    number: Option<u64>,
    /// The index up to which deltas follow the newest verified snapshot without a gap. `None` if there is no such
    /// snapshot.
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
            checked_delta: None,
            recent: Vec::new(),
            last_listed_number: 0,
            number: None,
            reach: None,
            bytes_since_base: 0,
        }
    }

    /// Returns the base snapshot: the newest one that was verified by reading it back.
    pub fn base(&self) -> Option<SnapshotName> {
        self.snapshots.iter().rfind(|snapshot| snapshot.is_verified).map(|snapshot| snapshot.name)
    }

    pub fn is_empty(&self) -> bool {
        self.snapshots.is_empty() && self.tail.is_none()
    }

    /// Returns the size of the newest chain, or zeros if no snapshot is verified.
    pub fn chain_size(&self) -> ChainSize {
        let Some(base) = self.base() else { return ChainSize::default() };
        ChainSize { deltas: self.next_number() - base.number, bytes: base.bytes + self.bytes_since_base }
    }

    /// Returns the approximate number of deltas in the timeline.
    pub fn deltas(&self) -> u64 {
        self.next_number() - self.snapshots.first().map_or(0, |oldest| oldest.name.number)
    }

    /// Returns the index up to which the archived deltas can be relied on. The newest delta counts only once it has
    /// been read back, because it may be damaged.
    pub fn settled_index(&self) -> Index {
        let Some(tail) = self.tail else { return Index(0) };
        if self.checked_delta == Some(tail) { tail.end.index } else { tail.after.index }
    }

    /// Replaces the known snapshots with those in `listing`, a complete listing of the timeline's snapshot directory.
    pub fn set_snapshots(&mut self, listing: &[Listed]) {
        let previous_base = self.base();
        self.snapshots.clear();
        for listed in listing {
            if let Some(Object::Snapshot(name)) = Object::parse(&listed.name, listed.bytes) {
                let marker = name.verified_marker();
                let is_verified = listing.iter().any(|other| other.name == marker);
                self.snapshots.push(ListedSnapshot { name, is_verified });
            }
        }
        self.snapshots.sort_by_key(|snapshot| (snapshot.name.at.index, snapshot.name.at.time));
        if self.base() != previous_base {
            self.forget_deltas();
        }
    }

    /// Forgets the known deltas, so that the next listing starts at the newest verified snapshot.
    pub fn forget_deltas(&mut self) {
        self.tail = None;
        self.bytes_since_base = 0;
        self.reach = self.base().map(|base| base.at.index);
        self.number = None;
    }

    /// Prepares for a listing of deltas, and returns the object name after which to list. The listing will include the
    /// newest known delta again, unless that was removed, and the deltas that other members wrote concurrently with
    /// this member's uploads.
    pub fn begin_listing(&mut self) -> String {
        self.recent.clear();
        let first = match self.tail {
            Some(tail) => tail.number.min(self.last_listed_number),
            None => self.base().map_or(0, |base| base.number),
        };
        self.id.deltas_from(first.saturating_sub(NUMBER_SLACK))
    }

    /// Records the next delta that a listing has returned, and how far the listing has reached.
    pub fn add_listed(&mut self, name: DeltaName) {
        self.last_listed_number = name.number;
        self.add_delta(name);
    }

    /// Updates the cursor with a delta that was listed in the store or written by this member.
    pub fn add_delta(&mut self, name: DeltaName) {
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX - 1));
        self.recent.push(name);

        // Listings overlap, so a delta's bytes are counted only if its number is new.
        if self.number.is_none_or(|highest| name.number > highest) {
            self.number = Some(name.number);
            if self.reach.is_none_or(|reach| reach < name.end.index) {
                self.bytes_since_base += name.bytes;
            }
        }
        if let Some(reach) = self.reach
            && reach >= name.after.index
        {
            self.reach = Some(reach.max(name.end.index));
        }
        if self.tail.is_none_or(|tail| (tail.end.index, tail.number) < (name.end.index, name.number)) {
            self.tail = Some(name);
        }
    }

    pub fn next_number(&self) -> u64 {
        let snapshots = self.snapshots.iter().map(|snapshot| snapshot.name.number);
        snapshots.chain(self.number).max().map_or(0, |number| number + 1)
    }

    /// Returns whether a verified snapshot and an unbroken, undamaged chain of deltas lead to the timeline's newest
    /// delta.
    pub fn is_restorable(&self) -> bool {
        let Some(reach) = self.reach else { return false };
        self.damaged != self.base() && self.tail.is_none_or(|tail| reach >= tail.end.index)
    }

    /// Returns the newest snapshot if its writer has not verified it by reading it back. Once verified, it would become
    /// the base snapshot.
    pub fn unverified(&self) -> Option<SnapshotName> {
        let newest = self.snapshots.last()?;
        if newest.is_verified { None } else { Some(newest.name) }
    }

    /// Returns why a full snapshot is due, or `None` if none is. Deltas that total at most `bytes_min` never count as
    /// having outgrown the last snapshot, however small that snapshot is.
    pub fn snapshot_due(&self, now: UnixMillis, interval: Duration, bytes_min: u64) -> Option<Reason> {
        let Some(base) = self.base() else { return Some(Reason::Missing) };
        if self.damaged == Some(base) {
            return Some(Reason::Damaged);
        }
        if !self.is_restorable() {
            return Some(Reason::Missing);
        }

        let has_changed = self.tail.is_some_and(|tail| tail.end.index > base.at.index);
        let age_ms = now.0.abs_diff(base.at.time.0);
        if has_changed && u128::from(age_ms) >= interval.as_millis() {
            return Some(Reason::Old);
        }
        if self.bytes_since_base > base.bytes.max(bytes_min) {
            return Some(Reason::Outgrown);
        }
        None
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

    /// Returns a cursor that knows the given snapshots. Each tuple has the index, the time in seconds, and whether the
    /// snapshot is verified.
    fn cursor(snapshots: &[(u64, u64, bool)]) -> Cursor {
        let mut listing = Vec::new();
        for &(index, second, verified) in snapshots {
            let at = point(index, second);
            let name = SnapshotName {
                timeline: ID,
                number: index,
                at,
                digest: 0,
                writer: NodeId(1),
                key: None,
                bytes: 0,
            };
            listing.push(Listed { name: name.to_string(), bytes: 100 });
            listing.extend(verified.then(|| Listed { name: name.verified_marker(), bytes: 0 }));
        }
        let mut cursor = Cursor::new(ID);
        cursor.set_snapshots(&listing);
        cursor
    }

    fn delta(after: u64, last: u64) -> DeltaName {
        let after = Link { index: Index(after), digest: 0 };
        let end = point(last, 0);
        DeltaName {
            timeline: ID,
            number: last,
            after,
            end,
            digest: 0,
            writer: NodeId(1),
            key: None,
            bytes: 60,
        }
    }

    #[test]
    fn a_snapshot_is_due_when_it_is_missing_old_or_outgrown() {
        let due =
            |cursor: &Cursor, second: u64| cursor.snapshot_due(UnixMillis(second * 1000), 10 * SECOND, 0);
        assert_eq!(due(&cursor(&[(5, 0, false)]), 0), Some(Reason::Missing));
        let mut cursor = cursor(&[(5, 0, true)]);
        cursor.add_delta(delta(2, 5));
        assert_eq!(due(&cursor, 1000), None, "nothing has changed");
        cursor.add_delta(delta(5, 8));
        cursor.add_delta(delta(5, 8));
        assert_eq!((due(&cursor, 9), due(&cursor, 10)), (None, Some(Reason::Old)));
        cursor.add_delta(delta(7, 9));
        assert_eq!(due(&cursor, 0), Some(Reason::Outgrown));
        cursor.add_delta(delta(10, 12));
        assert_eq!(due(&cursor, 0), Some(Reason::Missing));
    }
}
