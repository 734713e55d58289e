//! Retries the proposals that a leader change has provably lost, so that their clients need not wait for a timeout.
//!
//! A proposal is *bound* to term T if it can enter the log only as an entry of T:
//!
//! - A leader appends its own proposals in its own term.
//! - A follower sends T with its proposals. The receiver appends them if it is the leader of T, and otherwise drops
//!   them. It never forwards them, and the peer links deliver no message twice.
//!
//! Terms never decrease along the committed log. So a member that has applied an entry of a term after T has applied
//! every entry of T that will ever be committed. Applying a request removes its waiter. A proposal that is bound to T
//! and still has a waiter at that point was therefore not committed, and never will be. Its retry is the only copy that
//! can be committed, and is bound to a later term. A proposal is not retried if its client has gone.
//!
//! The argument fails in two cases, in which the proposal waits for its timeout instead. A snapshot does not say which
//! requests it includes. And etcd and older Kontiki releases accept only unbound proposals, which they may forward to a
//! later leader.

use super::Node;
use crate::{
    node::Effect,
    raft::{Body, Input, Message, Payload, StepError},
    types::Term,
};

#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The latest term whose leader is known to accept term-bound proposals, which it appends only in that term and
    /// never forwards.
    binding: Option<Term>,
    /// The term up to which lost proposals have been retried: no pending proposal is bound to an earlier term.
    retried_through: Term,
}

impl<W> Node<W> {
    /// Records that the current leader supports term-bound proposals: it appends them only in the term that they name,
    /// and never forwards them. That makes it safe to retry them after a leader change.
    #[doc(hidden)]
    pub fn enable_bound_proposals(&mut self) {
        self.retries.binding = Some(self.raft.term());
    }

    /// Proposes this member's own requests. Returns the only term in which they can enter the log, or `None` if that is
    /// not guaranteed.
    pub(super) fn propose_own(&mut self, payloads: Vec<Payload>) -> Result<Option<Term>, StepError> {
        let from = self.raft.id();
        let term = self.raft.term();
        // A leader that transfers leadership to etcd must forward a change itself, because it knows when etcd accepts
        // one.
        let binds = self.retries.binding == Some(term) && !self.has_etcd_members();
        if binds
            && let Some(leader) = self.raft.leader()
            && leader != from
        {
            let message = Message { from, to: leader, term, body: Body::Propose { payloads } };
            self.effects.push(Effect::Send(vec![message]));
            return Ok(Some(term));
        }

        self.raft.step(Input::Propose(payloads))?;
        // Raft forwards a follower's proposals without a term, so a later leader may append them.
        if self.is_leader() { Ok(Some(term)) } else { Ok(None) }
    }

    /// Whether a peer's proposals must be dropped, because they name a term of which this member is not the current
    /// leader. Term 0 means any term.
    pub(super) fn is_for_other_leader(&self, proposals: &Message) -> bool {
        proposals.term != Term(0) && !(self.is_leader() && proposals.term == self.raft.term())
    }

    /// Excludes all pending proposals from retries. Called after installing a snapshot, which may already include any
    /// of them.
    pub(super) fn forget_bindings(&mut self) {
        self.proposals.unbind_before(Term(u64::MAX));
    }

    /// Requeues the proposals that a leader change has provably lost. The waiters of all applied entries must have been
    /// removed first.
    pub(super) fn retry_lost(&mut self) {
        let Some(applied_term) = self.raft.term_at(self.raft.applied()) else { return };
        if applied_term <= self.retries.retried_through {
            return;
        }
        self.retries.retried_through = applied_term;

        // Pushing in reverse puts the lost proposals before the queued ones, in the order of their request ids.
        for (id, payload) in self.proposals.unbind_before(applied_term).into_iter().rev() {
            match payload {
                Payload::Change(_) => self.unproposed_changes.push_front((id, payload)),
                Payload::Command(_) | Payload::Empty => self.unproposed.push_front((id, payload)),
            }
        }
    }
}
