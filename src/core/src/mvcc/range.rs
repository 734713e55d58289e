//! Implements range reads for the store. A read of a single key is served from the key index alone if that has all
//! that the response needs. Every other read runs a `scan`.

use super::{
    Error,
    index::Seen,
    request::{KvBytes, RangeRequest, RangeResponse},
    scan::{RangeScan, end_of, has_filters, without_value},
    store::{Store, View},
};
use crate::{
    error::{Fault, Refusal},
    table::Tables,
    types::{KeyRange, RangeEnd, Revision},
};

impl<T: Tables> Store<T> {
    /// Reads a range at the published revision, or at the older one that the request names.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.range_within(request, &mut |_| Ok(()))
    }

    /// Reads a range like [`Store::range`], but calls `reserve` with the size in bytes of each chunk. An error from
    /// `reserve` aborts the read, which lets the caller bound its memory.
    pub fn range_within(
        &self,
        request: &RangeRequest,
        reserve: &mut dyn FnMut(usize) -> Result<(), Refusal>,
    ) -> Result<RangeResponse, Error> {
        let (view, _pin) = {
            let index = self.index();
            let view = self.published_view(&index)?;
            let revision = view.resolve(request.revision)?;
            // A response that is complete while the index is locked needs no pin.
            if request.range.end == RangeEnd::Single && !has_filters(request) {
                let seen = index.get(&request.range.start).and_then(|entry| entry.visible_at(revision));
                if let Some(response) = response_from_memory(request, seen, view.now) {
                    return Ok(response);
                }
            }
            (view, self.pin(&index, revision))
        };
        self.read_whole_range(request, &view, reserve)
    }

    /// Counts the live keys in a multi-key range, including unpublished changes, in logarithmic time.
    #[doc(hidden)]
    pub fn count_now(&self, range: &KeyRange) -> usize {
        self.index().count(&range.start, end_of(range), Revision(i64::MAX), usize::MAX).keys
    }

    /// Returns the approximate stored size in bytes of the newest key-value of `key`, published or not; 0 if the key
    /// does not exist.
    #[doc(hidden)]
    pub fn size_now(&self, key: &[u8]) -> usize {
        let index = self.index();
        match index.get(key) {
            Some(entry) if !entry.is_tombstone() => entry.size().bytes() as usize,
            Some(_) | None => 0,
        }
    }

    /// Returns the key-value of `key` just before revision `before`, or `None` if the key did not exist then or that
    /// revision is compacted.
    pub fn prev_kv(&self, key: &[u8], before: Revision) -> Result<Option<KvBytes>, Fault> {
        let index = self.index();
        let revision = Revision(before.0.saturating_sub(1));
        let is_readable =
            revision.0 > 0 && self.published_view(&index).is_ok_and(|view| view.resolve(revision).is_ok());
        if !is_readable {
            return Ok(None);
        }
        let Some(seen) = index.get(key).and_then(|entry| entry.visible_at(revision)) else { return Ok(None) };
        let at = seen.at();

        // The pin keeps a compaction from deleting the row once the index is unlocked.
        let _pin = self.pin(&index, revision);
        drop(index);
        let bytes = self.load_published(at)?;
        Ok(Some(KvBytes(bytes)))
    }

    /// Reads a range as of `view`. The caller must have pinned the revisions to be read, or be the writer.
    pub(super) fn range_in(&self, request: &RangeRequest, view: &View<'_>) -> Result<RangeResponse, Error> {
        self.read_whole_range(request, view, &mut |_| Ok(()))
    }

    fn read_whole_range(
        &self,
        request: &RangeRequest,
        view: &View<'_>,
        reserve: &mut dyn FnMut(usize) -> Result<(), Refusal>,
    ) -> Result<RangeResponse, Error> {
        let mut scan = RangeScan::new(request, view)?;
        let mut response = RangeResponse { revision: view.now, ..RangeResponse::default() };
        while let Some(mut chunk) = scan.next_chunk(self, view)? {
            let chunk_bytes = chunk.kvs.iter().map(|kv| kv.0.len()).sum();
            reserve(chunk_bytes)?;

            if response.kvs.is_empty() {
                response.kvs = chunk.kvs;
            } else {
                response.kvs.append(&mut chunk.kvs);
            }
            if let Some(tail) = chunk.tail {
                response.more = tail.more;
                response.count = tail.count;
            }
        }
        Ok(response)
    }
}

/// Builds the response to a single-key range from `seen`, the key's state in the index. Returns `None` if the key-value
/// must be read from the backend.
fn response_from_memory(
    request: &RangeRequest,
    seen: Option<Seen<'_>>,
    now: Revision,
) -> Option<RangeResponse> {
    let mut response = RangeResponse { revision: now, ..RangeResponse::default() };
    let Some(seen) = seen else { return Some(response) };
    response.count = 1;
    if request.count_only {
        return Some(response);
    }
    let Seen::Head(head) = seen else { return None };
    let kv = if request.keys_only {
        without_value(head)
    } else {
        let bytes = head.bytes()?.clone();
        head.touch();
        KvBytes(bytes)
    };
    response.kvs.push(kv);
    Some(response)
}
