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
    claims::{Timeline, claim_of},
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
    fn certain_before(&self, op: &Op, revision: i64) -> Option<&'a Op> {
        let (_, compaction) = self
            .done
            .iter()
            .find(|(to, other)| *to > revision && other.end.is_some_and(|end| end < op.start))?;
        Some(compaction)
    }

    /// Returns true if a call other than `op` may have compacted to `revision` or higher before `op` ended.
    fn may_be_compacted(&self, op: &Op, revision: i64) -> bool {
        self.possible.iter().any(|(to, other)| {
            *to >= revision && other.id != op.id && op.end.is_none_or(|end| other.start <= end)
        })
    }
}

/// The explicit revisions that a call reads at.
struct Requested {
    revisions: Vec<i64>,
    /// Whether the call may be served from a stale state.
    serializable: bool,
}

fn requested_revisions(call: &Call) -> Requested {
    let mut revisions = Vec::new();
    let mut serializable = true;
    match call {
        Call::Range(request) => {
            if request.revision > 0 {
                revisions.push(request.revision);
            }
            serializable = request.serializable;
        }
        Call::HashKv(request) if request.revision > 0 => revisions.push(request.revision),
        Call::Txn(request) => {
            collect_txn_revisions(request, &mut revisions);
            serializable = txn_is_serializable(request);
        }
        _ => {}
    }
    Requested { revisions, serializable }
}

fn collect_txn_revisions(request: &pb::TxnRequest, revisions: &mut Vec<i64>) {
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            // Inside a transaction, etcd takes a negative revision literally, not as the current revision.
            Some(Request::RequestRange(range)) if range.revision != 0 => revisions.push(range.revision),
            Some(Request::RequestTxn(nested)) => collect_txn_revisions(nested, revisions),
            Some(Request::RequestRange(_) | Request::RequestPut(_) | Request::RequestDeleteRange(_))
            | None => {}
        }
    }
}

fn check_past_read(op: &Op, timeline: &Timeline, compactions: &Compactions<'_>) -> Option<Violation> {
    let Requested { revisions, serializable } = requested_revisions(&op.call);
    let oldest = *revisions.iter().min()?;
    let newest = *revisions.iter().max()?;

    let is_linearizable_range = !serializable && matches!(op.call, Call::Range(_));
    if is_linearizable_range && !op.outcome.is_unknown() && compactions.certain_before(op, oldest).is_some() {
        crate::judged!("compaction/gone");
    }
    match &op.outcome {
        // Only ranges are checked: a transaction succeeds if the branch that it took reads no compacted revision.
        Outcome::Ok(_) if is_linearizable_range => {
            let gone = compactions.certain_before(op, oldest)?;
            let text = format!(
                "{} was answered, though {} had been done before it started",
                describe(op),
                describe(gone)
            );
            Some(violation("compaction/gone", text, &[op, gone]))
        }
        Outcome::Refused { message, .. } if *message == Refusal::Compacted.to_string() => {
            // A new store counts as compacted to -1.
            if oldest < -1 {
                return None;
            }
            crate::judged!("compaction/refused");

            // etcd 3.5.1 also rejects `HashKV` at exactly the compaction revision.
            let needed = if matches!(op.call, Call::HashKv(_)) { oldest } else { oldest + 1 };
            if compactions.may_be_compacted(op, needed) {
                return None;
            }
            let text = format!("{} was refused as compacted, and nobody had asked for that", describe(op));
            Some(violation("compaction/refused", text, &[op]))
        }
        Outcome::Refused { message, .. } if *message == Refusal::FutureRevision.to_string() => {
            if serializable {
                return None;
            }
            wrongly_future(op, newest, timeline)
        }
        Outcome::Ok(_) | Outcome::Refused { .. } | Outcome::Unknown(_) => None,
    }
}

/// Checks a call that was refused because `revision` is in the future. Returns a violation if a client had seen that
/// revision before the call started.
fn wrongly_future(op: &Op, revision: i64, timeline: &Timeline) -> Option<Violation> {
    crate::judged!("compaction/future");
    let floor = timeline.seen.floor(op.start);
    if revision > floor {
        return None;
    }
    let text = format!("{} was refused as of the future, and revision {floor} had been seen", describe(op));
    Some(violation("compaction/future", text, &[op]))
}

fn check_compact(op: &Op, timeline: &Timeline, compactions: &Compactions<'_>) -> Option<Violation> {
    let Call::Compact(request) = &op.call else { return None };
    let to = request.revision;
    if !op.outcome.is_unknown() && compactions.certain_before(op, to.saturating_sub(1)).is_some() {
        crate::judged!("compaction/twice");
    }
    match &op.outcome {
        Outcome::Ok(reply) => {
            let revision = reply.header().map_or(0, |header| header.revision);
            if to > revision {
                let text = format!("{} was accepted at revision {revision}", describe(op));
                return Some(violation("compaction/future", text, &[op]));
            }
            let (_, duplicate) = compactions.done.iter().find(|(other_to, other)| {
                let before = *other_to >= to && other.end.is_some_and(|end| end < op.start);
                other.id != op.id && (before || *other_to == to)
            })?;
            let text = format!("{} was accepted, and so was {}", describe(op), describe(duplicate));
            Some(violation("compaction/twice", text, &[op, duplicate]))
        }
        Outcome::Refused { message, .. } if *message == Refusal::Compacted.to_string() => {
            if to < 0 {
                return None;
            }
            crate::judged!("compaction/refused");
            if compactions.may_be_compacted(op, to) {
                return None;
            }
            let text = format!("{} was refused as done, and nobody had done it", describe(op));
            Some(violation("compaction/refused", text, &[op]))
        }
        Outcome::Refused { message, .. } if *message == Refusal::FutureRevision.to_string() => {
            wrongly_future(op, to, timeline)
        }
        Outcome::Refused { .. } | Outcome::Unknown(_) => None,
    }
}

/// Returns a violation if an automatic compaction reached a revision that was written less than the retention period
/// (`Settings::retention`) earlier.
fn check_retention(history: &History) -> Option<Violation> {
    let settings = &history.settings;
    let retention = settings.retention?.0;
    let retention = Micros(retention - retention * settings.clock_drift_ppm.min(1_000_000) / 1_000_000);

    for op in history.ops.iter().filter(|op| op.client == Op::NOBODY) {
        let Call::Compact(request) = &op.call else { continue };
        let to = request.revision;
        // A compaction is not automatic if a client requested the same revision and was not rejected.
        if client_may_have_compacted(history, to) {
            continue;
        }

        crate::judged!("compaction/young");
        for other in &history.ops {
            let written = match claim_of(other.id as usize, other) {
                Some(claim) if claim.wrote => claim.revision,
                _ => i64::MAX,
            };
            if written <= to && other.start.after(retention) > op.start {
                let text = format!(
                    "a member compacted to {to} by itself, and {} had begun less than {retention} before",
                    describe(other)
                );
                return Some(violation("compaction/young", text, &[op, other]));
            }
        }
    }
    None
}

/// Returns true if a client requested a compaction to exactly `revision`, and was not rejected.
fn client_may_have_compacted(history: &History, revision: i64) -> bool {
    history
        .ops
        .iter()
        .filter(|op| op.client != Op::NOBODY)
        .filter(|op| matches!(&op.call, Call::Compact(request) if request.revision == revision))
        .any(|op| !matches!(op.outcome, Outcome::Refused { .. }))
}

/// Checks the `Compact` calls in `history`, and its reads at past revisions. `timeline` is the history's key-value
/// replay.
pub fn check_with(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let compactions = Compactions::of(history);
    let of_calls = history.ops.iter().filter_map(|op| {
        check_past_read(op, timeline, &compactions).or_else(|| check_compact(op, timeline, &compactions))
    });
    check_retention(history).into_iter().chain(of_calls).take(LISTED_MAX).collect()
}

/// Runs the compaction oracle on `history`: like [`check_with`], but computes the key-value replay itself.
pub fn check(history: &History) -> Vec<Violation> {
    check_with(history, &super::linear::timeline(history))
}
