//! Defines [`Member`], the description of one cluster member. The roster stores it, and it corresponds to etcd's member
//! JSON.

use crate::types::NodeId;

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member's id.
    pub id: NodeId,
    /// The member's name. It is empty until the member has started and published it, except that most initial members
    /// have a name from the bootstrap.
    pub name: String,
    /// The URLs at which peers reach the member, sorted.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach the member. Empty until the member has published them.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner rather than a voter.
    pub learner: bool,
}

impl Member {
    /// Whether the member counts as started, which means that it has a name. An added member gets its name when it
    /// starts, but an initial member may have one earlier.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether the member has published its client URLs, which proves that it has participated in the cluster.
    pub fn has_published(&self) -> bool {
        !self.client_urls.is_empty()
    }
}
