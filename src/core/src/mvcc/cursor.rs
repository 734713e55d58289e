//! Cursors that read a range chunk by chunk at one revision, while writes continue. The server uses them for large and
//! streamed ranges, and to fetch the key-values that the writer left out of its responses.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    Error,
    index::KeyIndex,
    locators::{LOCATOR_BYTES, RowLocators},
    request::{KvBytes, RangeRequest},
    scan::{ROW_BYTES, RangeChunk, RangeScan, end_of},
    sort::Item,
    store::{Store, View},
};
use crate::{
    error::{Fault, Refusal},
    table::Tables,
    types::{KeyRange, RangeEnd, Revision},
};

/// A read that the writer skipped while applying a write, so that only the responding member performs it. It fetches
/// the result of a range in a transaction, or the previous key-values of a put or delete.
#[derive(Debug)]
#[doc(hidden)]
pub struct DeferredRead {
    /// The position, in the response's [operations](super::OpResponse::operations), of the operation that the
    /// key-values belong to.
    pub slot: usize,
    pub(super) request: RangeRequest,
    /// The newest revision that was visible to the operation when it was applied.
    pub(super) now: Revision,
    /// If the operation ran partway through its transaction, how many changes (sub-revisions) of revision `now`
    /// preceded it. `None` if the read sees whole revisions.
    pub(super) sub_limit: Option<u32>,
}

impl DeferredRead {
    /// Describes a read at revision `now` for the operation at position `slot`. `changes` is the number of key changes
    /// that the same transaction made before that operation.
    pub(super) fn new(slot: usize, request: RangeRequest, now: Revision, changes: u32) -> Self {
        // A request that names a revision reads the history from before its transaction.
        let sees_own_changes = changes > 0 && request.revision.0 <= 0;
        let sub_limit = if sees_own_changes { Some(changes) } else { None };
        Self { slot, request, now, sub_limit }
    }
}

/// An estimate of the memory that a [`RangeCursor`] needs apart from values, in bytes.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct CursorMemory {
    /// Bytes for buffered rows and for sorting, which are needed until the last chunk is read.
    pub working: usize,
    /// Bytes for the row locators ([`RowLocators`]) of all chunks of the range.
    pub places: usize,
}

/// Reads a range chunk by chunk, all at one revision. The cursor blocks physical compaction of that revision until it
/// is dropped or [`RangeCursor::rest`] is called.
pub struct RangeCursor<T: Tables> {
    store: Arc<Store<T>>,
    view: View<'static>,
    scan: RangeScan,
    resting: bool,
    /// The number of keys that [`Self::memory`] has counted so far.
    counted_keys: usize,
    /// The key at which [`Self::memory`] resumes counting; `None` once it has counted all keys.
    count_from: Option<Bytes>,
}

impl<T: Tables> RangeCursor<T> {
    /// Reads the next chunk of the range. Returns `None` after the last chunk, which is the one with a `tail`. Fails
    /// with `Compacted` if the revision was compacted, or a snapshot has replaced the store, after a call to
    /// [`Self::rest`].
    pub fn next_chunk(&mut self) -> Result<Option<RangeChunk>, Error> {
        if self.resting {
            let index = self.store.index();
            if self.scan.oldest_revision() < self.store.published_view(&index)?.compacted {
                return Err(Refusal::Compacted.into());
            }
            self.store.pin_owned(&index, self.scan.oldest_revision());
            self.resting = false;
        }
        self.scan.next_chunk(&self.store, &self.view)
    }

    /// Estimates the memory that the range read needs apart from values. Each call counts at most one chunk of keys;
    /// `None` means that counting is unfinished and the caller must call again.
    #[doc(hidden)]
    pub fn memory(&mut self) -> Option<CursorMemory> {
        let keys = self.count_step()?;
        let row_bytes = keys.min(self.store.options.chunk_keys_max) * ROW_BYTES;
        let sorter_bytes = if self.scan.sorter.is_some() { keys * size_of::<Item>() } else { 0 };
        let locator_bytes = keys.min(self.scan.limit) * LOCATOR_BYTES;
        Some(CursorMemory { working: row_bytes + sorter_bytes, places: locator_bytes })
    }

    /// Counts one more chunk of keys. Returns the most keys that the read will collect, or `None` while counting is
    /// unfinished.
    fn count_step(&mut self) -> Option<usize> {
        let request = &self.scan.request;
        if request.count_only {
            return Some(0);
        }
        if request.range.end == RangeEnd::Single {
            return Some(1);
        }
        let Some(start) = self.count_from.take() else { return Some(self.counted_keys) };
        let chunk_keys_max = self.store.options.chunk_keys_max;
        let fetch_max = self.scan.fetch_max;
        if fetch_max <= chunk_keys_max {
            return Some(fetch_max);
        }

        let index = self.store.index();
        let counted =
            index.count(&start, end_of(&request.range), self.scan.oldest_revision(), chunk_keys_max);
        self.counted_keys += counted.keys;
        self.count_from = counted.next.map(Bytes::copy_from_slice);
        if self.count_from.is_some() && self.counted_keys < fetch_max {
            return None;
        }
        Some(self.counted_keys.min(fetch_max))
    }

    /// Returns the backend row locators of the key-values in the most recently read chunk.
    #[doc(hidden)]
    pub fn locators(&self) -> RowLocators {
        let locators = self.scan.locators.as_deref().unwrap_or_default();
        RowLocators::new(locators, self.keys_only())
    }

    /// Sets whether later chunks contain their key-values (`true`), or only record [row locators](Self::places) for
    /// reading them later.
    #[doc(hidden)]
    pub fn read_values(&mut self, reads: bool) {
        self.scan.defers = !reads;
    }

    /// Returns and resets the number of value bytes that the cursor has read from the backend rather than from the
    /// cache.
    #[doc(hidden)]
    pub fn take_loaded_bytes(&mut self) -> usize {
        std::mem::take(&mut self.scan.loaded_bytes)
    }

    #[doc(hidden)]
    pub fn keys_only(&self) -> bool {
        self.scan.request.keys_only
    }

    /// Makes the cursor continue in `store`, which a snapshot of the same history has put in the place of the cursor's
    /// own. The cursor finds the same rows there, unless its revision has been compacted.
    #[doc(hidden)]
    pub fn move_to(&mut self, store: &Arc<Store<T>>) {
        self.rest();
        self.store = Arc::clone(store);
    }

    /// Unpins the cursor's revision until the next chunk is read, so that a slow client does not block compaction.
    pub fn rest(&mut self) {
        if self.resting {
            return;
        }
        // Set the flag first: if the thread unwinds after the release, `drop` must not release the pin again.
        self.resting = true;
        self.store.unpin(self.scan.oldest_revision());
    }
}

impl<T: Tables> Drop for RangeCursor<T> {
    fn drop(&mut self) {
        self.rest();
    }
}

impl<T: Tables> Store<T> {
    /// Like [`Store::range`], but in chunks, for streams and for callers that must not hold the whole result.
    pub fn range_cursor(self: &Arc<Self>, request: &RangeRequest) -> Result<RangeCursor<T>, Error> {
        let index = self.index();
        let view = self.published_view(&index)?;
        let scan = RangeScan::new(request, &view)?;
        Ok(self.cursor(&index, view, scan))
    }

    /// Opens a cursor for a read that the writer deferred. Call this before the write is published, because a
    /// compaction may be published along with it, and read from the cursor afterwards.
    #[doc(hidden)]
    pub fn deferred_cursor(self: &Arc<Self>, read: &DeferredRead) -> RangeCursor<T> {
        self.try_deferred_cursor(read).expect("deferred read has an unreadable revision")
    }

    /// Opens a cursor for a deferred read at any time after its write was published. Returns `None` if the revision to
    /// read has been compacted.
    #[doc(hidden)]
    pub fn try_deferred_cursor(self: &Arc<Self>, read: &DeferredRead) -> Option<RangeCursor<T>> {
        let index = self.index();
        let published = self.published_view(&index).ok()?;
        let view = View { now: read.now, ..published };
        let mut scan = RangeScan::new(&read.request, &view).ok()?;
        scan.sub_limit = read.sub_limit;
        if scan.oldest_revision() < index.compacted {
            return None;
        }
        Some(self.cursor(&index, view, scan))
    }

    /// Finds the key-value of `key` just before revision `before`, like [`Store::prev_kv`], but returns a
    /// [placeholder](RowLocators::into_placeholder) that only locates its row. The caller reads the row later, from a
    /// view of [`Self::tables`] that it must have taken before this call.
    #[doc(hidden)]
    pub fn prev_placeholder(
        self: &Arc<Self>,
        key: &Bytes,
        before: Revision,
    ) -> Result<Option<KvBytes>, Fault> {
        let request = RangeRequest {
            // Revision 0 would mean the newest.
            revision: Revision((before.0 - 1).max(1)),
            ..RangeRequest::of(KeyRange::single(key.clone()))
        };
        match self.placeholder(&request) {
            Ok(placeholder) => Ok(placeholder),
            Err(Error::Refused(_)) => Ok(None),
            Err(Error::Fault(fault)) => Err(fault),
        }
    }

    /// Returns the placeholder for the key-value that a single-key `request` finds, if it finds one.
    fn placeholder(self: &Arc<Self>, request: &RangeRequest) -> Result<Option<KvBytes>, Error> {
        let mut cursor = self.range_cursor(request)?;
        cursor.read_values(false);
        cursor.next_chunk()?;
        Ok(cursor.locators().into_placeholder())
    }

    #[doc(hidden)]
    pub fn tables(&self) -> &T {
        &self.tables
    }

    fn cursor(
        self: &Arc<Self>,
        index: &KeyIndex,
        view: View<'static>,
        mut scan: RangeScan,
    ) -> RangeCursor<T> {
        self.pin_owned(index, scan.oldest_revision());
        scan.locators = Some(Vec::new());
        let count_from = Some(scan.request.range.start.clone());
        RangeCursor { store: Arc::clone(self), view, scan, resting: false, counted_keys: 0, count_from }
    }
}
