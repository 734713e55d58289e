//! Tests which requests are rejected before they reach the store, as in etcd.

use kontiki_core::{
    error::Refusal,
    mvcc::{Op, RangeRequest, SortTarget, TxnRequest, check_range, check_txn},
    types::KeyRange,
};

use super::{all, delete, nested, put};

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

#[test]
fn delete_with_an_empty_key_is_rejected() {
    assert_eq!(check_txn(&all(vec![delete("", "")]), 128), Err(Refusal::EmptyKey));
}
