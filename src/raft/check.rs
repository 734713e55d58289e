//! What raft does not take at its word: stored logs and peers' messages.

use super::{Body, Entry, LogId, Message, RestoreError};
use crate::{
    membership::Configuration,
    types::{Index, NodeId, Term},
};

/// Above any term or index that a cluster can reach; a message with more is malformed, and adding to one with
/// less never overflows.
const NUMBER_MAX: u64 = u64::MAX / 4;

/// A message's term is ahead of this member's by at most this. Elections take more than a century to get there; a
/// forged message that went further could bring the cluster to the end of all terms, where nobody can be elected.
const TERMS_AHEAD_MAX: u64 = 1 << 32;

/// The end of a log of these entries, if it is one log.
pub(super) fn check_log(base: LogId, entries: &[Entry]) -> Result<LogId, RestoreError> {
    entries.iter().try_fold(base, |last, entry| {
        if entry.index != last.index.next() || entry.term < last.term {
            return Err(RestoreError::Log(entry.index));
        }
        Ok(LogId { term: entry.term, index: entry.index })
    })
}

/// Why member `own`, in `term` and among `members`, does not listen to a message, however sound it may be in itself.
///
/// A leader or a candidate may be a member that this one has not heard of yet. Who answers, or wants something from the
/// leader, is known to whom it writes.
pub(super) fn stranger(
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
        // On the wire, its sender is the member that is to lead.
        Body::TransferLeader { .. } => None,
        _ if from == own || from == NodeId(0) => Some("sender ID is zero or this member's own"),
        Body::Append { .. }
        | Body::Heartbeat { .. }
        | Body::Snapshot(_)
        | Body::Vote { .. }
        | Body::ReadIndexReply { .. } => None,
        // A member that was removed a moment ago still answers, which does no harm in this term.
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
        | Body::TimeoutNow => (!known).then_some("sender is not a member"),
    }
}

/// What no correct member would send, whatever its state.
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
    (term == Term(0)).then_some("term is missing")
}
