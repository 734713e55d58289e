//! What the driver needs to know of the comparison of state hashes, besides [`Effect::Corrupt`](crate::node::Effect).

use super::Node;
use crate::types::{Index, NodeId};

impl<W> Node<W> {
    /// For a member that was just reported as corrupt: where its state differs from one that a quorum shares. None if no
    /// state has a quorum.
    pub(crate) fn outvoted_at(&self, member: NodeId) -> Option<Index> {
        self.state_hashes.outvoted_at(member)
    }

    /// Whether this member leads, and has found its peers' state hashes to be as its own.
    pub(crate) fn state_hashes_agree(&self) -> bool {
        self.leads() && self.state_hashes.agree()
    }
}
