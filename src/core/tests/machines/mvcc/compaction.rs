//! Tests what a compaction removes, and how it waits for range cursors.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::{Context, Wake, Waker},
};

use kontiki_core::{
    error::Refusal,
    mvcc::{Error, RangeRequest, Store, StoreOptions},
    table::{Batch, Table},
    types::{LeaseId, Revision, SubRevision},
};
use models::mvcc_tables::MapTables;

use super::{Member, all, delete, put, range};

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
    let mut batch = Batch::default();
    let mut events = Vec::new();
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
