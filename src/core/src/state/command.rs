//! The input and output types of the state machine: the commands in committed entries, their replies, and the other
//! results of an apply batch. `wire::command` encodes and decodes the commands.

use crate::lease::LeaseChange;
use crate::{
    auth::{Action, Outcome, Session},
    error::Refusal,
    membership::{Change, Member},
    mvcc::{
        DeleteRequest, DeleteResponse, Event, OpResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, TxnRequest, TxnResponse,
    },
    raft::StateHash,
    types::{Index, LeaseId, NodeId, Revision, Term},
};

/// Why a member raises an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// etcd's `NONE`. In a query it selects all kinds of alarms; activating it has no effect.
    None,
    /// The backend's storage quota is exhausted.
    NoSpace,
    /// The member's data differ from the quorum's.
    Corrupt,
}

impl AlarmKind {
    /// Returns etcd's name for this kind of alarm, such as `NOSPACE`.
    #[doc(hidden)]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "NONE",
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        }
    }

    /// Returns advice for an operator: which requests the alarm blocks, and how to clear it.
    #[doc(hidden)]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::None => "To clear the alarm, run `kontiki ctl alarm disarm`",
            Self::NoSpace => {
                "Puts are refused, also in a new cluster that is made from this data. Raise --quota-backend-bytes on \
                 all members, then run `kontiki ctl alarm disarm`"
            }
            Self::Corrupt => {
                "Writes are refused, also when that member is gone, and in a new cluster that is made from this \
                 data. Make sure that no member has the damaged data, then run `kontiki ctl alarm disarm`"
            }
        }
    }
}

/// An alarm of one kind, raised for one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// The member that the alarm is about.
    pub member: NodeId,
    /// The condition that the alarm reports.
    pub kind: AlarmKind,
}

/// The operation of an alarm request: list, raise or clear.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AlarmAction {
    Get,
    Activate,
    Deactivate,
}

/// A decoded request from a log entry: the command, with its id and the user who sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The proposer's id for the request. The proposer waits for the reply with this id; 0 if nobody waits.
    pub id: u64,
    /// The name of the user who sent the request; empty while authorization is disabled.
    pub user: String,
    /// The authorization revision at which the proposer authenticated the user.
    pub auth_revision: u64,
    /// The operation that the state machine is to apply.
    pub command: Command,
}

/// The operation in a committed log entry, which the state machine applies.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Command {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRequest),
    Txn(TxnRequest),
    Compact {
        revision: Revision,
    },
    LeaseGrant {
        id: LeaseId,
        /// The lease's TTL in seconds. The proposer has already raised it to the minimum TTL if less was requested.
        ttl: i64,
    },
    LeaseRevoke {
        id: LeaseId,
    },
    /// Records the remaining TTL, in seconds, of each listed lease.
    LeaseCheckpoint(Vec<(LeaseId, i64)>),
    Alarm {
        action: AlarmAction,
        alarm: Alarm,
    },
    SetClusterVersion(String),
    SetMemberAttributes {
        id: NodeId,
        name: String,
        client_urls: Vec<String>,
    },
    SetDowngrade {
        enabled: bool,
        version: String,
    },
    /// A request of the Auth service, such as a login or a change to users or roles.
    Auth(Action),
    /// A command without effect on the v3 state: an alarm request with an unknown action or type, or a request of the
    /// v2 API. The state machine decodes v2 requests separately, from the entry's bytes.
    Nothing,
}

impl Command {
    /// Returns the label that etcd's metrics use for this type of command.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Range(_) => "Range",
            Self::Put(_) => "Put",
            Self::Delete(_) => "DeleteRange",
            Self::Txn(_) => "Txn",
            Self::Compact { .. } => "Compaction",
            Self::LeaseGrant { .. } => "LeaseGrant",
            Self::LeaseRevoke { .. } => "LeaseRevoke",
            Self::LeaseCheckpoint(_) => "LeaseCheckpoint",
            Self::Alarm { .. } => "Alarm",
            Self::SetClusterVersion(_) => "ClusterVersionSet",
            Self::SetMemberAttributes { .. } => "ClusterMemberAttrSet",
            Self::SetDowngrade { .. } => "DowngradeInfoSet",
            Self::Auth(action) => action.name(),
            Self::Nothing => "unknown",
        }
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Reply {
    Range(RangeResponse),
    Put(PutResponse),
    Delete(DeleteResponse),
    Txn(TxnResponse),
    Compact,
    LeaseGrant { id: LeaseId, ttl: i64 },
    LeaseRevoke,
    LeaseCheckpoint,
    Alarms(Vec<Alarm>),
    Members(Vec<Member>),
    Auth(Outcome),
    Done,
}

impl Reply {
    /// Converts the reply to a range, put, delete or transaction into an [`OpResponse`]. Returns `None` for any other
    /// reply.
    #[doc(hidden)]
    pub fn into_operation(self) -> Option<OpResponse> {
        match self {
            Self::Range(range) => Some(OpResponse::Range(range)),
            Self::Put(put) => Some(OpResponse::Put(put)),
            Self::Delete(delete) => Some(OpResponse::Delete(delete)),
            Self::Txn(txn) => Some(OpResponse::Txn(txn)),
            Self::Compact
            | Self::LeaseGrant { .. }
            | Self::LeaseRevoke
            | Self::LeaseCheckpoint
            | Self::Alarms(_)
            | Self::Members(_)
            | Self::Auth(_)
            | Self::Done => None,
        }
    }

    #[doc(hidden)]
    pub fn of_operation(response: OpResponse) -> Self {
        match response {
            OpResponse::Range(range) => Self::Range(range),
            OpResponse::Put(put) => Self::Put(put),
            OpResponse::Delete(delete) => Self::Delete(delete),
            OpResponse::Txn(txn) => Self::Txn(txn),
        }
    }

    /// Asserts that an entry's reply to the client agrees with the `events` that watches receive for it. `revision` is
    /// the store's revision after the entry.
    pub(super) fn check(&self, revision: Revision, events: &[Event]) {
        assert!(
            events.iter().all(|event| event.at.main == revision),
            "entry's events span several revisions"
        );
        let deleted = events.iter().filter(|event| event.deleted).count();
        match self {
            Self::Put(put) => {
                assert!(put.revision == revision, "put response has the wrong revision");
                assert!((events.len(), deleted) == (1, 0), "put did not write exactly one key");
            }
            Self::Delete(delete) => {
                assert!(delete.revision == revision, "delete response has the wrong revision");
                assert!(delete.deleted == deleted as i64, "deleted count differs from delete events");
            }
            Self::Txn(txn) => {
                assert!(txn.revision == revision, "txn response has the wrong revision")
            }
            Self::LeaseRevoke => assert!(deleted == events.len(), "lease revocation wrote a key"),
            Self::Range(_)
            | Self::Compact
            | Self::LeaseGrant { .. }
            | Self::LeaseCheckpoint
            | Self::Alarms(_)
            | Self::Members(_)
            | Self::Auth(_)
            | Self::Done => assert!(events.is_empty(), "non-write request produced events"),
        }
    }
}

/// The result of applying one request, with the id that routes it to the waiting proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replied {
    /// The request's id.
    pub id: u64,
    /// The command's [name](Command::name).
    pub command: &'static str,
    /// The store's revision after the request, for the response header. A client that watches from there on misses
    /// nothing.
    pub revision: Revision,
    /// The command's reply, or the error response if it was rejected.
    pub reply: Result<Reply, Refusal>,
}

/// A committed configuration change, which the state machine has applied and Raft must apply next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfChange {
    /// The log index of the entry that contains the change.
    pub index: Index,
    /// The configuration change to apply. If the membership rules rejected it, its steps name node 0 and have no
    /// effect.
    pub change: Change,
}

/// The interval, in log entries, at which members record their state hash for comparison: at every index that is a
/// multiple of this.
pub const STATE_HASH_EVERY: u64 = 64;

/// The results of applying a batch of entries, apart from the backend writes: replies, watch events, and changes that
/// other components must act on.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    /// The index of the last applied entry.
    pub index: Index,
    /// The term of the last applied entry.
    pub term: Term,
    /// The store's revision after the last applied entry.
    pub revision: Revision,
    /// The state hash at the last applied entry. `None` while it is unknown, after Kontiki has taken over another
    /// program's data.
    pub state_hash: Option<StateHash>,
    /// The state hashes at the applied entries whose index is a multiple of [`STATE_HASH_EVERY`], in order. Members
    /// compare these, because their apply batches end at different entries.
    pub state_hashes: Vec<StateHash>,
    /// The replies to the applied requests that have a waiting proposer (a nonzero id), in log order.
    pub replies: Vec<Replied>,
    /// The watch events for the keys that the entries changed, in revision order.
    pub events: Vec<Event>,
    /// The grants, checkpoints and revocations of leases, in log order.
    pub leases: Vec<LeaseChange>,
    /// The revision of the last compaction that these entries scheduled, if any.
    pub compacted: Option<Revision>,
    /// The configuration changes that Raft must apply, in log order.
    pub changes: Vec<ConfChange>,
    /// Whether the member list changed, or a member's attributes, the cluster version or the downgrade state.
    pub members_changed: bool,
    /// Whether an alarm was raised or removed.
    pub alarms_changed: bool,
    /// Whether users or roles may have changed, or authorization may have been enabled or disabled.
    pub auth_changed: bool,
    /// The simple auth tokens that the entries issued or revoked, in log order.
    pub sessions: Vec<Session>,
}

impl Applied {
    /// Asserts the ordering invariants of an apply batch's results: of revisions, for watches and waiting clients; of
    /// configuration changes, for Raft; and of state hashes, for comparing members. `published` is the revision that
    /// readers saw before the batch.
    pub(super) fn check(&self, published: Revision) {
        let Self { events, revision, index, replies, .. } = self;
        assert!(
            *revision >= published,
            "published revision {published} is beyond applied revision {revision}"
        );
        assert!(replies.is_sorted_by_key(|reply| reply.revision), "response revisions are out of order");
        assert!(
            replies.first().is_none_or(|reply| reply.revision >= published),
            "response revision is stale"
        );
        assert!(
            replies.last().is_none_or(|reply| reply.revision <= *revision),
            "response revision is in the future"
        );
        assert!(
            self.changes.is_sorted_by(|a, b| a.index < b.index),
            "configuration changes are out of order"
        );
        assert!(
            self.changes.last().is_none_or(|change| change.index <= *index),
            "configuration change is beyond applied index"
        );
        assert!(
            self.state_hashes.iter().all(|hash| hash.index <= *index),
            "state hash is beyond applied index"
        );
        assert!(self.compacted.is_none_or(|compacted| compacted <= *revision), "compacted a future revision");
        assert!(events.is_sorted_by(|a, b| a.at < b.at), "events are duplicated or out of order");
        // Watches would treat a revision without an event as one that they have missed.
        let first = events.first().map_or(revision.next(), |event| event.at.main);
        assert!(first == published.next(), "published revision is {published}, but events start at {first}");
        let last = events.last().map_or(published, |event| event.at.main);
        assert!(last == *revision, "applied revision is {revision}, but events end at {last}");
    }
}
