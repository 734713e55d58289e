//! Exposes the results of the leader's comparison of state hashes. The driver uses them to decide how to handle
//! [`Effect::Corrupt`](crate::node::Effect), and to record when the members last agreed.

use super::Node;
use crate::types::{Index, NodeId};

impl<W> Node<W> {
    /// For a member that was just reported as corrupt, returns an index at which its state hash differs from the one
    /// that a quorum shares. Returns `None` if no state has a quorum.
    #[doc(hidden)]
    pub fn outvoted_at(&self, member: NodeId) -> Option<Index> {
        self.state_hashes.outvoted_at(member)
    }

    /// Whether this member is the leader, has compared at least one peer's state hash with its own, and found no
    /// difference.
    #[doc(hidden)]
    pub fn state_hashes_agree(&self) -> bool {
        self.is_leader() && self.state_hashes.agree()
    }
}
