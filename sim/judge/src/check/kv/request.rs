//! Analyses key-value requests without reference to the store's state: whether a request is well formed, which keys it
//! may write, and how to describe it in a violation. Most oracles use these helpers.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki::{
    error::Refusal,
    wire::etcdserverpb::{
        self as pb,
        compare::{CompareResult, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
};

use super::types::{Span, show};
use crate::history::{Call, Op};

/// Whether a key-value request is well formed by etcd's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validity {
    /// The request is well formed.
    Fine,
    /// The request is malformed and must be rejected. The field is the error for its first flaw; other errors are
    /// possible.
    Wrong(Refusal),
    /// The oracle can't tell whether the request is well formed: etcd's versions differ, or the rules are undocumented.
    Open,
}

fn key_validity(key: &Bytes) -> Validity {
    if key.is_empty() { Validity::Wrong(Refusal::EmptyKey) } else { Validity::Fine }
}

fn range_validity(request: &pb::RangeRequest) -> Validity {
    let known =
        SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    match key_validity(&request.key) {
        Validity::Fine if !known => Validity::Open,
        validity => validity,
    }
}

fn put_validity(request: &pb::PutRequest) -> Validity {
    if request.ignore_value && !request.value.is_empty() && !request.key.is_empty() {
        return Validity::Wrong(Refusal::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 && !request.key.is_empty() {
        return Validity::Wrong(Refusal::LeaseProvided);
    }
    key_validity(&request.key)
}

fn operation_validities(request: &pb::TxnRequest, ops_max: usize) -> Vec<Validity> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    if longest > ops_max {
        return vec![Validity::Wrong(Refusal::TooManyOps)];
    }
    let mut all: Vec<Validity> = request.compare.iter().map(|compare| key_validity(&compare.key)).collect();
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => all.push(range_validity(request)),
            Some(Request::RequestPut(request)) => all.push(put_validity(request)),
            Some(Request::RequestDeleteRange(request)) => all.push(key_validity(&request.key)),
            Some(Request::RequestTxn(request)) => {
                all.extend(operation_validities(request, ops_max - longest))
            }
            None => all.push(Validity::Wrong(Refusal::KeyNotFound)),
        }
    }
    all
}

/// The keys that a transaction branch may put and the ranges that it may delete, including nested transactions.
struct BranchWrites {
    puts: BTreeSet<Bytes>,
    deletes: Vec<Span>,
}

fn any_contains(spans: &[Span], key: &Bytes) -> bool {
    spans.iter().any(|span| span.contains(key))
}

/// Returns the writes of the transaction branch `ops`. `None` if it may write a key twice, which etcd rejects.
fn branch_writes(ops: &[pb::RequestOp]) -> Option<BranchWrites> {
    let mut puts = BTreeSet::new();
    let mut deletes = Vec::new();
    for op in ops {
        if let Some(Request::RequestDeleteRange(request)) = &op.request {
            deletes.push(Span::new(&request.key, &request.range_end));
        }
    }

    for op in ops {
        let Some(Request::RequestTxn(nested)) = &op.request else { continue };
        let success = branch_writes(&nested.success)?;
        let failure = branch_writes(&nested.failure)?;
        let both: BTreeSet<Bytes> = success.puts.union(&failure.puts).cloned().collect();
        if both.iter().any(|key| puts.contains(key) || any_contains(&deletes, key)) {
            return None;
        }
        puts.extend(both);
        deletes.extend(success.deletes);
        deletes.extend(failure.deletes);
    }
    for op in ops {
        let Some(Request::RequestPut(request)) = &op.request else { continue };
        if any_contains(&deletes, &request.key) || !puts.insert(request.key.clone()) {
            return None;
        }
    }
    Some(BranchWrites { puts, deletes })
}

/// Returns true if the transaction has a deletion with an unbounded or inverted range. Such transactions are not
/// checked for duplicate keys.
fn has_irregular_delete(request: &pb::TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match &op.request {
        Some(Request::RequestDeleteRange(request)) => {
            !request.range_end.is_empty() && request.range_end <= request.key
        }
        Some(Request::RequestTxn(nested)) => has_irregular_delete(nested),
        Some(Request::RequestPut(_) | Request::RequestRange(_)) | None => false,
    })
}

fn txn_validity(request: &pb::TxnRequest, ops_max: usize) -> Validity {
    let all = operation_validities(request, ops_max);
    if let Some(wrong) = all.iter().find(|validity| matches!(validity, Validity::Wrong(_))) {
        return *wrong;
    }
    if all.contains(&Validity::Open) || has_irregular_delete(request) {
        return Validity::Open;
    }
    if branch_writes(&request.success).is_none() || branch_writes(&request.failure).is_none() {
        return Validity::Wrong(Refusal::DuplicateKey);
    }
    Validity::Fine
}

/// Decides whether `call` is well formed, regardless of the store's contents. Returns `Validity::Open` for anything but
/// a range, put, delete or transaction.
pub fn validity(call: &Call, txn_ops_max: usize) -> Validity {
    match call {
        Call::Range(request) => range_validity(request),
        Call::Put(request) => put_validity(request),
        Call::DeleteRange(request) => key_validity(&request.key),
        Call::Txn(request) => txn_validity(request, txn_ops_max),
        _ => Validity::Open,
    }
}

/// The keys that a call may put and the ranges that it may delete, taking both branches of any transaction into
/// account.
#[derive(Clone, Debug, Default)]
pub struct Writes {
    /// The possible puts, as (key, value). The value is `None` for a put with `ignore_value`.
    pub puts: Vec<(Bytes, Option<Bytes>)>,
    /// The key ranges that the call may delete.
    pub deletes: Vec<Span>,
    /// The key ranges that the call's transaction compares read.
    pub guards: Vec<Span>,
}

impl Writes {
    /// Collects the possible writes of `call`. The result is empty for calls outside the KV service, and for plain
    /// reads.
    pub fn of(call: &Call) -> Self {
        let mut writes = Self::default();
        match call {
            Call::Put(request) => writes.add_put(request),
            Call::DeleteRange(request) => writes.deletes.push(Span::new(&request.key, &request.range_end)),
            Call::Txn(request) => writes.add_txn(request),
            _ => {}
        }
        writes
    }

    fn add_put(&mut self, request: &pb::PutRequest) {
        let value = if request.ignore_value { None } else { Some(request.value.clone()) };
        self.puts.push((request.key.clone(), value));
    }

    fn add_txn(&mut self, request: &pb::TxnRequest) {
        self.guards.extend(request.compare.iter().map(|compare| Span::new(&compare.key, &compare.range_end)));
        for op in request.success.iter().chain(&request.failure) {
            match &op.request {
                Some(Request::RequestPut(request)) => self.add_put(request),
                Some(Request::RequestDeleteRange(request)) => {
                    self.deletes.push(Span::new(&request.key, &request.range_end));
                }
                Some(Request::RequestTxn(nested)) => self.add_txn(nested),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }

    /// Returns true if the call can neither put nor delete any key.
    pub fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.deletes.is_empty()
    }

    /// Returns all key ranges that the call may put, delete or compare.
    pub fn spans(&self) -> Vec<Span> {
        let puts = self.puts.iter().map(|(key, _)| Span::one(key));
        puts.chain(self.deletes.iter().cloned()).chain(self.guards.iter().cloned()).collect()
    }
}

/// Returns true if `op` is not a real call, but a record that members may put a lock's or election's queue key again,
/// with the same value, any number of times.
pub(crate) fn is_rewrite(op: &Op) -> bool {
    op.is_note() && matches!(Writes::of(&op.call).puts[..], [(_, None)])
}

/// Returns true if a transaction's response shows that it put or deleted at least one key.
pub fn txn_wrote(response: &pb::TxnResponse) -> bool {
    response.responses.iter().any(|op| match &op.response {
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseDeleteRange(response)) => response.deleted > 0,
        Some(Response::ResponseTxn(response)) => txn_wrote(response),
        Some(Response::ResponseRange(_)) | None => false,
    })
}

/// Returns true if all operations of a transaction are serializable ranges, so that a member may serve it from its
/// local state.
pub fn txn_is_serializable(request: &pb::TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(range)) => range.serializable,
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_) | Request::RequestTxn(_)) | None => {
            false
        }
    })
}

fn show_span(key: &Bytes, range_end: &Bytes) -> String {
    match range_end.as_ref() {
        [] => show(key),
        [0] => format!("{}…", show(key)),
        end => format!("{}..{}", show(key), show(end)),
    }
}

/// Formats the first three items of `all` with `format_item`, joined by `separator`, and adds how many more there are.
fn abridged<T>(all: &[T], separator: &str, format_item: impl Fn(&T) -> String) -> String {
    const SOME_MAX: usize = 3;
    let mut text: Vec<String> = all.iter().take(SOME_MAX).map(format_item).collect();
    if all.len() > SOME_MAX {
        text.push(format!("{} more", all.len() - SOME_MAX));
    }
    text.join(separator)
}

fn show_compare(compare: &pb::Compare) -> String {
    let (what, number) = match &compare.target_union {
        Some(TargetUnion::Version(version)) => ("version", version.to_string()),
        Some(TargetUnion::CreateRevision(revision)) => ("created", revision.to_string()),
        Some(TargetUnion::ModRevision(revision)) => ("modified", revision.to_string()),
        Some(TargetUnion::Value(value)) => ("value", show(value)),
        Some(TargetUnion::Lease(lease)) => ("lease", format!("{lease:x}")),
        None => ("nothing", String::new()),
    };
    let sign = match compare.result() {
        CompareResult::Equal => "=",
        CompareResult::Greater => ">",
        CompareResult::Less => "<",
        CompareResult::NotEqual => "≠",
    };
    format!("{what} of {} {sign} {number}", show_span(&compare.key, &compare.range_end))
}

fn show_branch(ops: &[pb::RequestOp]) -> String {
    if ops.is_empty() {
        return "nothing".to_owned();
    }
    abridged(ops, ", ", |op| match &op.request {
        Some(Request::RequestRange(request)) => {
            format!("range {}", show_span(&request.key, &request.range_end))
        }
        Some(Request::RequestPut(request)) => format!("put {}", show(&request.key)),
        Some(Request::RequestDeleteRange(request)) => {
            format!("delete {}", show_span(&request.key, &request.range_end))
        }
        Some(Request::RequestTxn(request)) => show_txn(request),
        None => "nothing".to_owned(),
    })
}

fn show_txn(request: &pb::TxnRequest) -> String {
    let then = show_branch(&request.success);
    if request.compare.is_empty() {
        return format!("transaction [{then}]");
    }
    let guards = abridged(&request.compare, " and ", show_compare);
    format!("transaction [if {guards}: {then}; else: {}]", show_branch(&request.failure))
}

/// Describes a call for the text of a violation: its client, request, id and member.
pub fn describe(op: &Op) -> String {
    let what = match &op.call {
        Call::Range(request) => {
            let kind = if request.serializable { "serializable range" } else { "range" };
            let at = if request.revision > 0 {
                format!(" at revision {}", request.revision)
            } else {
                String::new()
            };
            format!("{kind} of {}{at}", show_span(&request.key, &request.range_end))
        }
        Call::Put(request) => format!("put of {}", show(&request.key)),
        Call::DeleteRange(request) => format!("deletion of {}", show_span(&request.key, &request.range_end)),
        Call::Txn(request) => show_txn(request),
        Call::Compact(request) => format!("compaction to {}", request.revision),
        Call::LeaseGrant(request) => format!("grant of lease {:x} for {} s", request.id, request.ttl),
        Call::LeaseRevoke(request) => format!("revocation of lease {:x}", request.id),
        Call::LeaseKeepAlive(request) => format!("renewal of lease {:x}", request.id),
        Call::LeaseTimeToLive(request) => format!("TimeToLive of lease {:x}", request.id),
        other => other.name().to_owned(),
    };
    format!("client {}'s {what} (call {}, member {})", op.client, op.id, op.member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_is_described_with_compares_and_branches() {
        let compare = pb::Compare {
            result: CompareResult::Less as i32,
            key: "k".into(),
            target_union: Some(TargetUnion::ModRevision(3)),
            ..Default::default()
        };
        let put = pb::PutRequest { key: "a".into(), ..Default::default() };
        let put = pb::RequestOp { request: Some(Request::RequestPut(put)) };
        let range = pb::RangeRequest { key: "b".into(), range_end: "d".into(), ..Default::default() };
        let range = pb::RequestOp { request: Some(Request::RequestRange(range)) };
        let mut request =
            pb::TxnRequest { compare: vec![compare], success: vec![put; 5], failure: vec![range] };
        let told = "transaction [if modified of \"k\" < 3: put \"a\", put \"a\", put \"a\", 2 more; \
                    else: range \"b\"..\"d\"]";
        assert_eq!(show_txn(&request), told);
        request.compare = Vec::new();
        request.success = Vec::new();
        assert_eq!(show_txn(&request), "transaction [nothing]");
    }
}
