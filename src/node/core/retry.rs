//! Proposes again what a change of the leader has provably lost.
//!
//! A proposal is *bound* to term T if it can enter the log only as an entry of T:
//!
//! - A leader appends its own proposals in its term.
//! - A follower sends T with its proposals. The receiver appends them while it leads in T, and otherwise drops them. It never
//!   forwards them, and the links deliver no message twice.
//!
//! Terms never decrease along the committed log. So a member that has applied an entry of a term after T has applied each entry of T
//! that will ever be committed. Applying a request takes its waiter. A proposal that is bound to T and still waits was therefore
//! not committed, and never will be. Its retry is its only copy that can be, and is bound to a later term. There is
//! none if its caller has gone.
//!
//! The argument fails in two cases, in which a proposal waits for its timeout. A snapshot does not say which requests it includes.
//! And etcd and older releases take only unbound proposals, which they may forward to a later leader.

use super::Node;
use crate::{
    node::Effect,
    raft::{Body, Input, Message, Payload, StepError},
    types::Term,
};

#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The latest term whose leader is known to take bound proposals.
    binding: Option<Term>,
    /// No proposal is bound to a term before this.
    settled: Term,
}

impl<W> Node<W> {
    /// Records that the leader of the current term takes proposals that are bound to its term.
    #[doc(hidden)]
    pub fn leader_takes_bound_proposals(&mut self) {
        self.retries.binding = Some(self.raft.term());
    }

    /// Proposes requests of this member. Returns the term that they are bound to, if any.
    pub(super) fn propose_own(&mut self, payloads: Vec<Payload>) -> Result<Option<Term>, StepError> {
        let (from, term) = (self.raft.id(), self.raft.term());
        // A leader that hands over to etcd must forward a change itself: it knows when etcd takes one.
        let binds = self.retries.binding == Some(term) && !self.has_etcd_members();
        if let Some(to) = self.raft.leader().filter(|leader| binds && *leader != from) {
            self.effects.push(Effect::Send(vec![Message {
                from,
                to,
                term,
                body: Body::Propose { payloads },
            }]));
            return Ok(Some(term));
        }
        self.raft.step(Input::Propose(payloads))?;
        Ok(self.leads().then_some(term))
    }

    /// Whether a peer's proposals are bound to a term in which this member does not lead.
    pub(super) fn is_for_other_leader(&self, proposals: &Message) -> bool {
        proposals.term != Term(0) && !(self.leads() && proposals.term == self.raft.term())
    }

    /// A snapshot was installed, which may include any proposal.
    pub(super) fn forget_bindings(&mut self) {
        self.proposals.unbind_before(Term(u64::MAX));
    }

    /// Queues the lost proposals again. The waiters of all applied entries must have been taken.
    pub(super) fn retry_lost(&mut self) {
        let applied = self.raft.term_at(self.raft.applied());
        let Some(term) = applied.filter(|term| *term > self.retries.settled) else { return };
        self.retries.settled = term;
        for lost in self.proposals.unbind_before(term).into_iter().rev() {
            match lost.1 {
                Payload::Change(_) => self.unproposed_changes.push_front(lost),
                Payload::Command(_) | Payload::Empty => self.unproposed.push_front(lost),
            }
        }
    }
}
