//! The messages that Raft members exchange, and the entries, hard state and snapshots that they store.
//!
//! These types are independent of any encoding. `wire::raft` converts them to etcd's, which the WAL, snapshots and peer
//! links share.

use bytes::Bytes;

use crate::{
    membership::{Change, ChangeKind, Configuration},
    types::{Index, NodeId, Term},
};

/// The contents of a Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A no-op, such as a new leader's first entry.
    Empty,
    /// An encoded command for the state machine. Raft does not interpret it.
    Command(Bytes),
    /// A change to the sets of voters and learners.
    Change(Change),
}

impl Payload {
    /// Returns the approximate size of the payload in bytes, for Raft's size limits.
    pub fn size(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Command(bytes) => bytes.len(),
            Self::Change(Change::Single { id: _, step: _, context }) => 16 + context.len(),
            Self::Change(Change::Joint { transition: _, steps, context }) => 16 * steps.len() + context.len(),
        }
    }

    #[doc(hidden)]
    pub fn removes(&self, member: NodeId) -> bool {
        matches!(self, Self::Change(Change::Single { step, .. })
            if step.kind == ChangeKind::Remove && step.node == member)
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
    /// The entry's contents: a command, a configuration change, or nothing.
    pub payload: Payload,
}

/// The term and index of a log entry. It is ordered by term and then by index, which is how Raft decides which of two
/// logs is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    /// The term of the entry. It is compared before the index (Raft section 5.4.1).
    pub term: Term,
    /// The index of the entry.
    pub index: Index,
}

/// The Raft state that is stored besides the log. Term and vote must be durable before the member votes or acknowledges
/// entries in that term (Raft figure 2, "persistent state").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current term: the highest that the member has entered.
    pub term: Term,
    /// The candidate that this member voted for in `term`, if any.
    pub vote: Option<NodeId>,
    /// The highest index known to be committed. The stored value may lag, because losing it loses no entries.
    pub commit: Index,
}

/// The metadata of a snapshot: the last entry that it covers, and the configuration at that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The term and index of the last entry that the snapshot covers.
    pub last: LogId,
    /// The configuration as of the snapshot's last entry.
    pub config: Configuration,
}

/// A snapshot as Raft sees it. Its body, the contents of the backend, is stored and transferred separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot's last entry and configuration.
    pub meta: SnapshotMeta,
    /// The cluster's members, as the JSON of etcd's v2 store. Raft does not interpret it.
    pub data: Bytes,
}

/// A Raft message between two members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender's member id.
    pub from: NodeId,
    /// The recipient's member id.
    pub to: NodeId,
    /// The sender's term, or 0 for kinds of message that are sent without one. A pre-vote request, and its grant, carry
    /// the term that the pre-candidate would campaign in.
    pub term: Term,
    /// The kind of the message, with its fields.
    pub body: Body,
}

/// The kind of a Raft message, with the fields specific to that kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Proposals that a follower forwards to the leader. The message has term 0, unless `node` sets a term to restrict
    /// the proposals to that term's leader.
    Propose {
        /// The contents of the proposed entries. The leader assigns their terms and indices.
        payloads: Vec<Payload>,
    },
    /// The leader's request to append entries after `prev` (AppendEntries in the Raft paper).
    Append {
        /// The term and index of the entry just before `entries`, which the follower's log must contain.
        prev: LogId,
        /// The entries to append. Empty for a probe, or to send only a new commit index.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// A follower's acknowledgement that its log durably matches the leader's up to `matched`.
    AppendAccepted {
        /// The highest index up to which the follower's log matches the leader's and is durable.
        matched: Index,
    },
    /// A follower's rejection of an append, because its log does not contain the append's `prev` entry.
    AppendRejected {
        /// The `prev` index of the rejected append, so that the leader can tell which append it was.
        prev: Index,
        /// The follower's last entry that may still match the leader's log. It lets the leader back up by a term at a
        /// time.
        hint: LogId,
    },
    /// A candidate's request for a vote or a pre-vote.
    Vote {
        /// Whether this is a pre-vote request, which changes no term or vote (Raft thesis, section 9.6).
        pre: bool,
        /// The term and index of the candidate's last entry.
        last: LogId,
        /// Whether the campaign is part of a leadership transfer, so that voters respond even if they have recently
        /// heard from the leader.
        transfer: bool,
    },
    /// A response to a request for a vote or a pre-vote.
    VoteReply {
        /// Whether this responds to a pre-vote request.
        pre: bool,
        /// Whether the vote or pre-vote was granted.
        granted: bool,
    },
    /// A snapshot for a follower that needs entries which the leader has compacted. Its body is transferred separately.
    Snapshot(Snapshot),
    /// The leader's heartbeat. It resets the follower's election timer, advances its commit index, and confirms
    /// leadership for reads.
    Heartbeat {
        /// The leader's commit index, capped at the follower's match index.
        commit: Index,
        /// The id of the newest round of reads that waits for confirmation, which the follower echoes. Empty if there
        /// is none.
        context: Bytes,
        /// A recent state hash of the leader, with the applied index that it belongs to.
        state: Option<StateHash>,
    },
    /// A follower's response to a heartbeat.
    HeartbeatReply {
        /// The heartbeat's `context`, echoed so that the leader can confirm that round of reads.
        context: Bytes,
        /// A recent state hash of the follower, with the applied index that it belongs to. The leader compares it with
        /// its own.
        state: Option<StateHash>,
    },
    /// Requests that the leader transfer leadership to `target`. The wire format carries `target` in the sender field.
    TransferLeader {
        /// The voter that is to become the leader.
        target: NodeId,
    },
    /// Tells the transferee of a leadership transfer to campaign immediately, without waiting for its election timeout.
    TimeoutNow,
    /// A follower's request to the leader for a read index. The message has term 0.
    ReadIndex {
        /// The follower's id for the request, which the leader echoes.
        context: Bytes,
    },
    /// The leader's response to a read index request.
    ReadIndexReply {
        /// The read index: the follower must have applied it before it serves the reads.
        index: Index,
        /// The id of the read index request that this responds to.
        context: Bytes,
    },
}

/// The hash of a state machine's state at an applied index. Members must have equal hashes at equal indices, or they
/// have diverged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// The applied index to which the hash belongs.
    pub index: Index,
    /// The rolling hash of all backend write batches up to `index`.
    pub hash: u64,
}

impl StateHash {
    /// A flag bit in the index of a state hash, set once a consistency check has restarted the rolling hash. An earlier
    /// release continues the old hash, and the flag ensures that it never has a hash at the same index to compare with.
    const RESTARTED: u64 = 1 << 61;

    /// Returns this state hash with the `RESTARTED` flag in its index. Peers receive it in this form once a consistency
    /// check has restarted the rolling hash.
    #[doc(hidden)]
    pub const fn marked_restarted(self) -> Self {
        Self { index: Index(self.index.0 | Self::RESTARTED), ..self }
    }

    /// Returns a state hash's index without the `RESTARTED` flag, which is the real log index.
    pub(crate) const fn unmarked(index: Index) -> Index {
        Index(index.0 & !Self::RESTARTED)
    }
}
