//! Tests how ranges and the event history are read in chunks, sorted and cached.

use kontiki_core::{
    mvcc::{RangeRequest, SortOrder, SortTarget, Store, StoreOptions},
    table::{Batch, Table},
    types::{Revision, SubRevision},
};
use models::mvcc_tables::FakeLeases;

use super::{Member, all, put, range};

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
        let mut batch = Batch::default();
        let mut events = Vec::new();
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
