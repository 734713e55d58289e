//! The inputs of a node: the events that its driver passes in, including client requests and the apply worker's
//! reports.

use bytes::Bytes;

use crate::{
    lease::LeaseChange,
    membership::Change,
    raft::{Message, PersistId, Snapshot, StateHash},
    state::Replied,
    types::{Index, Instant, LeaseId, NodeId, Term},
};

/// An input to a node. `W` is an opaque handle for a waiting client, which the node returns with the response.
#[derive(Debug)]
pub enum Event<W> {
    /// A clock tick, with the current time.
    Tick(Instant),
    /// A Raft message from a peer.
    Message(Message),
    /// A message to this peer was dropped, because the link to it is down.
    Unreachable(NodeId),
    /// Sending a snapshot to a peer has finished or failed.
    SnapshotSent {
        /// The peer that the snapshot was sent to.
        to: NodeId,
        /// Whether the peer accepted the whole snapshot.
        ok: bool,
    },
    /// A snapshot has arrived from a peer, and its body is being verified, which may take a long time.
    /// [`Event::SnapshotReceived`] or [`Event::SnapshotUnfit`] follows.
    SnapshotArrived,
    /// The snapshot announced by [`Event::SnapshotArrived`] turned out to be unusable.
    SnapshotUnfit,
    /// A snapshot has arrived from a peer, and its body is complete and durable.
    SnapshotReceived {
        /// The peer that sent the snapshot.
        from: NodeId,
        /// The Raft term of the message that carried the snapshot.
        term: Term,
        /// The snapshot's metadata for Raft, without the body.
        snapshot: Snapshot,
    },
    /// The result of [`super::Effect::BuildSnapshot`].
    SnapshotBuilt {
        /// The peer that needs the snapshot.
        to: NodeId,
        /// The snapshot's metadata, or `None` if it could not be built.
        snapshot: Option<Snapshot>,
    },
    /// The WAL write with this id, and all earlier ones, are durable.
    Persisted(PersistId),
    /// Entries were applied, a snapshot was installed, or a checkpoint has completed.
    Applied(Report),
    /// A request from a client, or from one of the member's own tasks.
    Request(Request<W>),
}

/// A request to the node from a client, or from one of the member's own tasks. `W` is an opaque handle for the
/// response.
#[derive(Debug)]
pub enum Request<W> {
    /// Proposes a command, and responds with its result once it is applied.
    Propose {
        /// The request id, which is also encoded in `payload`.
        id: u64,
        /// The encoded command.
        payload: Bytes,
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
    /// Proposes a command of the leader's own, but only if this member is still the leader of `term`. A follower would
    /// forward the command, and so could revoke a lease that the new leader has renewed.
    AsLeader {
        /// The term in which the leader decided to propose the command.
        term: Term,
        /// The encoded command.
        payload: Bytes,
    },
    /// Proposes a configuration change, and responds with its result once it is applied.
    Change {
        /// The request id of the configuration change.
        id: u64,
        /// The configuration change to propose.
        change: Change,
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
    /// Waits until this member has applied every write that completed before the request, so that a local read is
    /// linearizable.
    Read {
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
    /// Renews leases. Fails unless this member is the leader.
    RenewLeases {
        /// The leases whose TTL starts over.
        leases: Vec<LeaseId>,
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
    /// Returns a lease's remaining TTL in seconds. Fails unless this member is the leader.
    LeaseRemaining {
        /// The lease to look up.
        lease: LeaseId,
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
    /// Returns all leases in order of expiry. Fails unless this member is the leader.
    LeaseOrder {
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
    /// Returns each member's match index. Fails unless this member is the leader.
    Progress {
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
    /// Returns this member's Raft status, for operators.
    Status {
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
    /// Transfers leadership to another voter. Fails unless this member is the leader.
    Transfer {
        /// The voter that is to become the leader.
        to: NodeId,
        /// Opaque handle of the caller, returned with the response.
        waiter: W,
    },
}

/// The outcome of applying a batch of entries, installing a snapshot or taking a checkpoint, as reported to the node.
#[derive(Debug, Default)]
pub struct Report {
    /// The index of the last applied entry, or 0 if the report is only about a checkpoint.
    pub index: Index,
    /// The state hash after applying the entry at `index`.
    pub state_hash: Option<StateHash>,
    /// The state hashes at each multiple of `STATE_HASH_EVERY` in this batch of entries. Members compare their hashes
    /// at these indices.
    pub state_hashes: Vec<StateHash>,
    /// The results of the applied requests, each with its request id.
    pub replies: Vec<Replied>,
    /// The lease grants, revocations and checkpoints that were applied.
    pub leases: Vec<LeaseChange>,
    /// The applied configuration changes with their indices, in order. A change that the roster rejected is replaced by
    /// a no-op.
    pub changes: Vec<(Index, Change)>,
    /// After a snapshot was installed, each lease's id, granted TTL and checkpointed remaining TTL, in seconds.
    /// Otherwise `None`.
    pub leases_replaced: Option<Vec<(LeaseId, i64, i64)>>,
    /// After a checkpoint, the index up to which the backend has been flushed. Otherwise `None`.
    pub flushed: Option<Index>,
}
