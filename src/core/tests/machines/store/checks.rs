//! Tests the checks that the server makes without the store: which ranges can be streamed, and whether a compare holds
//! for a key-value that it already has.

use kontiki_core::{
    error::Refusal,
    mvcc::{
        Compare, CompareResult, CompareTarget, RangeRequest, SortOrder, SortTarget, TxnRequest,
        check_range_stream, holds_for_key,
    },
    state::{Command, Reply},
    types::{LeaseId, Revision},
};

use super::member::{Member, bytes, single, under};

fn all_keys() -> RangeRequest {
    RangeRequest::of(under("k/"))
}

#[test]
fn only_a_range_in_key_order_can_be_streamed() {
    let cases = [
        (SortOrder::None, SortTarget::Key, Ok(())),
        (SortOrder::Ascend, SortTarget::Key, Ok(())),
        (SortOrder::Ascend, SortTarget::Mod, Err(Refusal::StreamSorted)),
        (SortOrder::Descend, SortTarget::Key, Err(Refusal::StreamSorted)),
        (SortOrder::None, SortTarget::Unknown, Err(Refusal::InvalidSortOption)),
    ];
    for (sort_order, sort_target, expected) in cases {
        let request = RangeRequest { sort_order, sort_target, ..all_keys() };
        assert_eq!(check_range_stream(&request), expected, "{request:?}");
    }
}

#[test]
fn range_with_a_revision_filter_cannot_be_streamed() {
    let filtered = [
        RangeRequest { min_mod_revision: Revision(2), ..all_keys() },
        RangeRequest { max_mod_revision: Revision(2), ..all_keys() },
        RangeRequest { min_create_revision: Revision(2), ..all_keys() },
        RangeRequest { max_create_revision: Revision(2), ..all_keys() },
    ];
    for request in filtered {
        assert_eq!(check_range_stream(&request), Err(Refusal::StreamFiltered), "{request:?}");
    }
}

fn holds_in_txn(member: &mut Member, compare: &Compare) -> bool {
    let request = TxnRequest { compare: vec![compare.clone()], ..TxnRequest::default() };
    let reply = member.apply(Command::Txn(request)).reply;
    matches!(reply, Ok(Reply::Txn(response)) if response.succeeded)
}

#[test]
fn compare_holds_for_a_key_value_exactly_if_it_holds_in_a_txn() {
    let mut member = Member::new();
    member.put("other", "value");
    let created = member.put("a", "first");
    let modified = member.put("a", "second");
    let targets = [
        CompareTarget::Version(2),
        CompareTarget::Create(created),
        CompareTarget::Create(Revision(0)),
        CompareTarget::Mod(modified),
        CompareTarget::Value(bytes("second")),
        CompareTarget::Lease(LeaseId(7)),
    ];
    let results =
        [CompareResult::Equal, CompareResult::NotEqual, CompareResult::Less, CompareResult::Greater];

    for key in ["a", "missing"] {
        let kv = member.get(single(key)).pop().map(|kv| kv.decode().expect("it decodes"));
        for target in &targets {
            for result in results {
                let compare = Compare { range: single(key), target: target.clone(), result };
                let expected = holds_in_txn(&mut member, &compare);
                assert_eq!(holds_for_key(&compare, kv.as_ref()), expected, "{compare:?}");
            }
        }
    }
}
