//! Runs the [`FinalCheck`]s of a scenario, once its cluster has settled after the faults.

use super::{
    archive, availability, damaged_leader, divergence, early_end::relays_end, endpoint, failover, liveness,
    quiet, routine_requests, services, slow_disks,
};
use crate::{
    clients::queues,
    cluster::world::World,
    drivers::host::Host,
    plan::{Extra, FinalCheck, Plan, Scenario},
};

/// The scenario options that select a run's last check, in the order of their precedence.
const SELECTED_BY: [(Extra, FinalCheck); 4] = [
    (Extra::Divergence, FinalCheck::Divergence),
    (Extra::RoutineRequests, FinalCheck::RoutineRequests),
    (Extra::DamagedLeader, FinalCheck::DamagedLeader),
    (Extra::SlowDisks, FinalCheck::SlowDisks),
];

/// The final checks of one run.
pub(super) struct FinalChecks<'a, H: Host> {
    world: &'a World<H>,
    plan: &'a Plan,
    checks: Vec<FinalCheck>,
}

impl<'a, H: Host> FinalChecks<'a, H> {
    /// Selects the checks that `scenario` lists or names in an option, unless they need what the run lacks. `can_elect`
    /// is false if a member that is lost for good may disturb elections.
    pub(super) fn new(world: &'a World<H>, scenario: &'a Scenario, can_elect: bool) -> Self {
        let mut checks = scenario.checks.clone();
        if let Some((_, selected)) = SELECTED_BY.iter().find(|(option, _)| world.has(*option)) {
            checks.retain(|check| !check.must_be_last());
            checks.push(*selected);
        }
        let has_last_check = checks.iter().any(|check| check.must_be_last());
        if world.has(Extra::WholeApi) && !world.has(Extra::EarlyEnd) && !has_last_check {
            checks.push(FinalCheck::QuietApi);
        }
        checks.retain(|check| can_elect || !needs_elections(*check));
        if scenario.plan.changes_members() {
            // The plan may have left a learner, and a cluster can have only one.
            checks.retain(|check| *check != FinalCheck::RoutineRequests);
        }
        Self { world, plan: &scenario.plan, checks }
    }

    /// Runs all checks in a run that has settled early.
    pub(super) async fn run_early(mut self) {
        if self.plan.changes_members() {
            // The outcome of a change may still be unknown.
            self.checks.retain(|check| *check == FinalCheck::Services);
        }
        for check in &self.checks {
            if self.world.has(Extra::Relay) && !relays_end(self.world).await {
                return;
            }
            self.run(*check).await;
        }
    }

    /// Runs the checks that disturb no calls.
    pub(super) async fn run_gentle(&self) {
        for check in self.checks.iter().filter(|check| !check.disturbs_calls()) {
            self.run(*check).await;
        }
    }

    /// Runs the checks that disturb calls. A cluster with a continuous backup loses all its disks instead, unless its
    /// members are to diverge.
    pub(super) async fn run_disturbing(&self) {
        if self.world.bucket().is_some() {
            return match self.checks.last() {
                Some(check @ (FinalCheck::Divergence | FinalCheck::Split)) => self.run(*check).await,
                _ => archive::lose_all_disks(self.world, self.plan).await,
            };
        }
        for check in self.checks.iter().filter(|check| check.disturbs_calls()) {
            if self.world.has(Extra::Relay) && !relays_end(self.world).await {
                return;
            }
            self.run(*check).await;
        }
    }

    async fn run(&self, check: FinalCheck) {
        let (world, plan) = (self.world, self.plan);
        if !world.failures().is_empty() {
            return;
        }
        match check {
            FinalCheck::Services => services::examine(world, plan).await,
            FinalCheck::TokenExpiry => liveness::check_token_expiry(world, plan).await,
            FinalCheck::Turns => queues::pass_turns(world, plan.seed, &liveness::live_voters(world)).await,
            FinalCheck::ReadLoad => availability::lead_under_load(world, plan).await,
            FinalCheck::LeaseOutlivesLeader => liveness::lease_outlives_leader(world, plan).await,
            FinalCheck::LockOutlivesToken
            | FinalCheck::PausedLeader
            | FinalCheck::Flood
            | FinalCheck::FrozenReaders
            | FinalCheck::LostWrite
            | FinalCheck::FloodOnSlowDisks
            | FinalCheck::CatchUp
            | FinalCheck::GracefulStop => endpoint::examine(world, plan, check).await,
            FinalCheck::HandOver => availability::stop_the_leader(world, plan).await,
            FinalCheck::Failover => failover::examine(world, plan, failover::Cause::Kill).await,
            FinalCheck::Priority => failover::examine(world, plan, failover::Cause::Priority).await,
            FinalCheck::SlowDisks => slow_disks::examine(world, plan).await,
            FinalCheck::DamagedLeader => damaged_leader::examine(world, plan).await,
            FinalCheck::RoutineRequests => routine_requests::examine(world, plan).await,
            FinalCheck::Divergence => divergence::one_member_diverges(world, plan).await,
            FinalCheck::Split => divergence::no_majority_agrees(world, plan).await,
            FinalCheck::QuietApi => quiet::examine(world, plan).await,
        }
    }
}

/// Whether `check` may need an election, or a transfer of the leadership, to finish in time.
fn needs_elections(check: FinalCheck) -> bool {
    match check {
        FinalCheck::LeaseOutlivesLeader => true,
        FinalCheck::HandOver
        | FinalCheck::RoutineRequests
        | FinalCheck::Divergence
        | FinalCheck::Split
        | FinalCheck::QuietApi => false,
        _ => check.disturbs_calls(),
    }
}
