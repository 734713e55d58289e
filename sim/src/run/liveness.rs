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
    cluster::simulated::{End, SimCluster},
    drivers::host::{Host, Process},
    history::{Call, Micros as Time, Op, Outcome, Reply},
    plan::Plan,
};

/// How often the simulated operator checks for CORRUPT alarms that need disarming.
const ALARMS_EVERY: Micros = 1_000_000;

/// In half of the runs, transfers leadership to each live voter in turn, and checks that it then serves a write and a
/// read.
pub(super) async fn lead_in_turn<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    if !Rng::of(plan.seed, "turns").chance(500_000) {
        return;
    }
    let client = Client::new(cluster.clone(), 903, CHECK_TIMEOUT).as_root();
    for member in live_voters(cluster) {
        let Some(leader) = cluster.leader() else { continue };
        let Some(id) = cluster.id(member) else { continue };
        if leader != member {
            client.call(leader, pb::MoveLeaderRequest { target_id: id.0 }).await;
        }
        write_and_read(cluster, plan, &client, member).await;
    }
}

/// Sends one put to each live voter, without waiting for the responses. A member that can't work as the leader may
/// notice that only when it has a request to handle.
pub(super) fn send_puts<H: Host>(cluster: &SimCluster<H>) {
    for member in live_voters(cluster) {
        let client = Client::new(cluster.clone(), 902, CHECK_TIMEOUT).as_root();
        let put =
            pb::PutRequest { key: "stir".into(), value: vec![member as u8].into(), ..Default::default() };
        cluster.host.spawn(Process::SIMULATOR, Box::pin(async move { drop(client.call(member, put).await) }));
    }
}

/// In some runs, grants a few short leases that are never renewed and expire at almost the same time. The lease oracle
/// then checks their expiry.
pub(super) fn grant_expiring_leases<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let rng = Rng::of(plan.seed, "calm leases");
    let voters = live_voters(cluster);
    if voters.is_empty() || !rng.chance(400_000) {
        return;
    }

    let member = *rng.pick(&voters);
    let client = Client::new(cluster.clone(), 906, CHECK_TIMEOUT).as_root();
    let host = cluster.host.clone();
    let count = rng.between(2, 8);
    let ttl = rng.between(1, 2) as i64;
    for _ in 0..count {
        let cluster = cluster.clone();
        let client = client.clone();
        let wait = rng.below(50_000);
        let work = async move {
            cluster.host.sleep(wait).await;
            client.call(member, pb::LeaseGrantRequest { ttl, id: 0 }).await;
        };
        host.spawn(Process::SIMULATOR, Box::pin(work));
    }
}

/// Requests a leadership transfer to a permanently lost voter, and checks that the cluster still serves afterwards,
/// under the old leader or a new one. A later step may request another transfer while this request is still pending.
pub(super) async fn transfer_to_lost_member<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let living = cluster.living();
    let lost = cluster.voters().into_iter().find(|member| !living.contains(member));
    let Some(leader) = cluster.leader() else { return };
    let Some(id) = lost.and_then(|lost| cluster.id(lost)) else { return };
    if !living.contains(&leader) {
        return;
    }

    cluster.probe.count("leadership handed to a lost member");
    let client = Client::new(cluster.clone(), 910, CHECK_TIMEOUT).as_root();
    // The client gives up before the member reports that the transfer failed.
    let hasty_client = client.with_timeout(1_000_000);
    let transfer = async move {
        hasty_client.call(leader, pb::MoveLeaderRequest { target_id: id.0 }).await;
    };
    cluster.host.spawn(Process::SIMULATOR, Box::pin(transfer));

    let began = cluster.host.now();
    let election = plan.knobs.election_timeout();
    cluster.until(began + 2 * election).await;
    write_and_read(cluster, plan, &client, leader).await;
}

/// Returns the ids of the members for which a `MemberRemove` request has succeeded, according to the recorded history.
fn removed_members<H: Host>(cluster: &SimCluster<H>) -> Vec<NodeId> {
    cluster.record(|history| {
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
pub(super) fn stop_removed_members<H: Host>(cluster: &SimCluster<H>) {
    let living = cluster.living();
    for member in living.iter().copied() {
        let Some(id) = cluster.id(member) else { continue };
        let mut others = living.iter().copied().filter(|other| *other != member);
        // The removal may have got no response.
        let was_requested = cluster
            .record(|history| check::members::requested_removals(history).any(|target| target == id.0));
        let is_removed = was_requested && others.clone().any(|other| cluster.net.turns_away(other, id));
        let knows_nobody = cluster.handle(member).is_some_and(|handle| {
            let known = handle.members_known();
            !others.clone().any(|other| known.iter().any(|listed| Some(listed.id) == cluster.id(other)))
        });
        let have_moved = others.any(|other| cluster.port(other) != PEER_PORT);
        if is_removed && (knows_nobody || have_moved || cluster.has_lost_its_id(member)) {
            Exemption::LeftBehind.count();
            cluster.give_up(member);
            cluster.crash(member, End::Kill);
        }
    }
}

/// Keeps disarming the CORRUPT alarms of members that have left the cluster, until the time `until`. As in etcd, such
/// an alarm outlives its member. Only that member would clear it, so an operator has to.
pub(super) async fn disarm_orphaned_alarms<H: Host>(cluster: SimCluster<H>, until: Micros) {
    while cluster.host.now() < until {
        if cluster.has_had_flaw() {
            let living: Vec<_> =
                cluster.living().into_iter().filter_map(|member| cluster.id(member)).collect();
            disarm_corrupt_except(&cluster, cluster.leader().unwrap_or_default(), &living).await;
        }
        cluster.host.sleep(ALARMS_EVERY).await;
    }
}

/// Sends requests to the member at `endpoint` that disarm the CORRUPT alarms of all members except those in `spared`.
pub(super) async fn disarm_corrupt_except<H: Host>(
    cluster: &SimCluster<H>,
    endpoint: Address,
    spared: &[NodeId],
) {
    let alarms = cluster.handle(endpoint).map(|handle| handle.status().alarms).unwrap_or_default();
    for Alarm { member, kind } in alarms {
        if Exemption::OrphanedAlarm.applies(kind == AlarmKind::Corrupt && !spared.contains(&member)) {
            let client = Client::new(cluster.clone(), Op::OPERATOR, ALARMS_EVERY).as_root();
            client.call(endpoint, disarm_request(member.0, pb::AlarmType::Corrupt)).await;
        }
    }
}

/// Checks that every live voter would reject every removed member. Such a member may come back at any time, so the
/// record of its removal must survive restarts and snapshots.
pub(super) fn check_removed_are_rejected<H: Host>(cluster: &SimCluster<H>) {
    let removed = removed_members(cluster);
    for member in live_voters(cluster) {
        // A removed member goes on running for a second.
        if cluster.id(member).is_some_and(|id| removed.contains(&id)) {
            continue;
        }
        if !removed.is_empty() {
            judge::judged!("members/removed");
        }
        for id in removed.iter().filter(|id| !cluster.net.turns_away(member, **id)) {
            cluster.fail(format!("members/removed: member {member} would admit the removed member {id}"));
        }
    }
}

/// Returns the live voters: the members that are expected to serve. That excludes learners, members that are lost or
/// never joined, and damaged members that are not running.
pub(super) fn live_voters<H: Host>(cluster: &SimCluster<H>) -> Vec<Address> {
    let mut voters = Vec::new();
    for member in cluster.living() {
        if cluster.exempt_members().contains(&member) && !cluster.runs(member) {
            continue;
        }
        // A member that never joined is the operator's fault: it was started with an outdated member list.
        if cluster.id(member).is_none() {
            continue;
        }
        if !cluster.learns(member) {
            voters.push(member);
        }
    }
    voters
}

/// Checks that each live voter serves a write and a linearizable read.
pub(super) async fn check_voters_serve<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let client = Client::new(cluster.clone(), 900, CHECK_TIMEOUT).as_root();
    for member in live_voters(cluster) {
        write_and_read(cluster, plan, &client, member).await;
    }
}

pub(super) async fn write_and_read<H: Host>(
    cluster: &SimCluster<H>,
    plan: &Plan,
    client: &Client<H>,
    member: Address,
) {
    let key = format!("alive{member}");
    let put = pb::PutRequest { key: key.clone().into(), value: vec![b'1'].into(), ..Default::default() };
    let get = pb::RangeRequest { key: key.into(), ..Default::default() };
    let began = cluster.time();
    let mut written = client.call(member, put.clone()).await;
    let ended = cluster.time();
    if written.is_unknown()
        && cluster.record(|history| check::liveness::gets_snapshot(history, member, began, ended))
    {
        written = client.call(member, put).await;
    }
    let read = client.call(member, get).await;

    for outcome in [written, read] {
        let since = Time(cluster.host.now() - plan.calm_from);
        cluster.fail_if(check::liveness::serves(member, &outcome, since));
    }
}

/// Whether the cluster has lost its quorum in a run with concurrent membership changes. That is the operators' fault,
/// so the liveness checks don't apply.
pub(super) fn has_lost_quorum<H: Host>(cluster: &SimCluster<H>, plan: &Plan) -> bool {
    Exemption::NoQuorum.applies(!has_quorum(cluster) && !plan.knobs.one_operator)
}

/// Whether a majority of the voters is running. Concurrent operators may add more voters than ever start, because a
/// joining member is rejected while its initial member list differs from the cluster's.
fn has_quorum<H: Host>(cluster: &SimCluster<H>) -> bool {
    let voters = cluster.voters();
    let running = voters.iter().filter(|member| cluster.handle(**member).is_some()).count();
    voters.is_empty() || running > voters.len() / 2
}

/// Requests the lease list and the `HashKV` from each undamaged voter at the end of a run, so that the oracles can
/// compare the responses. Learners are skipped, because they serve neither request.
pub(super) async fn query_final_state<H: Host>(cluster: &SimCluster<H>) {
    let client = Client::new(cluster.clone(), 901, CHECK_TIMEOUT).as_root();
    let exempt = cluster.exempt_members();
    let mut revision = 0;
    for member in cluster.living() {
        if Exemption::DamagedAtEnd.applies(exempt.contains(&member)) || cluster.learns(member) {
            continue;
        }
        let outcome = client.call(member, pb::LeaseLeasesRequest {}).await;
        let newest = outcome.reply().and_then(Reply::header).map_or(0, |header| header.revision);
        revision = revision.max(newest);
        client.call(member, pb::HashKvRequest { revision }).await;
    }
}
