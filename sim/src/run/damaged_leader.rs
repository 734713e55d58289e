//! A final check: the leader's backend is damaged while so many followers are down
//! that the remaining ones have no quorum without the leader.
//!
//! The fault phase avoids such damage (`Exemption::KeepMajority`). But no data are lost as long as one voter has an
//! intact copy. That voter must become the leader, and the followers must catch up when they return, even if they need
//! a snapshot.

use std::time::Duration;

use kontiki::{server::api::MemberApi as _, wire::etcdserverpb as pb};

use super::{
    availability::{current_leader_and_term, is_steady},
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
        simulated::{End, SimCluster},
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
fn is_possible<H: Host>(cluster: &SimCluster<H>) -> bool {
    let voters = cluster.voters();
    let serving = live_voters(cluster);
    voters.len() >= 3
        && voters.iter().all(|voter| serving.contains(voter) && !cluster.is_damaged(*voter))
        && is_steady(&cluster.knobs)
}

/// Kills half of the followers, writes, and damages the leader's backend. Then restarts those followers and checks that
/// they catch up. This must be the run's last step.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    if !is_possible(cluster) {
        return;
    }
    let Some(leader) = cluster.leader() else { return };
    let mut lagging = cluster.voters();
    lagging.retain(|voter| *voter != leader);
    lagging.truncate(lagging.len() / 2);
    for member in &lagging {
        cluster.crash(*member, End::Kill);
    }

    let client = Client::new(cluster.clone(), CLIENT, CHECK_TIMEOUT).as_root();
    for number in 0..MISSED_WRITES {
        let value = number.to_string().into();
        client.call(leader, pb::PutRequest { key: "missed".into(), value, ..Default::default() }).await;
    }
    let applied_index = |member: Address| cluster.handle(member).map(|handle| handle.status().applied);
    let written = applied_index(leader);

    cluster.probe.count("damaged leader: followers lag");
    cluster.set_flaw(leader, Some(Flaw::BadBlock));
    cluster.exempt_from_starting(leader);
    // Without periodic consistency checks, the snapshot that fails may be the first sign of the damage.
    if cluster.integrity_options().check_interval != Duration::ZERO
        && Rng::of(plan.seed, "damaged leader").chance(500_000)
    {
        check_leadership_moves_for_good(cluster, leader).await;
    }

    for member in &lagging {
        cluster.start(*member);
    }
    judge::judged!("liveness/damaged-leader");
    let have_caught_up =
        poll_until(cluster, || lagging.iter().all(|member| applied_index(*member) >= written)).await;
    if !have_caught_up {
        cluster.fail(format!(
            "liveness/damaged-leader: members {lagging:?} do not catch up, although a voter has intact data"
        ));
    }
}

/// Gives the `damaged` leader the highest leader priority, and checks that another voter nevertheless becomes the
/// leader and stays so.
async fn check_leadership_moves_for_good<H: Host>(cluster: &SimCluster<H>, damaged: Address) {
    let Some(id) = cluster.id(damaged) else { return };
    cluster.probe.count("damaged leader: it has the highest priority");
    cluster.net.set_leader_priority(id, 1);
    if !poll_until(cluster, || cluster.leader().is_some_and(|leader| leader != damaged)).await {
        cluster.fail(format!("liveness/damaged-leader: member {damaged} still leads"));
        return;
    }
    let before = current_leader_and_term(cluster);
    cluster.host.sleep(STABLE_FOR * cluster.knobs.election_timeout()).await;
    if current_leader_and_term(cluster) != before {
        cluster.fail(format!("liveness/damaged-leader: the leader and term {before:?} have changed again"));
    }
}

/// Polls `condition` for up to `WITHIN`, and returns whether it became true.
async fn poll_until<H: Host>(cluster: &SimCluster<H>, condition: impl Fn() -> bool) -> bool {
    let until = cluster.host.now() + WITHIN;
    while !condition() && cluster.host.now() < until {
        cluster.host.sleep(POLL_INTERVAL).await;
    }
    condition()
}
