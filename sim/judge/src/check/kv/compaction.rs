//! The compaction oracle. It checks in a recorded history that reads of compacted revisions are rejected, that reads of
//! other revisions are served, and that no revision is compacted twice or before it exists.
//!
//! A successful compaction has taken effect by the end of its call. One with an unknown outcome may take effect at any
//! time after its start. A serializable read may be served by a member that has not applied the compaction yet.

use kontiki::{
    error::Refusal,
    wire::etcdserverpb::{self as pb, request_op::Request},
};

use super::{
    claims::{Timeline, claim},
    request::{describe, txn_is_serializable},
};
use crate::{
    check::violation::{LISTED_MAX, Violation, violation},
    history::{Call, History, Micros, Op, Outcome},
};

struct Compactions<'a> {
    /// The successful `Compact` calls, each with its target revision.
    done: Vec<(i64, &'a Op)>,
    /// The `Compact` calls that succeeded or have an unknown outcome, each with its target revision.
    possible: Vec<(i64, &'a Op)>,
}

impl<'a> Compactions<'a> {
    fn of(history: &'a History) -> Self {
        let mut done = Vec::new();
        let mut possible = Vec::new();
        for op in &history.ops {
            let Call::Compact(request) = &op.call else { continue };
            match &op.outcome {
                Outcome::Ok(_) => {
                    done.push((request.revision, op));
                    possible.push((request.revision, op));
                }
                Outcome::Unknown(_) => possible.push((request.revision, op)),
                Outcome::Refused { .. } => {}
            }
        }
        Self { done, possible }
    }

    /// Returns a successful compaction to a revision above `revision` that ended before `op` started, if there is one.
    fn certain(&self, op: &Op, revision: i64) -> Option<&'a Op> {
        let before =
            |(to, other): &&(i64, &Op)| *to > revision && other.end.is_some_and(|end| end < op.start);
        self.done.iter().find(before).map(|(_, op)| *op)
    }

    /// Returns true if a call other than `op` may have compacted to `revision` or higher before `op` ended.
    fn may_be(&self, op: &Op, revision: i64) -> bool {
        self.possible.iter().any(|(to, other)| {
            *to >= revision && other.id != op.id && op.end.is_none_or(|end| other.start <= end)
        })
    }
}

/// Returns the explicit revisions that `call` reads at, and whether the call may be served from a stale state.
fn asked(call: &Call) -> (Vec<i64>, bool) {
    match call {
        Call::Range(request) => {
            (Vec::from_iter(Some(request.revision).filter(|r| *r > 0)), request.serializable)
        }
        Call::HashKv(request) => (Vec::from_iter(Some(request.revision).filter(|r| *r > 0)), true),
        Call::Txn(request) => {
            let mut revisions = Vec::new();
            txn(request, &mut revisions);
            (revisions, txn_is_serializable(request))
        }
        _ => (Vec::new(), true),
    }
}

fn txn(request: &pb::TxnRequest, revisions: &mut Vec<i64>) {
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            // Inside a transaction, etcd takes a negative revision literally, not as the current revision.
            Some(Request::RequestRange(range)) if range.revision != 0 => revisions.push(range.revision),
            Some(Request::RequestTxn(nested)) => txn(nested, revisions),
            Some(Request::RequestRange(_) | Request::RequestPut(_) | Request::RequestDeleteRange(_))
            | None => {}
        }
    }
}

fn reads(op: &Op, timeline: &Timeline, compactions: &Compactions<'_>) -> Option<Violation> {
    let (revisions, serializable) = asked(&op.call);
    let oldest = *revisions.iter().min()?;
    let newest = *revisions.iter().max()?;

    let is_linearizable_range = !serializable && matches!(op.call, Call::Range(_));
    if is_linearizable_range && !op.outcome.is_unknown() && compactions.certain(op, oldest).is_some() {
        crate::judged!("compaction/gone");
    }
    match &op.outcome {
        // Only ranges are checked: a transaction succeeds if the branch that it took reads no compacted revision.
        Outcome::Ok(_) if is_linearizable_range => {
            let gone = compactions.certain(op, oldest)?;
            let text = format!(
                "{} was answered, though {} had been done before it started",
                describe(op),
                describe(gone)
            );
            Some(violation("compaction/gone", text, &[op, gone]))
        }
        Outcome::Refused { message, .. } if *message == Refusal::Compacted.to_string() => {
            if oldest >= -1 {
                crate::judged!("compaction/refused");
            }
            let text = format!("{} was refused as compacted, and nobody had asked for that", describe(op));
            // etcd 3.5.1 also rejects `HashKV` at exactly the compaction revision.
            let kept = if matches!(op.call, Call::HashKv(_)) { oldest } else { oldest + 1 };
            // A new store counts as compacted to -1.
            (oldest >= -1 && !compactions.may_be(op, kept))
                .then(|| violation("compaction/refused", text, &[op]))
        }
        Outcome::Refused { message, .. } if *message == Refusal::FutureRevision.to_string() => {
            if !serializable {
                crate::judged!("compaction/future");
            }
            let floor = timeline.seen.floor(op.start);
            let text =
                format!("{} was refused as of the future, and revision {floor} had been seen", describe(op));
            (!serializable && newest <= floor).then(|| violation("compaction/future", text, &[op]))
        }
        Outcome::Ok(_) | Outcome::Refused { .. } | Outcome::Unknown(_) => None,
    }
}

fn compact(op: &Op, timeline: &Timeline, compactions: &Compactions<'_>) -> Option<Violation> {
    let Call::Compact(request) = &op.call else { return None };
    let to = request.revision;
    if !op.outcome.is_unknown() && compactions.certain(op, to.saturating_sub(1)).is_some() {
        crate::judged!("compaction/twice");
    }
    match &op.outcome {
        Outcome::Ok(reply) => {
            let revision = reply.header().map_or(0, |header| header.revision);
            if to > revision {
                let text = format!("{} was accepted at revision {revision}", describe(op));
                return Some(violation("compaction/future", text, &[op]));
            }
            let twice = compactions.done.iter().find(|(other_to, other)| {
                let before = *other_to >= to && other.end.is_some_and(|end| end < op.start);
                other.id != op.id && (before || *other_to == to)
            })?;
            let text = format!("{} was accepted, and so was {}", describe(op), describe(twice.1));
            Some(violation("compaction/twice", text, &[op, twice.1]))
        }
        Outcome::Refused { message, .. } if *message == Refusal::Compacted.to_string() => {
            if to >= 0 {
                crate::judged!("compaction/refused");
            }
            let text = format!("{} was refused as done, and nobody had done it", describe(op));
            (to >= 0 && !compactions.may_be(op, to)).then(|| violation("compaction/refused", text, &[op]))
        }
        Outcome::Refused { message, .. } if *message == Refusal::FutureRevision.to_string() => {
            crate::judged!("compaction/future");
            let floor = timeline.seen.floor(op.start);
            let text =
                format!("{} was refused as of the future, and revision {floor} had been seen", describe(op));
            (to <= floor).then(|| violation("compaction/future", text, &[op]))
        }
        Outcome::Refused { .. } | Outcome::Unknown(_) => None,
    }
}

/// Returns a violation if an automatic compaction reached a revision that was written less than the retention period
/// (`Settings::retention`) earlier.
fn young(history: &History) -> Option<Violation> {
    let settings = &history.settings;
    let kept = settings.retention?.0;
    let kept = Micros(kept - kept * settings.clock_drift_ppm.min(1_000_000) / 1_000_000);
    // A compaction is not automatic if a client requested the same revision and was not rejected.
    let asked = |to: i64| {
        let same = |op: &&Op| matches!(&op.call, Call::Compact(asked) if asked.revision == to);
        let clients = history.ops.iter().filter(|op| op.client != Op::NOBODY);
        clients.filter(same).any(|op| !matches!(op.outcome, Outcome::Refused { .. }))
    };
    let own = history.ops.iter().filter(|op| op.client == Op::NOBODY);
    own.filter_map(|op| if let Call::Compact(asked) = &op.call { Some((op, asked.revision)) } else { None })
        .filter(|(_, to)| !asked(*to))
        .find_map(|(op, to)| {
            crate::judged!("compaction/young");
            let young = |other: &&Op| {
                let claims = claim(other.id as usize, other);
                let wrote = claims.filter(|claim| claim.wrote).map_or(i64::MAX, |claim| claim.revision);
                wrote <= to && other.start.after(kept) > op.start
            };
            let other = history.ops.iter().find(young)?;
            let text = format!(
                "a member compacted to {to} by itself, and {} had begun less than {kept} before",
                describe(other)
            );
            Some(violation("compaction/young", text, &[op, other]))
        })
}

/// Checks the `Compact` calls in `history`, and its reads at past revisions. `timeline` is the history's key-value
/// replay.
pub fn check_with(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let compactions = Compactions::of(history);
    let one = |op: &Op| reads(op, timeline, &compactions).or_else(|| compact(op, timeline, &compactions));
    young(history).into_iter().chain(history.ops.iter().filter_map(one)).take(LISTED_MAX).collect()
}

/// Runs the compaction oracle on `history`: like [`check_with`], but computes the key-value replay itself.
pub fn check(history: &History) -> Vec<Violation> {
    check_with(history, &super::linear::timeline(history))
}
