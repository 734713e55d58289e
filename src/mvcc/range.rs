//! Range reads: they find, filter and sort keys, and return them a chunk at a time.
//!
//! A range in key order streams: it reads a chunk of the index under the lock, and then fetches the values that are not
//! in memory, in batches. The keys beyond its limit are only counted, which the index does without visiting them. Any
//! other order needs all matching keys first. Their values are shared, not copied.

use std::{cmp::Reverse, collections::VecDeque, sync::Arc};

use bytes::Bytes;

use super::{
    Error,
    index::{Entry, Seen, past_end},
    request::{KvBytes, RangeRequest, RangeResponse, SortOrder, SortTarget},
    rows::decode,
    store::{Store, View},
    values::KvRef,
};
use crate::{
    error::{Fault, Refusal},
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

/// A range that is read chunk by chunk, all at one revision. Physical compaction waits until this is dropped or rests.
pub struct RangeCursor<T: Tables> {
    store: Arc<Store<T>>,
    view: View<'static>,
    run: Run,
    resting: bool,
}

impl<T: Tables> RangeCursor<T> {
    /// Reads the next chunk. None after the chunk with the tail. After a rest, the revision may have been compacted.
    pub fn next_chunk(&mut self) -> Result<Option<RangeChunk>, Error> {
        if self.resting {
            let index = self.store.index();
            if self.run.revision < index.compacted {
                return Err(Refusal::Compacted.into());
            }
            self.store.pin_owned(&index, self.run.revision);
            self.resting = false;
        }
        self.run.next_chunk(&self.store, &self.view)
    }

    /// Lets compaction go on until the next chunk is read, which may be long if a client takes its time.
    pub fn rest(&mut self) {
        // Noted first: if the thread is unwound behind the release, `drop` must not release the pin again.
        if !std::mem::replace(&mut self.resting, true) {
            self.store.unpin(self.run.revision);
        }
    }
}

impl<T: Tables> Drop for RangeCursor<T> {
    fn drop(&mut self) {
        self.rest();
    }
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

    /// Like [`Store::range`], but in chunks, for streams and for callers that must not hold the whole result.
    pub fn range_cursor(self: &Arc<Self>, request: &RangeRequest) -> Result<RangeCursor<T>, Error> {
        let index = self.index();
        let view = Self::published_view(&index);
        let run = Run::new(request, &view)?;
        self.pin_owned(&index, run.revision);
        Ok(RangeCursor { store: Arc::clone(self), view, run, resting: false })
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
fn end_of(range: &KeyRange) -> Option<&[u8]> {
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
    /// The revision that created the key, and its version, if the index knows them.
    born: Option<(Revision, i64)>,
    bytes: Option<Bytes>,
    /// Whether its value is to stay in memory once it is fetched.
    keep: bool,
}

/// How many values a range fetches in its first batch, which a request's own task may wait for.
const FIRST_BATCH_ROWS: usize = 16;

/// The state of a range that is being read.
pub(super) struct Run {
    request: RangeRequest,
    /// The revision to read at.
    pub(super) revision: Revision,
    /// What to sort by, and whether in descending order. None keeps the order of the keys.
    sort: Option<(SortTarget, bool)>,
    /// How many keys to take from the index at most.
    fetch_max: usize,
    /// How many keys to return at most.
    limit: usize,
    /// The next key to look at in the index; None at its end.
    next: Option<Vec<u8>>,
    rows: VecDeque<Row>,
    /// How many rows the next batch of values is for.
    batch_rows: usize,
    fetched: usize,
    emitted: usize,
    count: i64,
    more: bool,
    /// For how many rows the values to sort by are known.
    prepared: usize,
    sorted: bool,
    ended: bool,
}

impl Run {
    pub(super) fn new(request: &RangeRequest, view: &View<'_>) -> Result<Self, Refusal> {
        let revision = view.resolve(request.revision)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        // etcd takes one key more than the limit if it thinks that it does not need all. It overlooks a sort target
        // without an order. It then sorts only the keys that it took, and so does this.
        let all = filters(request) || request.sort_order != SortOrder::None;
        let sort = match (request.sort_order, request.sort_target) {
            (SortOrder::None | SortOrder::Ascend, SortTarget::Key | SortTarget::Unknown) => None,
            (SortOrder::None | SortOrder::Ascend, target) => Some((target, false)),
            (SortOrder::Descend, target) => Some((target, true)),
        };
        Ok(Self {
            revision,
            sort,
            fetch_max: if all { usize::MAX } else { limit.saturating_add(1) },
            limit,
            next: (!request.range.is_empty()).then(|| request.range.start.to_vec()),
            request: request.clone(),
            rows: VecDeque::new(),
            batch_rows: FIRST_BATCH_ROWS,
            fetched: 0,
            emitted: 0,
            count: 0,
            more: false,
            prepared: 0,
            sorted: false,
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
        if self.sort.is_some() && !self.sorted {
            self.gather(store);
            if self.next.is_some() || !self.prepare(store, view)? {
                return Ok(Some(RangeChunk::default()));
            }
            self.sort(store, view)?;
        } else if self.rows.is_empty() {
            self.gather(store);
        }
        let mut kvs = Vec::with_capacity(self.rows.len().min(store.options.chunk_keys_max));
        let (mut size, mut batched) = (0, false);
        while let Some(front) = self.rows.front() {
            if front.bytes.is_none() && self.emitted < self.limit {
                // One batch a chunk.
                if std::mem::replace(&mut batched, true) {
                    break;
                }
                self.fetch(store)?;
            }
            let Some(row) = self.rows.pop_front() else { break };
            let Some(row) = self.admit(row, store, view)? else { continue };
            if self.emitted == self.limit {
                self.more = true;
                self.rows.clear();
                break;
            }
            let kv = self.emit(row, store, view)?;
            self.emitted += 1;
            size += kv.0.len();
            kvs.push(kv);
            if size >= store.options.chunk_bytes_max || kvs.len() == store.options.chunk_keys_max {
                break;
            }
        }
        self.ended = self.rows.is_empty() && self.next.is_none();
        let tail = RangeTail { revision: view.now, more: self.more, count: self.count };
        Ok(Some(RangeChunk { kvs, tail: self.ended.then_some(tail) }))
    }

    /// Fetches the values of the next rows in one batch. Sizes are not known before, so each batch has as many rows as
    /// would have filled a chunk in the batch before it.
    fn fetch<T: Tables>(&mut self, store: &Store<T>) -> Result<(), Fault> {
        let next = self.rows.iter_mut().take(self.limit - self.emitted).filter(|row| row.bytes.is_none());
        let wanted: Vec<_> = next.take(self.batch_rows).map(|row| (row.at, &mut row.bytes)).collect();
        if wanted.len() > 1 {
            let (rows, bytes_max) = (wanted.len(), store.options.chunk_bytes_max);
            let read = store.load_many(wanted, bytes_max.saturating_mul(2))?;
            let fitting = rows.saturating_mul(bytes_max) / read.max(1);
            self.batch_rows = fitting.clamp(2, store.options.chunk_keys_max.max(2));
        }
        Ok(())
    }

    /// Fetches the values to sort by for the next rows, where they are not known. Returns whether all rows have them.
    fn prepare<T: Tables>(&mut self, store: &Store<T>, view: &View<'_>) -> Result<bool, Error> {
        let until = self.rows.len().min(self.prepared + store.options.chunk_keys_max);
        for row in self.rows.range_mut(self.prepared..until) {
            match self.sort {
                Some((SortTarget::Value, _)) => drop(Self::bytes(row, store, view)?),
                Some((SortTarget::Version | SortTarget::Create, _)) => _ = Self::born(row, store, view)?,
                Some((SortTarget::Mod | SortTarget::Key | SortTarget::Unknown, _)) | None => {}
            }
        }
        self.prepared = until;
        Ok(until == self.rows.len())
    }

    /// Looks at the next keys of the index.
    fn gather<T: Tables>(&mut self, store: &Store<T>) {
        let Some(start) = self.next.take() else { return };
        let index = store.index();
        let room = index.has_room(store.options.chunk_bytes_max);
        if self.request.range.end == RangeEnd::Single {
            if let Some(seen) = index.get(&start).and_then(|entry| entry.seen(self.revision)) {
                self.take(seen, room);
            }
            return;
        }
        for (visited, entry) in index.from(&start).enumerate() {
            if !self.takes_more() {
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
            if visited == store.options.chunk_keys_max {
                self.next = Some(entry.key().to_vec());
                return;
            }
            if let Some(seen) = entry.seen(self.revision) {
                self.take(seen, room);
            }
        }
    }

    /// Whether further keys may be returned, and not only counted.
    fn takes_more(&self) -> bool {
        !self.request.count_only && !self.more && self.fetched < self.fetch_max
    }

    /// Counts a key, and keeps it if it may be returned. `room` says that the cache of values is far from full. If it is
    /// not, it takes only values that are read for the second time, so that one long list does not empty it.
    fn take(&mut self, seen: Seen<'_>, room: bool) {
        self.count += 1;
        if !self.takes_more() {
            return;
        }
        let request = &self.request;
        let at = seen.at();
        if !within(at.main, request.min_mod_revision, request.max_mod_revision) {
            return;
        }
        self.fetched += 1;
        let by_value = matches!(self.sort, Some((SortTarget::Value, _)));
        self.rows.push_back(match seen {
            Seen::Head(head) => {
                let born = Some((head.created(), head.version()));
                if request.keys_only && !by_value {
                    Row { at, born, bytes: Some(without_value(head).0), keep: false }
                } else {
                    let (again, bytes) = (head.touch(), head.bytes().cloned());
                    Row { at, born, keep: bytes.is_none() && (again || room), bytes }
                }
            }
            Seen::Older(at) => Row { at, born: None, bytes: None, keep: false },
        });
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

    /// Drops a row whose key was created outside the requested revisions.
    fn admit<T: Tables>(
        &self,
        mut row: Row,
        store: &Store<T>,
        view: &View<'_>,
    ) -> Result<Option<Row>, Error> {
        let (min, max) = (self.request.min_create_revision, self.request.max_create_revision);
        if (min, max) == (Revision(0), Revision(0)) {
            return Ok(Some(row));
        }
        let (created, _) = Self::born(&mut row, store, view)?;
        Ok(within(created, min, max).then_some(row))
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

    /// Sorts all rows that were taken. Rows that compare equal stay in the order of their keys.
    fn sort<T: Tables>(&mut self, store: &Store<T>, view: &View<'_>) -> Result<(), Error> {
        self.sorted = true;
        let Some((target, down)) = self.sort else { return Ok(()) };
        let mut rows: Vec<Row> = std::mem::take(&mut self.rows).into();
        match target {
            SortTarget::Key | SortTarget::Unknown => {
                if down {
                    rows.reverse();
                }
            }
            SortTarget::Version | SortTarget::Create | SortTarget::Mod => {
                let mut keyed = Vec::with_capacity(rows.len());
                for mut row in rows {
                    let number = match target {
                        SortTarget::Version => Self::born(&mut row, store, view)?.1,
                        SortTarget::Create => Self::born(&mut row, store, view)?.0.0,
                        SortTarget::Mod | SortTarget::Key | SortTarget::Value | SortTarget::Unknown => {
                            row.at.main.0
                        }
                    };
                    keyed.push((number, row));
                }
                rows = in_order(keyed, down);
            }
            SortTarget::Value => {
                let mut keyed = Vec::with_capacity(rows.len());
                for mut row in rows {
                    let bytes = Self::bytes(&mut row, store, view)?;
                    keyed.push((bytes.slice_ref(decode(&bytes, row.at)?.value), row));
                }
                rows = in_order(keyed, down);
            }
        }
        self.rows = rows.into();
        Ok(())
    }
}

fn in_order<K: Ord>(mut keyed: Vec<(K, Row)>, down: bool) -> Vec<Row> {
    if down {
        keyed.sort_by(|a, b| Reverse(&a.0).cmp(&Reverse(&b.0)));
    } else {
        keyed.sort_by(|a, b| a.0.cmp(&b.0));
    }
    keyed.into_iter().map(|(_, row)| row).collect()
}

impl<T: Tables> Store<T> {
    /// The state of `key` just before revision `before`. None if the key did not exist, or if that revision is
    /// compacted.
    pub fn prev_kv(&self, key: &[u8], before: Revision) -> Result<Option<KvBytes>, Fault> {
        let mut request = RangeRequest::of(KeyRange::single(Bytes::copy_from_slice(key)));
        request.revision = Revision(before.0.saturating_sub(1));
        if request.revision.0 <= 0 {
            return Ok(None);
        }
        match Error::split(self.range(&request))? {
            Ok(response) => Ok(response.kvs.into_iter().next()),
            Err(_) => Ok(None),
        }
    }
}
