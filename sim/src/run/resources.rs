//! Checks for resource leaks at the end of a run (the rule `resources/held`). An idle member must have released all
//! memory, permits and reservations that it took for requests.
//!
//! Background tasks and open watches briefly take resources too. A leaked resource is never free, so the check polls
//! many times, and each resource must be free at least once.

use kontiki::{internals, server::api::MemberApi as _};

use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::world::World,
    drivers::{host::Host, storm::run_in},
};

/// How long a member's resources are polled before one that was never free counts as leaked. It is longer than any
/// request or client timeout.
const RELEASED_WITHIN: Micros = 60_000_000;

/// The interval at which a member's resources are polled. It is not a multiple of any of the member's timer periods, so
/// that polls don't keep coinciding with a background task.
const POLL_INTERVAL: Micros = 371_000;

/// Tells stalled clients to close their streams, and checks each running member for leaked resources. A member without
/// a leader is skipped, because it would keep retrying its own proposals.
pub(super) async fn examine<H: Host>(world: &World<H>) {
    world.let_clients_leave();
    for member in world.living() {
        let Some(leaked) = never_released(world, member).await else {
            Exemption::NotAtRest.count();
            continue;
        };
        judge::judged!("resources/held");
        world.probe.count("resources judged");
        for (name, amount) in leaked {
            world.fail(format!("resources/held: member {member} is at rest, and keeps {amount} {name}"));
        }
    }
}

/// Polls `member` for up to `RELEASED_WITHIN`, and returns the names and amounts of the resources that it held at every
/// poll. Returns `None` if a poll fails.
async fn never_released<H: Host>(world: &World<H>, member: Address) -> Option<Vec<(&'static str, usize)>> {
    let mut held = held_by(world, member).await?;
    let until = world.host.now() + RELEASED_WITHIN;
    while !held.is_empty() && world.host.now() < until {
        world.host.sleep(POLL_INTERVAL).await;
        let still_held = held_by(world, member).await?;
        held.retain(|(name, _)| still_held.iter().any(|(other, _)| other == name));
    }
    Some(held)
}

/// Returns the name and amount of each resource that `member` currently holds. Returns `None` if the member is down,
/// paused or without a leader, or if its node is locked.
async fn held_by<H: Host>(world: &World<H>, member: Address) -> Option<Vec<(&'static str, usize)>> {
    let (process, api) = world.api(member)?;
    let handle = world.handle(member).filter(|handle| handle.leader().borrow().is_some())?;
    // A learner goes on naming its old leader while the voters can elect none.
    world.leader()?;
    let query = run_in(&world.host, process, async move { Ok(internals::resources(&handle, &api).await) });
    let all = tokio::select! {
        biased;
        all = query => all.ok()??,
        () = world.host.sleep(RELEASED_WITHIN) => return None,
    };
    Some(all.into_iter().filter(|(_, amount)| *amount > 0).collect())
}
