//! Final checks in which the members' states diverge. The
//! cluster must detect that, and blame the right member. A member named by an alarm stops applying entries, so no other
//! check can follow these.

use std::time::Duration;

use kontiki::wire::etcdserverpb as pb;

use super::{
    CALM, SETTLE,
    liveness::{CHECK_TIMEOUT, live_voters},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::{self, Exemption},
    clients::client::Client,
    cluster::{
        flaw::Flaw,
        probe::Event,
        world::{End, World},
    },
    drivers::host::Host,
    history::{Outcome, Reply},
    plan::{Plan, ScenarioOption},
};

/// How long the consistency checks may take to raise or clear an alarm. It allows for the three checks that wait for a
/// member that is down.
const CHECKED_WITHIN: Micros = 90_000_000;

const POLL_INTERVAL: Micros = 1_000_000;

/// Returns the live voters whose server is currently up.
fn serving<H: Host>(world: &World<H>) -> Vec<Address> {
    live_voters(world).into_iter().filter(|member| world.handle(*member).is_some()).collect()
}

/// Returns the ids of the members that have a CORRUPT alarm, according to the first of `members` that responds. Returns
/// `None` if none responds.
async fn alarmed<H: Host>(client: &Client<H>, members: &[Address]) -> Option<Vec<u64>> {
    for member in members {
        if let Outcome::Ok(Reply::Alarm(response)) = client.call(*member, pb::AlarmRequest::default()).await {
            let corrupt = response.alarms.iter().filter(|alarm| alarm.alarm == pb::AlarmType::Corrupt as i32);
            return Some(corrupt.map(|alarm| alarm.member_id).collect());
        }
    }
    None
}

/// Whether the run can end with [`no_majority_agrees`]: periodic consistency checks are on, and there are two or three
/// voters, all up. With more voters, two would need a wrong row, and a consistency check in progress might see only one
/// of them.
fn may_split<H: Host>(world: &World<H>) -> bool {
    let voters = world.voters().len();
    world.integrity().check_interval != Duration::ZERO
        && matches!(voters, 2 | 3)
        && serving(world).len() == voters
}

/// Gives one voter a wrong backend row, leaves a second intact, and kills the third if there is one. No majority can
/// tell which is right, so this checks that an alarm is raised instead of a repair. Then it removes the wrong row, and
/// checks that the members clear their alarms.
pub(super) async fn no_majority_agrees<H: Host>(world: &World<H>, plan: &Plan) {
    if !may_split(world) {
        return;
    }
    let rng = Rng::of(plan.seed, "split");
    let mut members = serving(world);
    world.probe.count("members without a majority for their data");
    let first = rng.below(members.len() as u64) as usize;
    members.rotate_left(first);
    for third in members.drain(2..) {
        world.crash(third, End::Kill);
    }

    let client = Client::new(world.clone(), 905, CHECK_TIMEOUT).as_root();
    let row = if world.has(ScenarioOption::VariedFaults) { rng.bits() } else { 0 };
    judge::judged!("state/split");
    for (flaw, demand) in [(Some(Flaw::WrongRow(row)), "raised"), (None, "withdrawn")] {
        world.set_flaw(members[0], flaw);
        let expects_alarm = flaw.is_some();
        let deadline = world.host.now() + CHECKED_WITHIN;
        loop {
            let has_alarm = alarmed(&client, &members).await.map(|ids| !ids.is_empty());
            if has_alarm == Some(expects_alarm) {
                break;
            }
            if world.host.now() > deadline {
                world.fail(format!("state/split: the alarms of members that differ are not {demand}"));
                return;
            }
            world.host.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Makes the state hash of one member differ from that of the others, who form a quorum. Checks that exactly this
/// member repairs itself, or gets an alarm if repairs are off, even if it is the leader. This must be the run's last
/// step.
pub(super) async fn one_member_diverges<H: Host>(world: &World<H>, plan: &Plan) {
    let members = serving(world);
    let others = members.len().saturating_sub(1);
    if Exemption::KeepMajority.applies(others <= world.voters().len() / 2) {
        return;
    }

    let rng = Rng::of(plan.seed, "apart");
    let diverging = match world.leader() {
        Some(leader) if members.contains(&leader) && rng.chance(500_000) => leader,
        _ => *rng.pick(&members),
    };
    world.probe.count("member with another state");
    world
        .probe
        .event(|| Event::Fault { member: diverging, text: "its state hash is made to diverge".into() });
    for member in world.addresses() {
        world.excuse(member);
    }
    let last_applied =
        world.record(|history| history.applied.iter().map(|applied| applied.index).max().unwrap_or(0));
    let repairs_before: Vec<u64> = members.iter().map(|member| world.repairs(*member)).collect();
    world.net.set_apart(diverging, last_applied);

    let client = Client::new(world.clone(), 905, CHECK_TIMEOUT).as_root();
    let put = pb::PutRequest { key: "apart".into(), ..Default::default() };
    client.call(members[0], put).await;
    world.until(world.host.now() + CALM).await;
    if world.integrity().repair {
        world.until(world.host.now() + SETTLE).await;
        let mut repaired = Vec::new();
        for (member, before) in members.iter().zip(repairs_before) {
            if world.repairs(*member) > before
                && let Some(id) = world.id(*member)
            {
                repaired.push(id.0);
            }
        }
        if let Some(id) = world.id(diverging) {
            world.fail_if(check::state_hash::blame(id.0, &repaired));
        }
        return;
    }

    let alarmed = alarmed(&client, &members).await;
    Exemption::UnfinishedCheck.applies(alarmed.is_none());
    if let Some(id) = world.id(diverging)
        && let Some(alarmed) = alarmed
    {
        world.fail_if(check::state_hash::blame(id.0, &alarmed));
    }
}
