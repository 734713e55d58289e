//! The node's handling of leadership transfers: those that an operator requests, and the one that a leader starts
//! before its own removal from the cluster.

use super::Node;
use crate::{
    error::Refusal,
    node::{Answer, Effect, waiters::Transfer},
    raft::{Input, Payload, PeerState},
    types::NodeId,
};

impl<W> Node<W> {
    pub(super) fn transfer_to(&mut self, to: NodeId, waiter: W) {
        let refusal = if !self.leads() {
            Some(Refusal::NotLeader)
        } else if !self.raft.configuration().is_voter(to) {
            Some(Refusal::BadLeaderTransferee)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            return self.effects.push(Effect::Answer(waiter, Err(refusal)));
        }
        if to == self.raft.id() {
            return self.effects.push(Effect::Answer(waiter, Ok(Answer::Transferred)));
        }
        let deadline = self.now.after(self.options.request_timeout_ms);
        // Raft aborts an earlier transfer for this one. Its caller keeps waiting, because its transferee may already be
        // campaigning.
        self.transfers.push(Transfer { to, waiter, deadline });
        self.input(Input::Transfer(to));
    }

    /// Returns whether a proposal must wait because it removes this member, which has to transfer leadership first, and
    /// starts that transfer. This spares the cluster an election timeout without a leader.
    ///
    /// Only one transfer is attempted. If it fails, or there is no transferee, the leader commits its own removal.
    pub(super) fn defers_own_removal(&mut self, payload: &Payload) -> bool {
        let me = self.raft.id();
        if !payload.removes(me) {
            return false;
        }
        let recent = |then| self.now.since(then) < self.options.request_timeout_ms;
        if self.removal_transfer.is_some_and(recent) {
            return !self.leads() && !self.new_leader_takes_changes();
        }
        let Some(transferee) = self.best_transferee().filter(|_| self.raft.takes_proposals(true)) else {
            return false;
        };
        self.removal_transfer = Some(self.now);
        self.input(Input::Transfer(transferee));
        true
    }

    /// Whether the new leader can be expected to accept a configuration change. An etcd leader drops one until it has
    /// applied all entries of earlier terms, which happens shortly after it commits an entry of its own term.
    fn new_leader_takes_changes(&self) -> bool {
        let settled = |since| self.now.since(since) >= 2 * self.options.tick_ms;
        self.raft.committed_in_term() && self.led_since.is_some_and(settled)
    }

    /// Returns the best transferee among the other voters in the `Replicate` state: by leader priority, then by match
    /// index. Returns `None` on a follower.
    fn best_transferee(&self) -> Option<NodeId> {
        let peers = self.raft.peers().into_iter().filter(|(id, peer)| {
            *id != self.raft.id()
                && self.raft.configuration().is_voter(*id)
                && peer.state == PeerState::Replicate
        });
        peers
            .max_by_key(|(id, peer)| (self.raft.priority(*id), peer.matched, peer.recent_active))
            .map(|(id, _)| id)
    }
}
