//! Ranges that are read chunk by chunk, while the store goes on.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    Error,
    index::KeyIndex,
    places::{PLACE_BYTES, Places},
    range::{ROW_BYTES, RangeChunk, Run, end_of},
    request::{KvBytes, RangeRequest},
    sort::Item,
    store::{Store, View},
};
use crate::{
    error::{Fault, Refusal},
    table::Tables,
    types::{KeyRange, RangeEnd, Revision},
};

/// Key-values that the writer has left out of a response: those of a range in a transaction, or previous ones.
#[derive(Debug)]
pub(crate) struct DeferredRead {
    /// Which of the response's [operations](super::OpResponse::operations) lacks them.
    pub slot: usize,
    pub(super) request: RangeRequest,
    /// The newest revision that the operation saw.
    pub(super) now: Revision,
    /// How many changes of that revision it saw, unless it saw all.
    pub(super) cut: Option<u32>,
}

impl DeferredRead {
    /// A read of a request that has made so many `changes` before it.
    pub(super) fn new(slot: usize, request: RangeRequest, now: Revision, changes: u32) -> Self {
        Self { slot, cut: (changes > 0 && request.revision.0 <= 0).then_some(changes), request, now }
    }
}

/// What a cursor takes, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CursorMemory {
    /// Until its last chunk.
    pub working: usize,
    /// For the places of all its chunks.
    pub places: usize,
}

/// A range that is read chunk by chunk, all at one revision. Physical compaction waits until this is dropped or rests.
pub struct RangeCursor<T: Tables> {
    store: Arc<Store<T>>,
    view: View<'static>,
    run: Run,
    resting: bool,
    /// How many keys [`Self::memory`] has counted, and the key with which it goes on.
    counted: (usize, Option<Bytes>),
}

impl<T: Tables> RangeCursor<T> {
    /// Reads the next chunk. None after the chunk with the tail. After a rest, the revision may have been compacted.
    pub fn next_chunk(&mut self) -> Result<Option<RangeChunk>, Error> {
        if self.resting {
            let index = self.store.index();
            if self.run.oldest() < index.compacted {
                return Err(Refusal::Compacted.into());
            }
            self.store.pin_owned(&index, self.run.oldest());
            self.resting = false;
        }
        self.run.next_chunk(&self.store, &self.view)
    }

    /// About how much memory the read will take besides values. None if it has counted a chunk, and must be called again.
    pub(crate) fn memory(&mut self) -> Option<CursorMemory> {
        let (request, chunk) = (&self.run.request, self.store.options.chunk_keys_max);
        let sorts = self.run.sorter.is_some();
        let keys = match (&request.range.end, self.counted.1.take()) {
            _ if request.count_only => 0,
            (RangeEnd::Single, _) => 1,
            (_, None) => self.counted.0,
            _ if self.run.fetch_max <= chunk => self.run.fetch_max,
            (_, Some(start)) => {
                let index = self.store.index();
                let (keys, next) = index.count(&start, end_of(&request.range), self.run.oldest(), chunk);
                self.counted = (self.counted.0 + keys, next.map(Bytes::copy_from_slice));
                if next.is_some() && self.counted.0 < self.run.fetch_max {
                    return None;
                }
                self.counted.0.min(self.run.fetch_max)
            }
        };
        let working = keys.min(chunk) * ROW_BYTES + if sorts { keys * size_of::<Item>() } else { 0 };
        Some(CursorMemory { working, places: keys.min(self.run.limit) * PLACE_BYTES })
    }

    /// The places of the last chunk's key-values.
    pub(crate) fn places(&self) -> Places {
        Places::new(self.run.places.as_deref().unwrap_or_default(), self.keys_only())
    }

    /// Whether the next chunks have key-values, or [places](Self::places) only.
    pub(crate) fn read_values(&mut self, reads: bool) {
        self.run.defers = !reads;
    }

    /// How many bytes of values the chunks since the last call have read from the tables.
    pub(crate) fn take_loaded_bytes(&mut self) -> usize {
        std::mem::take(&mut self.run.loaded_bytes)
    }

    pub(crate) fn keys_only(&self) -> bool {
        self.run.request.keys_only
    }

    /// Lets compaction go on until the next chunk is read, which may be long if a client takes its time.
    pub fn rest(&mut self) {
        // Noted first: if the thread is unwound behind the release, `drop` must not release the pin again.
        if !std::mem::replace(&mut self.resting, true) {
            self.store.unpin(self.run.oldest());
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
        let view = Self::published_view(&index);
        Ok(self.cursor(&index, view, Run::new(request, &view)?))
    }

    /// Called before the write is published, since a compaction may be published with it. The cursor is read afterwards.
    pub(crate) fn deferred_cursor(self: &Arc<Self>, read: &DeferredRead) -> RangeCursor<T> {
        self.late_cursor(read).expect("deferred read has an unreadable revision")
    }

    /// [`Self::deferred_cursor`] at any later time. None if what it reads has been compacted.
    pub(crate) fn late_cursor(self: &Arc<Self>, read: &DeferredRead) -> Option<RangeCursor<T>> {
        let index = self.index();
        let view = View { now: read.now, ..Self::published_view(&index) };
        let mut run = Run::new(&read.request, &view).ok()?;
        run.cut = read.cut;
        (run.oldest() >= index.compacted).then(|| self.cursor(&index, view, run))
    }

    /// [`Store::prev_kv`] as a [placeholder](Places::into_placeholder), for a view of [`Self::tables`] that the caller has
    /// taken before.
    pub(crate) fn prev_placeholder(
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

    pub(crate) fn tables(&self) -> &T {
        &self.tables
    }

    fn cursor(self: &Arc<Self>, index: &KeyIndex, view: View<'static>, mut run: Run) -> RangeCursor<T> {
        self.pin_owned(index, run.oldest());
        run.places = Some(Vec::new());
        let counted = (0, Some(run.request.range.start.clone()));
        RangeCursor { store: Arc::clone(self), view, run, resting: false, counted }
    }
}
