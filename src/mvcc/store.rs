//! The store: the index, what the writer has not published yet, and the revisions that readers still need.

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
};
use crate::{
    error::{Fault, Refusal},
    knob::Knob,
    sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, lock},
    table::{Scan, Table, Tables},
    types::{LeaseId, Revision, SubRevision},
};

/// How many entries one sweep for unread values looks at while it locks the index.
const COOL_VISITS_MAX: Knob<usize> = Knob::new("store.cool_visits_max", 4096, 1..=8);
/// How many values that were read from the tables may wait for their place in the index.
const WARM_MAX: Knob<usize> = Knob::new("store.warm_max", 64, 1..=4);
/// No value waits behind a larger one.
const WARM_BYTES_MAX: Knob<usize> = Knob::new("store.warm_bytes_max", 16 << 10, 1..=256);

/// How much a store keeps in memory, and how much it reads at once.
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions {
    /// Bytes of current values to keep in memory. All others are read from the tables.
    pub cache_bytes_max: usize,
    /// A value that nobody has read is kept only while all values in memory take at most this many bytes.
    pub unread_bytes_max: usize,
    /// How many keys are visited while the index is locked.
    pub chunk_keys_max: usize,
    /// After this many bytes a chunk of a range ends. Its last key-value may exceed this.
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

/// Keys and values by revision, stored in `T`. A store never changes its tables. Share it in an [`Arc`].
pub struct Store<T: Tables> {
    pub(super) tables: T,
    pub(super) options: StoreOptions,
    index: RwLock<KeyIndex>,
    writing: Mutex<Writing>,
    // Lock this alone, or while the index is locked. Never lock the index while this is locked.
    pins: Mutex<Pins>,
    pub(super) compaction: Mutex<Compaction>,
    /// The hashes from before the latest compactions, the newest first.
    pub(super) hashes: Mutex<VecDeque<Hash>>,
    warm: Mutex<Vec<(Bytes, SubRevision, Bytes)>>,
    published: AtomicI64,
    compacted: AtomicI64,
    pub(super) has_quotas: AtomicBool,
    /// Whether [`Store::cut`] was called, and how many of the index's changes are saved.
    pub(super) has_cut: AtomicBool,
    pub(super) saved_changes: AtomicU64,
}

/// What the writer has done and not published yet.
pub(super) struct Writing {
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    /// Stored bytes that may not be in the tables yet.
    pub(super) pending: BTreeMap<SubRevision, Bytes>,
}

/// The progress of the physical compaction.
pub(super) struct Compaction {
    /// The last compaction whose batches have all been returned.
    pub(super) finished: Revision,
    /// The compaction that is running.
    pub(super) target: Revision,
    /// The key to go on with.
    pub(super) next: Box<[u8]>,
    /// Whether no compaction has begun since `finished`, so that the history after it is whole.
    pub(super) intact: bool,
    /// Whether an earlier process has begun it. A saved index may then have revisions whose rows are gone.
    pub(super) resumed: bool,
    /// The hash that must be complete before anything is removed.
    pub(super) hasher: Option<Hasher>,
}

/// The moment at which a reader sees the store.
#[derive(Clone, Copy)]
pub(super) struct View<'p> {
    /// The newest revision that the reader sees.
    pub(super) now: Revision,
    /// Revisions below this can't be read any more.
    pub(super) compacted: Revision,
    /// For the writer: stored bytes that may not be in the tables yet.
    pub(super) pending: Option<&'p BTreeMap<SubRevision, Bytes>>,
}

impl View<'_> {
    /// The revision to read for a request's `revision`.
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

/// One key as a view sees it.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) at: SubRevision,
    pub(super) created: Revision,
    pub(super) version: i64,
    pub(super) lease: LeaseId,
    pub(super) bytes: Option<Bytes>,
}

/// The revisions that readers need, and the task that waits until they are released.
#[derive(Default)]
struct Pins {
    readers: BTreeMap<Revision, usize>,
    waiting: Option<Waker>,
}

/// While this lives, physical compaction does not go above its revision.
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
    /// A store over `tables` and their `index`. `finished` is the last finished compaction.
    pub(super) fn new(tables: T, options: StoreOptions, index: KeyIndex, finished: Revision) -> Self {
        let (published, compacted) = (index.published, index.compacted);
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
            has_quotas: AtomicBool::new(false),
            has_cut: AtomicBool::new(false),
            saved_changes: AtomicU64::new(0),
        }
    }

    /// Goes on with other `tables` that have the same rows.
    pub(crate) fn rebind(&mut self, tables: T) {
        self.tables = tables;
    }

    /// The newest published revision.
    pub fn revision(&self) -> Revision {
        Revision(self.published.load(Ordering::Acquire))
    }

    /// The published revision that the store was compacted to; -1 for never.
    pub fn compacted(&self) -> Revision {
        Revision(self.compacted.load(Ordering::Acquire))
    }

    /// Calls `each` with every published key that is attached to a lease, in key order.
    pub fn leased(&self, each: &mut dyn FnMut(LeaseId, Bytes)) {
        let index = self.index();
        for entry in index.from(b"") {
            if let Some(Seen::Head(head)) = entry.seen(index.published)
                && head.lease().0 != 0
            {
                each(head.lease(), Bytes::copy_from_slice(head.key()));
            }
        }
    }

    /// Collects what `add` takes of each entry. The index is locked for one chunk at a time.
    pub(super) fn collect<I>(&self, add: impl Fn(&Entry, &mut Vec<I>)) -> Vec<I> {
        let (mut all, mut next) = (Vec::new(), Some(Vec::new()));
        // Growing would copy hundreds of megabytes while the index is locked. Pages that stay empty take no memory.
        let keys = self.index().keys();
        all.reserve(2 * keys);
        while let Some(start) = next {
            let index = self.index();
            let mut entries = index.from(&start);
            entries.by_ref().take(self.options.chunk_keys_max).for_each(|entry| add(entry, &mut all));
            next = entries.next().map(|entry| entry.key().to_vec());
        }
        all
    }

    /// Shows readers all that the writer has done. The caller has written the batches to the tables.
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
        for (key, at, bytes) in warm {
            index.warm(&key, at, bytes);
        }
        writing.pending.clear();
        // This takes two rounds at most. The first may find that all values were read lately.
        while index.cool(self.options.cache_bytes_max, COOL_VISITS_MAX.get()) {
            drop(index);
            index = self.index_mut();
        }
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

    /// The view of a reader that starts now. The caller has locked `index`.
    pub(super) fn published_view(index: &KeyIndex) -> View<'static> {
        View { now: index.published, compacted: index.compacted, pending: None }
    }

    /// How many revisions readers keep from being compacted.
    #[cfg(feature = "internals")]
    pub(crate) fn pinned_revisions(&self) -> usize {
        lock(&self.pins).readers.len()
    }

    /// Keeps what a reader at `revision` needs. `index` shows that the caller still has the lock under which it took
    /// its view, so no compaction came in between.
    pub(super) fn pin(&self, index: &KeyIndex, revision: Revision) -> Pin<'_> {
        assert!(
            revision >= index.compacted,
            "reading revision {revision} below compact revision {}",
            index.compacted
        );
        *lock(&self.pins).readers.entry(revision).or_default() += 1;
        Pin { pins: &self.pins, revision }
    }

    /// Like [`Store::pin`], for a reader that owns the store. The reader must call [`Store::unpin`] itself.
    pub(super) fn pin_owned(self: &Arc<Self>, index: &KeyIndex, revision: Revision) {
        std::mem::forget(self.pin(index, revision));
    }

    pub(super) fn unpin(&self, revision: Revision) {
        unpin(&self.pins, revision);
    }

    /// Bytes of the values in memory.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.index().held()
    }

    /// How many reads hold a revision now.
    pub(crate) fn open_reads(&self) -> usize {
        lock(&self.pins).readers.values().sum()
    }

    /// The lowest revision that a reader needs.
    pub(super) fn lowest_pin(&self) -> Option<Revision> {
        lock(&self.pins).readers.keys().next().copied()
    }

    /// Ready when no reader needs a revision below the published compaction, so that [`Store::compact_step`] can go on.
    /// Only one task at a time may wait for this.
    pub fn poll_compactable(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut pins = lock(&self.pins);
        if pins.readers.keys().next().is_none_or(|lowest| *lowest >= self.compacted()) {
            return Poll::Ready(());
        }
        pins.waiting = Some(context.waker().clone());
        Poll::Pending
    }

    /// The stored bytes of a revision that is in the index.
    pub(super) fn load(&self, at: SubRevision, view: &View<'_>) -> Result<Bytes, Error> {
        if let Some(bytes) = view.pending.and_then(|pending| pending.get(&at)) {
            return Ok(bytes.clone());
        }
        Ok(self.stored(at)?)
    }

    /// The stored bytes of a published revision that is in the index.
    pub(super) fn stored(&self, at: SubRevision) -> Result<Bytes, Fault> {
        self.tables.get(Table::Rev, &at.to_key(false))?.ok_or_else(|| missing(at))
    }

    /// Fills in the stored bytes of several revisions, in the order of the disk. It leaves out a revision that is not
    /// in the tables: [`Store::load`] knows what that means.
    pub(super) fn load_many(&self, mut wanted: Vec<(SubRevision, &mut Option<Bytes>)>) -> Result<(), Fault> {
        wanted.sort_unstable_by_key(|(at, _)| *at);
        let rows: Vec<_> = wanted.iter().map(|(at, _)| at.to_key(false)).collect();
        let mut unfilled = rows.iter().zip(wanted);
        self.tables.get_sorted(Table::Rev, &rows, &mut |row, stored| {
            if let Some((_, (_, bytes))) = unfilled.find(|(wanted, _)| *wanted == row) {
                *bytes = Some(Bytes::copy_from_slice(stored));
            }
            Ok(Scan::Continue)
        })
    }

    /// The state of `key` at `revision`, with its bytes if they are in memory.
    pub(super) fn find(
        &self,
        key: &[u8],
        revision: Revision,
        view: &View<'_>,
    ) -> Result<Option<Found>, Error> {
        let at = {
            let index = self.index();
            match index.get(key).and_then(|entry| entry.seen(revision)) {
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
        let kv = decode(&bytes, at)?;
        let (created, version, lease) = (kv.created, kv.version, kv.lease);
        Ok(Some(Found { at, created, version, lease, bytes: Some(bytes) }))
    }

    /// The stored bytes of a key that was found.
    pub(super) fn bytes_of(&self, found: &Found, view: &View<'_>) -> Result<KvBytes, Error> {
        match &found.bytes {
            Some(bytes) => Ok(KvBytes(bytes.clone())),
            None => self.load(found.at, view).map(KvBytes),
        }
    }

    /// Keeps a value that a read had to fetch. The next publication puts it into the index.
    pub(super) fn remember(&self, key: Bytes, at: SubRevision, bytes: Bytes) {
        let Ok(mut warm) = self.warm.try_lock() else { return };
        let is_full = |warm: &[(_, _, Bytes)]| {
            warm.len() == WARM_MAX.get()
                || warm.last().is_some_and(|last| last.2.len() > WARM_BYTES_MAX.get())
        };
        if !is_full(&warm) {
            warm.push((key, at, bytes));
        }
        // No publication came for some time. Put the values into the index now, if no other reader has its lock.
        if is_full(&warm)
            && let Ok(mut index) = self.index.try_write()
        {
            for (key, at, bytes) in warm.drain(..) {
                index.warm(&key, at, bytes);
            }
            while index.cool(self.options.cache_bytes_max, COOL_VISITS_MAX.get()) {
                drop(index);
                let Ok(again) = self.index.try_write() else { return };
                index = again;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemBackend;

    #[test]
    fn reads_are_open_while_they_hold_a_revision() {
        let store = Store::open(MemBackend::new(), StoreOptions::default()).expect("empty tables open");
        let pins = [1, 1, 2].map(|revision| store.pin(&store.index(), Revision(revision)));
        assert_eq!(store.open_reads(), 3);
        drop(pins);
        assert_eq!(store.open_reads(), 0);
    }
}
