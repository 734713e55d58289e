//! Tests the sort by value, which ranks values by the few bytes from their first difference with a pivot.

use bytes::Bytes;
use kontiki_core::{
    mvcc::{Op, PutRequest, RangeRequest, SortOrder, SortTarget},
    state::Command,
};

use super::member::{Member, put, txn, under};

#[test]
fn values_that_differ_in_single_bits_are_sorted_bytewise() {
    // All values of four bytes from 0 to 3, in ascending order.
    let sorted: Vec<Bytes> =
        (0..=u8::MAX).map(|n| Bytes::from(vec![n >> 6, n >> 4 & 3, n >> 2 & 3, n & 3])).collect();
    let mut puts = Vec::new();
    for (position, value) in sorted.iter().enumerate() {
        // Multiplying by an odd number permutes the positions.
        let key = format!("k/{:03}", position * 77 % 256);
        puts.push(Op::Put(PutRequest { value: value.clone(), ..put(&key, "") }));
    }
    let mut member = Member::new();
    member.apply(Command::Txn(txn(puts)));

    let request = RangeRequest {
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Value,
        ..RangeRequest::of(under("k/"))
    };
    let kvs = member.store().range(&request).expect("the range is read").kvs;
    let values: Vec<_> = kvs.iter().map(|kv| kv.decode().expect("it decodes").value).collect();
    assert_eq!(values, sorted);
}
