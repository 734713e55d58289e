//! Tests the encoding of the backend's rows, and how corrupt rows are reported.

use bytes::Bytes;
use kontiki_core::{
    mvcc::{Error, Store, StoreOptions},
    table::{Batch, Table, Tables as _},
    types::{LeaseId, Revision, SubRevision},
};

use super::{Member, bytes, range};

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
