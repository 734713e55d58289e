//! The records in a `History` other than calls and watches: members' Raft messages, apply batches, configurations,
//! starts and exits, and the locks that clients held. The Raft, membership, state hash and lock oracles read them.
//!
//! Members are identified by their Raft node ids here. Ids, terms and indices are plain integers, as in the history
//! files.

use std::collections::BTreeSet;

use kontiki::{
    membership,
    raft::{Body, Entry, HardState, LogId, Message, Payload, StateHash},
    types::{NodeId, Term},
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Micros;

/// Whether a `Held` record is about a lock or an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HeldKind {
    /// The client held a lock.
    Lock,
    /// The client was the leader of an election.
    Election,
}

/// A period in which a client believed that it held a lock or led an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Whether the client held a lock or led an election.
    pub kind: HeldKind,
    /// The name of the lock or election, which is the prefix of its waiters' keys.
    pub name: String,
    /// The holder's key in the queue of the lock or election.
    pub key: String,
    /// The create revision of the holder's key.
    pub created: i64,
    /// The id of the lease that the holder's key is attached to.
    pub lease: i64,
    /// The number of the client that held the lock or led the election.
    pub client: u32,
    /// When the client received the response that made it the holder.
    pub from: Micros,
    /// When the holder began to unlock or resign, or saw its session expire. `None` if it was still the holder when the
    /// recording ended.
    pub until: Option<Micros>,
}

/// The record of a batch of entries, or a snapshot, that a member applied to its backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// When the batch was applied.
    pub at: Micros,
    /// The Raft node id of the member that applied the batch.
    pub node: u64,
    /// Which process of the member applied the batch, counting its starts from 0.
    pub incarnation: u32,
    /// The backend's applied index after the batch.
    pub index: u64,
    /// The Raft term of the entry at the applied index.
    pub term: u64,
    /// The member's state hash after the batch, if it was recorded.
    pub hash: Option<u64>,
    /// The store's revision after the batch, if it was recorded.
    pub revision: Option<i64>,
    /// Whether the batch is an installed snapshot, which replaced the whole backend.
    pub snapshot: bool,
}

/// The term and index that identify a Raft log entry, such as the last entry of a log or snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogFact {
    /// The Raft term of the entry. It is the first field, so the ordering compares it before the index.
    pub term: u64,
    /// The log index of the entry.
    pub index: u64,
}

impl From<LogId> for LogFact {
    fn from(id: LogId) -> Self {
        Self { term: id.term.0, index: id.index.0 }
    }
}

/// A summary of a log entry in a recorded append message. The entry's index follows from its position in the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryFact {
    /// The Raft term of the entry.
    pub term: u64,
    /// A hash of the entry's payload; 0 for an empty entry.
    pub hash: u64,
    /// Whether the entry is a membership change.
    #[serde(default)]
    pub change: bool,
}

impl From<&Entry> for EntryFact {
    fn from(entry: &Entry) -> Self {
        let hash = match &entry.payload {
            Payload::Empty => 0,
            Payload::Command(bytes) => xxh3_64(bytes),
            Payload::Change(change) => xxh3_64(format!("{change:?}").as_bytes()),
        };
        Self { term: entry.term.0, hash, change: matches!(entry.payload, Payload::Change(_)) }
    }
}

/// A member's state hash (a running checksum over the effects of all entries) at an applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHashFact {
    /// The applied index at which the state hash was taken.
    pub index: u64,
    /// The state hash after applying the entries up to `index`.
    pub hash: u64,
}

impl From<StateHash> for StateHashFact {
    fn from(state_hash: StateHash) -> Self {
        Self { index: state_hash.index.0, hash: state_hash.hash }
    }
}

/// The record of a Raft message as it was sent. It may never have arrived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageFact {
    /// When the message was sent.
    pub at: Micros,
    /// The Raft node id of the sender.
    pub from: u64,
    /// The Raft node id of the receiver.
    pub to: u64,
    /// The sender's Raft term. For a pre-vote, the term in which the candidate would campaign.
    pub term: u64,
    /// The type and contents of the message.
    pub fact: Fact,
}

/// The contents of a Raft message, reduced to what the oracles need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum Fact {
    /// The leader's request to append `entries` after the entry `prev`, with its commit index.
    Append { prev: LogFact, entries: Vec<EntryFact>, commit: u64 },
    /// A follower's acknowledgement that its log durably matches the leader's up to the index `matched`.
    AppendAccepted { matched: u64 },
    /// A follower's rejection of an append, because its log has no matching entry at the index `prev`.
    AppendRejected { prev: u64, hint: LogFact },
    /// A request for a vote, or for a pre-vote if `pre` is set. `last` is the candidate's last entry, and `transfer`
    /// marks a leadership transfer.
    Vote { pre: bool, last: LogFact, transfer: bool },
    /// The response to a vote request, or to a pre-vote request if `pre` is set.
    VoteReply { pre: bool, granted: bool },
    /// A snapshot that covers the log up to the entry `last`.
    Snapshot {
        last: LogFact,
        /// The Raft configuration in the snapshot's metadata; `None` if it was not recorded.
        #[serde(default)]
        config: Option<Configuration>,
    },
    /// The leader's heartbeat, with a commit index and possibly the leader's state hash.
    Heartbeat { commit: u64, state_hash: Option<StateHashFact> },
    /// A follower's response to a heartbeat, possibly with the follower's state hash.
    HeartbeatReply { state_hash: Option<StateHashFact> },
    /// The leader's response to a read index request, with the index that the follower's reads must wait for.
    ReadIndexReply { index: u64 },
}

impl MessageFact {
    /// Summarizes the Raft `message` that was sent at time `at`. Returns `None` for the types that assert nothing to
    /// check: proposals, transfer requests, timeout-now and read index requests.
    pub fn of(at: Micros, message: &Message) -> Option<Self> {
        let fact = match &message.body {
            Body::Append { prev, entries, commit } => Fact::Append {
                prev: (*prev).into(),
                entries: entries.iter().map(EntryFact::from).collect(),
                commit: commit.0,
            },
            Body::AppendAccepted { matched } => Fact::AppendAccepted { matched: matched.0 },
            Body::AppendRejected { prev, hint } => {
                Fact::AppendRejected { prev: prev.0, hint: (*hint).into() }
            }
            Body::Vote { pre, last, transfer } => {
                Fact::Vote { pre: *pre, last: (*last).into(), transfer: *transfer }
            }
            Body::VoteReply { pre, granted } => Fact::VoteReply { pre: *pre, granted: *granted },
            Body::Snapshot(snapshot) => Fact::Snapshot {
                last: snapshot.meta.last.into(),
                config: Some((&snapshot.meta.config).into()),
            },
            Body::Heartbeat { commit, state, .. } => {
                Fact::Heartbeat { commit: commit.0, state_hash: state.map(StateHashFact::from) }
            }
            Body::HeartbeatReply { state, .. } => {
                Fact::HeartbeatReply { state_hash: state.map(StateHashFact::from) }
            }
            Body::ReadIndexReply { index, .. } => Fact::ReadIndexReply { index: index.0 },
            Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. } => return None,
        };
        let Term(term) = message.term;
        Some(Self { at, from: message.from.0, to: message.to.0, term, fact })
    }
}

/// A Raft configuration: the node ids of the voters and learners. Its JSON form is the part of etcd's that the oracles
/// need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Configuration {
    /// The node ids of the voters. In a joint configuration, those of the incoming half.
    pub voters: Vec<u64>,
    /// The node ids of the voters in the outgoing half of a joint configuration; empty otherwise.
    #[serde(rename = "voters_outgoing")]
    pub outgoing: Vec<u64>,
    /// The node ids of the learners.
    pub learners: Vec<u64>,
}

impl From<&membership::Configuration> for Configuration {
    fn from(config: &membership::Configuration) -> Self {
        Self {
            voters: ids(config.incoming()),
            outgoing: ids(config.outgoing()),
            learners: ids(config.learners()),
        }
    }
}

fn ids(members: &BTreeSet<NodeId>) -> Vec<u64> {
    members.iter().map(|id| id.0).collect()
}

/// The record of a member adopting a Raft configuration. As in etcd, that happens when the member applies the
/// configuration's entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigFact {
    /// When the member adopted the configuration.
    pub at: Micros,
    /// The Raft node id of the member that adopted the configuration.
    pub node: u64,
    /// The log index of the configuration's entry; 0 for the initial configuration.
    pub index: u64,
    /// The voters and learners of the adopted configuration.
    pub config: Configuration,
}

/// A run of consecutive log entries with the same term, from the index `first` up to the start of the next run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermRun {
    /// The index of the first entry in the run.
    pub first: u64,
    /// The Raft term of all entries in the run.
    pub term: u64,
}

/// The record of a member's process starting, with the state that it recovered from its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boot {
    /// When the member started.
    pub at: Micros,
    /// The Raft node id of the member that started.
    pub node: u64,
    /// How many times the member had started before; 0 for its first start.
    pub incarnation: u32,
    /// Whether the member is known to start without data that it had made durable, because its disk is new or wiped, or
    /// a corrupt part was cut out. Its earlier votes and acknowledgements then don't bind it, and it is a different
    /// member or can't vote.
    pub forgets: bool,
    /// The Raft term in the recovered hard state.
    pub term: u64,
    /// The node id that the member had voted for, according to the recovered hard state; 0 for no vote.
    pub vote: u64,
    /// The commit index in the recovered hard state.
    pub commit: u64,
    /// The base of the recovered log: the term and index just before its first entry.
    pub base: LogFact,
    /// The last entry of the recovered log; equal to `base` if the log is empty.
    pub last: LogFact,
    /// The terms of the recovered entries after `base`, as runs of equal terms.
    pub log: Vec<TermRun>,
    /// The applied index of the recovered backend.
    pub applied: u64,
}

impl Boot {
    /// Creates the record of a start with an empty log and hard state. The caller fills in what was recovered.
    pub fn new(at: Micros, node: u64, incarnation: u32) -> Self {
        Self {
            at,
            node,
            incarnation,
            forgets: false,
            term: 0,
            vote: 0,
            commit: 0,
            base: LogFact::default(),
            last: LogFact::default(),
            log: Vec::new(),
            applied: 0,
        }
    }

    /// Fills in the hard state, log base and entries that the member recovered from its WAL.
    pub fn recovered(mut self, hard: &HardState, base: LogId, entries: &[Entry]) -> Self {
        self.term = hard.term.0;
        self.vote = hard.vote.map_or(0, |vote| vote.0);
        self.commit = hard.commit.0;
        self.base = base.into();
        self.last = self.base;
        for entry in entries {
            if self.log.last().is_none_or(|run| run.term != entry.term.0) {
                self.log.push(TermRun { first: entry.index.0, term: entry.term.0 });
            }
            self.last = LogFact { term: entry.term.0, index: entry.index.0 };
        }
        self
    }

    /// Returns true if this start follows a self-repair: the member has lost its log, starts from a snapshot alone, and
    /// has used up its vote on itself.
    pub fn is_repaired(&self) -> bool {
        self.forgets && self.vote == self.node && self.base == self.last && self.base.index > 0
    }

    /// Returns the term of the recovered log's entry at `index`. `None` if `index` is before the log's base or after
    /// its last entry.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last.index {
            return None;
        }
        self.log.iter().rev().find(|run| run.first <= index).map(|run| run.term)
    }
}

/// The record of a member beginning to serve clients: from this time on, calls to the address `member` reach the Raft
/// node `node`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Up {
    /// When the member began to serve.
    pub at: Micros,
    /// The number of the address, as used in `Op::member` and `WatchLog::member`.
    pub member: u32,
    /// The Raft node id of the member that serves at the address.
    pub node: u64,
}

/// The record of a member's process exiting, whether intentionally or by a crash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    /// When the process exited.
    pub at: Micros,
    /// The Raft node id of the member whose process exited.
    pub node: u64,
    /// Which process of the member exited, counting its starts from 0.
    pub incarnation: u32,
}
