//! Range reads: they find, filter and sort keys, and return them a chunk at a time.
//!
//! A range in key order streams: it reads a chunk of the index under the lock, and then fetches the values that are not
//! in memory, in batches. The keys beyond its limit are only counted, which the index does without visiting them. Any
//! other order needs all matching keys first (`sort`).

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    Error,
    index::{Entry, Seen, Size, past_end},
    places::Place,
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

/// Part of a range's result. It may have no keys: each chunk takes only a short time, so that others are not delayed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeChunk {
    /// The next key-values, encoded.
    pub kvs: Vec<KvBytes>,
    /// Set in the last chunk only.
    pub tail: Option<RangeTail>,
}

/// What is known only when a range has been read to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeTail {
    /// The store's revision when the range began.
    pub revision: Revision,
    /// Whether the limit left out keys.
    pub more: bool,
    /// How many keys the range holds.
    pub count: i64,
}

impl<T: Tables> Store<T> {
    /// Reads a range at the published revision, or at the older one that the request names.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.range_within(request, &mut |_| Ok(()))
    }

    /// Like [`Store::range`], but passes the bytes of each chunk to `room`, which can refuse to go on.
    pub fn range_within(
        &self,
        request: &RangeRequest,
        room: &mut dyn FnMut(usize) -> Result<(), Refusal>,
    ) -> Result<RangeResponse, Error> {
        let (view, _pin) = {
            let index = self.index();
            let view = Self::published_view(&index);
            let revision = view.resolve(request.revision)?;
            if let (RangeEnd::Single, false) = (&request.range.end, filters(request)) {
                let seen = index.get(&request.range.start).and_then(|entry| entry.seen(revision));
                if let Some(response) = in_memory(request, seen, view.now) {
                    return Ok(response);
                }
            }
            (view, self.pin(&index, revision))
        };
        self.gathered(request, &view, room)
    }

    /// How many keys a range of several has now, published or not. That takes logarithmic time.
    pub(crate) fn count_now(&self, range: &KeyRange) -> usize {
        self.index().count(&range.start, end_of(range), Revision(i64::MAX), usize::MAX).0
    }

    /// About how many bytes a key has now; 0 if it does not exist.
    pub(crate) fn size_now(&self, key: &[u8]) -> usize {
        self.index()
            .get(key)
            .filter(|entry| !entry.is_tombstone())
            .map_or(0, |entry| entry.size().bytes() as usize)
    }

    /// Reads a range in `view`. The caller has pinned its revisions, or is the writer.
    pub(super) fn range_in(&self, request: &RangeRequest, view: &View<'_>) -> Result<RangeResponse, Error> {
        self.gathered(request, view, &mut |_| Ok(()))
    }

    fn gathered(
        &self,
        request: &RangeRequest,
        view: &View<'_>,
        room: &mut dyn FnMut(usize) -> Result<(), Refusal>,
    ) -> Result<RangeResponse, Error> {
        let mut run = Run::new(request, view)?;
        let mut response = RangeResponse { revision: view.now, ..RangeResponse::default() };
        while let Some(mut chunk) = run.next_chunk(self, view)? {
            room(chunk.kvs.iter().map(|kv| kv.0.len()).sum())?;
            if response.kvs.is_empty() {
                response.kvs = chunk.kvs;
            } else {
                response.kvs.append(&mut chunk.kvs);
            }
            if let Some(tail) = chunk.tail {
                (response.more, response.count) = (tail.more, tail.count);
            }
        }
        Ok(response)
    }
}

/// Answers a read of one key from memory. None if that needs a table.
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

/// The first key after a range of several; None if there is none.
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

/// A key that the range holds.
struct Row {
    at: SubRevision,
    size: Size,
    /// The revision that created the key, and its version, if the index knows them.
    born: Option<(Revision, i64)>,
    bytes: Option<Bytes>,
    /// Whether its value is to stay in memory once it is fetched.
    keep: bool,
}

/// What a cursor takes for each key of its current chunk.
pub(super) const ROW_BYTES: usize = size_of::<Row>() + size_of::<Place>();

impl Row {
    fn stored(at: SubRevision, size: Size) -> Self {
        Self { at, size, born: None, bytes: None, keep: false }
    }

    /// How many bytes it holds, or will once it is fetched.
    fn loaded_size(&self) -> usize {
        self.bytes.as_ref().map_or(self.size.bytes() as usize, Bytes::len)
    }

    fn lacks_bytes(&self, trusts_size: bool) -> bool {
        self.bytes.is_none() && !(trusts_size && self.size.is_exact())
    }
}

/// How many values a range fetches in its first batch, which a request's own task may wait for.
const FIRST_BATCH_ROWS: Knob<usize> = Knob::new("range.first_batch_rows", 16, 1..=4);

/// The state of a range that is being read.
pub(super) struct Run {
    pub(super) request: RangeRequest,
    /// The revision to read at.
    revision: Revision,
    /// How many changes of that revision it sees, unless it sees all.
    pub(super) cut: Option<u32>,
    /// None keeps the order of the keys.
    pub(super) sorter: Option<Sorter>,
    /// For a cursor: the places of the last chunk.
    pub(super) places: Option<Vec<Place>>,
    /// Whether chunks have places only.
    pub(super) defers: bool,
    /// How many bytes it has asked the tables for, because they were not in memory.
    pub(super) loaded_bytes: usize,
    /// How many keys to take from the index at most.
    pub(super) fetch_max: usize,
    /// How many keys to return at most.
    pub(super) limit: usize,
    /// The next key to look at in the index; None at its end.
    next: Option<Vec<u8>>,
    rows: VecDeque<Row>,
    /// How many rows the next batch of values is for.
    batch_rows: usize,
    fetched: usize,
    emitted: usize,
    count: i64,
    more: bool,
    ended: bool,
}

impl Run {
    pub(super) fn new(request: &RangeRequest, view: &View<'_>) -> Result<Self, Refusal> {
        let revision = view.resolve(request.revision)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        // etcd takes one key more than the limit if it thinks that it does not need all. It overlooks a sort target
        // without an order. It then sorts only the keys that it took, and so does this.
        let all = filters(request) || request.sort_order != SortOrder::None;
        let descends = request.sort_order == SortOrder::Descend;
        let sorts = descends || !matches!(request.sort_target, SortTarget::Key | SortTarget::Unknown);
        Ok(Self {
            revision,
            cut: None,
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
        let (mut size, mut batched) = (0, false);
        while let Some(front) = self.rows.front() {
            if front.lacks_bytes(self.trusts_sizes()) && self.emitted < self.limit {
                // One batch a chunk.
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
            let (at, stored) = (row.at, row.size.bytes() as usize);
            let is_known = self.trusts_sizes() && row.size.is_exact();
            let kv = if is_known { None } else { Some(self.emit(row, store, view)?) };
            let bytes = kv.as_ref().map_or(stored, |kv| kv.0.len());
            if let Some(places) = &mut self.places {
                places.push(Place { at, bytes, skipped: stored.saturating_sub(bytes) });
            }
            kvs.extend(kv.filter(|_| !self.defers));
            (self.emitted, size) = (self.emitted + 1, size + bytes);
            if size >= chunk_bytes_max {
                break;
            }
        }
        self.ended =
            self.rows.is_empty() && self.next.is_none() && self.sorter.as_ref().is_none_or(Sorter::is_empty);
        let tail = RangeTail { revision: view.now, more: self.more, count: self.count };
        Ok(Some(RangeChunk { kvs, tail: self.ended.then_some(tail) }))
    }

    /// The oldest revision that it needs.
    pub(super) fn oldest(&self) -> Revision {
        Revision(self.revision.0 - i64::from(self.cut.is_some()))
    }

    /// Whether the size in the index is all that it needs of a row.
    fn trusts_sizes(&self) -> bool {
        self.defers && !self.request.keys_only
    }

    /// Fetches the values of the rows that fill the next `room` bytes, in one batch.
    fn fetch<T: Tables>(&mut self, store: &Store<T>, room: usize) -> Result<(), Fault> {
        let (trusts_sizes, mut bytes) = (self.trusts_sizes(), 0);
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

    /// Gives the gathered rows to the sorter, if there is one. Returns true once `rows` has the next ones of the result.
    fn sort<T: Tables>(&mut self, store: &Store<T>, view: &View<'_>) -> Result<bool, Error> {
        let Some(mut sorter) = self.sorter.take() else { return Ok(true) };
        while let Some(mut row) = self.rows.pop_front() {
            let number = match self.request.sort_target {
                SortTarget::Version => Some(Self::born(&mut row, store, view)?.1),
                SortTarget::Create => Some(Self::born(&mut row, store, view)?.0.0),
                SortTarget::Mod => Some(row.at.main.0),
                SortTarget::Key | SortTarget::Value | SortTarget::Unknown => None,
            };
            if self.admits(&mut row, store, view)? {
                sorter.push(number, row.at, row.size);
            }
        }
        let (sorter, options) = (self.sorter.insert(sorter), store.options);
        let value_at = |at| {
            let bytes = store.load(at, view)?;
            Ok(bytes.slice_ref(decode(&bytes, at)?.value))
        };
        if self.request.sort_target != SortTarget::Value {
            sorter.prune();
        }
        if self.next.is_some() {
            // The head of a lock's queue is read without a reservation, and thousands of such reads may wait for their next step.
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
        self.cut.map_or_else(|| entry.seen(self.revision), |sub| entry.seen_before(self.revision, sub))
    }

    /// Looks at the next keys of the index.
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
        // No budget counts copied keys that wait. So their rows must fit the next chunk, and its one batch of values.
        let copies = self.request.keys_only && self.sorter.is_none();
        let (mut bytes, mut lacking) = (0, 0);
        // The index counts at whole revisions.
        let entries =
            if self.cut.is_none() { index.live_from(&start, self.revision) } else { index.from(&start) };
        for (visited, entry) in entries.enumerate() {
            if !self.takes_more() && self.cut.is_none() {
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

    /// Whether further keys may be returned, and not only counted.
    fn takes_more(&self) -> bool {
        !self.request.count_only && !self.more && self.fetched < self.fetch_max
    }

    /// Counts a key, and keeps it if it may be returned. `room` says that the cache of values is far from full. If it is
    /// not, it takes only values that are read for the second time, so that one long list does not empty it.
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
                    Row { born: Some((head.created(), head.version())), ..Row::stored(at, head.size()) };
                if self.sorter.is_some() || self.trusts_sizes() {
                    row
                } else if request.keys_only {
                    Row { bytes: Some(without_value(head).0), ..row }
                } else {
                    let (again, bytes) = (head.touch(), head.bytes().cloned());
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

    fn born<T: Tables>(row: &mut Row, store: &Store<T>, view: &View<'_>) -> Result<(Revision, i64), Error> {
        if let Some(born) = row.born {
            return Ok(born);
        }
        let bytes = Self::bytes(row, store, view)?;
        let kv = decode(&bytes, row.at)?;
        row.born = Some((kv.created, kv.version));
        Ok((kv.created, kv.version))
    }

    /// Whether a row's key was created within the requested revisions.
    fn admits<T: Tables>(&self, row: &mut Row, store: &Store<T>, view: &View<'_>) -> Result<bool, Error> {
        let (min, max) = (self.request.min_create_revision, self.request.max_create_revision);
        Ok((min, max) == (Revision(0), Revision(0)) || within(Self::born(row, store, view)?.0, min, max))
    }

    fn emit<T: Tables>(&self, mut row: Row, store: &Store<T>, view: &View<'_>) -> Result<KvBytes, Error> {
        let bytes = row.bytes.take().map_or_else(|| store.load(row.at, view), Ok)?;
        if self.request.keys_only {
            let kv = decode(&bytes, row.at)?;
            if !kv.value.is_empty() {
                return Ok(KvRef { value: &[], ..kv }.encode());
            }
        } else if row.keep {
            store.remember(bytes.slice_ref(decode(&bytes, row.at)?.key), row.at, bytes.clone());
        }
        Ok(KvBytes(bytes))
    }
}

impl<T: Tables> Store<T> {
    /// The state of `key` just before revision `before`. None if the key did not exist, or if that revision is
    /// compacted.
    pub fn prev_kv(&self, key: &[u8], before: Revision) -> Result<Option<KvBytes>, Fault> {
        let (index, revision) = (self.index(), Revision(before.0.saturating_sub(1)));
        let is_readable = revision.0 > 0 && Self::published_view(&index).resolve(revision).is_ok();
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
        storage::{Backend as _, MemBackend},
        table::Batch,
    };

    fn put(store: &Store<MemBackend>, keys: impl Iterator<Item = usize>, value_bytes: usize) {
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
    fn copied_keys_do_not_wait_between_chunks() {
        for (changed_every, value_bytes) in [(1_000, 0), (3, 0), (3, 4_000), (40, 4_000)] {
            let options = StoreOptions { chunk_bytes_max: 10_000, ..StoreOptions::default() };
            let store = Store::open(MemBackend::new(), options).expect("empty tables open");
            put(&store, 0..300, value_bytes);
            let all = RangeRequest::of(KeyRange::from_wire("k".into(), "l".into()));
            let request = RangeRequest { keys_only: true, revision: store.revision(), ..all };
            put(&store, (0..300).step_by(changed_every), 0);
            let view = Store::<MemBackend>::published_view(&store.index());
            let mut run = Run::new(&request, &view).expect("the revision exists");
            while run.next_chunk(&store, &view).expect("it is read").is_some() {
                assert!(run.rows.len() <= 1, "{} rows wait ({changed_every}, {value_bytes})", run.rows.len());
            }
            assert_eq!(run.emitted, 300);
        }
    }
}
