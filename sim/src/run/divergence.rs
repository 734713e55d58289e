//! Final checks in which the members' states diverge. The
//! cluster must detect that, and blame the right member. A member named by an alarm stops applying entries, so no other
//! check can follow these.

use std::time::Duration;

use kontiki::wire::etcdserverpb as pb;

use super::{
    LIVENESS_PHASE_MIN, SETTLE,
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
        simulated::{End, SimCluster},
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
fn serving_voters<H: Host>(cluster: &SimCluster<H>) -> Vec<Address> {
    live_voters(cluster).into_iter().filter(|member| cluster.handle(*member).is_some()).collect()
}

/// Returns the ids of the members that have a CORRUPT alarm, according to the first of `members` that responds. Returns
/// `None` if none responds.
async fn members_with_corrupt_alarm<H: Host>(client: &Client<H>, members: &[Address]) -> Option<Vec<u64>> {
    for member in members {
        if let Outcome::Ok(Reply::Alarm(response)) = client.call(*member, pb::AlarmRequest::default()).await {
            let corrupt = response.alarms.iter().filter(|alarm| alarm.alarm == pb::AlarmType::Corrupt as i32);
            return Some(corrupt.map(|alarm| alarm.member_id).collect());
        }
    }
    None
}

/// Whether the run can end with [`check_no_majority_agrees`]: periodic consistency checks are on, and there are two or
/// three voters, all up. With more voters, two would need a wrong row, and a consistency check in progress might see
/// only one of them.
fn may_split<H: Host>(cluster: &SimCluster<H>) -> bool {
    let voters = cluster.voters().len();
    cluster.integrity_options().check_interval != Duration::ZERO
        && matches!(voters, 2 | 3)
        && serving_voters(cluster).len() == voters
}

/// Gives one voter a wrong backend row, leaves a second intact, and kills the third if there is one. No majority can
/// tell which is right, so this checks that an alarm is raised instead of a repair. Then it removes the wrong row, and
/// checks that the members clear their alarms.
pub(super) async fn check_no_majority_agrees<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    if !may_split(cluster) {
        return;
    }
    let rng = Rng::of(plan.seed, "split");
    let mut members = serving_voters(cluster);
    cluster.probe.count("members without a majority for their data");
    let first = rng.below(members.len() as u64) as usize;
    members.rotate_left(first);
    for third in members.drain(2..) {
        cluster.crash(third, End::Kill);
    }

    let client = Client::new(cluster.clone(), 905, CHECK_TIMEOUT).as_root();
    let row = if cluster.has(ScenarioOption::VariedFaults) { rng.bits() } else { 0 };
    judge::judged!("state/split");
    for (flaw, demand) in [(Some(Flaw::WrongRow(row)), "raised"), (None, "withdrawn")] {
        cluster.set_flaw(members[0], flaw);
        let expects_alarm = flaw.is_some();
        let deadline = cluster.host.now() + CHECKED_WITHIN;
        loop {
            let has_alarm = members_with_corrupt_alarm(&client, &members).await.map(|ids| !ids.is_empty());
            if has_alarm == Some(expects_alarm) {
                break;
            }
            if cluster.host.now() > deadline {
                cluster.fail(format!("state/split: the alarms of members that differ are not {demand}"));
                return;
            }
            cluster.host.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Makes the state hash of one member differ from that of the others, who form a quorum. Checks that exactly this
/// member repairs itself, or gets an alarm if repairs are off, even if it is the leader. This must be the run's last
/// step.
pub(super) async fn check_one_member_diverges<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let members = serving_voters(cluster);
    let others = members.len().saturating_sub(1);
    if Exemption::KeepMajority.applies(others <= cluster.voters().len() / 2) {
        return;
    }

    let rng = Rng::of(plan.seed, "apart");
    let diverging = match cluster.leader() {
        Some(leader) if members.contains(&leader) && rng.chance(500_000) => leader,
        _ => *rng.pick(&members),
    };
    cluster.probe.count("member with another state");
    cluster
        .probe
        .event(|| Event::Fault { member: diverging, text: "its state hash is made to diverge".into() });
    for member in cluster.addresses() {
        cluster.exempt(member);
    }
    let last_applied =
        cluster.record(|history| history.applied.iter().map(|applied| applied.index).max().unwrap_or(0));
    let repairs_before: Vec<u64> = members.iter().map(|member| cluster.repair_count(*member)).collect();
    cluster.net.set_apart(diverging, last_applied);

    let client = Client::new(cluster.clone(), 905, CHECK_TIMEOUT).as_root();
    let put = pb::PutRequest { key: "apart".into(), ..Default::default() };
    client.call(members[0], put).await;
    cluster.until(cluster.host.now() + LIVENESS_PHASE_MIN).await;
    if cluster.integrity_options().repair {
        cluster.until(cluster.host.now() + SETTLE).await;
        let mut repaired = Vec::new();
        for (member, before) in members.iter().zip(repairs_before) {
            if cluster.repair_count(*member) > before
                && let Some(id) = cluster.id(*member)
            {
                repaired.push(id.0);
            }
        }
        if let Some(id) = cluster.id(diverging) {
            cluster.fail_if(check::state_hash::blame(id.0, &repaired));
        }
        return;
    }

    let alarmed = members_with_corrupt_alarm(&client, &members).await;
    Exemption::UnfinishedCheck.applies(alarmed.is_none());
    if let Some(id) = cluster.id(diverging)
        && let Some(alarmed) = alarmed
    {
        cluster.fail_if(check::state_hash::blame(id.0, &alarmed));
    }
}
