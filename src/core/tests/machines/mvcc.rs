//! Tests the MVCC `Store` on an in-memory backend with fixed cases. Hashes, errors and edge cases are compared with
//! results recorded from etcd 3.5.1. Other tests cover range cursors, compaction and corrupt rows.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::{Context, Wake, Waker},
};

use bytes::Bytes;
use kontiki_core::{
    error::Refusal,
    mvcc::{
        DeleteRequest, Error, Op, PutRequest, RangeRequest, SortOrder, SortTarget, Store, StoreOptions,
        TxnRequest, TxnResponse, check_range, check_txn,
    },
    table::{Batch, Table, Tables as _},
    types::{KeyRange, LeaseId, Revision, SubRevision},
};
use models::mvcc_tables::{FakeLeases, MapTables};

struct Member {
    store: Store<MapTables>,
    tables: MapTables,
    leases: FakeLeases,
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> Op {
    Op::Put(PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() })
}

fn delete(key: &str, end: &str) -> Op {
    Op::Delete(DeleteRequest { range: KeyRange::from_wire(bytes(key), bytes(end)), prev_kv: false })
}

fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest::of(KeyRange::from_wire(bytes(key), bytes(end)))
}

fn nested(ops: Vec<Op>) -> Op {
    Op::Txn(all(ops))
}

fn all(ops: Vec<Op>) -> TxnRequest {
    TxnRequest { success: ops, ..TxnRequest::default() }
}

impl Member {
    fn new() -> Self {
        let tables = MapTables::default();
        let store = Store::open(tables.clone(), StoreOptions::default()).expect("empty tables open");
        Self { store, tables, leases: FakeLeases::default() }
    }

    /// Validates a transaction with `ops` as its success branch, executes it, and makes its writes visible to readers.
    fn txn(&mut self, ops: Vec<Op>) -> Result<TxnResponse, Refusal> {
        let request = all(ops);
        check_txn(&request, 128)?;
        let (mut batch, mut events) = (Batch::default(), Vec::new());
        let result = self.store.writer().txn(&request, &mut self.leases, &mut batch, &mut events);
        self.tables.write(batch);
        self.store.publish();
        Error::split(result).expect("no fault")
    }

    fn put(&mut self, key: &str, value: &str) -> Revision {
        self.txn(vec![put(key, value)]).expect("a put is taken").revision
    }

    fn compact(&mut self, revision: i64) -> Result<(), Refusal> {
        let mut batch = Batch::default();
        let result = self.store.writer().compact(Revision(revision), &mut batch);
        self.tables.write(batch);
        self.store.publish();
        result
    }

    fn reopen(&mut self) {
        self.store = Store::open(self.tables.clone(), StoreOptions::default()).expect("they open");
    }

    fn finish_compaction(&mut self) {
        while let Some(batch) = self.store.compact_step(3).expect("no fault") {
            self.tables.write(batch);
        }
    }

    fn hash(&self, revision: i64) -> Result<(u32, i64), Refusal> {
        let hash = Error::split(self.store.hash_kv(Revision(revision))).expect("no fault");
        hash.map(|hash| (hash.hash, hash.compacted.0))
    }

    fn keys(&self, request: &RangeRequest) -> Vec<Bytes> {
        let response = self.store.range(request).expect("the range is read");
        response.kvs.iter().map(|kv| kv.decode().expect("stored bytes decode").key).collect()
    }
}

/// Returns a store that has executed the writes in the etcd recording `contract/grpc-outputs/kv.txt`, up to call
/// kv.149.
fn recorded() -> Member {
    let mut member = Member::new();
    for (key, value) in [("a", "1"), ("a", "2"), ("b", "1")] {
        member.put(key, value);
    }
    member.txn(vec![delete("a", "")]).expect("taken");
    let puts =
        [("a", "3"), ("r/a", "a"), ("r/b", "b"), ("r/c", "c"), ("r/d", "d"), ("r/b", "zz"), ("a", "4")];
    for (key, value) in puts {
        member.put(key, value);
    }
    member.put("new1", "x");
    let keep = PutRequest { key: bytes("a"), ignore_value: true, ..PutRequest::default() };
    member.txn(vec![Op::Put(keep)]).expect("taken");
    let keep = PutRequest { key: bytes("a"), value: bytes("q"), ignore_lease: true, ..PutRequest::default() };
    member.txn(vec![Op::Put(keep)]).expect("taken");
    member.put("a", "");
    member.put("\0", "zero");
    member.txn(vec![delete("r/c", "r0")]).expect("taken");
    member.txn(vec![put("t1", "1"), put("t2", "2"), delete("a", ""), delete("nosuch", "")]).expect("taken");
    member.put("d", "v");
    member.put("n1", "v");
    member.txn(vec![put("ne", "1"), nested(vec![put("res", "else")])]).expect("taken");
    for (key, value) in [("deep", "1"), ("w1", "1"), ("pk", "1")] {
        member.put(key, value);
    }
    let many = (0..127).map(|n| put(&format!("kk{n}"), "v")).collect();
    assert_eq!(member.txn(vec![nested(many)]).expect("127 fit").revision, Revision(26));
    member
}

#[test]
fn hash_kv_matches_the_hash_recorded_from_etcd() {
    let mut member = recorded();
    assert_eq!(member.compact(0), Ok(()));
    assert_eq!(member.compact(27), Err(Refusal::FutureRevision));
    assert_eq!(member.compact(24), Ok(()));
    assert_eq!(member.compact(24), Err(Refusal::Compacted));
    let old = |revision| RangeRequest { revision: Revision(revision), ..range("t1", "") };
    assert_eq!(member.keys(&old(24)), ["t1"]);
    assert!(matches!(member.store.range(&old(23)), Err(Error::Refused(Refusal::Compacted))));
    assert_eq!(member.compact(26), Ok(()));
    assert!(matches!(member.txn(vec![Op::Range(old(25))]), Err(Refusal::Compacted)));
    assert_eq!(member.hash(0), Ok((2_179_250_240, 26)));
    member.finish_compaction();
    assert_eq!(member.hash(0), Ok((2_179_250_240, 26)));
    assert_eq!(member.hash(25), Err(Refusal::Compacted));
    assert_eq!(member.hash(35), Err(Refusal::FutureRevision));
}

#[test]
fn hash_kv_returns_the_hash_computed_before_a_compaction() {
    let mut member = recorded();
    // The large values make the hash take several compaction steps.
    let large = "v".repeat(600 << 10);
    let last = (0..5).map(|_| member.put("large", &large).0).last().expect("five puts");
    let mut before = Vec::new();
    for revision in (5..15).chain([last]) {
        before.push((revision, member.hash(revision)));
        member.compact(revision).expect("it is newer");
        member.finish_compaction();
    }
    assert_eq!(member.hash(5), Err(Refusal::Compacted), "ten are remembered");
    for (revision, hash) in &before[1..] {
        assert_eq!(member.hash(*revision), *hash, "{revision}");
    }
    assert_eq!(member.hash(0).map(|(_, compacted)| compacted), Ok(last));
}

#[test]
fn compaction_after_an_unfinished_one_records_no_hash() {
    for restarts in [false, true] {
        let mut member = recorded();
        member.compact(20).expect("the first");
        member.tables.write(member.store.compact_step(1).expect("no fault").expect("a deletion"));
        if restarts {
            member.reopen();
        }
        member.compact(24).expect("it is newer");
        let during = member.hash(24);
        member.finish_compaction();
        assert_eq!((member.hash(24), during.map(|(_, compacted)| compacted)), (during, Ok(24)));
    }
}

/// The expected results come from running the same transactions on etcd 3.5.1. Its `endpoint hashkv` reported
/// 2986785052, and 611342098 after the compaction.
#[test]
fn edge_case_transactions_match_etcd() {
    let mut member = Member::new();
    for (key, value) in [("c", "1"), ("b", "2"), ("a", "3"), ("d", "4")] {
        member.put(key, value);
    }
    let by_mod = RangeRequest { sort_target: SortTarget::Mod, limit: 2, ..range("a", "z") };
    assert_eq!(member.keys(&by_mod), ["c", "b"], "three by key, sorted, cut to two");
    let at = |revision| Op::Range(RangeRequest { revision: Revision(revision), ..range("a", "") });
    assert_eq!(member.txn(vec![put("x", "v"), at(-5)]), Err(Refusal::Compacted));
    assert_eq!(member.txn(vec![put("x", "v"), at(-1)]).map(|done| done.revision), Ok(Revision(6)));
    for ops in [
        vec![delete("b", "\0"), put("c", "v")],
        vec![delete("b", "\0"), put("b", "v")],
        vec![delete("m", "b"), put("m", "v")],
        vec![delete("m", "b"), put("c", "v")],
        vec![nested(vec![put("q", "v")]), nested(vec![delete("q", "")])],
        vec![nested(vec![delete("b", "\0")]), put("c", "v")],
    ] {
        member.txn(ops).expect("etcd takes it");
    }
    assert_eq!(member.store.revision(), Revision(12));
    assert_eq!(member.keys(&range("\0", "\0")), ["a", "c"]);
    assert_eq!(member.hash(0), Ok((2_986_785_052, -1)));
    assert_eq!(member.compact(5), Ok(()));
    assert_eq!(member.hash(0), Ok((611_342_098, 5)));
    member.finish_compaction();
    assert_eq!(member.hash(0), Ok((611_342_098, 5)));
}

/// The expected hashes come from etcd 3.5.1, and from etcd 3.7.4 for a hash at the compacted revision. `HashKV` omits a
/// revision that a later write replaced once it is at or below the compacted revision.
#[test]
fn hashes_of_compacted_stores_match_etcd() {
    let mut member = Member::new();
    for (key, value) in [("d", "1"), ("d", "2"), ("e", "3")] {
        member.put(key, value);
    }
    member.txn(vec![delete("d", "")]).expect("taken");
    member.put("e", "5");
    assert_eq!(member.hash(0), Ok((3_021_718_335, -1)));
    for (revision, hash, there) in [
        (2, 3_564_592_097, 1_912_759_285),
        (3, 548_422_482, 2_958_400_661),
        (4, 2_632_541_723, 1_661_322_321),
        (5, 1_757_906_179, 1_340_315_257),
    ] {
        assert_eq!(member.compact(revision), Ok(()));
        assert_eq!([member.hash(0), member.hash(revision)], [Ok((hash, revision)), Ok((there, revision))]);
        member.finish_compaction();
        // Reopening discards the hash that was recorded before the compaction.
        member.reopen();
        assert_eq!([member.hash(0), member.hash(revision)], [Ok((hash, revision)), Ok((there, revision))]);
    }
    // If no key is left, the hash omits only what the compaction removes.
    let mut member = Member::new();
    member.put("d", "1");
    member.put("d", "2");
    member.txn(vec![delete("d", "")]).expect("taken");
    for (revision, hash) in [(3, 2_282_463_989), (4, 1_084_519_789)] {
        assert_eq!(member.compact(revision), Ok(()));
        assert_eq!(member.hash(0), Ok((hash, revision)));
        member.finish_compaction();
        assert_eq!(member.hash(0), Ok((hash, revision)));
    }
}

/// If the newest change was a deletion, a compaction in etcd 3.5.1 removes its tombstone, so no row has the newest
/// revision. The store must still open at the compacted revision.
#[test]
fn store_never_opens_below_its_compacted_revision() {
    for (scheduled, finished) in [(7, 7), (7, 3), (7, -1)] {
        let tables = MapTables::default();
        let mut batch = Batch::default();
        for (key, main) in [("scheduledCompactRev", scheduled), ("finishedCompactRev", finished)] {
            if main >= 0 {
                let row = SubRevision { main: Revision(main), sub: 0 }.to_key(false);
                batch.put(Table::Meta, key.as_bytes(), row);
            }
        }
        tables.write(batch);
        let store = Store::open(tables.clone(), StoreOptions::default()).expect("it opens");
        assert_eq!((store.revision(), store.compacted()), (Revision(7), Revision(7)));
        assert_eq!(store.compaction_finished(), Revision(finished));
        assert_eq!(store.compact_step(10).expect("no fault").is_some(), finished < scheduled, "it goes on");
        assert_eq!(store.compaction_finished(), Revision(7));
    }
}

#[test]
fn txn_that_writes_a_key_twice_is_rejected() {
    let both = |a: Op, b: Op| check_txn(&all(vec![a, b]), 128);
    let twice = Err(Refusal::DuplicateKey);
    let d = || put("d", "v");
    assert_eq!(both(d(), d()), twice);
    assert_eq!(both(d(), delete("d", "")), twice);
    assert_eq!(both(delete("d", ""), d()), twice);
    assert_eq!(both(delete("d", ""), delete("d", "")), Ok(()));
    assert_eq!(both(put("d1", "v"), delete("d", "e")), twice);
    assert_eq!(both(nested(vec![d()]), d()), twice);
    assert_eq!(both(nested(vec![d()]), nested(vec![d()])), twice);
    assert_eq!(both(nested(vec![d()]), delete("d", "")), twice);
    assert_eq!(both(nested(vec![delete("d", "")]), nested(vec![d()])), twice);
    let other = TxnRequest { failure: vec![delete("d", "")], ..TxnRequest::default() };
    assert_eq!(both(d(), Op::Txn(other)), twice);
    let either = TxnRequest { success: vec![d()], failure: vec![d()], ..TxnRequest::default() };
    assert_eq!(check_txn(&all(vec![Op::Txn(either.clone())]), 128), Ok(()));
    assert_eq!(check_txn(&either, 128), Ok(()));
}

#[test]
fn duplicate_key_check_accepts_the_txns_that_etcd_accepts() {
    let both = |a: Op, b: Op| check_txn(&all(vec![a, b]), 128);
    assert_eq!(both(put("q", "v"), delete("a", "\0")), Ok(()));
    assert_eq!(both(put("q", "v"), delete("z", "a")), Ok(()));
    assert_eq!(both(put("q", "v"), delete("q", "q")), Ok(()));
    assert_eq!(both(nested(vec![put("w", "v")]), nested(vec![delete("w", "")])), Ok(()));
    let cleared =
        TxnRequest { success: vec![put("n", "v")], failure: vec![delete("n", "")], ..TxnRequest::default() };
    assert_eq!(check_txn(&all(vec![Op::Txn(cleared)]), 128), Ok(()));
}

#[test]
fn unknown_sort_target_is_rejected() {
    let by = |sort_target| RangeRequest { sort_target, ..RangeRequest::of(KeyRange::single("k".into())) };
    assert_eq!(check_range(&by(SortTarget::Value)), Ok(()));
    assert_eq!(check_range(&by(SortTarget::Unknown)), Err(Refusal::InvalidSortOption));
}

#[test]
fn txn_with_too_many_or_empty_operations_is_rejected() {
    let many = |n| all((0..n).map(|n| put(&format!("k{n}"), "v")).collect());
    assert_eq!(check_txn(&many(128), 128), Ok(()));
    assert_eq!(check_txn(&many(129), 128), Err(Refusal::TooManyOps));
    assert_eq!(check_txn(&all(vec![Op::Txn(many(127))]), 128), Ok(()));
    assert_eq!(check_txn(&all(vec![Op::Txn(many(128))]), 128), Err(Refusal::TooManyOps));
    assert_eq!(check_txn(&all(vec![Op::Missing]), 128), Err(Refusal::KeyNotFound));
    assert_eq!(check_txn(&all(vec![put("", "v")]), 128), Err(Refusal::EmptyKey));
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: std::sync::Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn range_cursor_reads_at_a_fixed_revision_and_delays_compaction() {
    let mut member = Member::new();
    let options =
        StoreOptions { chunk_keys_max: 2, chunk_bytes_max: 1, cache_bytes_max: 0, unread_bytes_max: 0 };
    member.store = Store::open(member.tables.clone(), options).expect("empty tables open");
    for key in ["a", "b", "c", "d"] {
        member.put(key, "old");
    }
    let Member { store, tables, mut leases } = member;
    let store = std::sync::Arc::new(store);
    let mut cursor = store.range_cursor(&range("a", "z")).expect("the range is read");
    let first = cursor.next_chunk().expect("no fault").expect("there is more");
    assert_eq!((first.kvs.len(), first.tail), (1, None));
    let (mut batch, mut events) = (Batch::default(), Vec::new());
    let change = all(vec![delete("b", ""), put("c", "new"), put("cc", "new")]);
    store.writer().txn(&change, &mut leases, &mut batch, &mut events).expect("taken");
    store.writer().compact(Revision(6), &mut batch).expect("taken");
    tables.write(batch);
    store.publish();
    assert_eq!(store.compact_step(100).expect("no fault"), None, "the cursor still needs what would go");
    assert!(store.compaction_finished() < store.compacted(), "it is not done");
    let woken = std::sync::Arc::new(Woken::default());
    let waker = Waker::from(woken.clone());
    assert!(store.poll_compactable(&mut Context::from_waker(&waker)).is_pending());
    let mut rest = Vec::new();
    let tail = loop {
        let chunk = cursor.next_chunk().expect("no fault").expect("the tail is still to come");
        rest.extend(chunk.kvs.iter().map(|kv| kv.decode().expect("stored bytes decode")));
        if let Some(tail) = chunk.tail {
            break tail;
        }
    };
    assert_eq!(rest.iter().map(|kv| kv.key.clone()).collect::<Vec<_>>(), ["b", "c", "d"]);
    assert!(rest.iter().all(|kv| kv.value == "old" && kv.lease == LeaseId(0)));
    assert_eq!((tail.revision, tail.more, tail.count), (Revision(5), false, 4));
    assert!(!woken.0.load(Relaxed));
    drop(cursor);
    assert!(woken.0.load(Relaxed), "who waits to compact hears that the reader has gone");
    assert!(store.poll_compactable(&mut Context::from_waker(&waker)).is_ready());
    // The old b and c are removed. The tombstone at the compacted revision stays, for watches that start there.
    let mut batches = std::iter::from_fn(|| store.compact_step(100).expect("no fault"));
    let batch = batches.find(|batch| !batch.is_empty()).expect("there is something to do");
    assert_eq!(batch.writes.len(), 3);
    assert_eq!(store.compaction_finished(), Revision(6));
    tables.write(batch);
    let history = store.events(Revision(6), Revision(6), 10, 1 << 20).expect("it is not compacted");
    assert_eq!(history.events, events);
}

#[test]
fn delete_with_an_empty_key_is_rejected() {
    assert_eq!(check_txn(&all(vec![delete("", "")]), 128), Err(Refusal::EmptyKey));
}

#[test]
fn hash_kv_at_revision_zero_equals_hash_at_the_newest_revision() {
    let mut member = Member::new();
    let newest = member.put("d", "1");
    assert_eq!(member.hash(newest.0), member.hash(0));
}

/// Each compaction starts again at the first key. A cursor that reads at the compacted revision does not block the
/// compaction.
#[test]
fn each_compaction_removes_old_revisions_of_all_keys() {
    let mut member = Member::new();
    let options = StoreOptions { chunk_keys_max: 1, ..StoreOptions::default() };
    member.store = Store::open(member.tables.clone(), options).expect("empty tables open");
    for round in 0..3 {
        let newest = ["a", "b", "c", "d"].map(|key| member.put(key, "v"))[3];
        assert_eq!(member.compact(newest.0), Ok(()));
        assert_eq!(member.store.writer().compacted(), newest);
        member.finish_compaction();
        assert_eq!(member.tables.rows(Table::Rev), 4, "round {round}");
    }
    let newest = member.put("a", "v");
    let store = std::sync::Arc::new(member.store);
    let cursor = store.range_cursor(&range("a", "z")).expect("it is read");
    let mut batch = Batch::default();
    store.writer().compact(newest, &mut batch).expect("taken");
    store.publish();
    assert!(store.compact_step(100).expect("no fault").is_some());
    drop(cursor);
}

/// A client may take arbitrarily long between the chunks of a range, so compaction must not wait for a cursor that is
/// paused with `rest`.
#[test]
fn paused_range_cursor_does_not_block_compaction() {
    let mut member = Member::new();
    let options = StoreOptions { chunk_keys_max: 1, ..StoreOptions::default() };
    member.store = Store::open(member.tables.clone(), options).expect("empty tables open");
    let [_, old, _, new] = ["a", "b", "a", "b"].map(|key| member.put(key, "v"));
    let store = std::sync::Arc::new(member.store);
    let [mut old, mut new] = [old, new].map(|revision| {
        let request = RangeRequest { revision, ..range("a", "z") };
        let mut cursor = store.range_cursor(&request).expect("it is read");
        assert_eq!(cursor.next_chunk().expect("it is read").expect("a piece").kvs.len(), 1);
        cursor.rest();
        cursor
    });
    let mut batch = Batch::default();
    store.writer().compact(Revision(4), &mut batch).expect("taken");
    store.publish();
    assert!(store.compact_step(100).expect("no fault").is_some());
    assert_eq!(new.next_chunk().expect("its revision is there").expect("a piece").kvs.len(), 1);
    assert_eq!(Error::split(old.next_chunk()).expect("no fault"), Err(Refusal::Compacted));
}

#[test]
fn event_history_reads_never_split_a_revision() {
    let mut member = Member::new();
    member.txn(vec![put("a", "1"), put("b", "1"), put("c", "1")]).expect("taken");
    member.put("a", "2");
    member.put("b", "3");
    let all = member.store.events(Revision(2), Revision(4), 9, 1 << 20).expect("read").events;
    let bytes = all[..3].iter().map(|event| event.kv.0.len()).sum();
    for (revisions_max, bytes_max, events, next) in [
        (9, 1 << 20, 5, 5),
        (2, 1 << 20, 4, 4),
        (1, 1 << 20, 3, 3),
        (0, 1 << 20, 3, 3),
        (9, 0, 3, 3),
        (9, bytes, 3, 3),
        (9, bytes + 1, 4, 4),
    ] {
        let history = member.store.events(Revision(2), Revision(9), revisions_max, bytes_max).expect("read");
        let got = (history.events.len(), history.next.0);
        assert_eq!(got, (events, next), "{revisions_max} revisions, {bytes_max} bytes");
    }
}

#[test]
fn read_only_txn_sees_only_published_writes() {
    let mut member = Member::new();
    member.put("a", "1");
    member.put("b", "2");
    let there = kontiki_core::mvcc::Compare {
        range: KeyRange::single(bytes("a")),
        target: kontiki_core::mvcc::CompareTarget::Version(0),
        result: kontiki_core::mvcc::CompareResult::Greater,
    };
    let read = || Op::Range(range("a", "c"));
    let request =
        TxnRequest { compare: vec![there], success: vec![read(), nested(vec![read()])], failure: vec![] };
    let done = member.store.txn_readonly(&request).expect("it is read");
    let by_the_writer = {
        let (mut batch, mut events) = (Batch::default(), Vec::new());
        let Member { store, leases, .. } = &mut member;
        store.writer().txn(&request, leases, &mut batch, &mut events).expect("it is read")
    };
    assert_eq!(done, by_the_writer);
    assert_eq!((done.revision, done.succeeded, done.responses.len()), (Revision(3), true, 2));
    let kontiki_core::mvcc::OpResponse::Range(found) = &done.responses[0] else { panic!("{done:?}") };
    assert_eq!((found.count, found.kvs.len()), (2, 2));
    // A read-only transaction does not see unpublished writes, and can't write.
    let (mut batch, mut events) = (Batch::default(), Vec::new());
    member
        .store
        .writer()
        .txn(&all(vec![put("c", "3")]), &mut member.leases, &mut batch, &mut events)
        .expect("taken");
    assert_eq!(member.store.txn_readonly(&request).expect("it is read"), done);
    assert!(matches!(member.store.txn_readonly(&all(vec![put("a", "9")])), Err(Error::Fault(_))));

    assert!(all(vec![read(), read()]).is_read_only());
    for ops in [vec![put("a", "1")], vec![read(), delete("a", "")], vec![nested(vec![read()])]] {
        assert!(!TxnRequest { failure: ops, ..TxnRequest::default() }.is_read_only());
    }
}

#[test]
fn deleting_lease_keys_counts_only_existing_keys() {
    let mut member = Member::new();
    member.put("a", "1");
    member.put("b", "1");
    let (mut batch, mut events) = (Batch::default(), Vec::new());
    let keys = [bytes("a"), bytes("b"), bytes("nosuch")];
    let deleted = member.store.writer().delete_keys(&keys, &mut member.leases, &mut batch, &mut events);
    assert_eq!((deleted.expect("no fault"), events.len()), (2, 2));
}

/// As in etcd, a range with a sort target but no sort order sorts only the first `limit + 1` keys.
#[test]
fn range_without_sort_order_sorts_only_limit_plus_one_keys() {
    let mut member = Member::new();
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1")] {
        member.put(key, value);
    }
    for (limit, first) in [(1, "b"), (2, "c")] {
        let request = RangeRequest { limit, sort_target: SortTarget::Value, ..range("a", "z") };
        assert_eq!(member.keys(&request)[0], first, "{limit}");
    }
}

/// A chunk of a range ends once it has `chunk_bytes_max` bytes. The chunk with the last key also carries the tail
/// (revision, count and `more`).
#[test]
fn range_chunks_are_filled_up_to_the_byte_limit() {
    let mut member = Member::new();
    for key in ["a", "b", "c"] {
        member.put(key, "1");
    }
    let size = member.store.range(&range("a", "")).expect("it is read").kvs[0].0.len();
    for (bytes, sizes) in [(1, &[1, 1, 1][..]), (size, &[1, 1, 1]), (size + 1, &[2, 1]), (3 * size, &[3])] {
        let options = StoreOptions { chunk_bytes_max: bytes, ..StoreOptions::default() };
        let store = std::sync::Arc::new(Store::open(member.tables.clone(), options).expect("sound"));
        let mut cursor = store.range_cursor(&range("a", "z")).expect("it is read");
        let mut found = Vec::new();
        while let Some(chunk) = cursor.next_chunk().expect("no fault") {
            found.push(chunk.kvs.len());
            assert_eq!(chunk.tail.is_some(), found.len() == sizes.len(), "{found:?}");
        }
        assert_eq!(found, sizes);
    }
}

#[test]
fn keys_only_range_reads_long_keys_from_the_index_not_the_backend() {
    let mut member = Member::new();
    let options = StoreOptions { cache_bytes_max: 0, chunk_bytes_max: 10_000, ..StoreOptions::default() };
    member.store = Store::open(member.tables.clone(), options).expect("empty tables open");
    let keys = ["a", "b", "c", "d", "e"].map(|letter| letter.repeat(8_000));
    let mut batch = Batch::default();
    for key in &keys {
        batch.delete(Table::Rev, SubRevision { main: member.put(key, "1"), sub: 0 }.to_key(false));
    }
    member.tables.write(batch);
    let mut request = range("a", "z");
    request.keys_only = true;
    let mut cursor = std::sync::Arc::new(member.store).range_cursor(&request).expect("it is read");
    for expected in keys.chunks(2) {
        let chunk = cursor.next_chunk().expect("no row is read").expect("keys are left");
        let found: Vec<_> = chunk.kvs.iter().map(|kv| kv.decode().expect("it decodes").key).collect();
        assert_eq!(found, expected);
    }
    assert!(cursor.next_chunk().expect("no fault").is_none());
}

/// A chunk of a range visits a bounded number of keys (`chunk_keys_max`), even for a count or a sort, so that a large
/// read does not block other requests.
#[test]
fn count_and_sorted_ranges_respect_the_key_limit_per_chunk() {
    let mut member = Member::new();
    let options = StoreOptions {
        chunk_keys_max: 4,
        cache_bytes_max: 0,
        unread_bytes_max: 0,
        ..StoreOptions::default()
    };
    member.store = Store::open(member.tables.clone(), options).expect("empty tables open");
    for n in 0..20 {
        member.put(&format!("k{n:02}"), &format!("{}", 99 - n));
    }
    let store = std::sync::Arc::new(member.store);
    let all = range("k", "l");
    let by_value = RangeRequest {
        sort_target: SortTarget::Value,
        sort_order: SortOrder::Ascend,
        limit: 1,
        ..all.clone()
    };
    // A count adds a whole leaf of the key index at once. A sort reads the twenty keys four at a time, and then their
    // values.
    for (request, chunks) in [(RangeRequest { count_only: true, ..all }, 1), (by_value, 10)] {
        let mut cursor = store.range_cursor(&request).expect("it is read");
        let mut found = Vec::new();
        while let Some(chunk) = cursor.next_chunk().expect("no fault") {
            found.push(chunk);
        }
        assert_eq!(found.len(), chunks, "{found:?}");
        let tail = found.last().and_then(|chunk| chunk.tail).expect("the last one has it");
        assert_eq!(tail.count, 20);
    }
}

/// A range fails with a fatal error if a revision is in the key index but its row is missing from the backend.
#[test]
fn indexed_row_missing_from_the_backend_is_reported_as_corruption() {
    let options = StoreOptions { cache_bytes_max: 0, chunk_bytes_max: 1, ..StoreOptions::default() };
    let mut member = Member::new();
    member.store = Store::open(member.tables.clone(), options).expect("empty tables open");
    member.put("a", "1");
    let gone = SubRevision { main: member.put("b", "1"), sub: 0 };
    let store = std::sync::Arc::new(member.store);
    let mut cursor = store.range_cursor(&range("a", "z")).expect("it is read");
    assert_eq!(cursor.next_chunk().expect("no fault").expect("a").kvs.len(), 1);
    let mut batch = Batch::default();
    batch.delete(Table::Rev, gone.to_key(false));
    member.tables.write(batch);
    let Err(Error::Fault(fault)) = cursor.next_chunk() else { panic!("it is read") };
    assert!(fault.to_string().contains("is in the key index but not in the backend"), "{fault}");
}

/// Opening a store whose backend has the same revision in two rows must return an error, not panic on an assertion
/// about the order of the key index.
#[test]
fn duplicate_revision_in_the_backend_is_reported_as_corruption() {
    let mut member = Member::new();
    let at = SubRevision { main: member.put("a", "1"), sub: 0 };
    let stored = member.tables.get(Table::Rev, &at.to_key(false)).expect("no fault").expect("it is there");
    let open = |row, stored| {
        let mut batch = Batch::default();
        batch.put(Table::Rev, row, stored);
        member.tables.write(batch);
        let opened = Store::open(member.tables.clone(), StoreOptions::default());
        opened.map(drop).expect_err("it is corrupt").to_string()
    };
    let fault = open(at.to_key(true), stored.clone());
    assert!(fault.contains("revision 2.0 of key \"a\" does not follow its previous revision"), "{fault}");
    let fault = open(SubRevision { main: Revision(1), sub: 0 }.to_key(false), stored);
    assert!(fault.contains("revision 1.0: the stored key-value has mod revision 2"), "{fault}");
}

/// When a cursor at an older revision reads a value from the backend, the cache must not store that value as the key's
/// newest.
#[test]
fn reading_an_old_revision_does_not_cache_a_stale_value() {
    let mut member = Member::new();
    let options = StoreOptions {
        cache_bytes_max: 100,
        unread_bytes_max: 0,
        chunk_bytes_max: 1,
        ..StoreOptions::default()
    };
    member.store = Store::open(member.tables.clone(), options).expect("empty tables open");
    // This value exceeds the cache's capacity, so none of these values is cached afterwards.
    let large = "x".repeat(200);
    for (key, value) in [("a", "old"), ("b", "old"), ("big", &large[..])] {
        member.put(key, value);
    }
    let Member { store, tables, mut leases } = member;
    let store = std::sync::Arc::new(store);
    let write = |key: &str, value: &str, leases: &mut FakeLeases| {
        let (mut batch, mut events) = (Batch::default(), Vec::new());
        store.writer().txn(&all(vec![put(key, value)]), leases, &mut batch, &mut events).expect("taken");
        tables.write(batch);
        store.publish();
    };
    let value = |key: &str| {
        let found = store.range(&range(key, "")).expect("it is read");
        found.kvs[0].decode().expect("stored bytes decode").value
    };
    let mut cursor = store.range_cursor(&range("a", "c")).expect("it is read");
    assert_eq!(cursor.next_chunk().expect("no fault").expect("a").kvs.len(), 1);
    // The new value of b is too large for the cache, too.
    write("b", &large, &mut leases);
    let old =
        cursor.next_chunk().expect("no fault").expect("b").kvs[0].decode().expect("stored bytes decode");
    assert_eq!(old.value, "old");
    write("z", "new", &mut leases);
    assert_eq!(value("b"), large);
}

#[test]
fn key_value_encoding_round_trips_integers_of_any_size() {
    for number in [0, 1, 127, 128, 129, 16_383, 16_384, 1 << 56, i64::MAX, -1, i64::MIN] {
        let kv = kontiki_core::types::KeyValue {
            key: bytes(&"k".repeat(128)),
            value: bytes(&"v".repeat(16_384)),
            created: Revision(number),
            modified: Revision(number),
            version: number,
            lease: LeaseId(number),
        };
        assert_eq!(kontiki_core::mvcc::KvBytes::encode(&kv).decode(), Ok(kv), "{number}");
    }
    // More than 64 bits.
    let wide = [0x10, 255, 255, 255, 255, 255, 255, 255, 255, 255, 2];
    assert!(kontiki_core::mvcc::KvBytes(Bytes::copy_from_slice(&wide)).decode().is_err());
}

#[test]
fn txn_compare_on_lease_matches_the_keys_lease_id() {
    let mut member = Member::new();
    let leased = PutRequest { key: bytes("a"), lease: LeaseId(1), ..PutRequest::default() };
    member.txn(vec![Op::Put(leased)]).expect("taken");
    for (lease, succeeded) in [(0, false), (1, true), (2, false)] {
        let compare = kontiki_core::mvcc::Compare {
            range: KeyRange::single(bytes("a")),
            target: kontiki_core::mvcc::CompareTarget::Lease(LeaseId(lease)),
            result: kontiki_core::mvcc::CompareResult::Equal,
        };
        let request = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
        assert_eq!(member.store.txn_readonly(&request).expect("it is read").succeeded, succeeded, "{lease}");
    }
}
