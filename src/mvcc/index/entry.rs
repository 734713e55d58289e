//! A key in the index: its newest state, and the revisions before it.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::Size;
use crate::types::{LeaseId, Revision, SubRevision};

/// A revision of a key that is not its newest.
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

    /// The key of its row.
    pub fn key(&self) -> Vec<u8> {
        self.at().to_key(self.tombstone)
    }
}

/// The older revisions of a key. The list is boxed as a whole, so that a key without any pays for one pointer only.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Past(pub Vec<Older>);

/// A key and its newest state.
#[derive(Debug)]
pub(in crate::mvcc) struct Entry {
    pub(super) key: Box<[u8]>,
    pub(super) bytes: Option<Bytes>,
    pub(super) created: i64,
    pub(super) main: i64,
    pub(super) version: i64,
    pub(super) lease: i64,
    pub(super) past: Option<Box<Past>>,
    pub(super) sub: u32,
    pub(super) tombstone: bool,
    pub(super) size: Size,
    // Readers set this. The sweep that removes unread values clears it.
    pub(super) hot: AtomicBool,
}

/// The new state of a key.
#[derive(Clone, Debug)]
pub(in crate::mvcc) struct Head {
    pub main: Revision,
    pub sub: u32,
    pub tombstone: bool,
    pub created: Revision,
    pub version: i64,
    pub lease: LeaseId,
    pub size: Size,
    /// The stored bytes, if the index may keep them.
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

/// What a compaction has removed from the index.
#[derive(Default)]
pub(in crate::mvcc) struct Removed {
    pub rows: Vec<Older>,
    /// The keys that have no revision left up to the compaction's, each with the tombstone that was its last.
    pub keys: Vec<(SubRevision, Box<[u8]>)>,
}

/// The key has this revision already, or a newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mvcc) struct NotNewer;

/// The state of a key that a reader sees.
#[derive(Clone, Copy, Debug)]
pub(in crate::mvcc) enum Seen<'a> {
    /// Its newest state.
    Head(&'a Entry),
    /// An older state, whose bytes are in the tables.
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

    /// The stored bytes, if they are in memory.
    pub(in crate::mvcc) fn bytes(&self) -> Option<&Bytes> {
        self.bytes.as_ref()
    }

    /// Marks the value as read, so that the next sweep keeps it. Returns whether it was read before, since the last sweep.
    pub(in crate::mvcc) fn touch(&self) -> bool {
        // Look first: if all readers of one key wrote to it, they would compete for its cache line.
        self.hot.load(Ordering::Relaxed) || self.hot.swap(true, Ordering::Relaxed)
    }

    /// The state that a reader at `revision` sees. None if the key did not exist.
    pub(in crate::mvcc) fn seen(&self, revision: Revision) -> Option<Seen<'_>> {
        if self.main <= revision.0 {
            return (!self.tombstone).then_some(Seen::Head(self));
        }
        let past = &self.past.as_ref()?.0;
        let older = past[..past.partition_point(|old| old.main <= revision.0)].last()?;
        (!older.tombstone).then_some(Seen::Older(older.at(), older.size))
    }

    /// The state just before the change `sub` of `revision`.
    pub(in crate::mvcc) fn seen_before(&self, revision: Revision, sub: u32) -> Option<Seen<'_>> {
        if (self.main, self.sub) < (revision.0, sub) {
            return self.seen(revision);
        }
        let past = &self.past.as_ref()?.0;
        let older = past[..past.partition_point(|old| (old.main, old.sub) < (revision.0, sub))].last()?;
        (!older.tombstone).then_some(Seen::Older(older.at(), older.size))
    }

    pub(in crate::mvcc) fn size(&self) -> Size {
        self.size
    }

    /// The revisions up to `now` that a compaction to `compacted` keeps, the newest first, and whether each is a tombstone.
    pub(in crate::mvcc) fn visible(
        &self,
        compacted: Revision,
        now: Revision,
    ) -> impl Iterator<Item = (SubRevision, bool)> {
        let older = self.past.as_ref().map_or(&[][..], |past| &past.0);
        let up_to = |revision: Revision| older.partition_point(|old| old.main <= revision.0);
        let first = if self.main <= compacted.0 { older.len() } else { up_to(compacted).saturating_sub(1) };
        let head = Some(self.as_older()).filter(|head| head.main <= now.0);
        let kept = head.into_iter().chain(older[first..up_to(now).max(first)].iter().rev().copied());
        kept.filter(move |old| !old.tombstone || old.main >= compacted.0).map(|old| (old.at(), old.tombstone))
    }

    /// The stored bytes of the newest state, and the number and the stored bytes of the revisions before it.
    pub(in crate::mvcc) fn sizes(&self) -> (u64, u64, u64) {
        let older = self.past.as_ref().map_or(&[][..], |past| &past.0);
        (self.size.bytes(), older.len() as u64, older.iter().map(|old| old.size.bytes()).sum())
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

    /// All revisions of the key, in order.
    pub(in crate::mvcc) fn revisions(&self) -> impl DoubleEndedIterator<Item = Older> {
        self.past.iter().flat_map(|past| &past.0).copied().chain([self.as_older()])
    }

    /// Whether a compaction may find something to remove.
    pub(super) fn has_history(&self) -> bool {
        self.tombstone || self.past.is_some()
    }

    /// Removes what no reader at `at` or later can see, at most `max` revisions, and adds them to `gone` and their bytes to `freed`.
    ///
    /// A tombstone below `at` is removed last, so that a crash in between never brings back what it hides. A tombstone
    /// exactly at `at` stays, because a watch that starts there must receive it (etcd since 3.5.16).
    pub(super) fn compact(
        &mut self,
        at: Revision,
        max: usize,
        Removed { rows: gone, keys }: &mut Removed,
        freed: &mut u64,
    ) -> Compacted {
        let older = self.past.as_ref().map_or(&[][..], |past| &past.0);
        let head_kept = self.main > at.0;
        let not_above =
            if head_kept { older.partition_point(|old| old.main <= at.0) } else { older.len() + 1 };
        let Some(newest) = not_above.checked_sub(1) else {
            return Compacted::Done;
        };
        let (main, tombstone) = if head_kept {
            (older[newest].main, older[newest].tombstone)
        } else {
            (self.main, self.tombstone)
        };
        let mut free = |old: &Older| {
            *freed += if old.tombstone { 0 } else { old.stored_bytes() };
            *old
        };
        let mut left = max;
        if let Some(past) = &mut self.past {
            let hidden = newest.min(left);
            left -= hidden;
            gone.extend(past.0[newest - hidden..newest].iter().map(&mut free));
            past.0.drain(newest - hidden..newest);
            if hidden < newest {
                return Compacted::Partly;
            }
        }
        if tombstone && main < at.0 {
            if left == 0 {
                return Compacted::Partly;
            }
            if !head_kept {
                gone.push(free(&self.as_older()));
                keys.push((self.at(), self.key.clone()));
                return Compacted::Gone;
            }
            // The revisions before the tombstone are removed already, so it is the first in the list.
            if let Some(past) = &mut self.past {
                keys.push((past.0[0].at(), self.key.clone()));
                gone.push(free(&past.0.remove(0)));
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
    /// The key has more revisions to remove.
    Partly,
    /// The key has no revision left.
    Gone,
}
