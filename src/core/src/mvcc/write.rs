//! The store's single writer, which the state machine uses to apply committed puts, deletions, transactions and
//! compactions.
//!
//! The writer adds rows to a backend batch and updates the key index immediately. Readers see none of that until the
//! caller has written the batch and called [`Store::publish`]. Its decisions depend on the store's replicated state
//! alone, so every member produces the same batches.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::{
    Error, Leases,
    cursor::DeferredRead,
    index::{Head, Size},
    request::{
        DeleteRequest, DeleteResponse, Event, KvBytes, Op, OpResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, TxnRequest, TxnResponse,
    },
    rows::{SCHEDULED, decode},
    store::{Store, View, Writing},
    txn::{Path, branch_ops, check_lease, no_path},
    values::KvRef,
};
use crate::{
    error::{Fault, Refusal},
    table::{Batch, Table, Tables},
    types::{KeyRange, LeaseId, RangeEnd, Revision, SubRevision},
};

/// Panic message for a revision that is added to the key index out of order.
const NEWEST: &str = "new revision is not above all revisions in the key index";

/// How many extra elements a range deletion reserves in the event and write lists, so that later changes in the same
/// apply batch don't reallocate those large lists.
const SPARE_CAPACITY: usize = 64;

/// Applies writes to a [`Store`] in log order, and sees its own writes before they are published. It holds no lock
/// between calls.
pub struct Writer<'s, T: Tables> {
    pub(super) store: &'s Store<T>,
    /// If set, responses omit their key-values, and this list collects the reads that would fetch them.
    deferred: Option<Vec<DeferredRead>>,
}

/// The context of one write request while it is applied: where its effects go, and how far it has progressed.
struct Request<'a> {
    leases: &'a mut dyn Leases,
    batch: &'a mut Batch,
    events: &'a mut Vec<Event>,
    /// The store's revision before the request.
    begin: Revision,
    /// How many key changes the request has made so far, which is also the next sub-revision.
    changes: u32,
    /// How many range, put and delete operations the request has executed, which is the position of the current one in
    /// the response.
    slot: usize,
}

impl Request<'_> {
    /// The newest revision that the request's next operation sees.
    fn now(&self) -> Revision {
        if self.changes == 0 { self.begin } else { self.begin.next() }
    }

    /// Allocates the revision and sub-revision for the request's next key change.
    fn next(&mut self) -> Result<(Revision, u32), Fault> {
        let sub = self.changes;
        let Some(changes) = sub.checked_add(1) else {
            return Err(Fault::Refused("one request changes more than 4294967295 keys".into()));
        };
        self.changes = changes;
        Ok((self.begin.next(), sub))
    }
}

/// A key that a range deletion has removed from the key index, and the layout of its bytes in the deletion's buffer.
struct DeletedKey {
    lease: LeaseId,
    /// The length of the tombstone's row key, which comes first in the buffer.
    row_len: usize,
    /// The length of the event's key-value, which follows the row key.
    kv_len: usize,
    /// Where the key is within the event's key-value. The stored tombstone ends with it.
    key: Range<usize>,
}

impl<T: Tables> Store<T> {
    /// Returns a writer for this store. Only one task may write to a store.
    pub fn writer(&self) -> Writer<'_, T> {
        Writer { store: self, deferred: None }
    }
}

impl<T: Tables> Writer<'_, T> {
    /// Makes the writer omit key-values from all later responses to writes, and record them as [`DeferredRead`]s
    /// instead. Only the member that responds to the client needs to read them.
    pub(crate) fn defer_reads(&mut self) {
        self.deferred = Some(Vec::new());
    }

    /// Removes and returns the reads deferred since the last call, which fetch the key-values omitted from the
    /// response.
    pub(crate) fn take_deferred(&mut self) -> Vec<DeferredRead> {
        match &mut self.deferred {
            Some(reads) => std::mem::take(reads),
            None => Vec::new(),
        }
    }

    /// Returns the store's newest revision, including unpublished writes.
    pub fn revision(&self) -> Revision {
        self.store.writing().revision
    }

    /// Returns the compact revision, including an unpublished compaction; -1 if the store was never compacted.
    pub fn compacted(&self) -> Revision {
        self.store.writing().compacted
    }

    /// Executes a range request from a log entry. Unlike [`Store::range`], it sees unpublished writes.
    pub fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let writing = self.store.writing();
        let view = self.view(&writing, writing.revision);
        self.store.range_in(request, &view)
    }

    /// Applies a put, adding its backend row to `batch` and its watch event to `events`.
    pub fn put(
        &mut self,
        request: &PutRequest,
        leases: &mut dyn Leases,
        batch: &mut Batch,
        events: &mut Vec<Event>,
    ) -> Result<PutResponse, Error> {
        check_lease(request, leases)?;
        let mut writing = self.store.writing();
        self.store.check_ignore_flags(request, &self.view(&writing, writing.revision))?;
        let mut applied = Request { leases, batch, events, begin: writing.revision, changes: 0, slot: 0 };
        let response = self.put_one(request, &mut applied, &mut writing)?;
        writing.revision = applied.now();
        Ok(response)
    }

    /// Deletes the keys of a range, adding their tombstones to `batch` and their watch events to `events`.
    pub fn delete(
        &mut self,
        request: &DeleteRequest,
        leases: &mut dyn Leases,
        batch: &mut Batch,
        events: &mut Vec<Event>,
    ) -> Result<DeleteResponse, Error> {
        let mut writing = self.store.writing();
        let mut applied = Request { leases, batch, events, begin: writing.revision, changes: 0, slot: 0 };
        let response = self.delete_range(request, &mut applied, &mut writing)?;
        writing.revision = applied.now();
        Ok(response)
    }

    /// Applies a transaction atomically. The member that proposed it must have validated it with [`super::check_txn`].
    pub fn txn(
        &mut self,
        request: &TxnRequest,
        leases: &mut dyn Leases,
        batch: &mut Batch,
        events: &mut Vec<Event>,
    ) -> Result<TxnResponse, Error> {
        let mut writing = self.store.writing();
        let path = {
            let view = self.view(&writing, writing.revision);
            let path = self.store.choose_path(request, &view)?;
            self.store.check_puts(request, &path, leases, &view)?;
            self.store.check_ranges(request, &path, &view)?;
            path
        };
        let mut applied = Request { leases, batch, events, begin: writing.revision, changes: 0, slot: 0 };
        let response = self.execute_txn(request, &path, &mut applied, &mut writing)?;

        // A read after the transaction's last change sees the whole revision.
        if let Some(reads) = &mut self.deferred {
            for read in reads {
                if read.sub_limit == Some(applied.changes) {
                    read.sub_limit = None;
                }
            }
        }
        writing.revision = applied.now();
        Ok(response)
    }

    /// Deletes the keys of a revoked lease in one revision, and detaches them from the lease. `keys` must be sorted.
    /// Returns how many of them existed.
    pub fn delete_keys(
        &mut self,
        keys: &[Bytes],
        leases: &mut dyn Leases,
        batch: &mut Batch,
        events: &mut Vec<Event>,
    ) -> Result<i64, Error> {
        let mut writing = self.store.writing();
        let mut applied = Request { leases, batch, events, begin: writing.revision, changes: 0, slot: 0 };
        let mut deleted = 0;
        for key in keys {
            let request = DeleteRequest { range: KeyRange::single(key.clone()), prev_kv: false };
            deleted += self.delete_range(&request, &mut applied, &mut writing)?.deleted;
        }
        writing.revision = applied.now();
        Ok(deleted)
    }

    /// Schedules a compaction to `revision`, after which reads below that revision are rejected.
    /// [`Store::compact_step`] deletes the old revisions later.
    pub fn compact(&mut self, revision: Revision, batch: &mut Batch) -> Result<(), Refusal> {
        let mut writing = self.store.writing();
        if revision <= writing.compacted {
            return Err(Refusal::Compacted);
        }
        if revision > writing.revision {
            return Err(Refusal::FutureRevision);
        }
        writing.compacted = revision;
        batch.put(Table::Meta, SCHEDULED, SubRevision { main: revision, sub: 0 }.to_key(false));
        Ok(())
    }

    fn view<'w>(&self, writing: &'w Writing, now: Revision) -> View<'w> {
        View { now, compacted: writing.compacted, pending: Some(&writing.pending) }
    }

    fn execute_txn(
        &mut self,
        request: &TxnRequest,
        path: &Path,
        applied: &mut Request<'_>,
        writing: &mut Writing,
    ) -> Result<TxnResponse, Error> {
        let mut responses = Vec::new();
        let mut nested = path.nested.iter();
        for op in branch_ops(request, path) {
            responses.push(match op {
                Op::Range(range) => OpResponse::Range(self.read(range, applied, writing)?),
                Op::Put(put) => OpResponse::Put(self.put_one(put, applied, writing)?),
                Op::Delete(delete) => OpResponse::Delete(self.delete_range(delete, applied, writing)?),
                Op::Txn(inner) => {
                    let path = nested.next().ok_or_else(no_path)?;
                    OpResponse::Txn(self.execute_txn(inner, path, applied, writing)?)
                }
                Op::Missing => return Err(Refusal::KeyNotFound.into()),
            });
            // A nested transaction takes no slot of its own. Only its operations do.
            if !matches!(op, Op::Txn(_)) {
                applied.slot += 1;
            }
        }
        Ok(TxnResponse { revision: applied.now(), succeeded: path.succeeded, responses })
    }

    /// Executes a put that has been validated. Validation misses one case: an `ignore_value` put of a key that the same
    /// transaction has deleted. The key then gets an empty value; etcd would crash.
    fn put_one(
        &mut self,
        request: &PutRequest,
        applied: &mut Request<'_>,
        writing: &mut Writing,
    ) -> Result<PutResponse, Error> {
        let view = self.view(writing, applied.now());
        let before = self.store.find(&request.key, view.now, &view)?;
        let prev_kv = if request.prev_kv && before.is_some() {
            let range = RangeRequest::of(KeyRange::single(request.key.clone()));
            self.read(&range, applied, writing)?.kvs.pop()
        } else {
            None
        };

        let stored;
        let value: &[u8] = if !request.ignore_value {
            &request.value
        } else if let Some(found) = &before {
            stored = self.store.bytes_of(found, &view)?;
            decode(&stored.0, found.at)?.value
        } else {
            &[]
        };
        let lease_before = before.as_ref().map_or(LeaseId(0), |found| found.lease);
        let (main, sub) = applied.next()?;
        let created = before.as_ref().map_or(main, |found| found.created);
        let version = before.as_ref().map_or(0, |found| found.version) + 1;
        let lease = if request.ignore_lease { lease_before } else { request.lease };
        let state = KvRef { key: &request.key, created, modified: main, version, value, lease };

        let kv = state.encode();
        let at = SubRevision { main, sub: i64::from(sub) };
        let decoded = decode(&kv.0, at)?;
        assert!(decoded == state, "revision {main}.{sub} does not decode to what was encoded");
        let key = kv.0.slice_ref(decoded.key);

        let size = Size::of(kv.0.len());
        let bytes = Some(kv.0.clone());
        let head = Head { main, sub, tombstone: false, created, version, lease, size, bytes };
        self.store.index_mut().push(&request.key, head).expect(NEWEST);
        if lease_before != lease {
            move_lease(&request.key, lease_before, lease, applied);
        }
        applied.batch.put(Table::Rev, at.to_key(false), kv.0.clone());
        writing.pending.insert(at, kv.0.clone());
        applied.events.push(Event { key, deleted: false, at, kv });
        Ok(PutResponse { revision: main, prev_kv })
    }

    fn delete_range(
        &mut self,
        request: &DeleteRequest,
        applied: &mut Request<'_>,
        writing: &mut Writing,
    ) -> Result<DeleteResponse, Error> {
        let range = &request.range;
        let changes_before = applied.changes;
        let prev_kvs = if request.prev_kv {
            self.read(&RangeRequest::of(range.clone()), applied, writing)?.kvs
        } else {
            Vec::new()
        };

        if range.end != RangeEnd::Single {
            let keys = self.store.count_now(range);
            applied.events.reserve(keys + SPARE_CAPACITY);
            applied.batch.writes.reserve(keys + SPARE_CAPACITY);
        }
        let mut next = if range.is_empty() { None } else { Some(range.start.clone()) };
        while let Some(start) = next {
            next = self.delete_chunk(range, &start, applied)?;
        }

        let deleted = i64::from(applied.changes - changes_before);
        Ok(DeleteResponse { revision: applied.now(), deleted, prev_kvs })
    }

    /// Deletes the keys of `range` from `start` to the end of one index leaf, writing their tombstones and events.
    /// Returns the key at which to resume, or `None` at the end of the range.
    fn delete_chunk(
        &self,
        range: &KeyRange,
        start: &[u8],
        applied: &mut Request<'_>,
    ) -> Result<Option<Bytes>, Error> {
        // One shared buffer holds each key's row key and event. The event's encoding begins with the stored tombstone.
        let mut buffer = BytesMut::new();
        let mut deleted_keys = Vec::new();
        let main = applied.begin.next();
        let next = self.store.index_mut().delete(range, start, main, |entry| {
            let sub = applied.changes.saturating_add(deleted_keys.len() as u32);
            let row = SubRevision { main, sub: sub.into() }.to_key(true);
            let stored = KvRef { key: entry.key(), ..KvRef::default() };
            let event = KvRef { modified: main, ..stored };
            let stored_len = stored.encoded_len();
            buffer.extend_from_slice(&row);
            event.encode_into(&mut buffer);
            deleted_keys.push(DeletedKey {
                lease: entry.lease(),
                row_len: row.len(),
                kv_len: event.encoded_len(),
                key: stored_len - entry.key().len()..stored_len,
            });
            (sub, Size::of(stored_len))
        });

        let mut buffer = Bytes::copy_from_slice(&buffer);
        for DeletedKey { lease, row_len, kv_len, key } in deleted_keys {
            let row = buffer.split_to(row_len);
            let kv = buffer.split_to(kv_len);
            let (_, sub) = applied.next()?;
            let stored = kv.slice(..key.end);
            let key = kv.slice(key);
            move_lease(&key, lease, LeaseId(0), applied);
            applied.batch.put(Table::Rev, row, stored);
            let at = SubRevision { main, sub: sub.into() };
            applied.events.push(Event { key, deleted: true, at, kv: KvBytes(kv) });
        }
        Ok(next.map(Bytes::from))
    }

    /// Reads a range whose key-values belong in a write's response. If reads are deferred, only records the read, for
    /// the member that responds to the client.
    fn read(
        &mut self,
        request: &RangeRequest,
        applied: &Request<'_>,
        writing: &Writing,
    ) -> Result<RangeResponse, Error> {
        let now = applied.now();
        let Some(deferred) = &mut self.deferred else {
            return self.store.range_in(request, &self.view(writing, now));
        };
        deferred.push(DeferredRead::new(applied.slot, request.clone(), now, applied.changes));
        Ok(RangeResponse { revision: now, ..RangeResponse::default() })
    }
}

fn move_lease(key: &Bytes, from: LeaseId, to: LeaseId, applied: &mut Request<'_>) {
    if from != LeaseId(0) {
        applied.leases.detach(from, key);
    }
    if to != LeaseId(0) {
        applied.leases.attach(to, key);
    }
}

/// Builds the watch event for the deletion of `key` at revision `at`. Unlike the stored tombstone, its key-value
/// includes the mod revision.
pub(super) fn deletion_event(at: SubRevision, key: &[u8]) -> Event {
    let kv = KvRef { key, modified: at.main, ..KvRef::default() }.encode();
    // Take the key from the encoded bytes, so that both share one buffer.
    let key = match KvRef::decode(&kv.0) {
        Ok(decoded) => kv.0.slice_ref(decoded.key),
        Err(_) => Bytes::copy_from_slice(key),
    };
    Event { key, deleted: true, at, kv }
}

/// Returns the size in bytes of an event's encoded key-value, which counts against the byte limits of history reads.
pub(super) fn event_bytes(event: &Event) -> usize {
    let KvBytes(bytes) = &event.kv;
    bytes.len()
}
