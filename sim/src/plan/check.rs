//! The checks with which a scenario ends. Each demands a time limit or an exact response that only a cluster without
//! other faults can keep to, so it can't be a [`Task`](super::Task) of the fault phase.

use serde::{Deserialize, Serialize};

/// A check of a healthy cluster. A scenario's checks run in the order in which it lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FinalCheck {
    /// Each kind of request gets a response.
    Services,
    /// A token lasts while it is used, and expires when it is not.
    TokenExpiry,
    /// A lock passes to its waiter, and a waiter that gives up leaves the queue.
    Turns,
    /// Long reads cost the leader no election, and starve no other request.
    ReadLoad,
    /// A new leader knows how much of a lease's TTL is left.
    LeaseOutlivesLeader,
    /// A `Lock` call may wait for longer than its token lasts.
    LockOutlivesToken,
    /// A lease survives a pause of all members.
    PausedLeader,
    /// A small write passes a flood of expensive ones.
    Flood,
    /// A client that stops reading delays no other.
    FrozenReaders,
    /// A write that is lost on a cut link blocks no other.
    LostWrite,
    /// A flood that waits for slow disks is not refused.
    FloodOnSlowDisks,
    /// A follower on a slow link catches up, although it relays reads.
    CatchUp,
    /// A member that is stopped finishes sending its responses.
    GracefulStop,
    /// A leader that is stopped transfers its leadership.
    HandOver,
    /// No request fails when the leader is killed.
    Failover,
    /// No request fails when a follower gets a higher leader priority.
    Priority,
    /// Disks that stay slow only add latency.
    SlowDisks,
    /// Lagging followers catch up, although the leader's backend is damaged.
    DamagedLeader,
    /// Each request to replace the leader with a new member succeeds at the first attempt.
    RoutineRequests,
    /// The member whose state differs from the majority's is repaired, or named by an alarm.
    Divergence,
    /// Members whose states differ without a majority raise alarms, and withdraw them.
    Split,
    /// Hashes, backups, election observers, alarms and a member without a leader give the predicted responses.
    QuietApi,
}

impl FinalCheck {
    /// Whether the check may delay or fail calls, so that the liveness oracles must have finished before it begins.
    pub(crate) fn disturbs_calls(self) -> bool {
        !matches!(
            self,
            Self::Services | Self::TokenExpiry | Self::Turns | Self::ReadLoad | Self::LeaseOutlivesLeader
        )
    }

    /// Whether the check leaves the cluster unhealthy, so that no other check can follow it.
    pub(crate) fn must_be_last(self) -> bool {
        let cluster_recovers = matches!(
            self,
            Self::LockOutlivesToken
                | Self::PausedLeader
                | Self::Flood
                | Self::FrozenReaders
                | Self::LostWrite
        );
        self.disturbs_calls() && !cluster_recovers
    }
}
