//! Extracts the order of calls that a history's responses claim: the revision at which each successful call says that
//! it read or wrote. Also defines [`Timeline`], the result of replaying that order, which most other oracles build on.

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

/// The cause of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// A call created the revision. The field is its index in `History::ops`.
    Op(usize),
    /// The lease with this id was revoked or expired, and the deletion of its keys created the revision.
    LeaseEnd(i64),
    /// No known call or lease explains the revision.
    Unexplained,
}

/// The result of replaying a history's key-value calls through the model in revision order: the store's contents and
/// the cause of each revision.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// The replayed key-value store, which can be read at any revision.
    pub model: Model,
    /// The cause of each revision, starting at `Settings::first_revision + 1`.
    pub owners: Vec<Owner>,
    /// The newest revision that any client had seen at each time.
    pub seen: Seen,
    /// The linearizability violations found.
    pub violations: Vec<Violation>,
    /// One sentence for each case in which the search for the causes of revisions gave up.
    pub undecided: Vec<String>,
    /// The last revision up to which the model is certain to match the real store. Beyond it the model is a guess, or
    /// stops where a search gave up.
    pub sound_until: i64,
    /// Whether the model is certain to match the real store up to the end of the history.
    pub whole: bool,
}

impl Timeline {
    /// Returns the cause of `revision`, or `None` if the replay does not cover it.
    pub fn owner(&self, history: &History, revision: i64) -> Option<Owner> {
        let at = usize::try_from(revision - history.settings.first_revision - 1).ok()?;
        self.owners.get(at).copied()
    }
}

/// The position that a successful call claims in the order of revisions, according to its response header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub op: usize,
    pub revision: i64,
    /// True if the call created `revision`; false if it only read the store at `revision`.
    pub wrote: bool,
    /// Whether the call may have been served from a stale state.
    pub serializable: bool,
}

pub(crate) fn claim_of(at: usize, op: &Op) -> Option<Claim> {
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

/// The key-value calls of a history, sorted into successful writes, successful reads, and possible writes with an
/// unknown outcome.
pub(crate) struct Claims {
    /// The successful writes, by the revision that each one created.
    pub writes: BTreeMap<i64, Claim>,
    /// The successful reads, sorted by the revision that they saw.
    pub reads: Vec<Claim>,
    /// The calls with an unknown outcome that may have written, as (index in `History::ops`, possible writes), sorted
    /// by start time.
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
            let Some(claim) = claim_of(at, op) else { continue };
            if claim.wrote && !claims.writes.is_empty() {
                crate::judged!("linear/one-write-a-revision");
            }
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
        claims.reads.extend(revocation_claims(history));
        claims.reads.sort_by_key(|claim| claim.revision);
        claims.open.sort_by_key(|(at, _)| history.ops[*at].start);
        (claims, violations)
    }
}

/// Returns a read claim for each successful `LeaseRevoke` of a lease id that was granted only once. At the revision in
/// its response, no key may be attached to the lease.
fn revocation_claims(history: &History) -> Vec<Claim> {
    let mut grants: BTreeMap<i64, usize> = BTreeMap::new();
    let mut claims = Vec::new();
    for (at, op) in history.ops.iter().enumerate() {
        match (&op.call, op.outcome.reply()) {
            (_, Some(Reply::LeaseGrant(reply))) => *grants.entry(reply.id).or_default() += 1,
            // Ids that the cluster generates are never reused.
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

/// Returns the key ranges that the response to `call` depends on: those of its reads and of its possible writes.
pub(crate) fn footprint(call: &Call) -> Vec<Span> {
    match call {
        Call::Range(request) => vec![Span::new(&request.key, &request.range_end)],
        Call::Txn(request) => {
            let mut spans = Writes::of(call).spans();
            collect_txn_ranges(request, &mut spans);
            spans
        }
        other => Writes::of(other).spans(),
    }
}

fn collect_txn_ranges(request: &kontiki::wire::etcdserverpb::TxnRequest, spans: &mut Vec<Span>) {
    use kontiki::wire::etcdserverpb::request_op::Request;
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) => spans.push(Span::new(&range.key, &range.range_end)),
            Some(Request::RequestTxn(nested)) => collect_txn_ranges(nested, spans),
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => {}
        }
    }
}

/// Returns a single-key `Span` for each key-value in `kvs`.
pub(crate) fn keys_of<'a>(kvs: impl IntoIterator<Item = &'a Kv>) -> Vec<Span> {
    kvs.into_iter().map(|kv| Span::one(&kv.key)).collect()
}
