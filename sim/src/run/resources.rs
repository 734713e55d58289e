//! The rule `resources/held`: a member at rest has released every pool, permit and reservation that it took for requests.
//!
//! Background tasks and open watches take a resource now and then. One that has leaked is never free, so each has to be free
//! at one of many looks.

use kontiki::{internals, server::api::MemberApi as _};

use crate::{
    base::units::{Address, Micros},
    check::Excuse,
    cluster::world::World,
    drivers::{host::Host, storm::run_in},
};

/// Longer than any request or client timeout.
const RELEASED_WITHIN: Micros = 60_000_000;

/// No multiple of a member's periods, so that the looks don't fall in step with its background tasks.
const LOOK_EVERY: Micros = 371_000;

/// Judges each member that serves and has a leader. Without one, its own proposals would be repeated all the time.
pub(super) async fn examine<H: Host>(world: &World<H>) {
    world.let_clients_leave();
    for member in world.living() {
        let Some(leaked) = never_released(world, member).await else {
            Excuse::NotAtRest.count();
            continue;
        };
        world.probe.count("resources judged");
        for (name, amount) in leaked {
            world.fail(format!("resources/held: member {member} is at rest, and keeps {amount} {name}"));
        }
    }
}

/// The resources that a member holds at every look. None if one of the looks has failed.
async fn never_released<H: Host>(world: &World<H>, member: Address) -> Option<Vec<(&'static str, usize)>> {
    let mut held = held_by(world, member).await?;
    let until = world.host.now() + RELEASED_WITHIN;
    while !held.is_empty() && world.host.now() < until {
        world.host.sleep(LOOK_EVERY).await;
        let now = held_by(world, member).await?;
        held.retain(|(name, _)| now.iter().any(|(still, _)| still == name));
    }
    Some(held)
}

/// The resources of which a member holds any, with their amounts. None if it is down, paused or without a leader, or
/// if its node is locked.
async fn held_by<H: Host>(world: &World<H>, member: Address) -> Option<Vec<(&'static str, usize)>> {
    let (process, api) = world.api(member)?;
    let handle = world.handle(member).filter(|handle| handle.leader().borrow().is_some())?;
    let ask = run_in(&world.host, process, async move { Ok(internals::resources(&handle, &api).await) });
    let all = tokio::select! {
        biased;
        all = ask => all.ok()??,
        () = world.host.sleep(RELEASED_WITHIN) => return None,
    };
    Some(all.into_iter().filter(|(_, amount)| *amount > 0).collect())
}
