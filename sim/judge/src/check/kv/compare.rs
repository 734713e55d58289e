//! Comparisons for the key-value model and its replay: evaluating a transaction's compares, sorting the result of a
//! range, and describing how an actual response differs from the model's.

use std::cmp::Ordering;

use kontiki::wire::{
    RawKeyValue,
    etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
};

use super::types::{Kv, show_kv};

fn satisfies(result: i32, ordering: Ordering) -> bool {
    match CompareResult::try_from(result) {
        Ok(CompareResult::Equal) => ordering == Ordering::Equal,
        Ok(CompareResult::NotEqual) => ordering != Ordering::Equal,
        Ok(CompareResult::Greater) => ordering == Ordering::Greater,
        Ok(CompareResult::Less) => ordering == Ordering::Less,
        // etcd treats an unknown comparison operator as true.
        Err(_) => true,
    }
}

/// Returns true if a transaction's `compare` holds for `kv`. An operand whose type does not match the compare target
/// counts as 0 or empty.
pub fn holds(compare: &pb::Compare, kv: &Kv) -> bool {
    let union = compare.target_union.as_ref();
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => match union {
            Some(TargetUnion::Version(version)) => kv.version.cmp(version),
            _ => kv.version.cmp(&0),
        },
        Ok(CompareTarget::Create) => match union {
            Some(TargetUnion::CreateRevision(revision)) => kv.create_revision.cmp(revision),
            _ => kv.create_revision.cmp(&0),
        },
        Ok(CompareTarget::Mod) => match union {
            Some(TargetUnion::ModRevision(revision)) => kv.mod_revision.cmp(revision),
            _ => kv.mod_revision.cmp(&0),
        },
        Ok(CompareTarget::Lease) => match union {
            Some(TargetUnion::Lease(lease)) => kv.lease.cmp(lease),
            _ => kv.lease.cmp(&0),
        },
        Ok(CompareTarget::Value) => match union {
            Some(TargetUnion::Value(value)) => kv.value.cmp(value),
            _ => kv.value.as_ref().cmp(b"".as_slice()),
        },
        // An unknown target compares as equal.
        Err(_) => Ordering::Equal,
    };
    satisfies(compare.result, ordering)
}

/// Returns true if a transaction's `compare` holds for an absent key. The key's version, revisions and lease count as
/// 0, and any comparison of its value fails.
pub fn holds_for_absent(compare: &pb::Compare) -> bool {
    if compare.target == CompareTarget::Value as i32 {
        return false;
    }
    holds(compare, &Kv::default())
}

/// Returns the sort target of a range request, and whether the order is descending. `None` if the result stays in
/// ascending key order.
fn sort_criterion(request: &pb::RangeRequest) -> Option<(SortTarget, bool)> {
    let order = SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None);
    let target = SortTarget::try_from(request.sort_target).ok()?;
    match (order, target) {
        (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => None,
        (SortOrder::None | SortOrder::Ascend, _) => Some((target, false)),
        (SortOrder::Descend, _) => Some((target, true)),
    }
}

fn order_by(target: SortTarget, a: &Kv, b: &Kv) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

/// Sorts `kvs`, which must be in key order, by the request's sort target and order. Ties stay in key order.
pub fn sort(kvs: &mut [&Kv], request: &pb::RangeRequest) {
    if let Some((target, descend)) = sort_criterion(request) {
        kvs.sort_by(|a, b| if descend { order_by(target, b, a) } else { order_by(target, a, b) });
    }
}

fn show_raw(raw: &RawKeyValue) -> String {
    match Kv::from_raw(raw) {
        Some(kv) => show_kv(&kv),
        None => "(broken bytes)".to_owned(),
    }
}

fn show_list(kvs: &[RawKeyValue]) -> String {
    const SHOWN: usize = 4;
    let mut text = kvs.iter().take(SHOWN).map(show_raw).collect::<Vec<_>>().join(", ");
    if kvs.len() > SHOWN {
        text += &format!(", … {} in all", kvs.len());
    }
    format!("[{text}]")
}

fn decode_all(kvs: &[RawKeyValue]) -> Option<Vec<Kv>> {
    kvs.iter().map(Kv::from_raw).collect()
}

/// Describes how the key-values `seen` differ from `expected`, calling the list `what`. `None` if they are equal.
fn diff_lists(what: &str, expected: &[RawKeyValue], seen: &[RawKeyValue]) -> Option<String> {
    if expected == seen || decode_all(expected) == decode_all(seen) {
        return None;
    }
    let at = expected.iter().zip(seen).take_while(|(a, b)| Kv::from_raw(a) == Kv::from_raw(b)).count();
    let position = if at > 0 { format!(" from number {at} on") } else { String::new() };
    Some(format!("{what}{position} is {}, not {}", show_list(&seen[at..]), show_list(&expected[at..])))
}

/// Returns true if `seen` equals `expected` except for the order of key-values with equal sort values, which etcd
/// leaves unspecified. If a limit cut the result (`more`), the key-values that tie with the last one may differ too.
fn same_but_for_ties(
    request: &pb::RangeRequest,
    expected: &[RawKeyValue],
    seen: &[RawKeyValue],
    more: bool,
) -> bool {
    let Some((target, _)) = sort_criterion(request) else { return false };
    let Some(expected) = decode_all(expected) else { return false };
    let Some(seen) = decode_all(seen) else { return false };
    if expected.len() != seen.len() {
        return false;
    }

    // With `keys_only`, the response lacks the values, so a sort by value can't be verified.
    let hidden = request.keys_only && target == SortTarget::Value;
    if !hidden && expected.iter().zip(&seen).any(|(a, b)| order_by(target, a, b).is_ne()) {
        return false;
    }
    settled_by_key(expected, target, more) == settled_by_key(seen, target, more)
}

/// Sorts `kvs` by key. If a limit cut the result (`more`), first drops those that tie with the last one in `target`.
fn settled_by_key(mut kvs: Vec<Kv>, target: SortTarget, more: bool) -> Vec<Kv> {
    if more && let Some(last) = kvs.pop() {
        kvs.retain(|kv| order_by(target, kv, &last).is_ne());
    }
    kvs.sort_by(|a, b| a.key.cmp(&b.key));
    kvs
}

/// Describes how the range response `seen` differs from `expected`, ignoring the header; `None` if they match. With
/// `exact`, sort ties must be in key order, as Kontiki returns them.
pub fn diff_range(
    request: &pb::RangeRequest,
    expected: &pb::RangeResponse,
    seen: &pb::RangeResponse,
    exact: bool,
) -> Option<String> {
    if expected.count != seen.count {
        return Some(format!("the count is {}, not {}", seen.count, expected.count));
    }
    if expected.more != seen.more {
        return Some(format!("more is {}, not {}", seen.more, expected.more));
    }
    if expected.kvs == seen.kvs || !exact && same_but_for_ties(request, &expected.kvs, &seen.kvs, seen.more) {
        return None;
    }
    diff_lists("what it found", &expected.kvs, &seen.kvs)
}

/// Describes how the `prev_kv` of the put response `seen` differs from that of `expected`. `None` if they match.
pub fn diff_put(expected: &pb::PutResponse, seen: &pb::PutResponse) -> Option<String> {
    diff_lists("what was there before", expected.prev_kv.as_slice(), seen.prev_kv.as_slice())
}

/// Describes how the delete response `seen` differs from `expected`, ignoring the header. `None` if they match.
pub fn diff_delete(expected: &pb::DeleteRangeResponse, seen: &pb::DeleteRangeResponse) -> Option<String> {
    if expected.deleted != seen.deleted {
        return Some(format!("it deleted {} keys, not {}", seen.deleted, expected.deleted));
    }
    diff_lists("what was there before", &expected.prev_kvs, &seen.prev_kvs)
}

fn header_revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Describes how the transaction response `seen` differs from `expected`; `None` if they match. The header revisions of
/// its operations are compared, but its own header is not. With `exact`, sort ties must be in key order.
pub fn diff_txn(
    request: &pb::TxnRequest,
    expected: &pb::TxnResponse,
    seen: &pb::TxnResponse,
    exact: bool,
) -> Option<String> {
    if expected.succeeded != seen.succeeded {
        return Some(format!("its guards gave {}, not {}", seen.succeeded, expected.succeeded));
    }
    if expected.responses.len() != seen.responses.len() {
        return Some(format!("it has {} answers, not {}", seen.responses.len(), expected.responses.len()));
    }
    let ops = if expected.succeeded { &request.success } else { &request.failure };
    let responses = expected.responses.iter().zip(&seen.responses);
    for (number, (op, (expected, seen))) in ops.iter().zip(responses).enumerate() {
        if let Some(text) = diff_operation(op, expected, seen, exact) {
            return Some(format!("in its operation {number}, {text}"));
        }
    }
    None
}

fn diff_operation(
    op: &pb::RequestOp,
    expected: &pb::ResponseOp,
    seen: &pb::ResponseOp,
    exact: bool,
) -> Option<String> {
    let (expected_at, seen_at, differs) = match (&op.request, &expected.response, &seen.response) {
        (
            Some(Request::RequestRange(op)),
            Some(Response::ResponseRange(a)),
            Some(Response::ResponseRange(b)),
        ) => (
            header_revision(a.header.as_ref()),
            header_revision(b.header.as_ref()),
            diff_range(op, a, b, exact),
        ),
        (_, Some(Response::ResponsePut(a)), Some(Response::ResponsePut(b))) => {
            (header_revision(a.header.as_ref()), header_revision(b.header.as_ref()), diff_put(a, b))
        }
        (_, Some(Response::ResponseDeleteRange(a)), Some(Response::ResponseDeleteRange(b))) => {
            (header_revision(a.header.as_ref()), header_revision(b.header.as_ref()), diff_delete(a, b))
        }
        (Some(Request::RequestTxn(op)), Some(Response::ResponseTxn(a)), Some(Response::ResponseTxn(b))) => {
            (0, 0, diff_txn(op, a, b, exact))
        }
        _ => (0, 0, Some("the answer is of another kind than the request".to_owned())),
    };
    if differs.is_some() {
        return differs;
    }
    if expected_at != seen_at {
        return Some(format!("the revision in its header is {seen_at}, not {expected_at}"));
    }
    None
}
