//! Implements range reads for the store, its cursors and transactions: finds, filters and sorts keys, and returns them
//! a chunk at a time.
//!
//! A range in key order is streamed: it reads a chunk of the index under the lock, and then fetches the uncached values
//! from the backend in batches. The keys beyond its limit are only counted, which the index does without visiting them.
//! Any other order must collect all matching keys first (see `sort`).

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    Error,
    index::{Entry, Seen, Size, past_end},
    locators::RowLocator,
    request::{KvBytes, RangeRequest, RangeResponse, SortOrder, SortTarget},
    rows::decode,
    sort::Sorter,
    store::{Store, StoreOptions, View},
    values::KvRef,
};
use crate::{
    error::{Fault, Refusal},
    knob::Knob,
    table::Tables,
    types::{KeyRange, RangeEnd, Revision, SubRevision},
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

    /// Reads a range like [`Store::range`], but calls `room` with the size in bytes of each chunk. An error from `room`
    /// aborts the read, which lets the caller bound its memory.
    pub fn range_within(
        &self,
        request: &RangeRequest,
        room: &mut dyn FnMut(usize) -> Result<(), Refusal>,
    ) -> Result<RangeResponse, Error> {
        let (view, _pin) = {
            let index = self.index();
            let view = self.published_view(&index)?;
            let revision = view.resolve(request.revision)?;
            if let (RangeEnd::Single, false) = (&request.range.end, filters(request)) {
                let seen = index.get(&request.range.start).and_then(|entry| entry.seen(revision));
                if let Some(response) = in_memory(request, seen, view.now) {
                    return Ok(response);
                }
            }
            (view, self.pin(&index, revision))
        };
        self.read_whole_range(request, &view, room)
    }

    /// Counts the live keys in a multi-key range, including unpublished changes, in logarithmic time.
    #[doc(hidden)]
    pub fn count_now(&self, range: &KeyRange) -> usize {
        self.index().count(&range.start, end_of(range), Revision(i64::MAX), usize::MAX).0
    }

    /// Returns the approximate stored size in bytes of the newest key-value of `key`, published or not; 0 if the key
    /// does not exist.
    #[doc(hidden)]
    pub fn size_now(&self, key: &[u8]) -> usize {
        self.index()
            .get(key)
            .filter(|entry| !entry.is_tombstone())
            .map_or(0, |entry| entry.size().bytes() as usize)
    }

    /// Reads a range as of `view`. The caller must have pinned the revisions to be read, or be the writer.
    pub(super) fn range_in(&self, request: &RangeRequest, view: &View<'_>) -> Result<RangeResponse, Error> {
        self.read_whole_range(request, view, &mut |_| Ok(()))
    }

    fn read_whole_range(
        &self,
        request: &RangeRequest,
        view: &View<'_>,
        room: &mut dyn FnMut(usize) -> Result<(), Refusal>,
    ) -> Result<RangeResponse, Error> {
        let mut run = RangeScan::new(request, view)?;
        let mut response = RangeResponse { revision: view.now, ..RangeResponse::default() };
        while let Some(mut chunk) = run.next_chunk(self, view)? {
            room(chunk.kvs.iter().map(|kv| kv.0.len()).sum())?;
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
fn in_memory(request: &RangeRequest, seen: Option<Seen<'_>>, now: Revision) -> Option<RangeResponse> {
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

fn filters(request: &RangeRequest) -> bool {
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    bounds.iter().any(|bound| bound.0 != 0)
}

fn within(revision: Revision, min: Revision, max: Revision) -> bool {
    (min.0 == 0 || revision >= min) && (max.0 == 0 || revision <= max)
}

fn without_value(head: &Entry) -> KvBytes {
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

/// A key that a range read has found in the index and not yet returned.
struct Row {
    at: SubRevision,
    size: Size,
    /// The key's create revision and version, if they are known yet. The index has them only for a key's newest state.
    creation: Option<(Revision, i64)>,
    bytes: Option<Bytes>,
    /// Whether to add the key's value to the cache once it is fetched from the backend.
    keep: bool,
}

/// The bytes of memory that a range cursor uses for each key of its current chunk, apart from the key-value.
pub(super) const ROW_BYTES: usize = size_of::<Row>() + size_of::<RowLocator>();

impl Row {
    fn stored(at: SubRevision, size: Size) -> Self {
        Self { at, size, creation: None, bytes: None, keep: false }
    }

    /// Returns the size in bytes of the row's key-value, using the index's record if it has not been fetched yet.
    fn loaded_size(&self) -> usize {
        self.bytes.as_ref().map_or(self.size.bytes() as usize, Bytes::len)
    }

    fn lacks_bytes(&self, trusts_size: bool) -> bool {
        self.bytes.is_none() && !(trusts_size && self.size.is_exact())
    }
}

/// How many values a range fetches from the backend in its first batch. The number is small because the request's own
/// task may block on that batch.
const FIRST_BATCH_ROWS: Knob<usize> = Knob::new("range.first_batch_rows", 16, 1..=4);

/// The state of a range read in progress, which produces the result chunk by chunk.
pub(super) struct RangeScan {
    pub(super) request: RangeRequest,
    /// The revision to read at.
    revision: Revision,
    /// If set, the read sees only this many changes (sub-revisions) of `revision`, because it ran partway through a
    /// transaction.
    pub(super) sub_limit: Option<u32>,
    /// Sorts the matching keys; `None` if the result is in ascending key order.
    pub(super) sorter: Option<Sorter>,
    /// The row locators of the key-values in the most recent chunk. Recorded only for a cursor, and `None` otherwise.
    pub(super) places: Option<Vec<RowLocator>>,
    /// Whether chunks omit their key-values and only record row locators, so that the values can be read later.
    pub(super) defers: bool,
    /// How many bytes of uncached values the read has requested from the backend.
    pub(super) loaded_bytes: usize,
    /// The maximum number of keys that the read collects from the index. Further keys are only counted.
    pub(super) fetch_max: usize,
    /// The maximum number of keys to return; `usize::MAX` if the request has no limit.
    pub(super) limit: usize,
    /// The key at which the scan of the index resumes; `None` once the range is exhausted.
    next: Option<Vec<u8>>,
    rows: VecDeque<Row>,
    /// The maximum number of values to fetch from the backend in the next batch.
    batch_rows: usize,
    fetched: usize,
    emitted: usize,
    count: i64,
    more: bool,
    ended: bool,
}

impl RangeScan {
    pub(super) fn new(request: &RangeRequest, view: &View<'_>) -> Result<Self, Refusal> {
        let revision = view.resolve(request.revision)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        // etcd collects only one key more than the limit unless the request has filters or a sort order. It overlooks a
        // sort target without an order, and then sorts only the keys that it collected. Do the same.
        let all = filters(request) || request.sort_order != SortOrder::None;
        let descends = request.sort_order == SortOrder::Descend;
        let sorts = descends || !matches!(request.sort_target, SortTarget::Key | SortTarget::Unknown);
        Ok(Self {
            revision,
            sub_limit: None,
            sorter: sorts.then(|| Sorter::new(descends, limit.saturating_add(1))),
            places: None,
            defers: false,
            loaded_bytes: 0,
            fetch_max: if all { usize::MAX } else { limit.saturating_add(1) },
            limit,
            next: (!request.range.is_empty()).then(|| request.range.start.to_vec()),
            request: request.clone(),
            rows: VecDeque::new(),
            batch_rows: FIRST_BATCH_ROWS.get(),
            fetched: 0,
            emitted: 0,
            count: 0,
            more: false,
            ended: false,
        })
    }

    pub(super) fn next_chunk<T: Tables>(
        &mut self,
        store: &Store<T>,
        view: &View<'_>,
    ) -> Result<Option<RangeChunk>, Error> {
        if self.ended {
            return Ok(None);
        }
        if self.rows.is_empty() {
            self.gather(store);
            if !self.sort(store, view)? {
                return Ok(Some(RangeChunk::default()));
            }
        }
        let StoreOptions { chunk_keys_max, chunk_bytes_max, .. } = store.options;
        let mut kvs = Vec::with_capacity(if self.defers { 0 } else { self.rows.len().min(chunk_keys_max) });
        self.places.iter_mut().for_each(Vec::clear);
        let mut size = 0;
        let mut batched = false;
        while let Some(front) = self.rows.front() {
            if front.lacks_bytes(self.trusts_sizes()) && self.emitted < self.limit {
                // Fetch at most one batch of values per chunk.
                if std::mem::replace(&mut batched, true) {
                    break;
                }
                self.fetch(store, chunk_bytes_max - size)?;
            }
            let Some(mut row) = self.rows.pop_front() else { break };
            if self.sorter.is_none() && !self.admits(&mut row, store, view)? {
                continue;
            }
            if self.emitted == self.limit {
                self.more = true;
                self.rows.clear();
                break;
            }
            let at = row.at;
            let stored = row.size.bytes() as usize;
            let is_known = self.trusts_sizes() && row.size.is_exact();
            let kv = if is_known { None } else { Some(self.emit(row, store, view)?) };
            let bytes = kv.as_ref().map_or(stored, |kv| kv.0.len());
            if let Some(places) = &mut self.places {
                places.push(RowLocator { at, bytes, skipped: stored.saturating_sub(bytes) });
            }
            kvs.extend(kv.filter(|_| !self.defers));
            self.emitted += 1;
            size += bytes;
            if size >= chunk_bytes_max {
                break;
            }
        }
        self.ended =
            self.rows.is_empty() && self.next.is_none() && self.sorter.as_ref().is_none_or(Sorter::is_empty);
        let tail = RangeTail { revision: view.now, more: self.more, count: self.count };
        Ok(Some(RangeChunk { kvs, tail: self.ended.then_some(tail) }))
    }

    /// Returns the oldest revision that the read needs, which must be protected from compaction.
    pub(super) fn oldest(&self) -> Revision {
        Revision(self.revision.0 - i64::from(self.sub_limit.is_some()))
    }

    /// Returns whether the read can skip fetching rows whose exact size is in the index. That is so if it records only
    /// row locators, and is not keys-only.
    fn trusts_sizes(&self) -> bool {
        self.defers && !self.request.keys_only
    }

    /// Fetches from the backend, in one batch, the missing values among the buffered rows that make up the next `room`
    /// bytes of the result.
    fn fetch<T: Tables>(&mut self, store: &Store<T>, room: usize) -> Result<(), Fault> {
        let trusts_sizes = self.trusts_sizes();
        let mut bytes = 0;
        let next = self.rows.iter_mut().take(self.limit - self.emitted).take_while(|row| {
            let before = bytes;
            bytes += row.loaded_size();
            before < room
        });
        let rows = std::mem::replace(&mut self.batch_rows, usize::MAX);
        let lacking = next.filter(|row| row.lacks_bytes(trusts_sizes)).take(rows);
        let lacking = lacking.inspect(|row| self.loaded_bytes += row.loaded_size());
        let wanted: Vec<_> = lacking.map(|row| (row.at, &mut row.bytes)).collect();
        if wanted.len() > 1 { store.load_many(wanted) } else { Ok(()) }
    }

    /// Feeds the buffered rows to the sorter and advances the sort, if the range is sorted. Returns `true` once `rows`
    /// holds the next rows of the result, and `false` if more steps are needed.
    fn sort<T: Tables>(&mut self, store: &Store<T>, view: &View<'_>) -> Result<bool, Error> {
        let Some(mut sorter) = self.sorter.take() else { return Ok(true) };
        while let Some(mut row) = self.rows.pop_front() {
            let number = match self.request.sort_target {
                SortTarget::Version => Some(Self::creation(&mut row, store, view)?.1),
                SortTarget::Create => Some(Self::creation(&mut row, store, view)?.0.0),
                SortTarget::Mod => Some(row.at.main.0),
                SortTarget::Key | SortTarget::Value | SortTarget::Unknown => None,
            };
            if self.admits(&mut row, store, view)? {
                sorter.push(number, row.at, row.size);
            }
        }
        let sorter = self.sorter.insert(sorter);
        let options = store.options;
        let value_at = |at| {
            let bytes = store.load(at, view)?;
            Ok(bytes.slice_ref(decode(&bytes, at)?.value))
        };
        if self.request.sort_target != SortTarget::Value {
            sorter.prune();
        }
        if self.next.is_some() {
            // Free the buffer between steps. Reads for the head of a lock's wait queue have no memory reservation, and
            // thousands of them may be waiting for their next step.
            self.rows.shrink_to_fit();
            return Ok(false);
        } else if self.request.sort_target != SortTarget::Value {
            sorter.sort_by_numbers();
        } else if !sorter.sort_by_values((options.chunk_keys_max, options.chunk_bytes_max), value_at)? {
            return Ok(false);
        }
        self.rows
            .extend(sorter.take(options.chunk_keys_max).iter().map(|item| Row::stored(item.at, item.size)));
        Ok(true)
    }

    fn seen<'e>(&self, entry: &'e Entry) -> Option<Seen<'e>> {
        self.sub_limit.map_or_else(|| entry.seen(self.revision), |sub| entry.seen_before(self.revision, sub))
    }

    /// Scans the next chunk of the index, counting its keys and buffering in `rows` those that may be returned.
    fn gather<T: Tables>(&mut self, store: &Store<T>) {
        let Some(start) = self.next.take() else { return };
        let index = store.index();
        let room = index.has_room(store.options.chunk_bytes_max);
        if self.request.range.end == RangeEnd::Single {
            if let Some(seen) = index.get(&start).and_then(|entry| self.seen(entry)) {
                self.take(seen, room);
            }
            return;
        }
        // A keys-only read copies keys, and no memory budget counts copies that stay buffered between chunks. So buffer
        // only the rows that fit the next chunk and its one batch of values.
        let copies = self.request.keys_only && self.sorter.is_none();
        let mut bytes = 0;
        let mut lacking = 0;
        // The index's key counts apply only to whole revisions, so a read partway through one can't use them.
        let entries = if self.sub_limit.is_none() {
            index.live_from(&start, self.revision)
        } else {
            index.from(&start)
        };
        for (visited, entry) in entries.enumerate() {
            if !self.takes_more() && self.sub_limit.is_none() {
                let visits = store.options.chunk_keys_max;
                let (keys, next) =
                    index.count(entry.key(), end_of(&self.request.range), self.revision, visits);
                self.count += keys as i64;
                self.next = next.map(<[u8]>::to_vec);
                return;
            }
            if past_end(&self.request.range, entry.key()) {
                return;
            }
            let is_full = copies && (bytes > store.options.chunk_bytes_max || lacking == self.batch_rows);
            if is_full || visited == store.options.chunk_keys_max {
                self.next = Some(entry.key().to_vec());
                return;
            }
            if let Some(row) = self.seen(entry).and_then(|seen| self.take(seen, room)) {
                bytes += row.loaded_size();
                lacking += usize::from(row.bytes.is_none());
            }
        }
    }

    /// Returns whether the read still collects keys for its result, rather than only counting them.
    fn takes_more(&self) -> bool {
        !self.request.count_only && !self.more && self.fetched < self.fetch_max
    }

    /// Counts a key, and buffers and returns its row if it may be part of the result. `room` is whether the value cache
    /// has ample capacity. If not, a value is cached only on its second read, so that one large range does not flush
    /// the cache.
    fn take(&mut self, seen: Seen<'_>, room: bool) -> Option<&Row> {
        self.count += 1;
        if !self.takes_more() {
            return None;
        }
        let request = &self.request;
        let at = seen.at();
        if !within(at.main, request.min_mod_revision, request.max_mod_revision) {
            return None;
        }
        self.fetched += 1;
        self.rows.push_back(match seen {
            Seen::Head(head) => {
                let row =
                    Row { creation: Some((head.created(), head.version())), ..Row::stored(at, head.size()) };
                if self.sorter.is_some() || self.trusts_sizes() {
                    row
                } else if request.keys_only {
                    Row { bytes: Some(without_value(head).0), ..row }
                } else {
                    let again = head.touch();
                    let bytes = head.bytes().cloned();
                    Row { keep: bytes.is_none() && (again || room), bytes, ..row }
                }
            }
            Seen::Older(at, size) => Row::stored(at, size),
        });
        self.rows.back()
    }

    fn bytes<T: Tables>(row: &mut Row, store: &Store<T>, view: &View<'_>) -> Result<Bytes, Error> {
        if let Some(bytes) = &row.bytes {
            return Ok(bytes.clone());
        }
        let bytes = store.load(row.at, view)?;
        row.bytes = Some(bytes.clone());
        Ok(bytes)
    }

    fn creation<T: Tables>(
        row: &mut Row,
        store: &Store<T>,
        view: &View<'_>,
    ) -> Result<(Revision, i64), Error> {
        if let Some(creation) = row.creation {
            return Ok(creation);
        }
        let bytes = Self::bytes(row, store, view)?;
        let kv = decode(&bytes, row.at)?;
        row.creation = Some((kv.created, kv.version));
        Ok((kv.created, kv.version))
    }

    /// Returns whether the row's key passes the request's `min_create_revision` and `max_create_revision` filters.
    fn admits<T: Tables>(&self, row: &mut Row, store: &Store<T>, view: &View<'_>) -> Result<bool, Error> {
        let min = self.request.min_create_revision;
        let max = self.request.max_create_revision;
        Ok((min, max) == (Revision(0), Revision(0)) || within(Self::creation(row, store, view)?.0, min, max))
    }

    fn emit<T: Tables>(&self, mut row: Row, store: &Store<T>, view: &View<'_>) -> Result<KvBytes, Error> {
        let bytes = row.bytes.take().map_or_else(|| store.load(row.at, view), Ok)?;
        if self.request.keys_only {
            let kv = decode(&bytes, row.at)?;
            if !kv.value.is_empty() {
                return Ok(KvRef { value: &[], ..kv }.encode());
            }
        } else if row.keep {
            store.cache_value(bytes.slice_ref(decode(&bytes, row.at)?.key), row.at, bytes.clone());
        }
        Ok(KvBytes(bytes))
    }
}

impl<T: Tables> Store<T> {
    /// Returns the key-value of `key` just before revision `before`, or `None` if the key did not exist then or that
    /// revision is compacted.
    pub fn prev_kv(&self, key: &[u8], before: Revision) -> Result<Option<KvBytes>, Fault> {
        let index = self.index();
        let revision = Revision(before.0.saturating_sub(1));
        let is_readable =
            revision.0 > 0 && self.published_view(&index).is_ok_and(|view| view.resolve(revision).is_ok());
        let seen = index.get(key).filter(|_| is_readable).and_then(|entry| entry.seen(revision));
        let Some(at) = seen.as_ref().map(Seen::at) else { return Ok(None) };
        let _pin = self.pin(&index, revision);
        drop(index);
        self.stored(at).map(|bytes| Some(KvBytes(bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        lease::Book,
        mvcc::{Op, PutRequest, TxnRequest},
        table::Batch,
        test_tables::MemTables,
    };

    fn put(store: &Store<MemTables>, keys: impl Iterator<Item = usize>, value_bytes: usize) {
        let put = |key| PutRequest {
            key: format!("k{key:0100}").into(),
            value: vec![7; value_bytes].into(),
            ..PutRequest::default()
        };
        let txn = TxnRequest { success: keys.map(put).map(Op::Put).collect(), ..TxnRequest::default() };
        let mut batch = Batch::default();
        store.writer().txn(&txn, &mut Book::default(), &mut batch, &mut Vec::new()).expect("it is written");
        store.tables.write(batch).expect("it is stored");
        store.publish();
    }

    #[test]
    fn keys_only_range_buffers_at_most_one_row_between_chunks() {
        for (changed_every, value_bytes) in [(1_000, 0), (3, 0), (3, 4_000), (40, 4_000)] {
            let options = StoreOptions { chunk_bytes_max: 10_000, ..StoreOptions::default() };
            let store = Store::open(MemTables::new(), options).expect("empty tables open");
            put(&store, 0..300, value_bytes);
            let all = RangeRequest::of(KeyRange::from_wire("k".into(), "l".into()));
            let request = RangeRequest { keys_only: true, revision: store.revision(), ..all };
            put(&store, (0..300).step_by(changed_every), 0);
            let view = store.published_view(&store.index()).expect("the store is in use");
            let mut run = RangeScan::new(&request, &view).expect("the revision exists");
            while run.next_chunk(&store, &view).expect("it is read").is_some() {
                assert!(run.rows.len() <= 1, "{} rows wait ({changed_every}, {value_bytes})", run.rows.len());
            }
            assert_eq!(run.emitted, 300);
        }
    }
}
