//! Implements range reads for the store. A read of a single key is served from the key index alone if that has all
//! that the response needs. Every other read runs a `scan`.

use super::{
    Error,
    index::{Entry, Seen},
    request::{KvBytes, RangeRequest, RangeResponse},
    scan::RangeScan,
    store::{Store, View},
    values::KvRef,
};
use crate::{
    error::{Fault, Refusal},
    table::Tables,
    types::{KeyRange, RangeEnd, Revision},
};

/// One part of a range's result. A chunk may have no keys, because the work for each is bounded so that other requests
/// are not delayed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeChunk {
    /// The encoded key-values of this chunk, in result order.
    pub kvs: Vec<KvBytes>,
    /// The range's revision, count and `more` flag. Set in the last chunk only.
    pub tail: Option<RangeTail>,
}

/// The fields of a range response that are delivered with its last chunk, when the whole range has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeTail {
    /// The store's revision when the range began.
    pub revision: Revision,
    /// Whether more keys match than the request's limit allowed to return.
    pub more: bool,
    /// The number of keys in the range, regardless of the request's filters and limit.
    pub count: i64,
}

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

/// Returns the exclusive end of a multi-key range, or `None` if the range is unbounded or a single key.
pub(super) fn end_of(range: &KeyRange) -> Option<&[u8]> {
    match &range.end {
        RangeEnd::Before(end) => Some(end),
        RangeEnd::Single | RangeEnd::Unbounded => None,
    }
}

/// Returns whether the request filters keys by their mod or create revision.
pub(super) fn has_filters(request: &RangeRequest) -> bool {
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    bounds.iter().any(|bound| bound.0 != 0)
}

/// Encodes the newest key-value of a key without its value, from the key index alone.
pub(super) fn without_value(head: &Entry) -> KvBytes {
    KvRef {
        key: head.key(),
        created: head.created(),
        modified: head.at().main,
        version: head.version(),
        value: &[],
        lease: head.lease(),
    }
    .encode()
}
