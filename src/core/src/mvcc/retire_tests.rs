//! Tests that a retired store never serves its emptied key index, and that reads in progress keep their data.

use std::sync::Arc;

use crate::{
    error::Refusal,
    lease::Book,
    mvcc::{
        Error, KvBytes, Op, Overtaken, PutRequest, RangeCursor, RangeRequest, Store, StoreOptions, TxnRequest,
    },
    table::Batch,
    test_tables::MemTables,
    types::{KeyRange, Revision},
};

const KEYS: usize = 10;

fn open(backend: &MemTables) -> Arc<Store<MemTables>> {
    let options = StoreOptions { chunk_keys_max: 2, ..StoreOptions::default() };
    Arc::new(Store::open(backend.clone(), options).expect("no fault"))
}

/// Gives all keys the value `value` in one revision.
fn put_all(store: &Store<MemTables>, value: &'static str) {
    let puts = (0..KEYS).map(|key| {
        Op::Put(PutRequest { key: format!("k{key}").into(), value: value.into(), ..PutRequest::default() })
    });
    let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
    let mut batch = Batch::default();
    store.writer().txn(&txn, &mut Book::default(), &mut batch, &mut Vec::new()).expect("no fault");
    store.tables().write(batch).expect("no fault");
    store.publish();
}

fn filled() -> Arc<Store<MemTables>> {
    let store = open(&MemTables::new());
    put_all(&store, "old");
    store
}

fn all_keys() -> RangeRequest {
    RangeRequest::of(KeyRange::from_wire("k".into(), "l".into()))
}

fn read_rest(cursor: &mut RangeCursor<MemTables>) -> Vec<KvBytes> {
    let mut kvs = Vec::new();
    while let Some(chunk) = cursor.next_chunk().expect("the cursor can continue") {
        kvs.extend(chunk.kvs);
    }
    kvs
}

fn is_refused<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Refused(Refusal::Compacted)))
}

#[test]
fn retired_store_refuses_each_use_of_its_index() {
    let store = filled();
    let view = store.tables().snapshot();
    let mut cut = store.cut().expect("no fault").expect("no compaction is running");
    cut.next_chunk(&store).expect("the header");

    store.retire();
    assert!(store.free_index());

    assert_eq!(store.index().keys(), 0);
    assert!(is_refused(store.range(&RangeRequest::of(KeyRange::single("k1".into())))));
    assert!(is_refused(store.range_cursor(&all_keys())));
    assert!(is_refused(store.txn_readonly(&TxnRequest::default())));
    assert!(is_refused(store.hash_kv(Revision(0))));
    assert!(is_refused(store.key_history(b"k1", Revision(9), 9, 999)));
    assert_eq!(cut.next_chunk(&store), Err(Overtaken));
    assert_eq!(store.kept_by(store.compacted()), None);
    assert!(store.blank_view(&view).expect("no fault").is_none());
    assert_eq!(store.revision(), Revision(2));
}

#[test]
fn index_stays_until_a_read_in_progress_has_finished() {
    let store = filled();
    let expected = store.range(&all_keys()).expect("no fault").kvs;
    let mut cursor = store.range_cursor(&all_keys()).expect("no fault");

    store.retire();
    assert!(!store.free_index());

    assert_eq!(read_rest(&mut cursor), expected);
    drop(cursor);
    assert!(store.free_index());
}

#[test]
fn resting_cursor_continues_at_its_revision_in_the_next_store() {
    let store = filled();
    let expected = store.range(&all_keys()).expect("no fault").kvs;
    let mut cursor = store.range_cursor(&all_keys()).expect("no fault");
    let mut kvs = cursor.next_chunk().expect("no fault").expect("a chunk").kvs;
    assert!(kvs.len() < KEYS);
    cursor.rest();

    store.retire();
    assert!(store.free_index());
    assert!(is_refused(cursor.next_chunk()));

    let next = open(store.tables());
    put_all(&next, "new");
    cursor.move_to(&next);
    kvs.extend(read_rest(&mut cursor));
    assert_eq!(kvs, expected);
}
