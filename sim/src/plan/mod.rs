//! A run as data: the cluster, its knobs, the faults and what the clients do, all drawn from the seed beforehand.
//!
//! What only the run can know (who leads, what revision a client has seen) is named, not drawn: so a plan from which
//! steps were cut still means something, which is what `shrink` lives on.

mod fault;
pub mod link;
mod scenario;
pub mod swarm;
mod workload;

use std::time::Duration;

use kontiki::server::settings::Tuning;
use serde::{Deserialize, Serialize};

pub use self::fault::{Fault, Flags, Moment, Who};
use self::link::Link;
pub use self::scenario::{Extra, Scenario};
pub(crate) use self::workload::clients;
use crate::base::units::{Address, Micros};

/// A whole run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Where all draws during the run come from.
    pub seed: u64,
    /// The cluster and its knobs.
    pub knobs: ClusterSettings,
    /// Faults, by time.
    pub faults: Vec<Timed<Fault>>,
    /// What each client does, one step after the other.
    pub clients: Vec<Vec<Step>>,
    /// When the faults end.
    pub calm_from: Micros,
}

impl Plan {
    /// Whether members come or go.
    pub fn changes_members(&self) -> bool {
        // Whoever's disk is damaged is replaced.
        let changes = |fault: &Fault| {
            matches!(
                fault,
                Fault::Replace { .. }
                    | Fault::Join { .. }
                    | Fault::Leave { .. }
                    | Fault::Rot { .. }
                    | Fault::Misdirect { .. }
                    | Fault::LoseTables { .. }
            )
        };
        self.faults.iter().any(|fault| changes(fault.what.sprung()))
    }
}

/// What a log write takes on a usual disk, from and to.
pub const USUAL_DISK: (Micros, Micros) = (500, 2_000);

/// The old name of [`ClusterSettings`].
#[deprecated = "use `ClusterSettings`"]
pub type Knobs = ClusterSettings;

/// The cluster's size, its members' flags, and the speed of its links and disks. [`Extra::Knobs`] varies constants of the server instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ClusterSettings {
    /// Members at the start.
    pub members: u32,
    pub tick_ms: u64,
    pub election_ticks: u64,
    pub pre_vote: bool,
    pub strict_reconfig_check: bool,
    pub snapshot_entries: u64,
    pub catchup_entries: u64,
    pub segment_bytes: u64,
    pub wals_max: usize,
    pub snapshots_max: usize,
    pub compaction_batch: usize,
    pub compaction_pause_ms: u64,
    pub watch_progress_ms: u64,
    /// How many responses of a stream may wait in a member before its watches fall behind.
    pub watch_queue_max: usize,
    /// The smallest gRPC message that a watch response is split at, less etcd's overhead.
    pub request_bytes_max: usize,
    pub lease_ttl_min: i64,
    /// How often the log is told how long leases still last.
    pub lease_checkpoint_ms: u64,
    /// Whether clients are users, some of them, and change what those may do.
    pub auth: bool,
    /// Whether tokens name their user and revision themselves, so that no member need remember them.
    pub signed_tokens: bool,
    /// How long a token lasts, in seconds; 0 for longer than any run.
    #[serde(default)]
    pub token_ttl: u64,
    /// So many clients, the first ones, show certificates with their users' names and never log in.
    #[serde(default)]
    pub certified: u32,
    /// What a log write takes, from and to.
    pub sync: (Micros, Micros),
    /// How links usually are.
    pub link: Link,
    /// Whether tasks run in a drawn order.
    pub drawn_order: bool,
    /// How far apart the members' clocks run, in parts per million.
    pub drift_ppm: u64,
    /// What a job of the keeper (flushes, snapshots) takes, from and to.
    pub keeper: (Micros, Micros),
    /// How far applying lags behind raft, and telling watches behind that, from and to.
    pub lag: (Micros, Micros),
    /// How long a client waits for an answer.
    pub patience: Micros,
    /// Whether operators wait for each other's changes of the members.
    pub one_operator: bool,
    /// At how many in a million of the places where they may be, members' threads are overtaken, and for how long at most.
    #[serde(default)]
    pub stops: (u32, Micros),
    /// What it takes to read a row of the tables.
    #[serde(default)]
    pub read: Micros,
    /// How much history is kept without anybody asking, in milliseconds; 0 for all.
    #[serde(default)]
    pub retention_ms: u64,
    /// How large the store may grow; 0 for as large as it wants to. Operators make room when it is full.
    #[serde(default)]
    pub quota_bytes: u64,
    /// Whether a member advertises another client URL at every second start.
    #[serde(default)]
    pub two_client_urls: bool,
    /// What no flag of a server sets.
    #[serde(default)]
    pub tuning: Tuning,
}

impl ClusterSettings {
    /// The shortest election timeout.
    pub(crate) const fn election(&self) -> Micros {
        self.tick_ms * self.election_ticks * 1_000
    }

    /// By when a cluster without faults has its first leader.
    pub(crate) const fn first_leader_by(&self) -> Micros {
        2 * self.election()
    }

    /// How long a token lasts.
    pub const fn token_life(&self) -> Duration {
        Duration::from_secs(if self.token_ttl == 0 { 3_600 } else { self.token_ttl })
    }

    /// The flags of a member that has none of its own.
    pub const fn flags(&self) -> Flags {
        Flags {
            snapshot_entries: self.snapshot_entries,
            catchup_entries: self.catchup_entries,
            segment_bytes: self.segment_bytes,
            wals_max: self.wals_max,
            snapshots_max: self.snapshots_max,
            compaction_batch: self.compaction_batch,
            watch_queue_max: self.watch_queue_max,
        }
    }
}

/// Something at a moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timed<T> {
    /// When.
    pub at: Micros,
    /// What.
    #[serde(flatten)]
    pub what: T,
}

/// What a client does next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// How long it waits before.
    pub wait: Micros,
    /// What it does.
    #[serde(flatten)]
    pub action: Action,
}

/// Keys: a small universe, so that clients meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Span {
    /// One key.
    Key(u8),
    /// From the first key to before the second.
    Between(u8, u8),
    /// From a key on.
    From(u8),
    /// Everything.
    All,
}

/// A revision, as a client can name one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rev {
    /// None: 0.
    Now,
    /// So far behind the newest that this client has seen.
    Back(i64),
    /// So far beyond it.
    Ahead(i64),
    /// This one.
    Exactly(i64),
}

/// A range request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RangeStep {
    pub span: Span,
    pub rev: Rev,
    pub limit: i64,
    /// etcd's sort order and target.
    pub sort: (i32, i32),
    pub serializable: bool,
    pub keys_only: bool,
    pub count_only: bool,
    /// Bounds: min and max mod revision, min and max create revision.
    pub bounds: [Option<Rev>; 4],
}

/// A put request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct PutStep {
    pub key: u8,
    /// Bytes of the value.
    pub size: u32,
    /// On one of the run's leases.
    pub lease: Option<u8>,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

/// A comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct CompareStep {
    pub span: Span,
    /// etcd's result and target.
    pub result: i32,
    pub target: i32,
    pub number: i64,
    pub rev: Rev,
}

/// An operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum OpStep {
    Range(RangeStep),
    Put(PutStep),
    Delete { span: Span, prev_kv: bool },
    Txn(TxnStep),
}

/// A transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TxnStep {
    pub compares: Vec<CompareStep>,
    pub success: Vec<OpStep>,
    pub failure: Vec<OpStep>,
}

/// A watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct WatchStep {
    /// How long after the one before it on its stream.
    pub wait: Micros,
    pub span: Span,
    pub rev: Rev,
    pub prev_kv: bool,
    pub progress: bool,
    pub fragment: bool,
    pub filters: Vec<i32>,
    /// The id that it asks for; 0 leaves it to the member.
    pub id: i64,
    /// How long after it was made it is canceled, if it is.
    pub cancel: Option<Micros>,
    /// Whether it begins anew, at what is left, when a compaction has ended it.
    pub again: bool,
}

/// A stream of watches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct StreamStep {
    pub watches: Vec<WatchStep>,
    /// How long it is kept, whatever happens to its member; none for to the end of the run.
    pub span_micros: Option<Micros>,
    /// How long its client takes for each response, until the liveness phase.
    pub slow: Micros,
    /// How often it asks for its progress; 0 for never.
    pub ask_progress: Micros,
}

/// A turn at a lock or an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TurnStep {
    pub election: bool,
    pub name: u8,
    pub ttl: i64,
    /// Whether its lease is renewed as long as it waits and holds.
    pub renew: bool,
    pub hold: Micros,
    /// Whether a leader says something anew.
    pub proclaim: bool,
    /// Whether it gives the turn back.
    pub leave: bool,
    /// Whether it gives the lease back.
    pub revoke: bool,
}

/// Leases that live for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct SessionsStep {
    pub count: u8,
    pub ttl: i64,
    /// The first one's key; those of the others follow.
    pub key: u8,
    /// Whether each is renewed as soon as it is granted.
    pub renew_first: bool,
    pub renewals: u8,
    /// How much of the TTL passes between renewals.
    pub renew_percent: u8,
    /// Whether they are renewed on one stream.
    #[serde(default)]
    pub together: bool,
    /// Whether they are renewed once more when they have just ended, and their revocation may be on its way.
    #[serde(default)]
    pub late: bool,
    pub revoke: bool,
}

/// Something about users and roles. User 0 and role 0 are root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum AuthStep {
    Enable,
    Disable,
    Status,
    UserAdd {
        user: u8,
    },
    UserDelete {
        user: u8,
    },
    /// Another password.
    Password {
        user: u8,
    },
    GrantRole {
        user: u8,
        role: u8,
    },
    RevokeRole {
        user: u8,
        role: u8,
    },
    UserGet {
        user: u8,
    },
    UserList,
    RoleAdd {
        role: u8,
    },
    RoleDelete {
        role: u8,
    },
    /// Grants a role keys: 0 to read, 1 to write, 2 for both.
    Permit {
        role: u8,
        span: Span,
        access: i32,
    },
    Forbid {
        role: u8,
        span: Span,
    },
    RoleGet {
        role: u8,
    },
    RoleList,
}

/// What a client does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum Action {
    Range(RangeStep),
    Put(PutStep),
    Delete {
        span: Span,
        prev_kv: bool,
    },
    Txn(TxnStep),
    /// A put within so many transactions, each within the next.
    Nest {
        key: u8,
        depth: u8,
    },
    Compact {
        rev: Rev,
        physical: bool,
        /// Whether all members are asked for their hash right behind it.
        hash: bool,
    },
    Grant {
        lease: u8,
        ttl: i64,
    },
    Revoke {
        lease: u8,
    },
    KeepAlive {
        lease: u8,
    },
    /// Several renewals on one stream.
    KeepAlives {
        leases: Vec<u8>,
    },
    TimeToLive {
        lease: u8,
        keys: bool,
    },
    Leases,
    /// Goes on beside what follows.
    Watch(StreamStep),
    /// Takes a lock as the client library does, holds it, and gives it back.
    Lock {
        name: u8,
        ttl: i64,
        hold: Micros,
    },
    /// Waits for a lock or an election by the members' own services.
    Turn(TurnStep),
    /// Asks who leads an election.
    Leader {
        name: u8,
    },
    /// Goes on beside what follows.
    Sessions(SessionsStep),
    HashKv {
        rev: Rev,
    },
    /// Asks each member for the hash at one revision.
    HashAll {
        rev: Rev,
    },
    Auth(AuthStep),
    /// Is another user from now on, or nobody.
    Become {
        user: Option<u8>,
    },
    Defragment,
    Status,
    /// Talks to another member from now on.
    Move {
        to: Address,
    },
}
