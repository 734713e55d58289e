//! The in-memory key index: every key that has a stored revision, in order, with its newest state (the head) and its
//! older revisions. The store uses it to find the backend rows for reads, writes and compactions.
//!
//! Keys are in the leaves of a B+ tree (`tree`), which costs about 120 bytes per key besides the key itself. An entry
//! may also hold its key's newest value, so the index doubles as the value cache.
//!
//! ```text
//!   [a, b, c]
//!       └─ head 7.0: created 4, version 3, lease 0, bytes     older: 4.0, 6.1
//! ```
//!
//! The writer updates heads in place before they are published, so a reader looks for the newest revision that is not
//! above the one it reads at.

#[cfg(feature = "internals")]
mod audit;
mod entry;
mod quotas;
mod saved;
mod size;
mod tally;
#[cfg(test)]
mod tests;
mod tree;

use std::sync::atomic::Ordering;

use bytes::Bytes;

use self::{
    entry::Compacted,
    quotas::Quotas,
    tree::{Counting, Entries, Node},
};
use crate::types::{KeyRange, RangeEnd, Revision, SubRevision};

pub(super) use entry::{Entry, Head, NotNewer, Older, Removed, Seen};
pub(super) use quotas::{Account, ROW_BYTES};
#[doc(hidden)]
pub use quotas::{Amount, Quota, QuotaLimits, RESERVE_PART};
pub(super) use saved::Loader;
pub(super) use size::Size;

/// The in-memory index of all keys and their revisions. It also caches the newest values, and tracks the usage of
/// prefix quotas.
#[derive(Debug)]
pub(super) struct KeyIndex {
    root: Node,
    /// The memory used by cached values, in bytes.
    cached_bytes: usize,
    /// A value that has not been read is cached only while all cached values total at most this many bytes.
    unread_max: usize,
    /// The key at which the next cache eviction sweep resumes, like the hand of the CLOCK algorithm.
    clock_hand: Box<[u8]>,
    /// The newest revision that readers see.
    pub(super) published: Revision,
    /// The compact revision that readers see; -1 if the store was never compacted.
    pub(super) compacted: Revision,
    pub(super) quotas: Quotas,
    /// How many key revisions have been added to the index, not counting those loaded from a saved index. Used to
    /// decide when to save the index again.
    pub(super) changes: u64,
}

/// The result of one step of counting the keys in a range.
pub(super) struct KeyCount<'a> {
    pub keys: usize,
    /// The key at which to resume counting; `None` if the step has reached the end of the range.
    pub next: Option<&'a [u8]>,
}

/// Estimates the memory that a cached value uses, in bytes. The allocator rounds its size up, and `Bytes` allocates a
/// reference count.
fn cache_size(bytes: Option<&Bytes>) -> usize {
    bytes.map_or(0, |bytes| bytes.len() + bytes.len() / 8 + 32)
}

impl KeyIndex {
    pub(super) fn new(unread_max: usize) -> Self {
        Self {
            root: Node::default(),
            cached_bytes: 0,
            unread_max,
            clock_hand: Box::default(),
            published: Revision(1),
            compacted: Revision(-1),
            quotas: Quotas::default(),
            changes: 0,
        }
    }

    /// Moves all entries into a separate index, and returns that. The revisions and the quotas stay.
    pub(super) fn take_entries(&mut self) -> Self {
        let root = std::mem::take(&mut self.root);
        let cached_bytes = std::mem::take(&mut self.cached_bytes);
        Self { root, cached_bytes, ..Self::new(self.unread_max) }
    }

    /// Returns the memory used by cached values, in bytes.
    pub(super) fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Returns whether the cache would accept a value of `bytes` bytes that has not been read yet.
    pub(super) fn has_capacity(&self, bytes: usize) -> bool {
        self.cached_bytes + bytes <= self.unread_max
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.root.get(key)
    }

    /// Returns the number of live keys, including unpublished changes.
    pub(super) fn keys(&self) -> usize {
        self.root.keys()
    }

    /// Iterates over the index entries in key order, from the key `start` on. Deleted keys are included.
    pub(super) fn from(&self, start: &[u8]) -> Entries<'_> {
        self.root.from(start, None)
    }

    /// Iterates over the index entries from the key `start` on, skipping subtrees that have no live key at `revision`.
    /// Some entries of deleted keys may still be returned.
    pub(super) fn live_from(&self, start: &[u8], revision: Revision) -> Entries<'_> {
        self.root.from(start, Some(revision))
    }

    /// Counts the keys in `[start, end)` that exist at `revision`, in logarithmic time if the revision is recent.
    /// Otherwise it may stop after about `visits` entries, and then also returns the key at which to resume.
    pub(super) fn count(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        revision: Revision,
        visits: usize,
    ) -> KeyCount<'_> {
        if end.is_some_and(|end| end <= start) {
            return KeyCount { keys: 0, next: None };
        }
        let mut count = Counting { revision, keys: 0, visits_left: visits.max(1) };
        let next = self.root.count(Some(start), end, &mut count).break_value();
        KeyCount { keys: count.keys, next }
    }

    /// Makes `head` the newest state of `key`. The value is cached only if the cache has capacity or the key was read
    /// recently, so that writes that nobody reads do not fill the memory.
    pub(super) fn push(&mut self, key: &[u8], head: Head) -> Result<(), NotNewer> {
        let has_capacity = self.has_capacity(cache_size(head.bytes.as_ref()));
        self.changes += 1;
        let cached_bytes = &mut self.cached_bytes;
        let quotas = &mut self.quotas;
        self.root.push(key, head, |before, head| {
            let new = Older { main: head.main.0, sub: head.sub, tombstone: head.tombstone, size: head.size };
            quotas.count_write(key, before, new);

            let should_cache = has_capacity || before.is_some_and(|entry| entry.hot.load(Ordering::Relaxed));
            if !should_cache {
                head.bytes = None;
            }
            *cached_bytes += cache_size(head.bytes.as_ref());
            *cached_bytes -= cache_size(before.and_then(Entry::bytes));
        })
    }

    /// Deletes, at revision `main`, the keys of `range` from `start` to the end of one leaf. `tombstone` is called for
    /// each key, and returns the sub-revision and stored size of its tombstone. Returns the key at which to resume, or
    /// `None` at the end of the range.
    pub(super) fn delete(
        &mut self,
        range: &KeyRange,
        start: &[u8],
        main: Revision,
        mut tombstone: impl FnMut(&Entry) -> (u32, Size),
    ) -> Option<Box<[u8]>> {
        let deletion = self.root.delete_in_leaf(start, main, |entries| {
            let end = entries.partition_point(|entry| !past_end(range, &entry.key));
            let mut deleted = 0;
            for entry in entries[..end].iter_mut().filter(|entry| !entry.tombstone) {
                let (sub, size) = tombstone(entry);
                assert!(
                    (entry.main, entry.sub) < (main.0, sub),
                    "tombstone is not its key's newest revision"
                );
                self.cached_bytes -= cache_size(entry.bytes());
                let new = Older { main: main.0, sub, tombstone: true, size };
                self.quotas.count_write(&entry.key, Some(entry), new);
                entry.push(Head::tombstone(main, sub, size));
                self.changes += 1;
                deleted += 1;
            }
            deleted
        });
        deletion.next.filter(|next| !past_end(range, next))
    }

    /// Caches a value that was read from the backend, if `at` is still the key's newest revision.
    pub(super) fn cache_value(&mut self, key: &[u8], at: SubRevision, bytes: Bytes) {
        let Some(entry) = self.root.get_mut(key) else { return };
        if entry.at() == at && entry.bytes.is_none() && !entry.tombstone {
            self.cached_bytes += cache_size(Some(&bytes));
            *entry.hot.get_mut() = true;
            entry.bytes = Some(bytes);
        }
    }

    /// Evicts cached values that have not been read since the previous sweep. Stops when the cache holds at most `max`
    /// bytes, or after about `visits` entries. Returns whether it still holds more than `max` bytes.
    pub(super) fn evict_unread(&mut self, max: usize, visits: usize) -> bool {
        let Self { root, cached_bytes, clock_hand, .. } = self;
        let mut visited = 0;
        while *cached_bytes > max && visited < visits {
            let next_leaf = root.edit_leaf(clock_hand, |leaf| {
                visited += leaf.len().max(1);
                for entry in leaf {
                    if *cached_bytes <= max {
                        break;
                    }
                    let was_read = std::mem::take(entry.hot.get_mut());
                    if !was_read {
                        *cached_bytes -= cache_size(entry.bytes());
                        entry.bytes = None;
                    }
                }
            });
            // After the last leaf, the sweep starts again at the empty key.
            *clock_hand = next_leaf.unwrap_or_default();
        }
        *cached_bytes > max
    }

    /// Removes the revisions that a compaction to `at` makes invisible, from the key `start` on, and adds them to
    /// `removed`. Stops once `removed` has `max` revisions, or after about `visits` keys. Returns the key at which to
    /// resume, or `None` at the end.
    pub(super) fn compact(
        &mut self,
        start: &[u8],
        at: Revision,
        max: usize,
        visits: usize,
        removed: &mut Removed,
    ) -> Option<Box<[u8]>> {
        let mut next: Box<[u8]> = start.into();
        let mut visited = 0;
        loop {
            let mut unfinished_key = None;
            let mut compact_and_retain = |entry: &mut Entry| {
                visited += 1;
                // Check for history first: comparing a key costs a cache miss, and most keys have no history.
                if !entry.has_history() || unfinished_key.is_some() || entry.key < next {
                    return true;
                }
                let mut freed = 0;
                let compacted = entry.compact(at, max - removed.rows.len(), removed, &mut freed);
                if freed > 0 {
                    self.quotas.count_removal(&entry.key, freed);
                }
                match compacted {
                    Compacted::Done => true,
                    Compacted::Partly => {
                        unfinished_key = Some(entry.key.clone());
                        true
                    }
                    Compacted::Gone => {
                        self.cached_bytes -= cache_size(entry.bytes());
                        false
                    }
                }
            };
            let next_leaf = self.root.edit_leaf(&next, |leaf| leaf.retain_mut(&mut compact_and_retain));
            if unfinished_key.is_some() {
                return unfinished_key;
            }
            next = next_leaf?;
            if visited >= visits || removed.rows.len() >= max {
                return Some(next);
            }
        }
    }
}

/// Whether `key` is after the end of `range`. `key` must not be before its start.
pub(super) fn past_end(range: &KeyRange, key: &[u8]) -> bool {
    match &range.end {
        RangeEnd::Single => key != range.start,
        RangeEnd::Before(end) => key >= end.as_ref(),
        RangeEnd::Unbounded => false,
    }
}
