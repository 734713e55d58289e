//! The node's handling of leadership transfers: those that an operator requests, and the one that a leader starts
//! before its own removal from the cluster.

use super::Node;
use crate::{
    error::Refusal,
    node::{Effect, Response, waiters::Transfer},
    raft::{Input, Payload, PeerState},
    types::NodeId,
};

impl<W> Node<W> {
    pub(super) fn transfer_to(&mut self, to: NodeId, waiter: W) {
        if !self.is_leader() {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::NotLeader)));
            return;
        }
        if !self.raft.configuration().is_voter(to) {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::BadLeaderTransferee)));
            return;
        }
        if to == self.raft.id() {
            self.effects.push(Effect::Answer(waiter, Ok(Response::Transferred)));
            return;
        }

        let deadline = self.now.after(self.options.request_timeout_ms);
        // Raft aborts an earlier transfer for this one. Its caller keeps waiting, because its transferee may already be
        // campaigning.
        self.transfers.push(Transfer { to, waiter, deadline });
        self.step_raft(Input::Transfer(to));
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
        if let Some(started_at) = self.removal_transfer
            && self.now.since(started_at) < self.options.request_timeout_ms
        {
            return !self.is_leader() && !self.new_leader_takes_changes();
        }

        let Some(transferee) = self.best_transferee() else { return false };
        if !self.raft.takes_proposals(true) {
            return false;
        }
        self.removal_transfer = Some(self.now);
        self.step_raft(Input::Transfer(transferee));
        true
    }

    /// Whether the new leader can be expected to accept a configuration change. An etcd leader drops one until it has
    /// applied all entries of earlier terms, which happens shortly after it commits an entry of its own term.
    fn new_leader_takes_changes(&self) -> bool {
        let Some(led_since) = self.led_since else { return false };
        self.raft.committed_in_term() && self.now.since(led_since) >= 2 * self.options.tick_ms
    }

    /// Returns the best transferee among the other voters in the `Replicate` state: by leader priority, then by match
    /// index. Returns `None` on a follower.
    fn best_transferee(&self) -> Option<NodeId> {
        self.raft
            .peers()
            .into_iter()
            .filter(|(id, _)| *id != self.raft.id() && self.raft.configuration().is_voter(*id))
            .filter(|(_, peer)| peer.state == PeerState::Replicate)
            .max_by_key(|(id, peer)| (self.raft.priority(*id), peer.matched, peer.recent_active))
            .map(|(id, _)| id)
    }
}
