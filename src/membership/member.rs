//! A member of the cluster, as its roster and etcd's JSON know it.

use crate::types::NodeId;

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Its name; empty until it has started and said so. Most initial members have theirs from the start.
    pub name: String,
    /// Where its peers reach it, sorted.
    pub peer_urls: Vec<String>,
    /// Where clients reach it; empty until it has said so.
    pub client_urls: Vec<String>,
    /// Whether it is a learner.
    pub learner: bool,
}

impl Member {
    /// Whether it has a name. One that was added has none until it has started; an initial member may have one before.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether it has published client URLs, which proves that it has taken part.
    pub fn has_published(&self) -> bool {
        !self.client_urls.is_empty()
    }
}
