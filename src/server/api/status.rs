//! Plain data types that describe the running member: the response header and its status. The member fills them in, and
//! the gRPC handlers and HTTP endpoints report them.

use crate::{
    state::Alarm,
    types::{ClusterId, Index, NodeId, Revision, Term},
};

pub use crate::runtime::LeaseInfo;

/// The fields of etcd's `ResponseHeader`: the cluster and member ids, the store's revision, and the Raft term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Header {
    pub cluster: ClusterId,
    pub member: NodeId,
    pub revision: Revision,
    pub term: Term,
}

/// A point-in-time view of a member's Raft state, database size and alarms, as the `Status` RPC reports them.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Status {
    pub leader: Option<NodeId>,
    pub term: Term,
    pub last_index: Index,
    pub committed: Index,
    pub applied: Index,
    pub learner: bool,
    /// The size of the database, in bytes. `db_size_in_use` is the part of it that holds data.
    pub db_size: u64,
    pub db_size_in_use: u64,
    pub alarms: Vec<Alarm>,
    /// The cluster version, such as `3.5.0`, or `None` until the leader has set it.
    pub cluster_version: Option<String>,
}
