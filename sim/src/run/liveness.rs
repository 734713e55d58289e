//! The steps of the liveness phase, which `run` calls once all faults have ended. They check that every voter serves
//! and can lead, that leases expire, and that removed members stay out. They also do the cleanup
//! that an operator would do, such as disarming orphaned alarms.

use kontiki::{
    server::api::MemberApi as _,
    state::{Alarm, AlarmKind},
    types::NodeId,
    wire::etcdserverpb as pb,
};

pub(super) use crate::clients::client::CHECK_TIMEOUT;
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros, PEER_PORT},
    },
    check::{self, Exemption, api::alarms::disarm_request},
    clients::client::Client,
    cluster::world::{End, World},
    drivers::host::{Host, Process},
    history::{Call, Micros as Time, Op, Outcome, Reply},
    plan::Plan,
};

/// How often the simulated operator checks for CORRUPT alarms that need disarming.
const ALARMS_EVERY: Micros = 1_000_000;

/// In half of the runs, transfers leadership to each live voter in turn, and checks that it then serves a write and a
/// read.
pub(super) async fn lead_in_turn<H: Host>(world: &World<H>, plan: &Plan) {
    if !Rng::of(plan.seed, "turns").chance(500_000) {
        return;
    }
    let client = Client::new(world.clone(), 903, CHECK_TIMEOUT).as_root();
    for member in live_voters(world) {
        let Some(leader) = world.leader() else { continue };
        let Some(id) = world.id(member) else { continue };
        if leader != member {
            client.call(leader, pb::MoveLeaderRequest { target_id: id.0 }).await;
        }
        write_and_read(world, plan, &client, member).await;
    }
}

/// Sends one put to each live voter, without waiting for the responses. A member that can't work as the leader may
/// notice that only when it has a request to handle.
pub(super) fn send_puts<H: Host>(world: &World<H>) {
    for member in live_voters(world) {
        let client = Client::new(world.clone(), 902, CHECK_TIMEOUT).as_root();
        let put =
            pb::PutRequest { key: "stir".into(), value: vec![member as u8].into(), ..Default::default() };
        world.host.spawn(Process::WORLD, Box::pin(async move { drop(client.call(member, put).await) }));
    }
}

/// In some runs, grants a few short leases that are never renewed and expire at almost the same time. The lease oracle
/// then checks their expiry.
pub(super) fn grant_expiring_leases<H: Host>(world: &World<H>, plan: &Plan) {
    let rng = Rng::of(plan.seed, "calm leases");
    let voters = live_voters(world);
    if voters.is_empty() || !rng.chance(400_000) {
        return;
    }

    let member = *rng.pick(&voters);
    let client = Client::new(world.clone(), 906, CHECK_TIMEOUT).as_root();
    let host = world.host.clone();
    let count = rng.between(2, 8);
    let ttl = rng.between(1, 2) as i64;
    for _ in 0..count {
        let world = world.clone();
        let client = client.clone();
        let wait = rng.below(50_000);
        let work = async move {
            world.host.sleep(wait).await;
            client.call(member, pb::LeaseGrantRequest { ttl, id: 0 }).await;
        };
        host.spawn(Process::WORLD, Box::pin(work));
    }
}

/// Requests a leadership transfer to a permanently lost voter, and checks that the cluster still serves afterwards,
/// under the old leader or a new one. A later step may request another transfer while this request is still pending.
pub(super) async fn transfer_to_lost_member<H: Host>(world: &World<H>, plan: &Plan) {
    let living = world.living();
    let lost = world.voters().into_iter().find(|member| !living.contains(member));
    let Some(leader) = world.leader() else { return };
    let Some(id) = lost.and_then(|lost| world.id(lost)) else { return };
    if !living.contains(&leader) {
        return;
    }

    world.probe.count("leadership handed to a lost member");
    let client = Client::new(world.clone(), 910, CHECK_TIMEOUT).as_root();
    // The client gives up before the member reports that the transfer failed.
    let hasty_client = client.patient(1_000_000);
    let transfer = async move {
        hasty_client.call(leader, pb::MoveLeaderRequest { target_id: id.0 }).await;
    };
    world.host.spawn(Process::WORLD, Box::pin(transfer));

    let began = world.host.now();
    let election = plan.knobs.election();
    world.until(began + 2 * election).await;
    write_and_read(world, plan, &client, leader).await;
}

/// Returns the ids of the members for which a `MemberRemove` request has succeeded, according to the recorded history.
fn removed<H: Host>(world: &World<H>) -> Vec<NodeId> {
    world.record(|history| {
        let mut ids = Vec::new();
        for op in &history.ops {
            if let Call::MemberRemove(request) = &op.call
                && matches!(op.outcome, Outcome::Ok(_))
            {
                ids.push(NodeId(request.id));
            }
        }
        ids
    })
}

/// Kills removed members that can't learn of their removal, as an operator would. Normally such a member exits when its
/// peers reject it. That fails if the peers have moved, if its log names none of them, or if it has lost its id.
pub(super) fn stop_removed_members<H: Host>(world: &World<H>) {
    let living = world.living();
    for member in living.iter().copied() {
        let Some(id) = world.id(member) else { continue };
        let mut others = living.iter().copied().filter(|other| *other != member);
        // The removal may have got no response.
        let was_requested =
            world.record(|history| check::members::asked_to_leave(history).any(|target| target == id.0));
        let is_removed = was_requested && others.clone().any(|other| world.net.turns_away(other, id));
        let knows_nobody = world.handle(member).is_some_and(|handle| {
            let known = handle.members_known();
            !others.clone().any(|other| known.iter().any(|listed| Some(listed.id) == world.id(other)))
        });
        let have_moved = others.any(|other| world.port(other) != PEER_PORT);
        if is_removed && (knows_nobody || have_moved || world.has_lost_its_id(member)) {
            Exemption::LeftBehind.count();
            world.give_up(member);
            world.crash(member, End::Kill);
        }
    }
}

/// Keeps disarming the CORRUPT alarms of members that have left the cluster, until the time `until`. As in etcd, such
/// an alarm outlives its member. Only that member would clear it, so an operator has to.
pub(super) async fn disarm_orphaned_alarms<H: Host>(world: World<H>, until: Micros) {
    while world.host.now() < until {
        if world.has_had_flaw() {
            let living: Vec<_> = world.living().into_iter().filter_map(|member| world.id(member)).collect();
            disarm_corrupt_except(&world, world.leader().unwrap_or_default(), &living).await;
        }
        world.host.sleep(ALARMS_EVERY).await;
    }
}

/// Sends requests to the member at `endpoint` that disarm the CORRUPT alarms of all members except those in `spared`.
pub(super) async fn disarm_corrupt_except<H: Host>(world: &World<H>, endpoint: Address, spared: &[NodeId]) {
    let alarms = world.handle(endpoint).map(|handle| handle.status().alarms).unwrap_or_default();
    for Alarm { member, kind } in alarms {
        if Exemption::OrphanedAlarm.applies(kind == AlarmKind::Corrupt && !spared.contains(&member)) {
            let client = Client::new(world.clone(), Op::OPERATOR, ALARMS_EVERY).as_root();
            client.call(endpoint, disarm_request(member.0, pb::AlarmType::Corrupt)).await;
        }
    }
}

/// Checks that every live voter would reject every removed member. Such a member may come back at any time, so the
/// record of its removal must survive restarts and snapshots.
pub(super) fn check_removed_are_rejected<H: Host>(world: &World<H>) {
    let removed = removed(world);
    for member in live_voters(world) {
        // A removed member goes on running for a second.
        if world.id(member).is_some_and(|id| removed.contains(&id)) {
            continue;
        }
        if !removed.is_empty() {
            judge::judged!("members/removed");
        }
        for id in removed.iter().filter(|id| !world.net.turns_away(member, **id)) {
            world.fail(format!("members/removed: member {member} would admit the removed member {id}"));
        }
    }
}

/// Returns the live voters: the members that are expected to serve. That excludes learners, members that are lost or
/// never joined, and damaged members that are not running.
pub(super) fn live_voters<H: Host>(world: &World<H>) -> Vec<Address> {
    let mut voters = Vec::new();
    for member in world.living() {
        if world.excused().contains(&member) && !world.runs(member) {
            continue;
        }
        // A member that never joined is the operator's fault: it was started with an outdated member list.
        if world.id(member).is_none() {
            continue;
        }
        if !world.learns(member) {
            voters.push(member);
        }
    }
    voters
}

/// Checks that each live voter serves a write and a linearizable read.
pub(super) async fn prove_alive<H: Host>(world: &World<H>, plan: &Plan) {
    let client = Client::new(world.clone(), 900, CHECK_TIMEOUT).as_root();
    for member in live_voters(world) {
        write_and_read(world, plan, &client, member).await;
    }
}

pub(super) async fn write_and_read<H: Host>(
    world: &World<H>,
    plan: &Plan,
    client: &Client<H>,
    member: Address,
) {
    let key = format!("alive{member}");
    let put = pb::PutRequest { key: key.clone().into(), value: vec![b'1'].into(), ..Default::default() };
    let get = pb::RangeRequest { key: key.into(), ..Default::default() };
    let began = world.time();
    let mut written = client.call(member, put.clone()).await;
    let ended = world.time();
    if written.is_unknown()
        && world.record(|history| check::liveness::gets_snapshot(history, member, began, ended))
    {
        written = client.call(member, put).await;
    }
    let read = client.call(member, get).await;

    for outcome in [written, read] {
        let since = Time(world.host.now() - plan.calm_from);
        world.fail_if(check::liveness::serves(member, &outcome, since));
    }
}

/// Whether the cluster has lost its quorum in a run with concurrent membership changes. That is the operators' fault,
/// so the liveness checks don't apply.
pub(super) fn has_lost_quorum<H: Host>(world: &World<H>, plan: &Plan) -> bool {
    Exemption::NoQuorum.applies(!has_quorum(world) && !plan.knobs.one_operator)
}

/// Whether a majority of the voters is running. Concurrent operators may add more voters than ever start, because a
/// joining member is rejected while its initial member list differs from the cluster's.
fn has_quorum<H: Host>(world: &World<H>) -> bool {
    let voters = world.voters();
    let running = voters.iter().filter(|member| world.handle(**member).is_some()).count();
    voters.is_empty() || running > voters.len() / 2
}

/// Requests the lease list and the `HashKV` from each undamaged voter at the end of a run, so that the oracles can
/// compare the responses. Learners are skipped, because they serve neither request.
pub(super) async fn query_final_state<H: Host>(world: &World<H>) {
    let client = Client::new(world.clone(), 901, CHECK_TIMEOUT).as_root();
    let exempt = world.excused();
    let mut revision = 0;
    for member in world.living() {
        if Exemption::DamagedAtEnd.applies(exempt.contains(&member)) || world.learns(member) {
            continue;
        }
        let outcome = client.call(member, pb::LeaseLeasesRequest {}).await;
        let newest = outcome.reply().and_then(Reply::header).map_or(0, |header| header.revision);
        revision = revision.max(newest);
        client.call(member, pb::HashKvRequest { revision }).await;
    }
}
