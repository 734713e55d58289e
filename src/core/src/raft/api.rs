//! The public types of the Raft state machine: its options, its restored state, the inputs that a driver passes to
//! [`Raft`](super::Raft), and the output that the driver must carry out.

use std::collections::BTreeMap;

use thiserror::Error;

use super::{Entry, HardState, Message, Payload, Snapshot, SnapshotMeta, StateHash};
use crate::{
    membership::{Change, ConfigError, Configuration},
    types::{Index, NodeId, Term},
};

/// The settings of a member's Raft state machine. Times are in ticks, and sizes in bytes of payload.
#[derive(Clone, Copy, Debug)]
pub struct RaftOptions {
    /// The id of this member. It must not be 0.
    pub id: NodeId,
    /// The election timeout, in ticks. A follower campaigns after a random time between one and two election timeouts
    /// without a leader.
    pub election_ticks: u64,
    /// The interval between a leader's heartbeats, in ticks. It must be less than `election_ticks`.
    pub heartbeat_ticks: u64,
    /// Seeds the election jitter and the ids of forwarded reads. Each start of a member needs a different seed, or a
    /// late response to a read from before the restart could be mistaken for the response to a new one.
    pub seed: u64,
    /// The maximum size of the entries in one append message, in bytes. A larger entry is sent alone.
    pub append_bytes_max: usize,
    /// The maximum number of unacknowledged appends with entries in flight to one peer.
    pub inflight_max: usize,
    /// The size in bytes of unacknowledged entries in flight to one peer at which the leader stops sending more. The
    /// last append may exceed it.
    pub inflight_bytes_max: usize,
    /// The maximum size of a leader's uncommitted entries, in bytes. Proposals that would exceed it are dropped, unless
    /// all entries are committed.
    pub uncommitted_bytes_max: usize,
    /// The maximum size of the committed entries in one [`Ready`], in bytes. A larger entry is returned alone.
    pub committed_bytes_max: usize,
    /// The maximum number of reads that wait for a read index. Further ones are dropped.
    pub reads_max: usize,
    /// Enables pre-vote: a member checks that it could win an election before it increments its term (Raft thesis,
    /// section 9.6).
    pub pre_vote: bool,
    /// A leader that hears from no quorum for an election timeout steps down, and members that hear from a
    /// leader ignore candidates (thesis sections 6.2 and 4.2.3).
    pub check_quorum: bool,
    /// The number of ticks after which an unacknowledged log write marks the disk as stalled. The member then does not
    /// campaign, and a leader steps down for a voter that writes much faster.
    pub persist_ticks_max: u64,
    /// The number of ticks after which the leader treats a snapshot as lost, if the driver has not reported the result
    /// of sending it.
    pub snapshot_ticks_max: u64,
}

impl RaftOptions {
    /// Returns the default options for member `id`, with etcd's election timeout of ten ticks.
    pub fn new(id: NodeId, seed: u64) -> Self {
        Self {
            id,
            election_ticks: 10,
            heartbeat_ticks: 1,
            seed,
            append_bytes_max: 512 * 1024,
            inflight_max: 512,
            inflight_bytes_max: 64 << 20,
            uncommitted_bytes_max: 256 << 20,
            committed_bytes_max: 16 << 20,
            reads_max: 65_536,
            pre_vote: true,
            check_quorum: true,
            persist_ticks_max: 10,
            snapshot_ticks_max: 6_000,
        }
    }
}

/// The Raft state that a member reads from its disk at startup. All of it is treated as durable.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The last stored hard state: term, vote and commit index.
    pub hard: HardState,
    /// The metadata of the snapshot after which the log starts.
    pub snapshot: SnapshotMeta,
    /// The log entries after the snapshot, without gaps.
    pub entries: Vec<Entry>,
    /// The index of the last entry that the state machine has applied durably. It must lie between the snapshot's index
    /// and the end of the log.
    pub applied: Index,
    /// The configuration as of the `applied` index.
    pub config: Configuration,
}

/// Why Raft can't start from the stored state. Each case is corruption, and is fatal because a member that has lost
/// entries must not vote.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RestoreError {
    /// The log has a gap or a decreasing term at this index.
    #[error("the Raft log has a gap or a wrong term at index {0}")]
    Log(Index),
    /// The log ends before the stored commit index, or before the applied index.
    #[error("the Raft log ends at index {last}, before {what} at index {index}")]
    Short {
        /// The index of the log's last entry.
        last: Index,
        /// Names the state that is ahead of the log: the hard state's commit index, or the state machine.
        what: &'static str,
        /// The commit or applied index that lies beyond the end of the log.
        index: Index,
    },
    /// The state machine's applied index is before the start of the log, so the entries in between are missing.
    #[error("applied index {applied} is before the Raft log's snapshot index {base}")]
    Gap {
        /// The state machine's applied index.
        applied: Index,
        /// The index of the snapshot after which the log starts.
        base: Index,
    },
}

/// Identifies a read index request. The caller chooses it, and must not reuse it until the member restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId(pub u64);

/// Identifies one log write. Ids increase, and acknowledging a write also acknowledges all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersistId(pub u64);

/// An input to the Raft state machine: a tick, a message, a request, or the completion of work that it asked for.
#[derive(Clone, Debug)]
pub enum Input {
    /// A tick of the clock. The driver must deliver ticks even while the disk or the state machine is busy.
    Tick,
    /// A message from a peer. Any resulting error only needs to be logged, except for [`StepError::Diverged`].
    Receive(Message),
    /// Proposes these payloads. Either all of them are appended to the log (or forwarded to the leader), or none is.
    Propose(Vec<Payload>),
    /// Requests a read index for a linearizable read. The id comes back in [`Ready::reads`] with the index to wait for,
    /// or in [`Ready::reads_dropped`].
    Read(ReadId),
    /// The log write with this id, and all earlier ones, are durable.
    Persisted(PersistId),
    /// The state machine has applied all entries up to this index.
    Applied(Index),
    /// The state machine has applied this committed configuration change. It must be reported before [`Input::Applied`]
    /// for its index.
    ///
    /// If the state machine rejected the change, its steps name node 0, which makes it a no-op. The input is ignored if
    /// a snapshot with a newer configuration has been received meanwhile.
    ApplyChange {
        /// The log index of the entry that holds the change.
        index: Index,
        /// The configuration change to apply to Raft's sets of voters and learners.
        change: Change,
    },
    /// Starts an election immediately, if this member may campaign.
    Campaign,
    /// Transfers leadership to this voter.
    Transfer(NodeId),
    /// Messages to this peer are being lost, so a leader stops pipelining appends to it.
    Unreachable(NodeId),
    /// Supplies the snapshot that [`Ready::need_snapshot`] requested. It must be of the applied state, and not older
    /// than the last compaction of the log.
    SnapshotBuilt {
        /// The peer that needs the snapshot.
        to: NodeId,
        /// The snapshot to send to the peer, without its body.
        snapshot: Snapshot,
    },
    /// Reports that a snapshot's body has been sent (`ok`), or could not be built or sent.
    SnapshotSent {
        /// The peer that the snapshot was sent to.
        to: NodeId,
        /// Whether the whole snapshot was sent.
        ok: bool,
    },
    /// Drops the entries up to this index from memory. They must be applied, and covered by a durable snapshot or
    /// backend flush.
    Compact(Index),
    /// Sets the state hash that heartbeats and their responses carry from now on.
    StateHash(StateHash),
}

/// Why Raft ignored an input.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StepError {
    /// The proposal was dropped; it is not in any log.
    #[error("proposal dropped: {0}")]
    ProposalDropped(Dropped),
    /// The read was dropped.
    #[error("read dropped: {0}")]
    ReadDropped(Dropped),
    /// The configuration change was rejected, because another one is pending or the leader has not yet committed an
    /// entry of its term.
    #[error("another configuration change may be pending")]
    ChangePending,
    /// The configuration change is not valid for the current configuration.
    #[error("invalid configuration change: {0}")]
    ChangeIllegal(#[from] ConfigError),
    /// Leadership can't be transferred to this member, because it is not a voter.
    #[error("cannot transfer leadership to {0}")]
    BadTransferee(NodeId),
    /// A message that no correct member sends. It was ignored.
    #[error("malformed message from {from}: {what}")]
    Malformed {
        /// The sender of the message.
        from: NodeId,
        /// A description of what is wrong with the message.
        what: &'static str,
    },
    /// A message conflicts with a committed entry, or with entries that its sender sent earlier in the same term. It
    /// was ignored and is not fatal, because a single such message may be forged.
    #[error("{from} conflicts with the entry at index {index}")]
    Contradicted {
        /// The sender of the message.
        from: NodeId,
        /// The index of the conflicting entry.
        index: Index,
    },
    /// A leader has contradicted a committed entry for a whole election timeout, with no matching append in between.
    /// Either this member's log or the leader's is not the cluster's. The message was ignored, and the member should
    /// stop.
    #[error("{from} conflicts with the committed entry at index {index}")]
    Diverged {
        /// The leader that sent the conflicting message.
        from: NodeId,
        /// The index of the conflicting entry.
        index: Index,
    },
    /// The peer no longer needs this snapshot. It was not sent.
    #[error("snapshot is no longer needed")]
    SnapshotUnwanted,
    /// The driver reported something that is impossible in the current state, such as the completion of a write that
    /// was never issued. The string says what.
    #[error("out of order: {0}")]
    OutOfOrder(&'static str),
}

/// Why a proposal or a read was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Dropped {
    /// No leader is known to accept the request.
    #[error("no leader")]
    NoLeader,
    /// A leadership transfer is in progress.
    #[error("leadership is being transferred")]
    Transferring,
    /// The limit on uncommitted entries or on pending reads has been reached.
    #[error("too many in-flight requests")]
    Overload,
}

/// A member's Raft role, as a plain value without the role's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RoleKind {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// A member's current Raft term, role and known leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The current Raft term.
    pub term: Term,
    /// This member's role.
    pub role: RoleKind,
    /// The leader, if known.
    pub leader: Option<NodeId>,
}

/// The work that Raft needs its driver to do: log writes, messages to send, entries to apply and reads to answer. The
/// parts are independent of each other, unless a field says otherwise.
#[derive(Clone, Debug, Default)]
pub struct Ready {
    /// The hard state to write after `entries`, if it has changed.
    pub hard: Option<HardState>,
    /// A received snapshot, to be written before `entries`. It becomes the new start of the log, and replaces all
    /// earlier entries. Its index is above that of every entry returned in `committed` so far, some of which may not
    /// have been applied yet.
    ///
    /// As soon as its write is acknowledged, `committed` continues with the entries after the snapshot. So the apply
    /// worker must be told to install the snapshot before the write is acknowledged to Raft.
    pub snapshot: Option<Snapshot>,
    /// The entries to append to the log. If the first one's index is in the log already, the log is replaced from that
    /// index on.
    pub entries: Vec<Entry>,
    /// The id to pass back as [`Input::Persisted`] once `snapshot`, `entries` and `hard` of this and all earlier
    /// `Ready`s are durable.
    ///
    /// It is `None` if there is nothing to write, or only a new commit index, which need not be synced. A commit index
    /// that commits a configuration change does get an id.
    pub persist: Option<PersistId>,
    /// The messages to send. They may be sent immediately, without waiting for any log write.
    pub messages: Vec<Message>,
    /// The entries to apply, in order. They are committed and durable locally, so that the state machine is never ahead
    /// of the log. For a configuration change, the commit index that covers it is durable, too.
    pub committed: Vec<Entry>,
    /// The reads that have their read index. Each may be answered once the state machine has applied that index.
    pub reads: Vec<(ReadId, Index)>,
    /// The reads that will get no read index, because the leader changed or was lost.
    pub reads_dropped: Vec<ReadId>,
    /// This member's term, role and leader, if any of them has changed.
    pub standing: Option<Standing>,
    /// The peers that need a snapshot. The driver must respond with [`Input::SnapshotBuilt`], or on failure with
    /// [`Input::SnapshotSent`] and `ok: false`.
    pub need_snapshot: Vec<NodeId>,
}

impl Ready {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        // A snapshot or entries always come with `persist`; a new commit index alone comes only with `hard`.
        self.hard.is_none()
            && self.persist.is_none()
            && self.messages.is_empty()
            && self.committed.is_empty()
            && self.reads.is_empty()
            && self.reads_dropped.is_empty()
            && self.standing.is_none()
            && self.need_snapshot.is_empty()
    }
}

/// The leader's view of the replication progress of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The last index that the peer is known to hold durably.
    pub matched: Index,
    /// The index of the next entry to send to the peer.
    pub next: Index,
    /// Whether the leader is probing the peer, replicating to it, or sending it a snapshot.
    pub state: PeerState,
    /// Whether the leader has heard from the peer since the last quorum check.
    pub recent_active: bool,
    /// The number of unacknowledged appends with entries in flight to the peer.
    pub inflight: usize,
}

/// The mode in which a leader replicates to a peer, as in etcd's progress tracker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// The leader sends one append at a time, until it finds where the peer's log matches its own.
    Probe,
    /// The leader pipelines appends without waiting for their acknowledgements.
    Replicate,
    /// The leader sends no appends, because the peer needs a snapshot first.
    Snapshot,
}

/// The replication progress of each member, including the leader itself.
pub type PeerStatuses = BTreeMap<NodeId, PeerStatus>;
