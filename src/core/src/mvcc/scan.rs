//! Scans a range for the store, its cursors and transactions: finds, filters and sorts keys, and returns them a chunk
//! at a time.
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
    request::{KvBytes, RangeRequest, SortOrder, SortTarget},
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

/// A key that a range read has found in the index and not yet returned.
struct Row {
    at: SubRevision,
    size: Size,
    /// The key's create revision and version, if they are known yet. The index has them only for a key's newest state.
    creation: Option<Creation>,
    bytes: Option<Bytes>,
    /// Whether to add the key's value to the cache once it is fetched from the backend.
    should_cache: bool,
}

/// The revision that created a key, and the number of puts since.
#[derive(Clone, Copy)]
struct Creation {
    revision: Revision,
    version: i64,
}

/// The bytes of memory that a range cursor uses for each key of its current chunk, apart from the key-value.
pub(super) const ROW_BYTES: usize = size_of::<Row>() + size_of::<RowLocator>();

impl Row {
    fn stored(at: SubRevision, size: Size) -> Self {
        Self { at, size, creation: None, bytes: None, should_cache: false }
    }

    /// Returns the size in bytes of the row's key-value, using the index's record if it has not been fetched yet.
    fn loaded_size(&self) -> usize {
        match &self.bytes {
            Some(bytes) => bytes.len(),
            None => self.size.bytes() as usize,
        }
    }

    /// Returns whether the row's key-value has yet to be fetched. With `trusts_size`, its exact size is enough.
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
    pub(super) locators: Option<Vec<RowLocator>>,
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
    collected_keys: usize,
    emitted_keys: usize,
    count: i64,
    more: bool,
    ended: bool,
}

impl RangeScan {
    pub(super) fn new(request: &RangeRequest, view: &View<'_>) -> Result<Self, Refusal> {
        let revision = view.resolve(request.revision)?;
        let limit = match usize::try_from(request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        };

        // etcd collects only one key more than the limit unless the request has filters or a sort order. It overlooks a
        // sort target without an order, and then sorts only the keys that it collected. Do the same.
        let collects_all = has_filters(request) || request.sort_order != SortOrder::None;
        let fetch_max = if collects_all { usize::MAX } else { limit.saturating_add(1) };

        let descends = request.sort_order == SortOrder::Descend;
        let sorts = descends || !matches!(request.sort_target, SortTarget::Key | SortTarget::Unknown);
        // The one key beyond the limit shows whether the response must set `more`.
        let sorter = if sorts { Some(Sorter::new(descends, limit.saturating_add(1))) } else { None };
        let next = if request.range.is_empty() { None } else { Some(request.range.start.to_vec()) };

        Ok(Self {
            revision,
            sub_limit: None,
            sorter,
            locators: None,
            defers: false,
            loaded_bytes: 0,
            fetch_max,
            limit,
            next,
            request: request.clone(),
            rows: VecDeque::new(),
            batch_rows: FIRST_BATCH_ROWS.get(),
            collected_keys: 0,
            emitted_keys: 0,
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
            self.scan_index(store);
            if !self.sort(store, view)? {
                return Ok(Some(RangeChunk::default()));
            }
        }

        let StoreOptions { chunk_keys_max, chunk_bytes_max, .. } = store.options;
        let capacity = if self.defers { 0 } else { self.rows.len().min(chunk_keys_max) };
        let mut kvs = Vec::with_capacity(capacity);
        if let Some(locators) = &mut self.locators {
            locators.clear();
        }

        let mut chunk_bytes = 0;
        let mut has_fetched = false;
        while let Some(front) = self.rows.front() {
            if front.lacks_bytes(self.trusts_sizes()) && self.emitted_keys < self.limit {
                // Fetch at most one batch of values per chunk.
                if has_fetched {
                    break;
                }
                has_fetched = true;
                self.fetch(store, chunk_bytes_max - chunk_bytes)?;
            }

            let Some(mut row) = self.rows.pop_front() else { break };
            // The rows of a sorted range were filtered on their way into the sorter.
            if self.sorter.is_none() && !self.passes_create_filters(&mut row, store, view)? {
                continue;
            }
            if self.emitted_keys == self.limit {
                self.more = true;
                self.rows.clear();
                break;
            }

            chunk_bytes += self.emit(row, store, view, &mut kvs)?;
            if chunk_bytes >= chunk_bytes_max {
                break;
            }
        }

        let is_sorter_empty = self.sorter.as_ref().is_none_or(Sorter::is_empty);
        self.ended = self.rows.is_empty() && self.next.is_none() && is_sorter_empty;
        let tail = RangeTail { revision: view.now, more: self.more, count: self.count };
        Ok(Some(RangeChunk { kvs, tail: self.ended.then_some(tail) }))
    }

    /// Adds a row to the result: its key-value to `kvs` unless values are deferred, and its locator if those are
    /// recorded. Returns the length of the key-value in the response.
    fn emit<T: Tables>(
        &mut self,
        row: Row,
        store: &Store<T>,
        view: &View<'_>,
        kvs: &mut Vec<KvBytes>,
    ) -> Result<usize, Error> {
        let at = row.at;
        let stored_bytes = row.size.bytes() as usize;
        let bytes = if self.trusts_sizes() && row.size.is_exact() {
            stored_bytes
        } else {
            let kv = self.key_value(row, store, view)?;
            let bytes = kv.0.len();
            if !self.defers {
                kvs.push(kv);
            }
            bytes
        };

        if let Some(locators) = &mut self.locators {
            locators.push(RowLocator { at, bytes, skipped: stored_bytes.saturating_sub(bytes) });
        }
        self.emitted_keys += 1;
        Ok(bytes)
    }

    /// Returns the oldest revision that the read needs, which must be protected from compaction.
    pub(super) fn oldest_revision(&self) -> Revision {
        match self.sub_limit {
            // A read partway through a revision sees values that the rest of that revision replaces.
            Some(_) => Revision(self.revision.0 - 1),
            None => self.revision,
        }
    }

    /// Returns whether the read can skip fetching rows whose exact size is in the index. That is so if it records only
    /// row locators, and is not keys-only.
    fn trusts_sizes(&self) -> bool {
        self.defers && !self.request.keys_only
    }

    /// Fetches from the backend, in one batch, the missing values among the buffered rows that make up the next
    /// `free_bytes` bytes of the result.
    fn fetch<T: Tables>(&mut self, store: &Store<T>, free_bytes: usize) -> Result<(), Fault> {
        let trusts_sizes = self.trusts_sizes();
        // Only the first batch is limited in its number of rows.
        let rows_max = self.batch_rows;
        self.batch_rows = usize::MAX;

        let mut wanted = Vec::new();
        let mut total_bytes = 0;
        for row in self.rows.iter_mut().take(self.limit - self.emitted_keys) {
            if total_bytes >= free_bytes || wanted.len() == rows_max {
                break;
            }
            let row_bytes = row.loaded_size();
            total_bytes += row_bytes;
            if row.lacks_bytes(trusts_sizes) {
                self.loaded_bytes += row_bytes;
                wanted.push((row.at, &mut row.bytes));
            }
        }

        // A single value needs no batch. It is loaded when its row is used.
        if wanted.len() > 1 { store.load_many(wanted) } else { Ok(()) }
    }

    /// Feeds the buffered rows to the sorter and advances the sort, if the range is sorted. Returns `true` once `rows`
    /// holds the next rows of the result, and `false` if more steps are needed.
    fn sort<T: Tables>(&mut self, store: &Store<T>, view: &View<'_>) -> Result<bool, Error> {
        let Some(mut sorter) = self.sorter.take() else { return Ok(true) };
        while let Some(mut row) = self.rows.pop_front() {
            let number = match self.request.sort_target {
                SortTarget::Version => Some(Self::load_creation(&mut row, store, view)?.version),
                SortTarget::Create => Some(Self::load_creation(&mut row, store, view)?.revision.0),
                SortTarget::Mod => Some(row.at.main.0),
                SortTarget::Key | SortTarget::Value | SortTarget::Unknown => None,
            };
            if self.passes_create_filters(&mut row, store, view)? {
                sorter.push(number, row.at, row.size);
            }
        }
        let sorter = self.sorter.insert(sorter);

        let by_value = self.request.sort_target == SortTarget::Value;
        if !by_value {
            sorter.prune();
        }
        if self.next.is_some() {
            // Free the buffer between steps. Reads for the head of a lock's wait queue have no memory reservation, and
            // thousands of them may be waiting for their next step.
            self.rows.shrink_to_fit();
            return Ok(false);
        }

        let StoreOptions { chunk_keys_max, chunk_bytes_max, .. } = store.options;
        if by_value {
            let is_sorted = sorter.sort_by_values(chunk_keys_max, chunk_bytes_max, |at| {
                let bytes = store.load(at, view)?;
                let value = decode(&bytes, at)?.value;
                Ok(bytes.slice_ref(value))
            })?;
            if !is_sorted {
                return Ok(false);
            }
        } else {
            sorter.sort_by_numbers();
        }

        let items = sorter.take(chunk_keys_max);
        self.rows.extend(items.iter().map(|item| Row::stored(item.at, item.size)));
        Ok(true)
    }

    fn visible_state<'e>(&self, entry: &'e Entry) -> Option<Seen<'e>> {
        match self.sub_limit {
            Some(sub) => entry.visible_before(self.revision, sub),
            None => entry.visible_at(self.revision),
        }
    }

    /// Scans the next chunk of the index, counting its keys and buffering in `rows` those that may be returned.
    fn scan_index<T: Tables>(&mut self, store: &Store<T>) {
        let Some(start) = self.next.take() else { return };
        let index = store.index();
        let StoreOptions { chunk_keys_max, chunk_bytes_max, .. } = store.options;
        let cache_has_capacity = index.has_capacity(chunk_bytes_max);
        if self.request.range.end == RangeEnd::Single {
            if let Some(entry) = index.get(&start)
                && let Some(seen) = self.visible_state(entry)
            {
                self.collect_key(seen, cache_has_capacity);
            }
            return;
        }

        // A keys-only read copies keys, and no memory budget counts copies that stay buffered between chunks. So buffer
        // only the rows that fit the next chunk and its one batch of values.
        let copies_keys = self.request.keys_only && self.sorter.is_none();
        let mut buffered_bytes = 0;
        let mut rows_to_fetch = 0;
        // The index's key counts apply only to whole revisions, so a read partway through one can't use them.
        let entries = if self.sub_limit.is_none() {
            index.live_from(&start, self.revision)
        } else {
            index.from(&start)
        };
        for (visited, entry) in entries.enumerate() {
            if !self.collects_more() && self.sub_limit.is_none() {
                let end = end_of(&self.request.range);
                let counted = index.count(entry.key(), end, self.revision, chunk_keys_max);
                self.count += counted.keys as i64;
                self.next = counted.next.map(<[u8]>::to_vec);
                return;
            }
            if past_end(&self.request.range, entry.key()) {
                return;
            }
            let is_full =
                copies_keys && (buffered_bytes > chunk_bytes_max || rows_to_fetch == self.batch_rows);
            if is_full || visited == chunk_keys_max {
                self.next = Some(entry.key().to_vec());
                return;
            }

            let Some(seen) = self.visible_state(entry) else { continue };
            let Some(row) = self.collect_key(seen, cache_has_capacity) else { continue };
            buffered_bytes += row.loaded_size();
            if row.bytes.is_none() {
                rows_to_fetch += 1;
            }
        }
    }

    /// Returns whether the read still collects keys for its result, rather than only counting them.
    fn collects_more(&self) -> bool {
        !self.request.count_only && !self.more && self.collected_keys < self.fetch_max
    }

    /// Counts a key, and buffers and returns its row if it may be part of the result.
    fn collect_key(&mut self, seen: Seen<'_>, cache_has_capacity: bool) -> Option<&Row> {
        self.count += 1;
        if !self.collects_more() {
            return None;
        }
        let request = &self.request;
        let at = seen.at();
        if !within(at.main, request.min_mod_revision, request.max_mod_revision) {
            return None;
        }

        self.collected_keys += 1;
        let row = match seen {
            Seen::Head(head) => self.head_row(head, cache_has_capacity),
            Seen::Older(at, size) => Row::stored(at, size),
        };
        self.rows.push_back(row);
        self.rows.back()
    }

    /// Returns the row for a key's newest state, with as much of the key-value as the read needs and the index has.
    fn head_row(&self, head: &Entry, cache_has_capacity: bool) -> Row {
        let mut row = Row::stored(head.at(), head.size());
        row.creation = Some(Creation { revision: head.created(), version: head.version() });
        if self.sorter.is_some() || self.trusts_sizes() {
            return row;
        }
        if self.request.keys_only {
            row.bytes = Some(without_value(head).0);
            return row;
        }

        // Unless the cache has ample capacity, a value is cached only on its second read, so that one large range does
        // not flush the cache.
        let was_read = head.touch();
        row.bytes = head.bytes().cloned();
        row.should_cache = row.bytes.is_none() && (was_read || cache_has_capacity);
        row
    }

    fn load_bytes<T: Tables>(row: &mut Row, store: &Store<T>, view: &View<'_>) -> Result<Bytes, Error> {
        if let Some(bytes) = &row.bytes {
            return Ok(bytes.clone());
        }
        let bytes = store.load(row.at, view)?;
        row.bytes = Some(bytes.clone());
        Ok(bytes)
    }

    fn load_creation<T: Tables>(row: &mut Row, store: &Store<T>, view: &View<'_>) -> Result<Creation, Error> {
        if let Some(creation) = row.creation {
            return Ok(creation);
        }
        let bytes = Self::load_bytes(row, store, view)?;
        let kv = decode(&bytes, row.at)?;
        let creation = Creation { revision: kv.created, version: kv.version };
        row.creation = Some(creation);
        Ok(creation)
    }

    /// Returns whether the row's key passes the request's `min_create_revision` and `max_create_revision` filters.
    fn passes_create_filters<T: Tables>(
        &self,
        row: &mut Row,
        store: &Store<T>,
        view: &View<'_>,
    ) -> Result<bool, Error> {
        let min = self.request.min_create_revision;
        let max = self.request.max_create_revision;
        if min == Revision(0) && max == Revision(0) {
            return Ok(true);
        }
        let creation = Self::load_creation(row, store, view)?;
        Ok(within(creation.revision, min, max))
    }

    /// Returns the row's key-value as the response has it, and offers it to the cache if the row asks for that.
    fn key_value<T: Tables>(&self, row: Row, store: &Store<T>, view: &View<'_>) -> Result<KvBytes, Error> {
        let bytes = match row.bytes {
            Some(bytes) => bytes,
            None => store.load(row.at, view)?,
        };
        if self.request.keys_only {
            let kv = decode(&bytes, row.at)?;
            if !kv.value.is_empty() {
                return Ok(KvRef { value: &[], ..kv }.encode());
            }
        } else if row.should_cache {
            let key = decode(&bytes, row.at)?.key;
            store.cache_value(bytes.slice_ref(key), row.at, bytes.clone());
        }
        Ok(KvBytes(bytes))
    }
}

/// Returns whether `revision` passes a filter with the bounds `min` and `max`, where 0 means no bound.
fn within(revision: Revision, min: Revision, max: Revision) -> bool {
    (min.0 == 0 || revision >= min) && (max.0 == 0 || revision <= max)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        lease::Book,
        mvcc::{Op, PutRequest, TxnRequest},
        table::Batch,
        test_tables::MemTables,
        types::KeyRange,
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
            let mut scan = RangeScan::new(&request, &view).expect("the revision exists");
            while scan.next_chunk(&store, &view).expect("it is read").is_some() {
                assert!(
                    scan.rows.len() <= 1,
                    "{} rows wait ({changed_every}, {value_bytes})",
                    scan.rows.len()
                );
            }
            assert_eq!(scan.emitted_keys, 300);
        }
    }
}
