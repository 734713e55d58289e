//! Checks for resource leaks at the end of a run (the rule `resources/held`). An idle member must have released all
//! memory, permits and reservations that it took for requests.
//!
//! Background tasks and open watches briefly take resources too. A leaked resource is never free, so the check polls
//! many times, and each resource must be free at least once.

use kontiki::{internals, server::api::MemberApi as _};

use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::simulated::SimCluster,
    drivers::{event_loop::run_in, host::Host},
};

/// How long a member's resources are polled before one that was never free counts as leaked. It is longer than any
/// request or client timeout.
const RELEASED_WITHIN: Micros = 60_000_000;

/// The interval at which a member's resources are polled. It is not a multiple of any of the member's timer periods, so
/// that polls don't keep coinciding with a background task.
const POLL_INTERVAL: Micros = 371_000;

/// Tells stalled clients to close their streams, and checks each running member for leaked resources. A member without
/// a leader is skipped, because it would keep retrying its own proposals.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>) {
    cluster.let_clients_leave();
    for member in cluster.living() {
        let Some(leaked) = wait_for_release(cluster, member).await else {
            Exemption::NotAtRest.count();
            continue;
        };
        judge::judged!("resources/held");
        cluster.probe.count("resources judged");
        for (name, amount) in leaked {
            cluster.fail(format!("resources/held: member {member} is at rest, and keeps {amount} {name}"));
        }
    }
}

/// Polls `member` for up to `RELEASED_WITHIN`, and returns the names and amounts of the resources that it held at every
/// poll. Returns `None` if a poll fails.
async fn wait_for_release<H: Host>(
    cluster: &SimCluster<H>,
    member: Address,
) -> Option<Vec<(&'static str, usize)>> {
    let mut held = resources_held_by(cluster, member).await?;
    let until = cluster.host.now() + RELEASED_WITHIN;
    while !held.is_empty() && cluster.host.now() < until {
        cluster.host.sleep(POLL_INTERVAL).await;
        let still_held = resources_held_by(cluster, member).await?;
        held.retain(|(name, _)| still_held.iter().any(|(other, _)| other == name));
    }
    Some(held)
}

/// Returns the name and amount of each resource that `member` currently holds. Returns `None` if the member is down,
/// paused or without a leader, or if its node is locked.
async fn resources_held_by<H: Host>(
    cluster: &SimCluster<H>,
    member: Address,
) -> Option<Vec<(&'static str, usize)>> {
    let (process, api) = cluster.api(member)?;
    let handle = cluster.handle(member).filter(|handle| handle.leader().borrow().is_some())?;
    // A learner goes on naming its old leader while the voters can elect none.
    cluster.leader()?;
    let query = run_in(&cluster.host, process, async move { Ok(internals::resources(&handle, &api).await) });
    let all = tokio::select! {
        biased;
        all = query => all.ok()??,
        () = cluster.host.sleep(RELEASED_WITHIN) => return None,
    };
    Some(all.into_iter().filter(|(_, amount)| *amount > 0).collect())
}
