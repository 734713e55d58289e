//! The part of the `Invariants` oracle that checks Raft's read index protocol. A quorum must confirm the leader after
//! the read has arrived, and the read index must cover everything that was committed at that moment.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki::raft::{Body, Message};

use super::{Broken, Invariants, Kept, Step, is_quorum};

/// The event number at which a request arrived at a member, and the cluster's commit index at that moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub step: Step,
    pub committed: u64,
}

/// The oracle's record of the read index requests that one member has sent and received.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// For each read index context that the member has sent in any of its processes: the event number, and the member's
    /// `term` at that time.
    sent_requests: BTreeMap<Bytes, (Step, u64)>,
    /// The highest term in which the member's current process has sent a message. `highest_term` covers all its
    /// processes.
    term: u64,
    highest_term: u64,
    /// The event number at which the member sent the newest read index request that has received a valid response.
    confirmed_step: Step,
    /// The arrival of each read index request that the member has received, by (sender, context).
    received_requests: BTreeMap<(u64, Bytes), Arrival>,
}

impl Reader {
    pub fn restarted(self) -> Self {
        Self { sent_requests: self.sent_requests, highest_term: self.highest_term, ..Self::default() }
    }

    pub fn send(&mut self, message: &Message) {
        // Pre-vote messages carry a term that no member has entered yet.
        if !matches!(message.body, Body::Vote { pre: true, .. } | Body::VoteReply { pre: true, .. }) {
            self.term = self.term.max(message.term.0);
            self.highest_term = self.highest_term.max(self.term);
        }
    }

    pub fn receive(&mut self, message: &Message, step: Step, committed: u64) {
        match &message.body {
            Body::ReadIndex { context } => {
                self.received_requests
                    .entry((message.from.0, context.clone()))
                    .or_insert(Arrival { step, committed });
            }
            Body::ReadIndexReply { context, .. } => {
                // The leader may have counted this member in its quorum, so a reply from a term that it had left
                // confirms nothing.
                if let Some(&(step, term)) = self.sent_requests.get(context)
                    && term <= message.term.0
                {
                    self.confirmed_step = self.confirmed_step.max(step);
                }
            }
            _ => {}
        }
    }
}

impl Invariants {
    /// Checks a read index request from the follower `node` to `to`. Its `context` must never have been used before, so
    /// that no late response can be mistaken for this request's.
    pub(super) fn check_read_index_request(&mut self, node: u64, to: u64, context: &Bytes) -> Kept {
        let sent = (self.step, self.members[&node].reader.term);
        let earlier_use = self.member(node).reader.sent_requests.insert(context.clone(), sent);
        demand!(
            earlier_use.is_none(),
            "read/context",
            "{node:x} asks for a read index with the context {context:x}, which it has used before"
        );
        self.check_sent_to_leader(node, to)
    }

    /// Checks the read `index` that the leader `node` sends to the follower `to`. It must cover everything that was
    /// committed when the request arrived, and a quorum must have confirmed the leader since.
    pub(super) fn check_read_index_response(
        &self,
        node: u64,
        to: u64,
        term: u64,
        index: u64,
        context: &Bytes,
    ) -> Kept {
        let Some(arrival) = self.members[&node].reader.received_requests.get(&(to, context.clone())) else {
            let text =
                format!("{node:x} gives {to:x} a read index for {context:x}, which that has not asked for");
            return Err(Broken { rule: "read/context", text });
        };
        let leadership = &self.leaderships[&term];

        // A deposed leader may count a follower that has left its term. That follower must drop the reply.
        let is_void = self.has_quorum(node, |voter| voter == to)
            && self.members.get(&to).is_some_and(|follower| follower.reader.highest_term > term);
        if !is_void {
            demand!(
                index >= arrival.committed,
                "read/index",
                "{node:x} gives {to:x} the read index {index}, and {} was committed when the request came",
                arrival.committed
            );
        }
        demand!(
            self.has_quorum(node, |voter| voter == to || leadership.is_confirmed_by(voter, arrival.step)),
            "read/confirmed",
            "{node:x} gives {to:x} a read index in term {term}, and both are no quorum with those that have responded to a \
             later heartbeat"
        );
        Ok(())
    }

    /// Returns true if, since a request's `arrival`, a quorum has confirmed some leader whose node id satisfies
    /// `may_lead`.
    pub(super) fn is_confirmed(&self, arrival: Arrival, may_lead: impl Fn(u64) -> bool) -> bool {
        // A leader that serves reads has applied each change of the members before its commit index.
        self.committed.configs(arrival.committed.saturating_sub(1), u64::MAX).any(|config| {
            let is_sole_voter = config
                .voters
                .iter()
                .any(|voter| may_lead(*voter) && is_quorum(config, |other| other == *voter));
            let mut leaderships =
                self.leaderships.values().rev().filter(|leadership| may_lead(leadership.leader));
            is_sole_voter
                || leaderships.any(|leadership| {
                    is_quorum(config, |voter| leadership.is_confirmed_by(voter, arrival.step))
                })
        })
    }

    /// Returns true if `node` has obtained a read index that was requested after a client request's `arrival`, or has
    /// been confirmed as the leader since then.
    pub(super) fn has_read_index(&self, node: u64, arrival: Arrival) -> bool {
        self.members[&node].reader.confirmed_step > arrival.step
            || self.is_confirmed(arrival, |leader| leader == node)
    }
}
