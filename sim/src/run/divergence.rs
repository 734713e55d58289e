//! Ends of a run in which members come to differ, or would. What is accused stops to apply, so nothing can follow them.

use std::time::Duration;

use bytes::Bytes;
use kontiki::{
    raft::{Body, Message, Payload},
    types::Term,
    wire::etcdserverpb as pb,
};

use super::{
    CALM, SETTLE,
    liveness::{PATIENCE, votes_and_serves},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::{self, Excuse},
    clients::client::Client,
    cluster::{
        flaw::Flaw,
        probe::Event,
        world::{End, World},
    },
    drivers::host::Host,
    history::{Outcome, Reply},
    plan::{Extra, Plan},
};

/// How long checks may take to raise or withdraw an alarm. A member that is down is waited for in three of them.
const CHECKED_WITHIN: Micros = 90_000_000;

const LOOK_EVERY: Micros = 1_000_000;

/// Ends the run with one of the checks of this module.
pub(super) async fn examine<H: Host>(world: &World<H>, plan: &Plan) {
    match Rng::of(plan.seed, "divergence").below(4) {
        0 => from_a_newer_version(world).await,
        1 if may_split(world) => no_majority_agrees(world, plan).await,
        _ => one_is_apart(world, plan).await,
    }
}

/// The voters that are up.
fn serving<H: Host>(world: &World<H>) -> Vec<Address> {
    votes_and_serves(world).into_iter().filter(|member| world.handle(*member).is_some()).collect()
}

/// The ids with a CORRUPT alarm, by the first of these members that answers.
async fn accused<H: Host>(client: &Client<H>, members: &[Address]) -> Option<Vec<u64>> {
    for member in members {
        if let Outcome::Ok(Reply::Alarm(told)) = client.call(*member, pb::AlarmRequest::default()).await {
            let corrupt = told.alarms.iter().filter(|alarm| alarm.alarm == pb::AlarmType::Corrupt as i32);
            return Some(corrupt.map(|alarm| alarm.member_id).collect());
        }
    }
    None
}

/// Whether members check their contents often, and are all there. With more than three, two would need a wrong row, and a
/// check under way may see only one of those.
pub(super) fn may_split<H: Host>(world: &World<H>) -> bool {
    let voters = world.voters().len();
    world.integrity().check_interval != Duration::ZERO
        && matches!(voters, 2 | 3)
        && serving(world).len() == voters
}

/// One voter has a wrong row, one has not, and a third is down. Nobody can tell who is right: so there is an alarm, and no
/// repair. When the rows are equal again, the members withdraw their alarms.
pub(super) async fn no_majority_agrees<H: Host>(world: &World<H>, plan: &Plan) {
    let (rng, mut serve) = (Rng::of(plan.seed, "split"), serving(world));
    world.probe.count("members without a majority for their data");
    let first = rng.below(serve.len() as u64) as usize;
    serve.rotate_left(first);
    serve.drain(2..).for_each(|third| world.crash(third, End::Kill));
    let client = Client::new(world.clone(), 905, PATIENCE).as_root();
    let row = if world.has(Extra::VariedFaults) { rng.bits() } else { 0 };
    for (flaw, demand) in [(Some(Flaw::WrongRow(row)), "raised"), (None, "withdrawn")] {
        world.set_flaw(serve[0], flaw);
        let due = world.host.now() + CHECKED_WITHIN;
        while accused(&client, &serve).await.is_none_or(|ids| ids.is_empty() == flaw.is_some()) {
            if world.host.now() > due {
                return world
                    .fail(format!("state/split: the alarms of members that differ are not {demand}"));
            }
            world.host.sleep(LOOK_EVERY).await;
        }
    }
}

/// The last thing that happens: all hashes say that one member's state is another than that of the others, who are a
/// quorum. It is this one that repairs itself, or is accused if repairs are off; also if it leads.
pub(super) async fn one_is_apart<H: Host>(world: &World<H>, plan: &Plan) {
    let serve = serving(world);
    if Excuse::KeepMajority.applies(serve.len() - serve.len().min(1) <= world.voters().len() / 2) {
        return;
    }
    let rng = Rng::of(plan.seed, "apart");
    let leader = world.leader().filter(|leader| serve.contains(leader) && rng.chance(500_000));
    let apart = leader.unwrap_or_else(|| *rng.pick(&serve));
    world.probe.count("member with another state");
    world.probe.event(|| Event::Fault { member: apart, text: "its state hash is made to diverge".into() });
    world.addresses().into_iter().for_each(|member| world.excuse(member));
    let beyond =
        world.record(|history| history.applied.iter().map(|applied| applied.index).max().unwrap_or(0));
    let repairs = || serve.iter().map(|member| world.repairs(*member));
    let before: Vec<u64> = repairs().collect();
    world.net.set_apart(apart, beyond);
    let client = Client::new(world.clone(), 905, PATIENCE).as_root();
    let put = pb::PutRequest { key: "apart".into(), ..Default::default() };
    client.call(serve[0], put).await;
    world.until(world.host.now() + CALM).await;
    if world.integrity().repair {
        world.until(world.host.now() + SETTLE).await;
        let repaired = serve.iter().zip(repairs().zip(before)).filter(|(_, (now, before))| now > before);
        let repaired: Vec<u64> = repaired.filter_map(|(member, _)| Some(world.id(*member)?.0)).collect();
        return world.fail_if(world.id(apart).and_then(|id| check::state_hash::blame(id.0, &repaired)));
    }
    let accused = accused(&client, &serve).await;
    Excuse::UnfinishedCheck.applies(accused.is_none());
    world.fail_if(world.id(apart).zip(accused).and_then(|(id, all)| check::state_hash::blame(id.0, &all)));
}

/// The last thing that happens: a member of a version that is yet to come passes an operation on to its leader that this
/// version does not know.
pub(super) async fn from_a_newer_version<H: Host>(world: &World<H>) {
    const OPERATION: &[u8] = b"\x08\x07\xc2\xb2\x04\x04what";
    let serve = serving(world);
    let Some((leader, to)) = world.leader().and_then(|leader| Some((leader, world.id(leader)?))) else {
        return;
    };
    let newer = serve.iter().filter(|member| **member != leader).find_map(|member| world.id(*member));
    let Some(from) = newer.filter(|_| serve.contains(&leader)) else { return };
    world.probe.count("entry of a newer version");
    world.addresses().into_iter().for_each(|member| world.excuse(member));
    let payloads = vec![Payload::Command(Bytes::from_static(OPERATION))];
    world.net.bring(leader, Message { from, to, term: Term(0), body: Body::Propose { payloads } });
    world.until(world.host.now() + CALM).await;
    let run: Vec<bool> = serve.iter().map(|member| world.runs(*member)).collect();
    world.fail_if(check::state_hash::stopped_by_the_unknown(&run));
    // By its bytes: the oracles decode entries as the members do.
    let mut files =
        world.files(leader).into_iter().filter_map(|path| world.disk(leader)?.contents(&path).ok());
    if files.any(|bytes| bytes.windows(OPERATION.len()).any(|part| part == OPERATION)) {
        world.fail(
            "state/unknown-operation: the leader has an operation in its log that it does not know".into(),
        );
    }
}
