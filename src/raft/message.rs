//! What raft's members say to each other, and what their log holds.
//!
//! These are raft's own types; `wire::raft` gives them etcd's encoding, which log, snapshots and peer
//! links share.

use bytes::Bytes;

use crate::{
    membership::{Change, ChangeKind, Configuration},
    types::{Index, NodeId, Term},
};

/// What an entry asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Nothing: a new leader's first entry.
    Empty,
    /// A command for the state machine; raft does not look into it.
    Command(Bytes),
    /// A change of the configuration.
    Change(Change),
}

impl Payload {
    /// The bytes that it carries.
    pub fn size(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Command(bytes) => bytes.len(),
            Self::Change(Change::Single { id: _, step: _, context }) => 16 + context.len(),
            Self::Change(Change::Joint { transition: _, steps, context }) => 16 * steps.len() + context.len(),
        }
    }

    pub(crate) fn removes(&self, member: NodeId) -> bool {
        matches!(self, Self::Change(Change::Single { step, .. })
            if step.kind == ChangeKind::Remove && step.node == member)
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that made it.
    pub term: Term,
    /// Its position in the log.
    pub index: Index,
    /// What it asks for.
    pub payload: Payload,
}

/// The last entry of something, for comparisons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    /// Its term, which compares first (Raft section 5.4.1).
    pub term: Term,
    /// Its index.
    pub index: Index,
}

/// What must be durable before a member answers in a term (Raft figure 2, "persistent state").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term seen.
    pub term: Term,
    /// Who got this member's vote in that term.
    pub vote: Option<NodeId>,
    /// The newest index known committed. It may lag: losing it loses nothing.
    pub commit: Index,
}

/// Where a snapshot stands and who was in the cluster there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry that it covers.
    pub last: LogId,
    /// The configuration there.
    pub config: Configuration,
}

/// A snapshot as raft knows it: its body is elsewhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Where it stands.
    pub meta: SnapshotMeta,
    /// Opaque to raft; etcd's JSON of the members.
    pub data: Bytes,
}

/// A message between members, with the sender's term (0 where the kind travels without one).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Who sent it.
    pub from: NodeId,
    /// Who is to have it.
    pub to: NodeId,
    /// The sender's term; a pre-vote's is the one it would campaign in.
    pub term: Term,
    /// What it says.
    pub body: Body,
}

/// What a message says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A follower's clients' proposals, for the leader. Travels with term 0, unless `node` binds it to a term.
    Propose {
        /// Entries without term and index.
        payloads: Vec<Payload>,
    },
    /// Entries behind `prev` (AppendEntries).
    Append {
        /// The entry before the first.
        prev: LogId,
        /// The entries.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The log holds the leader's entries up to `matched`.
    AppendAccepted {
        /// The last index that is the leader's and durable.
        matched: Index,
    },
    /// The log does not hold the append's `prev`.
    AppendRejected {
        /// The append's `prev` index, so that the leader knows which one it was.
        prev: Index,
        /// Where the follower's log may agree with the leader's, by term.
        hint: LogId,
    },
    /// Asks for a vote, or whether one would be given.
    Vote {
        /// Whether it only asks (section 9.6 of the thesis).
        pre: bool,
        /// The candidate's last entry.
        last: LogId,
        /// Whether the leader itself handed over, so that stickiness does not apply.
        transfer: bool,
    },
    /// The answer to it.
    VoteReply {
        /// Whether the question was only asked.
        pre: bool,
        /// Whether the vote was given.
        granted: bool,
    },
    /// A snapshot instead of entries; its body travels beside it.
    Snapshot(Snapshot),
    /// The leader is there.
    Heartbeat {
        /// The commit index, no further than what the follower is known to hold.
        commit: Index,
        /// The read round that it confirms; empty for none.
        context: Bytes,
        /// The sender's newest applied index and the state hash there.
        state: Option<StateHash>,
    },
    /// The follower is there.
    HeartbeatReply {
        /// The heartbeat's read round.
        context: Bytes,
        /// The follower's newest applied index and the state hash there.
        state: Option<StateHash>,
    },
    /// Asks the leader to hand leadership to `target`, which the wire carries as the sender.
    TransferLeader {
        /// Who is to lead.
        target: NodeId,
    },
    /// Campaign now, whatever the timer says.
    TimeoutNow,
    /// A follower's question for a read index. Travels with term 0.
    ReadIndex {
        /// The follower's id of the question.
        context: Bytes,
    },
    /// The answer to it.
    ReadIndexReply {
        /// The index that reads must have been applied to.
        index: Index,
        /// The question's id.
        context: Bytes,
    },
}

/// A state machine's applied index and its state hash there; equal indices must have equal hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// The applied index.
    pub index: Index,
    /// The rolling hash of all write batches up to it.
    pub hash: u64,
}

impl StateHash {
    /// Added to the index of a hash that was started anew. An earlier release goes on with the old hash, and so never has
    /// one to compare with.
    const RESTARTED: u64 = 1 << 61;

    /// A hash that was started anew, as peers get it.
    pub(crate) const fn marked_restarted(self) -> Self {
        Self { index: Index(self.index.0 | Self::RESTARTED), ..self }
    }

    /// The index of a hash, without that mark.
    pub(crate) const fn unmarked(index: Index) -> Index {
        Index(index.0 & !Self::RESTARTED)
    }
}
