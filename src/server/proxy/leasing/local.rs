//! Builds responses to reads and read-only transactions from the leasing proxy's cached values, matching what the
//! cluster would return.

use super::held::Held;
use crate::{
    mvcc::{Op, RangeRequest, TxnRequest, check_range, check_txn, holds_for_key},
    types::{Instant, KeyValue, RangeEnd, Revision},
    wire::{
        RawKeyValue,
        etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse, response_op::Response},
    },
};

/// The maximum number of operations in a transaction that the proxy serves from its cache, equal to the default of
/// `--max-txn-ops`. A longer transaction is forwarded, because the cluster may reject it.
const TXN_OPS_MAX: usize = 128;

/// Returns whether `read` is valid and requests the current value of a single key. Only such reads can be served from
/// the leasing cache.
pub(super) fn is_simple(read: &RangeRequest) -> bool {
    read.range.end == RangeEnd::Single && read.revision == Revision(0) && check_range(read).is_ok()
}

/// Builds the response to a read of one key from its `value` (`None` if the key does not exist), applying the request's
/// revision filters, `keys_only` and `count_only`.
pub(super) fn response(
    read: &RangeRequest,
    value: Option<&KeyValue>,
    header: Option<ResponseHeader>,
) -> RangeResponse {
    let Some(kv) = value else {
        return RangeResponse { header, kvs: Vec::new(), more: false, count: 0 };
    };
    let passes_filters = is_within(kv.modified, read.min_mod_revision, read.max_mod_revision)
        && is_within(kv.created, read.min_create_revision, read.max_create_revision);
    let kvs = if read.count_only || !passes_filters {
        Vec::new()
    } else if read.keys_only {
        vec![RawKeyValue::encode(&KeyValue { value: Default::default(), ..kv.clone() })]
    } else {
        vec![RawKeyValue::encode(kv)]
    };
    RangeResponse { header, kvs, more: false, count: 1 }
}

/// Returns whether `revision` is within the inclusive bounds of a revision filter. A bound of 0 means no bound.
fn is_within(revision: Revision, min: Revision, max: Revision) -> bool {
    revision >= min && (max == Revision(0) || revision <= max)
}

/// Returns the header for a response from the leasing cache, with a revision of at least `floor`. Raising the revision
/// is safe, because cached values are still valid at any later revision that this proxy has seen.
fn header(held: &Held, floor: i64) -> ResponseHeader {
    ResponseHeader { revision: held.header().revision.max(floor), ..held.header() }
}

/// Serves `read` from the leasing cache, with a header revision of at least `floor`. Returns `None` if the read must go
/// to the cluster.
pub(super) fn range(held: &mut Held, read: &RangeRequest, floor: i64, now: Instant) -> Option<RangeResponse> {
    if !is_simple(read) {
        return None;
    }
    let value = held.value(&read.range.start, now)?;
    Some(response(read, value.key_value(), Some(header(held, floor))))
}

/// Serves a transaction from the leasing cache if it compares only cached keys, and the chosen branch only reads cached
/// keys. Otherwise returns `None`, and the transaction must go to the cluster.
pub(super) fn txn(held: &mut Held, txn: &TxnRequest, floor: i64, now: Instant) -> Option<TxnResponse> {
    let mut succeeded = true;
    for compare in &txn.compare {
        if compare.range.end != RangeEnd::Single {
            return None;
        }
        let value = held.value(&compare.range.start, now)?;
        succeeded &= holds_for_key(compare, value.key_value());
    }

    let ops = if succeeded { &txn.success } else { &txn.failure };
    let mut responses = Vec::new();
    for op in ops {
        let Op::Range(read) = op else { return None };
        let response = range(held, read, floor, now)?;
        responses.push(ResponseOp { response: Some(Response::ResponseRange(response)) });
    }

    let uses_held_keys = !txn.compare.is_empty() || !responses.is_empty();
    if !uses_held_keys || check_txn(txn, TXN_OPS_MAX).is_err() {
        return None;
    }
    Some(TxnResponse { header: Some(header(held, floor)), succeeded, responses })
}
