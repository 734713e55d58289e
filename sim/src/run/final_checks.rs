//! Runs the [`FinalCheck`]s of a scenario, once its cluster has settled after the faults.

use super::{
    availability, damaged_leader, divergence, endpoint, failover, liveness,
    preconditions::{wait_for_relays_to_end, wait_for_voters_to_catch_up},
    quiet, routine_requests, services, slow_disks,
};
use crate::{
    clients::queues,
    cluster::simulated::SimCluster,
    drivers::host::Host,
    plan::{FinalCheck, Plan, ScenarioOption},
};

/// Runs `checks` in order, for as long as the run is clean and its members are healthy.
pub(super) async fn run<H: Host>(cluster: &SimCluster<H>, plan: &Plan, checks: &[FinalCheck]) {
    for check in checks {
        if !cluster.failures().is_empty() {
            return;
        }
        if cluster.has(ScenarioOption::Relay) && !wait_for_relays_to_end(cluster).await {
            return;
        }
        if !wait_for_voters_to_catch_up(cluster).await {
            return;
        }
        run_one(cluster, plan, *check).await;
    }
}

async fn run_one<H: Host>(cluster: &SimCluster<H>, plan: &Plan, check: FinalCheck) {
    match check {
        FinalCheck::Services => services::examine(cluster, plan).await,
        FinalCheck::Turns => queues::examine(cluster, plan.seed, &liveness::live_voters(cluster)).await,
        FinalCheck::ReadLoad => availability::check_leads_under_load(cluster, plan).await,
        FinalCheck::HandOver => availability::stop_the_leader(cluster, plan).await,
        FinalCheck::Failover => failover::examine(cluster, plan, failover::Cause::Kill).await,
        FinalCheck::Priority => failover::examine(cluster, plan, failover::Cause::Priority).await,
        FinalCheck::SlowDisks => slow_disks::examine(cluster, plan).await,
        FinalCheck::DamagedLeader => damaged_leader::examine(cluster, plan).await,
        FinalCheck::RoutineRequests => routine_requests::examine(cluster, plan).await,
        FinalCheck::Divergence => divergence::check_one_member_diverges(cluster, plan).await,
        FinalCheck::Split => divergence::check_no_majority_agrees(cluster, plan).await,
        FinalCheck::QuietApi => quiet::examine(cluster, plan).await,
        FinalCheck::Endpoint(check) => endpoint::examine(cluster, plan, check).await,
    }
}
