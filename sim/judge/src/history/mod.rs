//! The recorded history of a run: clients' calls and watches as etcd's own protobuf messages, and what members sent,
//! applied and recovered.
//!
//! A simulated run and a real cluster under `kill -9` record the same [`History`], which is the input of the oracles in
//! [`crate::check`]. Only `ops` and `watches` are required; an oracle skips the checks whose data was not recorded.
//!
//! ```text
//!  client ── Put ──▶ member        Op { start, call }   … Op { end, outcome }
//!  client ◀─ events ─ member       WatchLog { create, responses }
//!  member ── Append ─▶ member      MessageFact, when it is sent
//!  member: backend takes a batch   Applied
//!  member: crash, boot             Crash, Boot with what the disk still had
//! ```
//!
//! Times are [`Micros`] on one monotonic clock: the simulator's true time, or the recorder's clock. Oracles treat two
//! intervals that touch as concurrent. A member's internal state is not recorded, because oracles check only observable
//! behaviour. [`jsonl`] defines the file format.

mod calls;
mod facts;
pub mod jsonl;
mod outcome;
pub mod v2;

use kontiki::wire::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

pub use self::{
    calls::{Call, Reply},
    facts::{
        Applied, Boot, ConfigFact, Configuration, Crash, EntryFact, Fact, Held, HeldKind, LogFact,
        MessageFact, StateHashFact, TermRun, Up,
    },
    outcome::Outcome,
};

pub use crate::deprecated::history::*;

/// A time in microseconds since the start of the recording, or a duration in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Micros(pub u64);

impl Micros {
    /// Converts whole milliseconds to microseconds.
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms * 1_000)
    }

    /// Converts whole seconds to microseconds.
    pub const fn from_secs(s: u64) -> Self {
        Self(s * 1_000_000)
    }

    /// Returns the time that is `span` later than this one, saturating on overflow.
    pub const fn after(self, span: Self) -> Self {
        Self(self.0.saturating_add(span.0))
    }

    /// Returns the duration from `earlier` to this time, or 0 if `earlier` is not earlier.
    pub const fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }
}

impl std::fmt::Display for Micros {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// One recorded client call: its request, its outcome, and when it started and ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Op {
    /// The id of the call, unique in the recorded history.
    pub id: u64,
    /// The number of the client that made the call. One client's calls may overlap.
    pub client: u32,
    /// The member that was called, by the number that the recorder gave its address. This is not its Raft node id.
    pub member: u32,
    /// The user that the client was logged in as; `None` without authentication.
    pub user: Option<String>,
    /// The start time of the call, taken no later than when the request was sent.
    pub start: Micros,
    /// The end time of the call, taken no earlier than when the response arrived. `None` if the call never ended.
    pub end: Option<Micros>,
    /// The request. Each renewal on a keep-alive stream is recorded as its own call, and a `RangeStream` as a `Range`
    /// with its parts joined.
    pub call: Call,
    /// The outcome of the call: a response, a definite rejection, or unknown.
    pub outcome: Outcome,
}

impl Op {
    /// The client number for calls by the cluster's operator.
    pub const OPERATOR: u32 = u32::MAX;

    /// The client number for actions that members take on their own, such as automatic compaction.
    pub const NOBODY: u32 = u32::MAX - 1;

    /// Returns true if this is not a real call, but a record of a transaction that a member may run on behalf of a lock
    /// or election call.
    pub(crate) fn is_note(&self) -> bool {
        matches!(&self.outcome, Outcome::Unknown(text) if text == Outcome::NOTE)
    }

    /// Creates the record of an action that a member took on its own at time `at`, in the form of a call with an
    /// unknown outcome.
    pub fn by_a_member(id: u64, at: Micros, call: impl Into<Call>) -> Self {
        let outcome = Outcome::Unknown(Outcome::NO_RESPONSE.into());
        let call = call.into();
        Self { id, client: Self::NOBODY, member: 0, user: None, start: at, end: Some(at), call, outcome }
    }
}

/// The record of one watch: its create request, and all that happened to it while its stream was open.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchLog {
    /// The id of the watch, unique in the recorded history. This is not etcd's per-stream `watch_id`.
    pub id: u64,
    /// The number of the client that created the watch.
    pub client: u32,
    /// The member that served the watch, by the number that the recorder gave its address.
    pub member: u32,
    /// The user that the client was logged in as when it opened the stream; `None` without authentication.
    pub user: Option<String>,
    /// The id of the gRPC stream that carried the watch. Several watches may share a stream.
    pub stream: u64,
    /// The create request. If the watch resumes one whose stream broke, `start_revision` is the revision that it
    /// resumes at.
    pub create: pb::WatchCreateRequest,
    /// The start time of the watch, taken no later than when the create request was sent.
    pub start: Micros,
    /// The watch's responses in order, each with its arrival time. A response to a progress request (watch id -1) is
    /// recorded for every watch of the stream.
    pub responses: Vec<(Micros, pb::WatchResponse)>,
    /// The times at which the client sent a progress request on the stream while this watch was active.
    pub asked: Vec<Micros>,
    /// When the client sent a cancel request for the watch, if it did.
    pub cancel: Option<Micros>,
    /// When the client saw the watch's stream close. `None` if it was still open when the recording ended.
    pub ended: Option<Micros>,
    /// The id of the earlier watch that this watch resumes, if any.
    pub resumes: Option<u64>,
}

impl WatchLog {
    /// Creates the record of a watch that has just been requested, on its own stream and without a user.
    pub const fn new(
        id: u64,
        client: u32,
        member: u32,
        create: pb::WatchCreateRequest,
        start: Micros,
    ) -> Self {
        Self {
            id,
            client,
            member,
            user: None,
            stream: id,
            create,
            start,
            responses: Vec::new(),
            asked: Vec::new(),
            cancel: None,
            ended: None,
            resumes: None,
        }
    }
}

/// The parameters of a run that the oracles need besides the recorded events, such as server limits and time bounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The store's revision when the recording began: 1 for a fresh store. The store must have had no keys then.
    pub first_revision: i64,
    /// The members' `--max-txn-ops`: the maximum number of operations in a transaction.
    pub txn_ops_max: usize,
    /// The maximum drift between members' clocks, in parts per million of the elapsed time. A lease may expire early by
    /// that share of its TTL.
    pub clock_drift_ppm: u64,
    /// How long after its deadline a lease may expire in the liveness phase.
    pub lease_late_max: Micros,
    /// The interval between lease checkpoints, which record the remaining TTLs in the log. `None` disables the checks
    /// that depend on it.
    pub lease_checkpoint: Option<Micros>,
    /// The minimum lifetime of an auth token, allowing for the member with the fastest clock.
    pub token_life_min: Micros,
    /// The start of the liveness phase, when the faults had stopped for good and a quorum was healthy. `None` if the
    /// run had no such phase.
    pub calm_from: Option<Micros>,
    /// The grace period between the start of the liveness phase (`calm_from`) and the first liveness checks.
    pub settle_max: Micros,
    /// The longest that a call may take in the liveness phase, once the grace period (`settle_max`) is over.
    pub calm_op_max: Micros,
    /// How many entries a member's applied index may lag behind when the recording ends. Only the members in
    /// `calm_nodes` are checked.
    pub lag_max: u64,
    /// The Raft node ids of the members that are expected to run until the end of the recording. All others count as
    /// lost.
    pub calm_nodes: Vec<u64>,
    /// The members that must respond to calls in the liveness phase, by their numbers in `Op::member`. These are the
    /// members in `calm_nodes`; an empty list means all members.
    pub calm_members: Vec<u32>,
    /// The longest that a watch with `progress_notify` may go without a response in the liveness phase. `None` disables
    /// that check.
    pub progress_max: Option<Micros>,
    /// The retention period of automatic compaction: the minimum time for which revisions are kept unless a client
    /// compacts them. `None` disables that check.
    pub retention: Option<Micros>,
    /// When the recording ended.
    pub ended: Micros,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            first_revision: 1,
            txn_ops_max: 128,
            clock_drift_ppm: 0,
            lease_late_max: Micros::from_secs(10),
            lease_checkpoint: None,
            token_life_min: Micros::from_secs(200),
            calm_from: None,
            settle_max: Micros::from_secs(10),
            calm_op_max: Micros::from_secs(5),
            lag_max: 0,
            calm_nodes: Vec::new(),
            calm_members: Vec::new(),
            progress_max: None,
            retention: None,
            ended: Micros(0),
        }
    }
}

/// Everything that was recorded of one run, which is the input of the oracles. Each list may be in any order unless its
/// field says otherwise.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// The run's parameters that the oracles need, such as server limits and time bounds.
    pub settings: Settings,
    /// All client calls, with their outcomes.
    pub ops: Vec<Op>,
    /// All watches. A watch on all keys with `prev_kv`, resumed whenever its stream breaks, shows the linearizability
    /// oracle what calls with an unknown outcome did. Without such a watch the oracle has to search.
    pub watches: Vec<WatchLog>,
    /// The periods in which clients believed that they held a lock or led an election.
    pub held: Vec<Held>,
    /// The batches of entries and the snapshots that members applied to their backends, in time order.
    pub applied: Vec<Applied>,
    /// The Raft messages that members sent, including lost ones, in time order.
    pub messages: Vec<MessageFact>,
    /// The Raft configurations that members adopted, in time order.
    pub configs: Vec<ConfigFact>,
    /// The starts of member processes, in time order. A start counts as later than any message with the same timestamp.
    pub boots: Vec<Boot>,
    /// The records of which Raft node began to serve at which address, in time order.
    pub ups: Vec<Up>,
    /// The exits and crashes of member processes, in time order.
    pub crashes: Vec<Crash>,
}
