//! Tests read-only transactions, and the operations that involve leases.

use kontiki_core::{
    mvcc::{Error, Op, PutRequest, TxnRequest},
    table::Batch,
    types::{KeyRange, LeaseId, Revision},
};

use super::{Member, all, bytes, delete, nested, put, range};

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
        let mut batch = Batch::default();
        let mut events = Vec::new();
        let Member { store, leases, .. } = &mut member;
        store.writer().txn(&request, leases, &mut batch, &mut events).expect("it is read")
    };
    assert_eq!(done, by_the_writer);
    assert_eq!((done.revision, done.succeeded, done.responses.len()), (Revision(3), true, 2));
    let kontiki_core::mvcc::OpResponse::Range(found) = &done.responses[0] else { panic!("{done:?}") };
    assert_eq!((found.count, found.kvs.len()), (2, 2));
    // A read-only transaction does not see unpublished writes, and can't write.
    let mut batch = Batch::default();
    let mut events = Vec::new();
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
    let mut batch = Batch::default();
    let mut events = Vec::new();
    let keys = [bytes("a"), bytes("b"), bytes("nosuch")];
    let deleted = member.store.writer().delete_keys(&keys, &mut member.leases, &mut batch, &mut events);
    assert_eq!((deleted.expect("no fault"), events.len()), (2, 2));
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
