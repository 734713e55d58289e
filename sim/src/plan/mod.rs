//! Plans: a simulated run as serializable data. A plan has the cluster's settings, the faults and the steps of each
//! client. `swarm` draws it from a seed before the run begins, and `run` executes it.
//!
//! Values that are known only at run time are symbolic, such as "the leader" or "three revisions before the newest one
//! seen". So a plan stays valid when faults or steps are removed from it, which `shrink` relies on.

mod check;
mod fault;
pub mod link;
mod prologue;
mod scenario;
pub mod swarm;
mod task;
mod workload;

use std::time::Duration;

use kontiki::server::settings::Tuning;
use serde::{Deserialize, Serialize};

pub use self::fault::{Fault, Flags, Moment, Who};
use self::link::Link;
/// The old name of [`ScenarioOption`].
pub use self::scenario::ScenarioOption as Extra;
pub use self::scenario::{Scenario, ScenarioOption};
pub(crate) use self::{
    check::{Ending, EndpointCheck, FinalCheck},
    prologue::{Age, Counters, Prologue, PrologueStep},
    task::{Peers, Task},
    workload::clients,
};
use crate::base::units::{Address, Micros};

/// The description of one simulated run: the cluster's settings, the faults, and the steps of each client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The seed of all random choices that are made during the run.
    pub seed: u64,
    /// The cluster's size and settings.
    pub knobs: ClusterSettings,
    /// The faults to inject, sorted by start time.
    pub faults: Vec<Timed<Fault>>,
    /// For each client, the steps that it performs in order.
    pub clients: Vec<Vec<Step>>,
    /// The virtual time at which the fault phase ends and the liveness phase begins.
    pub calm_from: Micros,
}

impl Plan {
    /// Moves all faults and client steps, and the end of the fault phase, by `delay`.
    pub(crate) fn postpone(&mut self, delay: Micros) {
        for fault in &mut self.faults {
            fault.at += delay;
        }
        for first_step in self.clients.iter_mut().filter_map(|steps| steps.first_mut()) {
            first_step.wait += delay;
        }
        self.calm_from += delay;
    }

    /// Whether the plan has a fault that may add or remove a member.
    pub fn changes_members(&self) -> bool {
        // A member whose disk is damaged may be replaced.
        self.faults.iter().any(|fault| {
            matches!(
                fault.what.inner_fault(),
                Fault::Replace { .. }
                    | Fault::Join { .. }
                    | Fault::Leave { .. }
                    | Fault::Rot { .. }
                    | Fault::Misdirect { .. }
                    | Fault::LoseTables { .. }
            )
        })
    }
}

/// The minimum and maximum duration of a synced WAL write on a normal disk.
pub const USUAL_DISK: (Micros, Micros) = (500, 2_000);

/// The old name of [`ClusterSettings`].
#[deprecated = "use `ClusterSettings`"]
pub type Knobs = ClusterSettings;

/// The settings of a simulated cluster: its size, its members' flags, and the speed of its links and disks. The
/// server's internal constants are varied by [`ScenarioOption::Knobs`] instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ClusterSettings {
    /// The number of members at the start of the run.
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
    /// How many responses may be queued in a member for one watch stream. Beyond that, the stream's watches fall behind
    /// and catch up from the backend.
    pub watch_queue_max: usize,
    /// The members' `--max-request-bytes`. As in etcd, this size plus a fixed overhead is also the size at which watch
    /// responses are split into fragments.
    pub request_bytes_max: usize,
    pub lease_ttl_min: i64,
    /// The interval between lease checkpoints, the log entries that record the remaining TTLs of leases, in
    /// milliseconds.
    pub lease_checkpoint_ms: u64,
    /// Whether the run uses authentication: some clients log in as users, and clients change users, roles and
    /// permissions.
    pub auth: bool,
    /// Whether auth tokens carry their user and auth revision, as JWTs do. Otherwise they are simple tokens, which
    /// members have to store.
    pub signed_tokens: bool,
    /// The TTL of an auth token, in seconds. 0 means an hour, which is longer than a run.
    #[serde(default)]
    pub token_ttl: u64,
    /// The number of clients, counted from the first, that authenticate with a certificate naming their user and never
    /// log in.
    #[serde(default)]
    pub certified: u32,
    /// The minimum and maximum duration of a synced WAL write.
    pub sync: (Micros, Micros),
    /// How the network links behave while no fault affects them.
    pub link: Link,
    /// Whether the executor runs ready tasks in random order, instead of first in, first out.
    pub drawn_order: bool,
    /// The largest difference between the rates of two members' clocks, in parts per million.
    pub drift_ppm: u64,
    /// The minimum and maximum duration of a job of the maintenance worker, such as a backend flush or a snapshot.
    pub keeper: (Micros, Micros),
    /// The minimum and maximum delay with which a member applies committed entries, and again with which it notifies
    /// watches of applied entries.
    pub lag: (Micros, Micros),
    /// How long a client waits for a response before it gives up.
    pub patience: Micros,
    /// Whether the simulated operators make only one membership change at a time. If so, a change is skipped while
    /// another is in progress.
    pub one_operator: bool,
    /// How members' threads are preempted: the chance in a million at each preemption point, and the maximum duration
    /// of a preemption.
    #[serde(default)]
    pub stops: (u32, Micros),
    /// The virtual time that reading one backend row takes.
    #[serde(default)]
    pub read: Micros,
    /// The retention period of automatic compaction, in milliseconds. 0 disables automatic compaction.
    #[serde(default)]
    pub retention_ms: u64,
    /// The backend quota in bytes, or 0 for no limit. Simulated operators free space when the backend is full.
    #[serde(default)]
    pub quota_bytes: u64,
    /// Whether each member alternates between two advertised client URLs from one start to the next.
    #[serde(default)]
    pub two_client_urls: bool,
    /// The server's internal limits, which no command-line flag sets.
    #[serde(default)]
    pub tuning: Tuning,
}

impl ClusterSettings {
    /// Returns the minimum election timeout: `election_ticks` times the tick interval.
    pub(crate) const fn election_timeout(&self) -> Micros {
        self.tick_ms * self.election_ticks * 1_000
    }

    /// Returns the time, from the start of the run, by which a cluster without faults has elected its first leader.
    pub(crate) const fn first_leader_by(&self) -> Micros {
        2 * self.election_timeout()
    }

    /// Returns a generous estimate of the time that one write takes in a cluster without faults.
    pub(crate) const fn write_time(&self) -> Micros {
        3 * self.link.delay.1 + self.sync.1
    }

    /// Returns the time within which a member notices that a peer is down, even if their connection stays open.
    pub(crate) const fn absence_noticed_within(&self) -> Micros {
        12_000_000 + 4 * self.election_timeout()
    }

    /// Returns whether leases get checkpoints so often that a run can wait for several.
    pub(crate) const fn has_frequent_lease_checkpoints(&self) -> bool {
        self.lease_checkpoint_ms <= 3_000
    }

    /// Returns the TTL of an auth token: `token_ttl` seconds, or an hour if that is 0.
    pub const fn token_life(&self) -> Duration {
        Duration::from_secs(if self.token_ttl == 0 { 3_600 } else { self.token_ttl })
    }

    /// Returns the flags with which a member starts, unless a [`Fault::Flags`] has given it others.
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

/// An event of a plan, such as a fault, with the time at which it begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timed<T> {
    /// The virtual time at which the event begins, counted from the start of the run.
    pub at: Micros,
    /// The event that is scheduled, such as a fault.
    #[serde(flatten)]
    pub what: T,
}

/// One step of a simulated client: a delay, and then an action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// How long the client waits before it performs the action.
    pub wait: Micros,
    /// The action that the client performs.
    #[serde(flatten)]
    pub action: Action,
}

/// A key range of a planned request. Keys are numbered, and there are few of them, so that clients' requests conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Span {
    /// The single key with this number.
    Key(u8),
    /// The keys from the first number up to, but not including, the second.
    Between(u8, u8),
    /// All keys from the key with this number on.
    From(u8),
    /// The whole keyspace.
    All,
}

/// A revision in a planned request. It may be relative to the newest revision that the client has seen, and is resolved
/// when the request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rev {
    /// Revision 0, which stands for the current revision.
    Now,
    /// This many revisions before the newest revision that the client has seen, but at least revision 1.
    Back(i64),
    /// This many revisions after the newest revision that the client has seen.
    Ahead(i64),
    /// The given absolute revision.
    Exactly(i64),
}

/// The parameters of a planned `Range` request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RangeStep {
    pub span: Span,
    pub rev: Rev,
    pub limit: i64,
    /// The request's `sort_order` and `sort_target`, as the numbers of etcd's protobuf enums.
    pub sort: (i32, i32),
    pub serializable: bool,
    pub keys_only: bool,
    pub count_only: bool,
    /// The request's revision filters, in this order: minimum and maximum mod revision, minimum and maximum create
    /// revision.
    pub bounds: [Option<Rev>; 4],
}

/// The parameters of a planned `Put` request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct PutStep {
    pub key: u8,
    /// The size of the value, in bytes.
    pub size: u32,
    /// The lease to attach the key to, as the number of one of the lease slots that the run's clients share. `None` for
    /// no lease.
    pub lease: Option<u8>,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

/// A comparison in a planned transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct CompareStep {
    pub span: Span,
    /// The comparison's operator, as the number of etcd's `CompareResult`. The field `target` is the number of etcd's
    /// `CompareTarget`.
    pub result: i32,
    pub target: i32,
    pub number: i64,
    pub rev: Rev,
}

/// An operation in a branch of a planned transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum OpStep {
    Range(RangeStep),
    Put(PutStep),
    Delete { span: Span, prev_kv: bool },
    Txn(TxnStep),
}

/// The comparisons and the two branches of a planned `Txn` request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TxnStep {
    pub compares: Vec<CompareStep>,
    pub success: Vec<OpStep>,
    pub failure: Vec<OpStep>,
}

/// The parameters of one planned watch on a watch stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct WatchStep {
    /// How long after the stream's previous watch this watch is requested.
    pub wait: Micros,
    pub span: Span,
    pub rev: Rev,
    pub prev_kv: bool,
    pub progress: bool,
    pub fragment: bool,
    pub filters: Vec<i32>,
    /// The watch id that the client requests. With 0, the member assigns an id.
    pub id: i64,
    /// How long after its creation the client cancels the watch. `None` means never.
    pub cancel: Option<Micros>,
    /// Whether the client creates the watch again, at the compaction revision, if the member cancels it because of a
    /// compaction.
    pub again: bool,
}

/// A planned watch stream: its watches, and how the client reads it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct StreamStep {
    pub watches: Vec<WatchStep>,
    /// How long the client keeps the watches, resuming them whenever the stream breaks. `None` means until the end of
    /// the run.
    pub span_micros: Option<Micros>,
    /// How long the client pauses after each watch response during the fault phase, to simulate a slow reader.
    pub slow: Micros,
    /// The interval between the client's progress requests on the stream. 0 means that it sends none.
    pub ask_progress: Micros,
}

/// A planned use of the Lock or Election service: the client grants a lease, acquires the lock or wins the election,
/// and holds it for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TurnStep {
    pub election: bool,
    pub name: u8,
    pub ttl: i64,
    /// Whether the client keeps its lease alive while it waits for and holds the lock or leadership.
    pub renew: bool,
    pub hold: Micros,
    /// Whether the client, once elected, proclaims a new value. Ignored for a lock.
    pub proclaim: bool,
    /// Whether the client unlocks or resigns at the end.
    pub leave: bool,
    /// Whether the client revokes its lease at the end.
    pub revoke: bool,
}

/// A planned group of lease sessions: the client grants `count` leases, attaches a key to each, renews them for a
/// while, and then revokes them or lets them expire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct SessionsStep {
    pub count: u8,
    pub ttl: i64,
    /// The number of the key that is attached to the first lease. The other leases get the following keys.
    pub key: u8,
    /// Whether the client renews each lease right after it is granted.
    pub renew_first: bool,
    pub renewals: u8,
    /// The interval between renewals, as a percentage of the leases' TTL.
    pub renew_percent: u8,
    /// Whether all leases are renewed on one keep-alive stream, instead of by separate calls.
    #[serde(default)]
    pub together: bool,
    /// Whether the client renews the leases again just as they expire, so that the renewals race with their revocation.
    #[serde(default)]
    pub late: bool,
    pub revoke: bool,
}

/// A planned request to the Auth service. Users and roles are numbered; user 0 and role 0 are `root`.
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
    /// Changes the user's password.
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
    /// Grants a role a permission on the keys in `span`. `access` is 0 for read, 1 for write, and 2 for both.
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

/// The action of one step of a simulated client. Most variants send the etcd request of the same name.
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
    /// Puts `key` inside `depth` nested transactions.
    Nest {
        key: u8,
        depth: u8,
    },
    Compact {
        rev: Rev,
        physical: bool,
        /// Whether the client requests `HashKV` from every member right after the compaction.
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
    /// Renews several leases on one keep-alive stream.
    KeepAlives {
        leases: Vec<u8>,
    },
    TimeToLive {
        lease: u8,
        keys: bool,
    },
    Leases,
    /// Opens a watch stream, which runs in the background while the client takes its next steps.
    Watch(StreamStep),
    /// Acquires a lock with the recipe of etcd's client library, holds it for `hold`, and releases it.
    Lock {
        name: u8,
        ttl: i64,
        hold: Micros,
    },
    /// Acquires a lock or campaigns in an election through the server's Lock or Election service, and holds it for a
    /// while.
    Turn(TurnStep),
    /// Requests the current leader of the election with the number `name`.
    Leader {
        name: u8,
    },
    /// Grants and renews a group of leases in the background, while the client takes its next steps.
    Sessions(SessionsStep),
    HashKv {
        rev: Rev,
    },
    /// Requests `HashKV` at the same revision from every member.
    HashAll {
        rev: Rev,
    },
    Auth(AuthStep),
    /// Makes the client send its later requests as `user`, or without credentials if that is `None`.
    Become {
        user: Option<u8>,
    },
    Defragment,
    Status,
    /// Makes the client send its later requests to the member at address `to`.
    Move {
        to: Address,
    },
}
