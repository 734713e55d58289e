//! The outputs of a node: the actions that its driver must carry out, and the responses to client requests.

use std::collections::BTreeMap;

use crate::{
    error::Refusal,
    raft::{Entry, HardState, Message, PeerStatuses, PersistId, RoleKind, Snapshot, StepError},
    state::Reply,
    types::{Index, LeaseId, NodeId, Revision, Term},
};

/// An action that the node needs its driver to carry out. Effects must be carried out in the order in which they are
/// returned.
#[derive(Debug)]
pub enum Effect<W> {
    /// Write to the WAL. The driver reports [`super::Event::Persisted`] once the write is durable.
    Persist(Persist),
    /// Apply these committed entries. The driver reports the result as [`super::Event::Applied`].
    Apply(Vec<Entry>),
    /// Replace the whole state machine with this received snapshot. The driver reports the result as
    /// [`super::Event::Applied`].
    Install(Snapshot),
    /// Delete the body of the received snapshot at this index, because Raft did not accept it.
    Discard(Index),
    /// Send these Raft messages to peers. Any of them may be lost.
    Send(Vec<Message>),
    /// Send this snapshot message, with the snapshot's body, to a peer. The driver reports
    /// [`super::Event::SnapshotSent`].
    SendSnapshot(Message),
    /// Delete the body of the snapshot that was built for this peer, because it will not be sent.
    Unsent(NodeId),
    /// Build a snapshot of the applied state for this peer. The driver reports [`super::Event::SnapshotBuilt`].
    BuildSnapshot(NodeId),
    /// Take a checkpoint: flush the backend, write a snapshot file, and release the WAL before it. The driver reports
    /// completion in [`super::Report::flushed`].
    Checkpoint,
    /// Propose revoking these expired leases, provided that this member is still the leader of this term.
    RevokeLeases(Term, Vec<LeaseId>),
    /// Propose, in this term, a lease checkpoint with each lease's remaining TTL in seconds. 0 means the full TTL, and
    /// clears the checkpoint. A member that follows an etcd leader also emits this effect, but only with 0.
    CheckpointLeases(Term, Vec<(LeaseId, i64)>),
    /// Send this result to the client that waits on `W`.
    Answer(W, Result<Response, Refusal>),
    /// The term or the leader has changed.
    Lead(Lead),
    /// As the leader of this term, the node has found that this member's state hash differs from the quorum's. Propose
    /// etcd's CORRUPT alarm for the member, unless it is raised already. The effect repeats while the difference lasts.
    Corrupt(Term, NodeId),
    /// The node dropped an append from this leader, because the entry at this index could not be stored in the log or
    /// decoded again. The effect repeats as long as the leader resends the entry.
    Unfit(NodeId, Index),
    /// Stop the member, because the leader's log conflicts with entries that this member has committed.
    Diverged(StepError),
}

/// One write to the WAL: an optional snapshot record, then entries, then an optional hard state.
#[derive(Debug, Default)]
pub struct Persist {
    /// The id to report in [`super::Event::Persisted`] once the write is durable. `None` if the write only updates the
    /// commit index, which need not be durable.
    pub id: Option<PersistId>,
    /// A snapshot received from a peer, to record in the WAL before `entries`.
    pub snapshot: Option<Snapshot>,
    /// The entries to append. They replace any existing entries from the first one's index on.
    pub entries: Vec<Entry>,
    /// The Raft hard state to write after the entries.
    pub hard: Option<HardState>,
}

/// The successful result of a [`super::Request`].
#[derive(Debug)]
pub enum Response {
    /// The result of an applied command, and the store's revision after it was applied.
    Applied(Reply, Revision),
    /// The read index has been applied on this member, so a local read is linearizable.
    Fresh,
    /// The lease's remaining TTL in seconds, or `None` if the lease does not exist.
    Lease(Option<i64>),
    /// The TTL in seconds of each renewed lease, or `None` if the lease does not exist. 0 means that the lease has
    /// expired but its revocation has not been applied yet; the caller must retry, because only that revocation is
    /// final.
    Leases(Vec<Option<i64>>),
    /// The ids of all leases, in order of expiry, earliest first.
    LeaseOrder(Vec<LeaseId>),
    /// Each member's match index: the last index that the leader knows to be in its log.
    Progress(BTreeMap<NodeId, Index>),
    /// The member's Raft status.
    Status(Box<Status>),
    /// The requested transferee is the leader.
    Transferred,
}

/// A member's Raft status, as reported to operators.
#[derive(Clone, Debug)]
pub struct Status {
    /// The member's Raft role.
    pub role: RoleKind,
    /// The member's current Raft term.
    pub term: Term,
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// The member's commit index.
    pub commit: Index,
    /// The member's applied index.
    pub applied: Index,
    /// The candidate that the member voted for in the current term, if any.
    pub vote: Option<NodeId>,
    /// The target of the leadership transfer in progress, if any.
    pub transferee: Option<NodeId>,
    /// The replication progress of each member, including this one. Empty unless this member is the leader.
    pub peers: PeerStatuses,
}

/// This member's view of the current leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lead {
    /// The current Raft term.
    pub term: Term,
    /// The leader of `term`, if known.
    pub leader: Option<NodeId>,
}

/// The evidence that a member's log has lost entries which it had acknowledged.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostEntries {
    /// The leader that has got the acknowledgement.
    pub leader: NodeId,
    /// The index at which the log ends now.
    pub last: Index,
    pub acknowledged: Index,
}
