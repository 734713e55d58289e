//! Cursors that read a range chunk by chunk at one revision, while writes continue. The server uses them for large and
//! streamed ranges, and to fetch the key-values that the writer left out of its responses.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    Error,
    index::KeyIndex,
    locators::{LOCATOR_BYTES, RowLocators},
    range::{ROW_BYTES, RangeChunk, RangeScan, end_of},
    request::{KvBytes, RangeRequest},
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
        Self { slot, sub_limit: (changes > 0 && request.revision.0 <= 0).then_some(changes), request, now }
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
    /// The progress of [`Self::memory`]: the number of keys counted so far, and the key at which counting resumes.
    counted: (usize, Option<Bytes>),
}

impl<T: Tables> RangeCursor<T> {
    /// Reads the next chunk of the range. Returns `None` after the last chunk, which is the one with a `tail`. Fails
    /// with `Compacted` if the revision was compacted, or a snapshot has replaced the store, after a call to
    /// [`Self::rest`].
    pub fn next_chunk(&mut self) -> Result<Option<RangeChunk>, Error> {
        if self.resting {
            let index = self.store.index();
            if self.scan.oldest() < self.store.published_view(&index)?.compacted {
                return Err(Refusal::Compacted.into());
            }
            self.store.pin_owned(&index, self.scan.oldest());
            self.resting = false;
        }
        self.scan.next_chunk(&self.store, &self.view)
    }

    /// Estimates the memory that the range read needs apart from values. Each call counts at most one chunk of keys;
    /// `None` means that counting is unfinished and the caller must call again.
    #[doc(hidden)]
    pub fn memory(&mut self) -> Option<CursorMemory> {
        let request = &self.scan.request;
        let chunk = self.store.options.chunk_keys_max;
        let sorts = self.scan.sorter.is_some();
        let keys = match (&request.range.end, self.counted.1.take()) {
            _ if request.count_only => 0,
            (RangeEnd::Single, _) => 1,
            (_, None) => self.counted.0,
            _ if self.scan.fetch_max <= chunk => self.scan.fetch_max,
            (_, Some(start)) => {
                let index = self.store.index();
                let (keys, next) = index.count(&start, end_of(&request.range), self.scan.oldest(), chunk);
                self.counted = (self.counted.0 + keys, next.map(Bytes::copy_from_slice));
                if next.is_some() && self.counted.0 < self.scan.fetch_max {
                    return None;
                }
                self.counted.0.min(self.scan.fetch_max)
            }
        };
        let working = keys.min(chunk) * ROW_BYTES + if sorts { keys * size_of::<Item>() } else { 0 };
        Some(CursorMemory { working, places: keys.min(self.scan.limit) * LOCATOR_BYTES })
    }

    /// Returns the backend row locators of the key-values in the most recently read chunk.
    #[doc(hidden)]
    pub fn places(&self) -> RowLocators {
        RowLocators::new(self.scan.places.as_deref().unwrap_or_default(), self.keys_only())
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
        // Set the flag first: if the thread unwinds after the release, `drop` must not release the pin again.
        if !std::mem::replace(&mut self.resting, true) {
            self.store.unpin(self.scan.oldest());
        }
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
        Ok(self.cursor(&index, view, RangeScan::new(request, &view)?))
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
        let view = View { now: read.now, ..self.published_view(&index).ok()? };
        let mut scan = RangeScan::new(&read.request, &view).ok()?;
        scan.sub_limit = read.sub_limit;
        (scan.oldest() >= index.compacted).then(|| self.cursor(&index, view, scan))
    }

    /// Finds the key-value of `key` just before revision `before`, like [`Store::prev_kv`], but returns a
    /// [placeholder](RowLocators::into_placeholder) that only locates its row. The caller reads the row later, from a view
    /// of [`Self::tables`] that it must have taken before this call.
    #[doc(hidden)]
    pub fn prev_placeholder(
        self: &Arc<Self>,
        key: &Bytes,
        before: Revision,
    ) -> Result<Option<KvBytes>, Fault> {
        let request = RangeRequest {
            revision: Revision((before.0 - 1).max(1)),
            ..RangeRequest::of(KeyRange::single(key.clone()))
        };
        let found = self.range_cursor(&request).and_then(|mut cursor| {
            cursor.read_values(false);
            cursor.next_chunk()?;
            Ok(cursor.places().into_placeholder())
        });
        Ok(Error::split(found)?.unwrap_or(None))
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
        self.pin_owned(index, scan.oldest());
        scan.places = Some(Vec::new());
        let counted = (0, Some(scan.request.range.start.clone()));
        RangeCursor { store: Arc::clone(self), view, scan, resting: false, counted }
    }
}
