//! Runs the [`FinalCheck`]s of a scenario, once its cluster has settled after the faults.

use kontiki::server::api::MemberApi as _;

use super::{
    availability, damaged_leader, divergence, early_end::relays_end, endpoint, failover, liveness, quiet,
    routine_requests, services, slow_disks,
};
use crate::{
    base::units::Micros,
    check::Excuse,
    clients::queues,
    cluster::world::World,
    drivers::host::Host,
    plan::{Extra, FinalCheck, Plan},
};

/// How long a member that is behind gets to catch up before a final check.
const CATCH_UP_WITHIN: Micros = 10_000_000;

const POLL_INTERVAL: Micros = 100_000;

/// Runs `checks` in order, for as long as the run is clean and its members are healthy.
pub(super) async fn run<H: Host>(world: &World<H>, plan: &Plan, checks: &[FinalCheck]) {
    for check in checks {
        if world.has(Extra::Relay) && !relays_end(world).await {
            return;
        }
        if !voters_catch_up(world).await || !world.failures().is_empty() {
            return;
        }
        run_one(world, plan, *check).await;
    }
}

/// Waits until each running voter has applied what any of them has applied now, and returns `false` if that takes too
/// long. A check may leave a member behind, and the next one must not meet it while it installs a snapshot.
async fn voters_catch_up<H: Host>(world: &World<H>) -> bool {
    let until = world.host.now() + CATCH_UP_WITHIN;
    let Some(newest) = applied_indices(world).max() else { return true };
    while applied_indices(world).any(|applied| applied < newest) {
        if Excuse::UnfinishedCheck.applies(world.host.now() >= until) {
            return false;
        }
        world.probe.count("final check: waits for a member that is behind");
        world.host.sleep(POLL_INTERVAL).await;
    }
    true
}

fn applied_indices<H: Host>(world: &World<H>) -> impl Iterator<Item = u64> {
    let handles = liveness::live_voters(world).into_iter().filter_map(|member| world.handle(member));
    handles.map(|handle| handle.status().applied.0)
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
