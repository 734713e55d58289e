//! Validates the data that Raft can't trust: the log restored from disk, and messages from peers. `Raft` runs these
//! checks before it uses either, so that bad input is an error and not a failed assertion.

use super::{Body, Entry, LogId, Message, RestoreError};
use crate::{
    membership::Configuration,
    types::{Index, NodeId, Term},
};

/// The highest term or index that a message may carry. No cluster can reach it, and adding to a number up to it can't
/// overflow.
const NUMBER_MAX: u64 = u64::MAX / 4;

/// How far a message's term may be ahead of this member's. Real elections would need more than a century to get that
/// far. Without the limit, a forged message could use up all terms, so that no leader could be elected.
const TERMS_AHEAD_MAX: u64 = 1 << 32;

/// Checks that `entries` follow `base` without gaps or decreasing terms, and returns the term and index of the last
/// entry.
pub(super) fn check_log(base: LogId, entries: &[Entry]) -> Result<LogId, RestoreError> {
    let mut last = base;
    for entry in entries {
        if entry.index != last.index.next() || entry.term < last.term {
            return Err(RestoreError::Log(entry.index));
        }
        last = LogId { term: entry.term, index: entry.index };
    }
    Ok(last)
}

/// Returns why the member `own` ignores a well-formed message, given its current `term` and configuration: the term is
/// too far ahead, or the sender is invalid or unknown. Returns `None` if the message is acceptable.
///
/// A leader or candidate may be a member that this one has not learned of yet. A member that responds, or requests
/// something from the leader, is known to its recipient.
pub(super) fn sender_defect(
    message: &Message,
    own: NodeId,
    term: Term,
    members: &Configuration,
) -> Option<&'static str> {
    if message.term.0 > term.0 + TERMS_AHEAD_MAX {
        return Some("term is too far ahead");
    }
    let from = message.from;
    let known = members.contains(from) || members.members().next().is_none();
    match &message.body {
        // The wire format carries the transferee in the sender field.
        Body::TransferLeader { .. } => None,
        _ if from == own || from == NodeId(0) => Some("sender ID is zero or this member's own"),
        Body::Append { .. }
        | Body::Heartbeat { .. }
        | Body::Snapshot(_)
        | Body::Vote { .. }
        | Body::ReadIndexReply { .. } => None,
        // A member that was just removed may still respond, which does no harm in this term.
        Body::AppendAccepted { .. } | Body::AppendRejected { .. } | Body::HeartbeatReply { .. }
            if message.term <= term =>
        {
            None
        }
        Body::Propose { .. }
        | Body::ReadIndex { .. }
        | Body::AppendAccepted { .. }
        | Body::AppendRejected { .. }
        | Body::VoteReply { .. }
        | Body::HeartbeatReply { .. }
        | Body::TimeoutNow => {
            if known {
                None
            } else {
                Some("sender is not a member")
            }
        }
    }
}

/// Returns why a message is malformed regardless of the receiver's state, or `None` if a correct member could have sent
/// it.
pub(super) fn defect(term: Term, body: &Body) -> Option<&'static str> {
    if term.0 > NUMBER_MAX {
        return Some("term is out of range");
    }
    match body {
        Body::Append { prev, entries, commit: _ } => {
            let mut last = *prev;
            if last.index.0 > NUMBER_MAX {
                return Some("index is out of range");
            }
            if last.term > term {
                return Some("entry term is above the message term");
            }
            for entry in entries {
                if entry.index != last.index.next() || entry.term < last.term || entry.term > term {
                    return Some("entries have a gap or invalid terms");
                }
                last = LogId { term: entry.term, index: entry.index };
            }
        }
        Body::Snapshot(snapshot) => {
            let last = snapshot.meta.last;
            if last.index.0 > NUMBER_MAX || last.term > term || last.index == Index(0) {
                return Some("snapshot index or term is out of range");
            }
        }
        // These kinds of message may be sent without a term.
        Body::Propose { payloads: _ }
        | Body::ReadIndex { context: _ }
        | Body::TransferLeader { target: _ } => {
            return None;
        }
        Body::AppendAccepted { matched: Index(number) }
        | Body::AppendRejected { prev: Index(number), hint: _ }
        | Body::ReadIndexReply { index: Index(number), context: _ } => {
            if *number > NUMBER_MAX {
                return Some("index is out of range");
            }
        }
        Body::Vote { .. }
        | Body::VoteReply { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatReply { .. }
        | Body::TimeoutNow => {}
    }
    if term == Term(0) {
        return Some("term is missing");
    }
    None
}
