//! Runs the [`FinalCheck`]s of a scenario, once its cluster has settled after the faults.

use super::{
    availability, damaged_leader, divergence, endpoint, failover, liveness,
    preconditions::{relays_end, voters_catch_up},
    quiet, routine_requests, services, slow_disks,
};
use crate::{
    clients::queues,
    cluster::world::World,
    drivers::host::Host,
    plan::{FinalCheck, Plan, ScenarioOption},
};

/// Runs `checks` in order, for as long as the run is clean and its members are healthy.
pub(super) async fn run<H: Host>(world: &World<H>, plan: &Plan, checks: &[FinalCheck]) {
    for check in checks {
        if !world.failures().is_empty() {
            return;
        }
        if world.has(ScenarioOption::Relay) && !relays_end(world).await {
            return;
        }
        if !voters_catch_up(world).await {
            return;
        }
        run_one(world, plan, *check).await;
    }
}

async fn run_one<H: Host>(world: &World<H>, plan: &Plan, check: FinalCheck) {
    match check {
        FinalCheck::Services => services::examine(world, plan).await,
        FinalCheck::Turns => queues::examine(world, plan.seed, &liveness::live_voters(world)).await,
        FinalCheck::ReadLoad => availability::lead_under_load(world, plan).await,
        FinalCheck::HandOver => availability::stop_the_leader(world, plan).await,
        FinalCheck::Failover => failover::examine(world, plan, failover::Cause::Kill).await,
        FinalCheck::Priority => failover::examine(world, plan, failover::Cause::Priority).await,
        FinalCheck::SlowDisks => slow_disks::examine(world, plan).await,
        FinalCheck::DamagedLeader => damaged_leader::examine(world, plan).await,
        FinalCheck::RoutineRequests => routine_requests::examine(world, plan).await,
        FinalCheck::Divergence => divergence::one_member_diverges(world, plan).await,
        FinalCheck::Split => divergence::no_majority_agrees(world, plan).await,
        FinalCheck::QuietApi => quiet::examine(world, plan).await,
        FinalCheck::Endpoint(check) => endpoint::examine(world, plan, check).await,
    }
}
