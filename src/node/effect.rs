//! What a node wants done.

use std::collections::BTreeMap;

use crate::{
    error::Refusal,
    raft::{Entry, HardState, Message, PeerStatuses, PersistId, RoleKind, Snapshot, StepError},
    state::Reply,
    types::{Index, LeaseId, NodeId, Revision, Term},
};

/// What a node wants done, in the order given.
#[derive(Debug)]
pub enum Effect<W> {
    /// Append to the log; answered by [`super::Event::Persisted`] once it is durable.
    Persist(Persist),
    /// Apply committed entries; answered by [`super::Event::Applied`].
    Apply(Vec<Entry>),
    /// Replace all state by the snapshot, whose body came with it; answered by [`super::Event::Applied`].
    Install(Snapshot),
    /// A snapshot was not wanted: its body can go.
    Discard(Index),
    /// Send messages; any may be lost.
    Send(Vec<Message>),
    /// Send a snapshot with its body; answered by [`super::Event::SnapshotSent`].
    SendSnapshot(Message),
    /// The snapshot that was made for a peer is not sent: its body can go.
    Unsent(NodeId),
    /// Make a snapshot of the applied state for a peer; answered by [`super::Event::SnapshotBuilt`].
    BuildSnapshot(NodeId),
    /// Flush the backend, write a snapshot file, let the log before it go; answered by a report's `flushed`.
    Checkpoint,
    /// Propose the revocation of leases that have run out in this term.
    RevokeLeases(Term, Vec<LeaseId>),
    /// Propose, in this term, how many seconds leases have left; 0 stands for all that were granted. A follower of
    /// etcd asks for this, too, only with 0.
    CheckpointLeases(Term, Vec<(LeaseId, i64)>),
    /// Answer a client.
    Answer(W, Result<Answer, Refusal>),
    /// Who leads has changed.
    Lead(Lead),
    /// As this term's leader has found, the member's state is not the quorum's: propose etcd's CORRUPT alarm for
    /// it, unless it is raised. Comes again while that is so.
    Corrupt(Term, NodeId),
    /// The leader sent an entry that this member's log could not hold, or that it could not read again: it did not take
    /// it. Comes again while the leader sends it.
    Unfit(NodeId, Index),
    /// Stop: another member's committed log is not this one's.
    Diverged(StepError),
}

/// A write to the log.
#[derive(Debug, Default)]
pub struct Persist {
    /// What its completion is called. None for one that nobody waits for: a commit index alone need not be durable.
    pub id: Option<PersistId>,
    /// A snapshot to name first, from a peer.
    pub snapshot: Option<Snapshot>,
    /// Entries to append, replacing those from the first one's index on.
    pub entries: Vec<Entry>,
    /// The hard state after them.
    pub hard: Option<HardState>,
}

/// What a client gets.
#[derive(Debug)]
pub enum Answer {
    /// A command's reply, and the store's revision when it had been applied.
    Applied(Reply, Revision),
    /// What is applied here is fresh.
    Fresh,
    /// A lease's seconds left; None if there is no such lease.
    Lease(Option<i64>),
    /// The seconds of each lease renewed; None for one that is not there. 0 for one that is over and still there: it is to
    /// be asked for again, as only its revocation in the log ends it.
    Leases(Vec<Option<i64>>),
    /// All leases, those that end first first.
    LeaseOrder(Vec<LeaseId>),
    /// The last index known to be in each member's log.
    Progress(BTreeMap<NodeId, Index>),
    /// What raft knows.
    Status(Box<Status>),
    /// Leadership has moved.
    Transferred,
}

/// What raft knows, for operators.
#[derive(Clone, Debug)]
pub struct Status {
    /// What this member is.
    pub role: RoleKind,
    /// Its term.
    pub term: Term,
    /// Who leads in it, if known.
    pub leader: Option<NodeId>,
    /// Its commit index.
    pub commit: Index,
    /// Its applied index.
    pub applied: Index,
    /// Whom it voted for in its term.
    pub vote: Option<NodeId>,
    /// To whom it is handing the leadership over.
    pub transferee: Option<NodeId>,
    /// Where it stands with each member, itself included; empty unless it leads.
    pub peers: PeerStatuses,
}

/// This member's view of the current leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lead {
    /// The term.
    pub term: Term,
    /// Its leader, if known.
    pub leader: Option<NodeId>,
}
