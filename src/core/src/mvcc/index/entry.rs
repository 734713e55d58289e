//! The entries of the key index. An entry holds one key's newest state and the list of its older revisions, and
//! implements reading at a revision and compaction for that key.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::Size;
use crate::types::{LeaseId, Revision, SubRevision};

/// The key index's record of one stored revision of a key, enough to find its backend row. An entry keeps one for each
/// revision older than its newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mvcc) struct Older {
    pub main: i64,
    pub sub: u32,
    pub tombstone: bool,
    pub size: Size,
}

impl Older {
    pub fn at(&self) -> SubRevision {
        SubRevision { main: Revision(self.main), sub: self.sub.into() }
    }

    /// Returns the backend key of this revision's row.
    pub fn key(&self) -> Vec<u8> {
        self.at().to_key(self.tombstone)
    }

    /// Returns what a reader sees of this revision: nothing if it is a tombstone.
    fn visible(&self) -> Option<Seen<'static>> {
        if self.tombstone { None } else { Some(Seen::Older(self.at(), self.size)) }
    }
}

/// The older revisions of a key, oldest first. The list is boxed as a whole, so that a key without any pays for one
/// pointer only.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PastRevisions(pub Vec<Older>);

/// One key in the key index, with its newest state, its cached value if any, and its older revisions.
#[derive(Debug)]
pub(in crate::mvcc) struct Entry {
    pub(super) key: Box<[u8]>,
    pub(super) bytes: Option<Bytes>,
    pub(super) created: i64,
    pub(super) main: i64,
    pub(super) version: i64,
    pub(super) lease: i64,
    pub(super) past: Option<Box<PastRevisions>>,
    pub(super) sub: u32,
    pub(super) tombstone: bool,
    pub(super) size: Size,
    // Whether the value was read recently. Readers set this, and the cache eviction sweep clears it.
    pub(super) hot: AtomicBool,
}

/// The state of a key after a put or deletion, which becomes the newest state in the key's index entry.
#[derive(Clone, Debug)]
pub(in crate::mvcc) struct Head {
    pub main: Revision,
    pub sub: u32,
    pub tombstone: bool,
    pub created: Revision,
    pub version: i64,
    pub lease: LeaseId,
    pub size: Size,
    /// The encoded key-value, if it is offered to the index's value cache.
    pub bytes: Option<Bytes>,
}

impl Head {
    pub fn tombstone(main: Revision, sub: u32, size: Size) -> Self {
        Self {
            main,
            sub,
            tombstone: true,
            created: Revision(0),
            version: 0,
            lease: LeaseId(0),
            size,
            bytes: None,
        }
    }
}

/// The revisions and keys that a compaction has removed from the key index, and must still remove from the backend.
#[derive(Default)]
pub(in crate::mvcc) struct Removed {
    pub rows: Vec<Older>,
    /// The deleted keys whose tombstone the compaction removed, each with that tombstone's revision. They have no
    /// revision left at or below the compact revision.
    pub keys: Vec<(SubRevision, Box<[u8]>)>,
}

/// The error for adding a revision to the key index when the key already has that revision or a newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mvcc) struct NotNewer;

/// The state of a key that is visible to a reader at a given revision.
#[derive(Clone, Copy, Debug)]
pub(in crate::mvcc) enum Seen<'a> {
    /// The reader sees the key's newest state, which the index entry holds.
    Head(&'a Entry),
    /// The reader sees an older state, given by its revision and stored size. Its key-value must be read from the
    /// backend.
    Older(SubRevision, Size),
}

impl Seen<'_> {
    pub(in crate::mvcc) fn at(&self) -> SubRevision {
        match self {
            Self::Head(entry) => entry.at(),
            Self::Older(at, _) => *at,
        }
    }
}

impl Entry {
    pub(in crate::mvcc) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(in crate::mvcc) fn at(&self) -> SubRevision {
        SubRevision { main: Revision(self.main), sub: i64::from(self.sub) }
    }

    pub(in crate::mvcc) fn created(&self) -> Revision {
        Revision(self.created)
    }

    pub(in crate::mvcc) fn version(&self) -> i64 {
        self.version
    }

    pub(in crate::mvcc) fn lease(&self) -> LeaseId {
        LeaseId(self.lease)
    }

    /// Returns the key's newest encoded key-value, if it is cached.
    pub(in crate::mvcc) fn bytes(&self) -> Option<&Bytes> {
        self.bytes.as_ref()
    }

    /// Marks the key's value as read, so that the next cache eviction sweep keeps it. Returns whether it had already
    /// been read since the last sweep.
    pub(in crate::mvcc) fn touch(&self) -> bool {
        // Load before swapping: if all readers of one key wrote the flag, they would contend for its cache line.
        self.hot.load(Ordering::Relaxed) || self.hot.swap(true, Ordering::Relaxed)
    }

    /// Returns the state of the key at `revision`, or `None` if the key did not exist then.
    pub(in crate::mvcc) fn visible_at(&self, revision: Revision) -> Option<Seen<'_>> {
        if self.main <= revision.0 {
            return if self.tombstone { None } else { Some(Seen::Head(self)) };
        }
        self.older_up_to(revision).last()?.visible()
    }

    /// Returns the state of the key just before sub-revision `sub` of `revision`, or `None` if the key did not exist
    /// then.
    pub(in crate::mvcc) fn visible_before(&self, revision: Revision, sub: u32) -> Option<Seen<'_>> {
        if (self.main, self.sub) < (revision.0, sub) {
            return self.visible_at(revision);
        }
        let older = self.older();
        let earlier = older.partition_point(|old| (old.main, old.sub) < (revision.0, sub));
        older[..earlier].last()?.visible()
    }

    pub(in crate::mvcc) fn size(&self) -> Size {
        self.size
    }

    /// Returns the key's revisions up to `now` that survive a compaction to `compacted`, newest first. The flag marks
    /// tombstones.
    pub(in crate::mvcc) fn visible(
        &self,
        compacted: Revision,
        now: Revision,
    ) -> impl Iterator<Item = (SubRevision, bool)> {
        let older = self.older();
        // Of the revisions up to `compacted`, only the newest survives.
        let start = if self.main <= compacted.0 {
            older.len()
        } else {
            self.older_up_to(compacted).len().saturating_sub(1)
        };
        let end = self.older_up_to(now).len().max(start);
        let head = if self.main <= now.0 { Some(self.as_older()) } else { None };

        head.into_iter()
            .chain(older[start..end].iter().rev().copied())
            .filter(move |old| !old.tombstone || old.main >= compacted.0)
            .map(|old| (old.at(), old.tombstone))
    }

    /// Returns the key's revisions other than the newest, oldest first.
    pub(in crate::mvcc) fn older(&self) -> &[Older] {
        match &self.past {
            Some(past) => &past.0,
            None => &[],
        }
    }

    /// Returns those of the key's [older](Self::older) revisions that are not above `revision`.
    pub(super) fn older_up_to(&self, revision: Revision) -> &[Older] {
        let older = self.older();
        let end = older.partition_point(|old| old.main <= revision.0);
        &older[..end]
    }

    pub(in crate::mvcc) fn is_tombstone(&self) -> bool {
        self.tombstone
    }

    pub(super) fn as_older(&self) -> Older {
        Older { main: self.main, sub: self.sub, tombstone: self.tombstone, size: self.size }
    }

    pub(super) fn push(&mut self, head: Head) {
        let older = self.as_older();
        let past = self.past.get_or_insert_default();
        // A first `push` would allocate for four revisions.
        if past.0.is_empty() {
            past.0.reserve_exact(1);
        }
        past.0.push(older);
        self.set(head);
    }

    fn set(&mut self, head: Head) {
        self.bytes = head.bytes;
        self.created = head.created.0;
        self.main = head.main.0;
        self.version = head.version;
        self.lease = head.lease.0;
        self.sub = head.sub;
        self.tombstone = head.tombstone;
        self.size = head.size;
    }

    pub(super) fn new(key: &[u8], head: Head) -> Self {
        let mut entry = Self {
            key: key.into(),
            bytes: None,
            created: 0,
            main: 0,
            version: 0,
            lease: 0,
            past: None,
            sub: 0,
            tombstone: false,
            size: Size::default(),
            hot: AtomicBool::new(false),
        };
        entry.set(head);
        entry
    }

    /// Returns all revisions of the key, oldest first, including the newest.
    pub(in crate::mvcc) fn revisions(&self) -> impl DoubleEndedIterator<Item = Older> {
        self.older().iter().copied().chain([self.as_older()])
    }

    /// Returns whether the key is deleted or has older revisions, so that a compaction may find something to remove.
    pub(super) fn has_history(&self) -> bool {
        self.tombstone || self.past.is_some()
    }

    /// Removes at most `max` of the key's revisions that no reader at `at` or later can see. Adds them to `removed`,
    /// and the quota bytes of those that are not tombstones to `freed`.
    ///
    /// A tombstone below `at` is removed last, so that a crash in between never brings back the value it hides. A
    /// tombstone exactly at `at` stays, because a watch that starts there must receive it (etcd since 3.5.16).
    pub(super) fn compact(
        &mut self,
        at: Revision,
        max: usize,
        removed: &mut Removed,
        freed: &mut u64,
    ) -> Compacted {
        // `current` is the revision that a reader at `at` sees. It hides all revisions before it.
        let is_head_current = self.main <= at.0;
        let (current, hidden_count) = if is_head_current {
            (self.as_older(), self.older().len())
        } else {
            let Some((current, hidden)) = self.older_up_to(at).split_last() else { return Compacted::Done };
            (*current, hidden.len())
        };

        let removed_count = hidden_count.min(max);
        if let Some(past) = &mut self.past {
            let positions = hidden_count - removed_count..hidden_count;
            for old in &past.0[positions.clone()] {
                if !old.tombstone {
                    *freed += old.stored_bytes();
                }
            }
            removed.rows.extend(past.0.drain(positions));
        }
        if removed_count < hidden_count {
            return Compacted::Partly;
        }

        if current.tombstone && current.main < at.0 {
            if removed_count == max {
                return Compacted::Partly;
            }
            removed.rows.push(current);
            removed.keys.push((current.at(), self.key.clone()));
            if is_head_current {
                return Compacted::Gone;
            }
            // The revisions before the tombstone are removed already, so it is the first in the list.
            if let Some(past) = &mut self.past {
                past.0.remove(0);
            }
        }

        match &mut self.past {
            Some(past) if past.0.is_empty() => self.past = None,
            Some(past) if past.0.capacity() > 2 * past.0.len() => past.0.shrink_to_fit(),
            Some(_) | None => {}
        }
        Compacted::Done
    }
}

pub(super) enum Compacted {
    Done,
    /// The limit on removed revisions was reached, and the key has more to remove.
    Partly,
    /// The key has no revision left, so its entry must be removed from the index.
    Gone,
}
