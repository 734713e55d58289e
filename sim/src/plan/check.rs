//! The checks with which a scenario ends, and the conditions under which each can reach a verdict. Each demands a time
//! limit or an exact response that only a cluster without other faults can keep to, so it can't be a
//! [`Task`](super::Task) of the fault phase.

use serde::{Deserialize, Serialize};

use super::{Scenario, ScenarioOption};

/// A check of a healthy cluster. A scenario's checks run in the order in which it lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FinalCheck {
    /// Each kind of request gets a response.
    Services,
    /// A waiter leaves a lock's queue, at whichever moment it gives up. A call without a lease is granted one.
    Turns,
    /// Long reads cost the leader no election, and starve no other request.
    ReadLoad,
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
    #[serde(untagged)]
    Endpoint(EndpointCheck),
}

/// A final check of one member's client endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EndpointCheck {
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
}

/// The scenario options that select a run's last check, in the order of their precedence.
const SELECTED_BY: [(ScenarioOption, FinalCheck); 4] = [
    (ScenarioOption::Divergence, FinalCheck::Divergence),
    (ScenarioOption::RoutineRequests, FinalCheck::RoutineRequests),
    (ScenarioOption::DamagedLeader, FinalCheck::DamagedLeader),
    (ScenarioOption::SlowDisks, FinalCheck::SlowDisks),
];

/// What a run has learned by the time of its final checks, which its scenario does not say.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ending {
    /// Whether the run skips the rest of the liveness phase.
    pub is_early: bool,
    /// False if a member that is lost for good may disturb elections.
    pub can_elect: bool,
    /// Whether the members write a continuous backup.
    pub has_archive: bool,
}

impl FinalCheck {
    /// Whether the check may delay or fail calls, so that the liveness oracles must have finished before it begins.
    pub(crate) fn disturbs_calls(self) -> bool {
        !matches!(self, Self::Services | Self::Turns | Self::ReadLoad)
    }

    /// Whether the check leaves the cluster unhealthy, so that no other check can follow it.
    pub(crate) fn must_be_last(self) -> bool {
        use EndpointCheck::{Flood, FrozenReaders, LostWrite};
        let cluster_recovers = matches!(self, Self::Endpoint(Flood | FrozenReaders | LostWrite));
        self.disturbs_calls() && !cluster_recovers
    }

    /// Whether the settings and the options of `scenario` are such that the check can reach a verdict.
    pub(crate) fn fits(self, scenario: &Scenario) -> bool {
        use EndpointCheck::{CatchUp, Flood, FloodOnSlowDisks, FrozenReaders, GracefulStop, LostWrite};
        let settings = &scenario.plan.knobs;
        let has_shipped_limits = !scenario.extras.contains(&ScenarioOption::Knobs);
        let has_spare_member = settings.members >= 3;
        let elects_calmly = has_spare_member && settings.pre_vote;
        match self {
            Self::Services
            | Self::Turns
            | Self::ReadLoad
            | Self::SlowDisks
            | Self::RoutineRequests
            | Self::QuietApi
            | Self::Endpoint(GracefulStop) => true,
            Self::Endpoint(Flood | FloodOnSlowDisks) => has_shipped_limits,
            Self::Endpoint(FrozenReaders) => has_shipped_limits && !settings.auth,
            Self::Endpoint(LostWrite | CatchUp) => {
                elects_calmly && scenario.extras.contains(&ScenarioOption::Relay)
            }
            Self::Failover | Self::Priority => elects_calmly,
            Self::HandOver | Self::DamagedLeader | Self::Divergence => has_spare_member,
            Self::Split => matches!(settings.members, 2 | 3),
        }
    }

    /// Whether the check may need an election, or a transfer of the leadership, to finish in time.
    fn needs_elections(self) -> bool {
        matches!(
            self,
            Self::Failover | Self::Priority | Self::SlowDisks | Self::DamagedLeader | Self::Endpoint(_)
        )
    }

    /// Whether the check can run after the faults of `scenario`, in a run with this `ending`.
    fn can_follow(self, scenario: &Scenario, ending: Ending) -> bool {
        if self.needs_elections() && !ending.can_elect {
            return false;
        }
        if ending.has_archive && self.disturbs_calls() && !matches!(self, Self::Divergence | Self::Split) {
            // Such a cluster loses all its disks instead.
            return false;
        }
        if !scenario.plan.changes_members() {
            return true;
        }
        if ending.is_early {
            // The outcome of a change may still be unknown.
            return self == Self::Services;
        }
        // The plan may have left a learner, and a cluster can have only one.
        self != Self::RoutineRequests
    }
}

impl Scenario {
    /// Returns the checks that the scenario lists or selects by an option, and that can run with this `ending`.
    pub(crate) fn final_checks(&self, ending: Ending) -> Vec<FinalCheck> {
        let mut checks = self.checks.clone();
        if let Some(selected) = self.selected_check() {
            checks.retain(|check| !check.must_be_last());
            checks.push(selected);
        }
        checks.retain(|check| check.can_follow(self, ending));
        checks
    }

    /// Returns the last check that an option selects, if any does.
    fn selected_check(&self) -> Option<FinalCheck> {
        if let Some((_, check)) = SELECTED_BY.iter().find(|(option, _)| self.extras.contains(option)) {
            return Some(*check);
        }
        // `WholeApi` is mainly a workload, so its check replaces no other.
        let has_last_check = self.checks.iter().any(|check| check.must_be_last());
        if self.extras.contains(&ScenarioOption::WholeApi)
            && !self.extras.contains(&ScenarioOption::EarlyEnd)
            && !has_last_check
        {
            return Some(FinalCheck::QuietApi);
        }
        None
    }
}
