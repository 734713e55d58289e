//! Defines [`Store`], the state that the writer, readers and compaction share: the key index, the writer's unpublished
//! changes, and the revisions that readers have pinned. The other files of `mvcc` add its operations.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
};

use bytes::Bytes;

use super::{
    Error,
    hasher::{Hash, Hasher},
    index::{Entry, KeyIndex, Seen},
    request::KvBytes,
    rows::decode,
    values::KvRef,
};
use crate::{
    error::{Fault, Refusal},
    knob::Knob,
    sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, lock},
    table::{Scan, Table, Tables},
    types::{LeaseId, Revision, SubRevision},
};

/// How many key index entries one step of cache eviction inspects before it releases the index's lock.
const COOL_VISITS_MAX: Knob<usize> = Knob::new("store.cool_visits_max", 4096, 1..=8);
/// The maximum number of values, read from the backend, that may be queued for insertion into the key index's cache.
const WARM_MAX: Knob<usize> = Knob::new("store.warm_max", 64, 1..=4);
/// The queue of values waiting to be cached counts as full as soon as it receives a value larger than this many bytes.
const WARM_BYTES_MAX: Knob<usize> = Knob::new("store.warm_bytes_max", 16 << 10, 1..=256);

/// The limits on a store's value cache, and on the work that it does in one chunk.
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions {
    /// The capacity in bytes of the cache for the keys' newest values. All other values are read from the backend.
    pub cache_bytes_max: usize,
    /// A value that has not been read is cached only while all cached values total at most this many bytes.
    pub unread_bytes_max: usize,
    /// The maximum number of keys that an operation visits before it releases the key index's lock.
    pub chunk_keys_max: usize,
    /// The size in bytes at which a chunk of a range ends. The chunk's last key-value may exceed it.
    pub chunk_bytes_max: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            cache_bytes_max: 256 << 20,
            unread_bytes_max: 32 << 20,
            chunk_keys_max: 1024,
            chunk_bytes_max: 1 << 20,
        }
    }
}

/// The multi-version key-value store, on top of the backend `T`. A store is never switched to a backend with other
/// contents. Share it in an [`Arc`].
pub struct Store<T: Tables> {
    pub(super) tables: T,
    pub(super) options: StoreOptions,
    index: RwLock<KeyIndex>,
    writing: Mutex<Writing>,
    // Lock this alone, or while the index is locked. Never lock the index while this is locked.
    pins: Mutex<Pins>,
    pub(super) compaction: Mutex<Compaction>,
    /// The `HashKV` results computed before the latest compactions, newest first.
    pub(super) hashes: Mutex<VecDeque<Hash>>,
    /// The values that reads have fetched from the backend, and that wait to enter the key index's cache.
    warm: Mutex<Vec<WarmValue>>,
    published: AtomicI64,
    compacted: AtomicI64,
    /// Whether [`Store::retire`] has been called. It changes only while the index is locked for writing.
    pub(super) retired: AtomicBool,
    pub(super) has_quotas: AtomicBool,
    /// Whether [`Store::cut`] has been called since the store was opened, so that a saved key index may exist or be in
    /// progress.
    pub(super) has_cut: AtomicBool,
    pub(super) saved_changes: AtomicU64,
}

/// The encoded key-value of `key` at revision `at`, which a read has fetched from the backend.
struct WarmValue {
    key: Bytes,
    at: SubRevision,
    bytes: Bytes,
}

/// Returns whether the queue of values that wait to be cached accepts no more.
fn is_queue_full(queue: &[WarmValue]) -> bool {
    queue.len() == WARM_MAX.get() || queue.last().is_some_and(|last| last.bytes.len() > WARM_BYTES_MAX.get())
}

/// The writer's view of the store, including the changes that it has applied but not yet published to readers.
pub(super) struct Writing {
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    /// The encoded key-values of unpublished puts, by revision. They may not be in the backend yet.
    pub(super) pending: BTreeMap<SubRevision, Bytes>,
}

/// The progress of the physical compaction.
pub(super) struct Compaction {
    /// The revision of the last compaction for which all deletion batches have been returned.
    pub(super) finished: Revision,
    /// The revision of the compaction that is running, or that ran last.
    pub(super) target: Revision,
    /// The key at which the running compaction resumes its pass over the key index.
    pub(super) next: Box<[u8]>,
    /// Whether no compaction has begun since the one to `finished`, so that the history after that revision is complete
    /// and can be hashed.
    pub(super) intact: bool,
    /// Whether the running compaction began before the last restart. The key index, if loaded from a saved index, may
    /// then list revisions whose rows are already deleted.
    pub(super) resumed: bool,
    /// The `HashKV` computation that must complete before the compaction deletes anything.
    pub(super) hasher: Option<Hasher>,
}

/// The point in time at which a read sees the store: the range of revisions that it may read.
#[derive(Clone, Copy)]
pub(super) struct View<'p> {
    /// The newest revision that the reader sees.
    pub(super) now: Revision,
    /// Revisions below this can't be read any more.
    pub(super) compacted: Revision,
    /// The encoded key-values of unpublished puts, which may not be in the backend yet. Set only for the writer's own
    /// reads.
    pub(super) pending: Option<&'p BTreeMap<SubRevision, Bytes>>,
}

impl View<'_> {
    /// Returns the revision to read for a request's `revision`, where 0 or less means the newest. Rejects a future or
    /// compacted revision.
    pub(super) fn resolve(&self, revision: Revision) -> Result<Revision, Refusal> {
        if revision > self.now {
            return Err(Refusal::FutureRevision);
        }
        if revision.0 <= 0 {
            return Ok(self.now);
        }
        if revision < self.compacted { Err(Refusal::Compacted) } else { Ok(revision) }
    }
}

/// The metadata of one key at some revision, with its encoded key-value if that is cached or was read.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) at: SubRevision,
    pub(super) created: Revision,
    pub(super) version: i64,
    pub(super) lease: LeaseId,
    pub(super) bytes: Option<Bytes>,
}

/// The number of readers that have pinned each revision against compaction, and the compaction task that waits for
/// their release.
#[derive(Default)]
struct Pins {
    readers: BTreeMap<Revision, usize>,
    waiting: Option<Waker>,
}

/// A guard that protects a revision for a reader. Until it is dropped, physical compaction to any later revision waits.
pub(super) struct Pin<'s> {
    pins: &'s Mutex<Pins>,
    revision: Revision,
}

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        unpin(self.pins, self.revision);
    }
}

fn unpin(pins: &Mutex<Pins>, revision: Revision) {
    let waiting = {
        let mut pins = lock(pins);
        let readers = pins.readers.get_mut(&revision).expect("revision pin released twice");
        *readers -= 1;
        if *readers > 0 {
            return;
        }
        pins.readers.remove(&revision);
        pins.waiting.take()
    };
    if let Some(waker) = waiting {
        waker.wake();
    }
}

pub(super) fn missing(SubRevision { main, sub }: SubRevision) -> Fault {
    Fault::corrupt(format!("revision {main}.{sub} is in the key index but not in the backend"))
}

impl<T: Tables> Store<T> {
    /// Creates a store from a backend and its loaded key `index`. `finished` is the revision of the last finished
    /// compaction.
    pub(super) fn new(tables: T, options: StoreOptions, index: KeyIndex, finished: Revision) -> Self {
        let published = index.published;
        let compacted = index.compacted;
        assert!(
            finished <= compacted,
            "finished compaction {finished} is beyond scheduled compaction {compacted}"
        );
        assert!(
            compacted <= published,
            "compact revision {compacted} is beyond current revision {published}"
        );
        Self {
            tables,
            options,
            index: RwLock::new(index),
            writing: Mutex::new(Writing { revision: published, compacted, pending: BTreeMap::new() }),
            pins: Mutex::default(),
            compaction: Mutex::new(Compaction {
                finished,
                target: finished,
                next: Box::default(),
                intact: finished == compacted,
                resumed: finished != compacted,
                hasher: None,
            }),
            hashes: Mutex::default(),
            warm: Mutex::default(),
            published: AtomicI64::new(published.0),
            compacted: AtomicI64::new(compacted.0),
            retired: AtomicBool::new(false),
            has_quotas: AtomicBool::new(false),
            has_cut: AtomicBool::new(false),
            saved_changes: AtomicU64::new(0),
        }
    }

    /// Replaces the store's backend handle with `tables`, which must contain the same rows.
    pub(crate) fn rebind(&mut self, tables: T) {
        self.tables = tables;
    }

    /// The newest published revision.
    pub fn revision(&self) -> Revision {
        Revision(self.published.load(Ordering::Acquire))
    }

    /// Returns the published compact revision; -1 if the store was never compacted.
    pub fn compacted(&self) -> Revision {
        Revision(self.compacted.load(Ordering::Acquire))
    }

    /// Calls `each` with every published key that is attached to a lease, in key order.
    pub fn leased(&self, each: &mut dyn FnMut(LeaseId, Bytes)) {
        let index = self.index();
        for entry in index.from(b"") {
            if let Some(Seen::Head(head)) = entry.visible_at(index.published)
                && head.lease().0 != 0
            {
                each(head.lease(), Bytes::copy_from_slice(head.key()));
            }
        }
    }

    /// Calls `add` for each entry of the key index, and returns the items that it appends. The index is locked for one
    /// chunk at a time.
    pub(super) fn collect_from_index<I>(&self, add: impl Fn(&Entry, &mut Vec<I>)) -> Vec<I> {
        let mut all = Vec::new();
        let mut next = Some(Vec::new());
        // Growing would copy hundreds of megabytes while the index is locked. Pages that stay empty take no memory.
        let keys = self.index().keys();
        all.reserve(2 * keys);
        while let Some(start) = next {
            let index = self.index();
            let mut entries = index.from(&start);
            for entry in entries.by_ref().take(self.options.chunk_keys_max) {
                add(entry, &mut all);
            }
            next = entries.next().map(|entry| entry.key().to_vec());
        }
        all
    }

    /// Makes all of the writer's changes visible to readers. The caller must first have written the writer's batches to
    /// the backend.
    pub fn publish(&self) {
        let mut writing = lock(&self.writing);
        assert!(writing.revision >= self.revision(), "published revision regressed");
        assert!(writing.compacted >= self.compacted(), "compact revision regressed");
        let warm = std::mem::take(&mut *lock(&self.warm));

        let mut index = self.index_mut();
        index.published = writing.revision;
        if index.compacted != writing.compacted {
            index.quotas.forget_tombstones(writing.compacted);
        }
        index.compacted = writing.compacted;
        self.published.store(writing.revision.0, Ordering::Release);
        self.compacted.store(writing.compacted.0, Ordering::Release);

        for WarmValue { key, at, bytes } in warm {
            index.cache_value(&key, at, bytes);
        }
        writing.pending.clear();

        // Eviction takes at most two sweeps of the index. The first may find that all values were read recently.
        while index.evict_unread(self.options.cache_bytes_max, COOL_VISITS_MAX.get()) {
            // Readers may take the lock between two steps.
            drop(index);
            index = self.index_mut();
        }
    }

    /// Evicts cached values until at most `bytes_max` bytes remain, as if other keys had filled the cache.
    #[cfg(feature = "internals")]
    #[doc(hidden)]
    pub fn evict_values(&self, bytes_max: usize) {
        while self.index_mut().evict_unread(bytes_max, COOL_VISITS_MAX.get()) {}
    }

    #[track_caller]
    pub(super) fn index(&self) -> RwLockReadGuard<'_, KeyIndex> {
        self.index.read()
    }

    #[track_caller]
    pub(super) fn index_mut(&self) -> RwLockWriteGuard<'_, KeyIndex> {
        self.index.write()
    }

    #[track_caller]
    pub(super) fn writing(&self) -> MutexGuard<'_, Writing> {
        lock(&self.writing)
    }

    /// Returns the view for a read that starts at the currently published revision. The caller holds the lock on
    /// `index`. A [retired](Store::retire) store refuses the read.
    pub(super) fn published_view(&self, index: &KeyIndex) -> Result<View<'static>, Refusal> {
        if self.is_retired() {
            return Err(Refusal::Compacted);
        }
        Ok(View { now: index.published, compacted: index.compacted, pending: None })
    }

    /// Returns how many distinct revisions readers have pinned against compaction.
    #[cfg(feature = "internals")]
    #[doc(hidden)]
    pub fn pinned_revisions(&self) -> usize {
        lock(&self.pins).readers.len()
    }

    /// Protects `revision` from physical compaction until the guard is dropped. Passing `index` proves that the caller
    /// still holds the lock under which it took its view, so no compaction came in between.
    pub(super) fn pin(&self, index: &KeyIndex, revision: Revision) -> Pin<'_> {
        assert!(
            revision >= index.compacted,
            "reading revision {revision} below compact revision {}",
            index.compacted
        );
        *lock(&self.pins).readers.entry(revision).or_default() += 1;
        Pin { pins: &self.pins, revision }
    }

    /// Pins `revision` like [`Store::pin`], but without a guard, for a reader that holds the store in an `Arc`. The
    /// reader must call [`Store::unpin`] itself.
    pub(super) fn pin_owned(self: &Arc<Self>, index: &KeyIndex, revision: Revision) {
        std::mem::forget(self.pin(index, revision));
    }

    pub(super) fn unpin(&self, revision: Revision) {
        unpin(&self.pins, revision);
    }

    /// Returns the memory used by cached values, in bytes.
    #[doc(hidden)]
    pub fn cached_bytes(&self) -> usize {
        self.index().cached_bytes()
    }

    /// Returns how many reads currently have a revision pinned against compaction.
    #[doc(hidden)]
    pub fn open_reads(&self) -> usize {
        lock(&self.pins).readers.values().sum()
    }

    /// Returns the lowest revision that a reader has pinned against compaction, if any.
    pub(super) fn lowest_pin(&self) -> Option<Revision> {
        lock(&self.pins).readers.keys().next().copied()
    }

    /// Becomes ready when no reader has pinned a revision below the compact revision, so that [`Store::compact_step`]
    /// can continue. Only one task at a time may wait for this.
    pub fn poll_compactable(&self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_retired() {
            return Poll::Pending;
        }
        let mut pins = lock(&self.pins);
        if pins.readers.keys().next().is_none_or(|lowest| *lowest >= self.compacted()) {
            return Poll::Ready(());
        }
        pins.waiting = Some(context.waker().clone());
        Poll::Pending
    }

    /// Reads the encoded key-value of revision `at`, from the view's unpublished writes or from the backend. The
    /// revision must be in the key index; a missing row is a fatal error.
    pub(super) fn load(&self, at: SubRevision, view: &View<'_>) -> Result<Bytes, Error> {
        if let Some(bytes) = view.pending.and_then(|pending| pending.get(&at)) {
            return Ok(bytes.clone());
        }
        Ok(self.load_published(at)?)
    }

    /// Reads the encoded key-value of the published revision `at` from the backend. The revision must be in the key
    /// index; a missing row is a fatal error.
    pub(super) fn load_published(&self, at: SubRevision) -> Result<Bytes, Fault> {
        self.tables.get(Table::Rev, &at.to_key(false))?.ok_or_else(|| missing(at))
    }

    /// Reads the encoded key-values of several revisions from the backend, in row order, into the slots paired with
    /// them. A revision without a row is skipped, and left for [`Store::load`] to find among the unpublished writes or
    /// report as corruption.
    pub(super) fn load_many(&self, mut wanted: Vec<(SubRevision, &mut Option<Bytes>)>) -> Result<(), Fault> {
        wanted.sort_unstable_by_key(|(at, _)| *at);
        let rows: Vec<_> = wanted.iter().map(|(at, _)| at.to_key(false)).collect();
        let mut unfilled = rows.iter().zip(wanted);
        self.tables.get_sorted(Table::Rev, &rows, &mut |row, stored| {
            // The backend skips the rows that it lacks, so their slots are skipped here, too.
            for (wanted_row, (_, slot)) in unfilled.by_ref() {
                if wanted_row.as_slice() == row {
                    *slot = Some(Bytes::copy_from_slice(stored));
                    break;
                }
            }
            Ok(Scan::Continue)
        })
    }

    /// Looks up the state of `key` at `revision`; `None` if the key did not exist. For the key's newest state, the
    /// result includes the encoded key-value only if it is cached.
    pub(super) fn find(
        &self,
        key: &[u8],
        revision: Revision,
        view: &View<'_>,
    ) -> Result<Option<Found>, Error> {
        let at = {
            let index = self.index();
            match index.get(key).and_then(|entry| entry.visible_at(revision)) {
                None => return Ok(None),
                Some(Seen::Head(head)) => {
                    return Ok(Some(Found {
                        at: head.at(),
                        created: head.created(),
                        version: head.version(),
                        lease: head.lease(),
                        bytes: head.bytes().cloned(),
                    }));
                }
                Some(Seen::Older(at, _)) => at,
            }
        };
        let bytes = self.load(at, view)?;
        let KvRef { created, version, lease, .. } = decode(&bytes, at)?;
        Ok(Some(Found { at, created, version, lease, bytes: Some(bytes) }))
    }

    /// Returns the encoded key-value for a result of [`Store::find`], reading it from the backend if necessary.
    pub(super) fn bytes_of(&self, found: &Found, view: &View<'_>) -> Result<KvBytes, Error> {
        match &found.bytes {
            Some(bytes) => Ok(KvBytes(bytes.clone())),
            None => self.load(found.at, view).map(KvBytes),
        }
    }

    /// Queues a value that a read fetched from the backend for the cache. It enters the key index at the next
    /// [`Store::publish`], or when the queue is full. Under lock contention the value may be dropped.
    pub(super) fn cache_value(&self, key: Bytes, at: SubRevision, bytes: Bytes) {
        let Ok(mut warm) = self.warm.try_lock() else { return };
        if !is_queue_full(&warm) {
            warm.push(WarmValue { key, at, bytes });
        }
        if !is_queue_full(&warm) {
            return;
        }

        // Nothing has been published for a while. Move the values into the index now, unless its lock is taken.
        let Ok(mut index) = self.index.try_write() else { return };
        for WarmValue { key, at, bytes } in warm.drain(..) {
            index.cache_value(&key, at, bytes);
        }
        while index.evict_unread(self.options.cache_bytes_max, COOL_VISITS_MAX.get()) {
            drop(index);
            let Ok(relocked) = self.index.try_write() else { return };
            index = relocked;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_tables::MemTables;

    #[test]
    fn open_reads_counts_every_pin() {
        let store = Store::open(MemTables::new(), StoreOptions::default()).expect("empty tables open");
        let pins = [1, 1, 2].map(|revision| store.pin(&store.index(), Revision(revision)));
        assert_eq!(store.open_reads(), 3);
        drop(pins);
        assert_eq!(store.open_reads(), 0);
    }
}
