//! A final check: the leader's backend is damaged while so many followers are down
//! that the remaining ones have no quorum without the leader.
//!
//! The fault phase avoids such damage (`Exemption::KeepMajority`). But no data are lost as long as one voter has an intact
//! copy. That voter must become the leader, and the followers must catch up when they return, even if they need a
//! snapshot.

use std::time::Duration;

use kontiki::{server::api::MemberApi as _, wire::etcdserverpb as pb};

use super::{
    availability::{is_steady, leads},
    liveness::{CHECK_TIMEOUT, live_voters},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    clients::client::Client,
    cluster::{
        flaw::Flaw,
        world::{End, World},
    },
    drivers::host::Host,
    plan::Plan,
};

const CLIENT: u32 = 861;

/// The time limit for leadership to move away from the damaged leader, and separately for the restarted followers to
/// catch up.
const WITHIN: Micros = 60_000_000;

const POLL_INTERVAL: Micros = 500_000;

/// How many writes the stopped followers miss. Most simulated clusters keep fewer entries for catching up, so the
/// followers need a snapshot.
const MISSED_WRITES: usize = 40;

/// For how many election timeouts leadership must not return to the damaged member. This exceeds the ten after which a
/// leader priority takes effect.
const STABLE_FOR: Micros = 16;

/// Whether there are at least three voters, all healthy.
fn is_possible<H: Host>(world: &World<H>) -> bool {
    let voters = world.voters();
    let serving = live_voters(world);
    voters.len() >= 3
        && voters.iter().all(|voter| serving.contains(voter) && !world.is_damaged(*voter))
        && is_steady(&world.knobs)
}

/// Kills half of the followers, writes, and damages the leader's backend. Then restarts those followers and checks that
/// they catch up. This must be the run's last step.
pub(super) async fn examine<H: Host>(world: &World<H>, plan: &Plan) {
    if !is_possible(world) {
        return;
    }
    let Some(leader) = world.leader() else { return };
    let mut lagging = world.voters();
    lagging.retain(|voter| *voter != leader);
    lagging.truncate(lagging.len() / 2);
    for member in &lagging {
        world.crash(*member, End::Kill);
    }

    let client = Client::new(world.clone(), CLIENT, CHECK_TIMEOUT).as_root();
    for number in 0..MISSED_WRITES {
        let value = number.to_string().into();
        client.call(leader, pb::PutRequest { key: "missed".into(), value, ..Default::default() }).await;
    }
    let applied_index = |member: Address| world.handle(member).map(|handle| handle.status().applied);
    let written = applied_index(leader);

    world.probe.count("damaged leader: followers lag");
    world.set_flaw(leader, Some(Flaw::BadBlock));
    world.excuse_from_starting(leader);
    // Otherwise the snapshot that fails may be the first sign of the damage.
    if world.integrity().check_interval != Duration::ZERO
        && Rng::of(plan.seed, "damaged leader").chance(500_000)
    {
        leadership_moves_for_good(world, leader).await;
    }

    for member in &lagging {
        world.start(*member);
    }
    judge::judged!("liveness/damaged-leader");
    let have_caught_up =
        eventually(world, || lagging.iter().all(|member| applied_index(*member) >= written)).await;
    if !have_caught_up {
        world.fail(format!(
            "liveness/damaged-leader: members {lagging:?} do not catch up, although a voter has intact data"
        ));
    }
}

/// Gives the `damaged` leader the highest leader priority, and checks that another voter nevertheless becomes the
/// leader and stays so.
async fn leadership_moves_for_good<H: Host>(world: &World<H>, damaged: Address) {
    let Some(id) = world.id(damaged) else { return };
    world.probe.count("damaged leader: it has the highest priority");
    world.net.set_leader_priority(id, 1);
    if !eventually(world, || world.leader().is_some_and(|leader| leader != damaged)).await {
        world.fail(format!("liveness/damaged-leader: member {damaged} still leads"));
        return;
    }
    let before = leads(world);
    world.host.sleep(STABLE_FOR * world.knobs.election()).await;
    if leads(world) != before {
        world.fail(format!("liveness/damaged-leader: the leader and term {before:?} have changed again"));
    }
}

/// Polls `condition` for up to `WITHIN`, and returns whether it became true.
async fn eventually<H: Host>(world: &World<H>, condition: impl Fn() -> bool) -> bool {
    let until = world.host.now() + WITHIN;
    while !condition() && world.host.now() < until {
        world.host.sleep(POLL_INTERVAL).await;
    }
    condition()
}
