//! Responses from the values that a proxy holds, as the cluster would give them.

use super::held::Held;
use crate::{
    mvcc::{Op, RangeRequest, TxnRequest, check_range, check_txn, holds_for_key},
    types::{Instant, KeyValue, RangeEnd, Revision},
    wire::{
        RawKeyValue,
        etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse, response_op::Response},
    },
};

/// A longer transaction is left to the cluster, which may refuse it; the default of `--max-txn-ops`.
const TXN_OPS_MAX: usize = 128;

/// Whether a request is valid, and reads the current value of one key.
pub(super) fn is_simple(read: &RangeRequest) -> bool {
    read.range.end == RangeEnd::Single && read.revision == Revision(0) && check_range(read).is_ok()
}

/// The response to a simple request.
pub(super) fn response(
    read: &RangeRequest,
    value: Option<&KeyValue>,
    header: Option<ResponseHeader>,
) -> RangeResponse {
    // A bound of 0 is none.
    let within = |revision: Revision, min: Revision, max: Revision| {
        revision >= min && (max == Revision(0) || revision <= max)
    };
    let shown = value.filter(|kv| {
        !read.count_only
            && within(kv.modified, read.min_mod_revision, read.max_mod_revision)
            && within(kv.created, read.min_create_revision, read.max_create_revision)
    });
    let encode = |kv: &KeyValue| match read.keys_only {
        true => RawKeyValue::encode(&KeyValue { value: Default::default(), ..kv.clone() }),
        false => RawKeyValue::encode(kv),
    };
    RangeResponse {
        header,
        kvs: Vec::from_iter(shown.map(encode)),
        more: false,
        count: value.is_some().into(),
    }
}

/// Held values are also those of any later revision that this proxy has seen, such as `floor`.
fn header(held: &Held, floor: i64) -> ResponseHeader {
    ResponseHeader { revision: held.header().revision.max(floor), ..held.header() }
}

/// None if the cluster has to be asked.
pub(super) fn range(held: &mut Held, read: &RangeRequest, floor: i64, now: Instant) -> Option<RangeResponse> {
    let value = held.value(is_simple(read).then_some(&read.range.start)?, now)?;
    Some(response(read, value.as_ref(), Some(header(held, floor))))
}

/// None unless the transaction compares held keys, and the branch that it takes only reads held keys.
pub(super) fn txn(held: &mut Held, txn: &TxnRequest, floor: i64, now: Instant) -> Option<TxnResponse> {
    let mut succeeded = true;
    for compare in &txn.compare {
        let key = (compare.range.end == RangeEnd::Single).then_some(&compare.range.start)?;
        succeeded &= holds_for_key(compare, held.value(key, now)?.as_ref());
    }
    let ops = if succeeded { &txn.success } else { &txn.failure };
    let read = |op: &Op| {
        let Op::Range(read) = op else { return None };
        Some(ResponseOp { response: Some(Response::ResponseRange(range(held, read, floor, now)?)) })
    };
    let responses: Vec<_> = ops.iter().map(read).collect::<Option<_>>()?;
    let uses_held_keys = !txn.compare.is_empty() || !responses.is_empty();
    (uses_held_keys && check_txn(txn, TXN_OPS_MAX).is_ok()).then(|| TxnResponse {
        header: Some(header(held, floor)),
        succeeded,
        responses,
    })
}
