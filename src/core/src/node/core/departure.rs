//! Decides when a member leaves Raft: from then on it must neither vote nor acknowledge entries, because it was removed
//! or its log can't be trusted. The driver passes no further events to a node that has left.

use std::collections::BTreeSet;

use super::Node;
use crate::{
    membership::Roster,
    node::effect::LostEntries,
    raft::{Body, Message},
    types::NodeId,
};

#[derive(Default)]
pub(super) struct Departure {
    /// The peers that have rejected this member as removed from the cluster.
    rejected_by: BTreeSet<NodeId>,
    has_left: bool,
}

#[doc(hidden)]
impl<W> Node<W> {
    pub fn has_left_raft(&self) -> bool {
        self.departure.has_left
    }

    /// Leaves Raft, because this member's history is not that of its peers.
    pub fn leave_raft(&mut self) {
        self.departure.has_left = true;
    }

    /// Leaves Raft if `message` shows that the log has lost entries. Call it before the message is stepped.
    pub fn leave_if_entries_are_lost(&mut self, message: &Message) -> Option<LostEntries> {
        // A heartbeat names only a commit index that its receiver has acknowledged. Damage to the end of the WAL can
        // look like a torn write, so this may be the only sign of the loss.
        let Body::Heartbeat { commit, .. } = message.body else { return None };
        let last = self.raft.last().index;
        if commit <= last {
            return None;
        }
        self.leave_raft();
        Some(LostEntries { leader: message.from, last, acknowledged: commit })
    }

    /// Records that `peer` has rejected this member as removed. Once so many have done so that the member must stop,
    /// returns all of them.
    pub fn note_rejected_as_removed(&mut self, peer: NodeId, roster: &Roster) -> Option<&BTreeSet<NodeId>> {
        let rejected_by = &mut self.departure.rejected_by;
        rejected_by.insert(peer);
        if roster.may_leave(self.raft.id(), rejected_by) { Some(rejected_by) } else { None }
    }

    /// For a member that must stop as removed: leaves Raft, unless the member's own log has the removal. Returns
    /// whether it has left. `is_known_removed` is whether the removal is among the entries that were applied or found
    /// at the start.
    pub fn leave_unless_removal_is_logged(&mut self, is_known_removed: bool) -> bool {
        let own_id = self.raft.id();
        if is_known_removed || self.raft.unapplied().any(|entry| entry.payload.removes(own_id)) {
            return false;
        }
        // A new cluster may have been forced without this member. The excluded members may form a quorum, and whatever
        // they commit is lost.
        self.leave_raft();
        true
    }
}
