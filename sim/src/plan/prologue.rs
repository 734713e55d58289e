//! The prologue of a scenario, which builds the state that a cluster has after long service. Without it, a short run
//! spends its steps on getting a cluster with users, old leases and members that have received snapshots.
//!
//! The steps are real requests and faults, so they are in the history and the ledger like all others. Only the
//! cluster's [`Age`] is set directly.

use serde::{Deserialize, Serialize};

use super::{Action, Fault};
use crate::base::units::Micros;

/// What happens before the faults and client steps of a plan. The plan's own times leave room for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Prologue {
    pub age: Age,
    /// The steps, which run one after another once the cluster has a leader.
    pub steps: Vec<PrologueStep>,
}

/// The counters and clocks with which a cluster begins. The default is a new cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Age {
    /// What is added to each member's monotonic clock.
    pub uptime: Micros,
    /// Where the log and the key-value store begin. `None` if the members bootstrap from their flags.
    pub counters: Option<Counters>,
}

/// The position of a cluster's log and store, all of whose earlier entries and revisions are compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counters {
    pub term: u64,
    pub index: u64,
    pub revision: u64,
}

/// One step of a [`Prologue`]. Any step can be removed, and the others stay valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PrologueStep {
    /// The user with this number performs `action`. User 0 is root.
    Request { user: u8, action: Action },
    /// An operator sets or removes the quota of a prefix.
    ChangeQuota,
    /// A fault happens, and meanwhile a client sends `writes` puts, which the affected member misses.
    Fault { fault: Fault, writes: u32 },
    /// A follower acknowledges `writes` puts, and then restarts on a copy of its disk from before them.
    RollBack { writes: u32 },
}

impl Prologue {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
