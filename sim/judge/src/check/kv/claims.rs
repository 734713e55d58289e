//! The order that a history claims: where each answered call says that it stands, and who made each revision.

use std::collections::BTreeMap;

use super::{
    model::Model,
    order::Seen,
    request::{self, Writes},
    types::{Kv, Span},
};
use crate::{
    check::violation::{Violation, violation},
    history::{Call, History, Op, Reply},
};

/// Who made a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// A call, by its place in the history.
    Op(usize),
    /// The end of a lease, revoked or expired.
    LeaseEnd(i64),
    /// Nobody that is known.
    Unexplained,
}

/// The order that the history claims, replayed.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// The store at all revisions.
    pub model: Model,
    /// Who made each revision after the first.
    pub owners: Vec<Owner>,
    /// What had been seen when.
    pub seen: Seen,
    /// What can't be.
    pub violations: Vec<Violation>,
    /// What the search gave up on.
    pub undecided: Vec<String>,
    /// Up to here the model is what the store was; behind, it is a guess, or ends where a search was given up.
    pub sound_until: i64,
    /// It is so to the end.
    pub whole: bool,
}

impl Timeline {
    /// Who made `revision`.
    pub fn owner(&self, history: &History, revision: i64) -> Option<Owner> {
        let at = usize::try_from(revision - history.settings.first_revision - 1).ok()?;
        self.owners.get(at).copied()
    }
}

/// Where an answered call claims to stand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub op: usize,
    pub revision: i64,
    /// It made the revision; else it saw the store at it.
    pub wrote: bool,
    /// It may have been answered from an old state.
    pub serializable: bool,
}

pub(crate) fn claim(at: usize, op: &Op) -> Option<Claim> {
    let revision = op.outcome.reply()?.header()?.revision;
    let (wrote, serializable) = match (&op.call, op.outcome.reply()?) {
        (Call::Range(request), Reply::Range(_)) => (false, request.serializable),
        (_, Reply::Put(_)) => (true, false),
        (_, Reply::DeleteRange(response)) => (response.deleted > 0, false),
        (Call::Txn(request), Reply::Txn(response)) => {
            (request::txn_wrote(response), request::txn_is_serializable(request))
        }
        _ => return None,
    };
    Some(Claim { op: at, revision, wrote, serializable })
}

/// What the history claims, checked against real time.
pub(crate) struct Claims {
    /// The write that owns each revision that has one.
    pub writes: BTreeMap<i64, Claim>,
    /// Reads by revision.
    pub reads: Vec<Claim>,
    /// Calls that may have written: their outcome is unknown.
    pub open: Vec<(usize, Writes)>,
}

impl Claims {
    pub fn of(history: &History) -> (Self, Vec<Violation>) {
        let mut claims = Self { writes: BTreeMap::new(), reads: Vec::new(), open: Vec::new() };
        let mut violations = Vec::new();
        for (at, op) in history.ops.iter().enumerate() {
            if op.outcome.may_take_effect() {
                let writes = Writes::of(&op.call);
                if !writes.is_empty() {
                    claims.open.push((at, writes));
                }
            }
            let Some(claim) = claim(at, op) else { continue };
            if !claim.wrote {
                claims.reads.push(claim);
            } else if let Some(other) = claims.writes.insert(claim.revision, claim) {
                let other = &history.ops[other.op];
                let text = format!(
                    "{} and {} were both answered as the write of revision {}",
                    request::describe(other),
                    request::describe(op),
                    claim.revision
                );
                violations.push(violation("linear/one-write-a-revision", text, &[other, op]));
            }
        }
        claims.reads.extend(revocations(history));
        claims.reads.sort_by_key(|claim| claim.revision);
        claims.open.sort_by_key(|(at, _)| history.ops[*at].start);
        (claims, violations)
    }
}

/// Revocations that were answered, of leases that were granted once: at the revision that they name, no key is on them.
fn revocations(history: &History) -> Vec<Claim> {
    let mut grants: BTreeMap<i64, usize> = BTreeMap::new();
    let mut claims = Vec::new();
    for (at, op) in history.ops.iter().enumerate() {
        match (&op.call, op.outcome.reply()) {
            (_, Some(Reply::LeaseGrant(reply))) => *grants.entry(reply.id).or_default() += 1,
            // Ids that the cluster draws don't come twice.
            (Call::LeaseGrant(request), None) => *grants.entry(request.id).or_default() += 1,
            (Call::LeaseRevoke(request), Some(reply)) => {
                let revision = reply.header().map_or(0, |header| header.revision);
                claims.push((request.id, Claim { op: at, revision, wrote: false, serializable: true }));
            }
            _ => {}
        }
    }
    claims.into_iter().filter(|(lease, _)| grants.get(lease) == Some(&1)).map(|(_, claim)| claim).collect()
}

/// The keys that an answer depends on.
pub(crate) fn footprint(call: &Call) -> Vec<Span> {
    match call {
        Call::Range(request) => vec![Span::new(&request.key, &request.range_end)],
        Call::Txn(request) => {
            let mut spans = Writes::of(call).spans();
            ranges(request, &mut spans);
            spans
        }
        other => Writes::of(other).spans(),
    }
}

fn ranges(request: &kontiki::wire::etcdserverpb::TxnRequest, spans: &mut Vec<Span>) {
    use kontiki::wire::etcdserverpb::request_op::Request;
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) => spans.push(Span::new(&range.key, &range.range_end)),
            Some(Request::RequestTxn(nested)) => ranges(nested, spans),
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => {}
        }
    }
}

/// The keys of key-values, as spans.
pub(crate) fn keys_of<'a>(kvs: impl IntoIterator<Item = &'a Kv>) -> Vec<Span> {
    kvs.into_iter().map(|kv| Span::one(&kv.key)).collect()
}
