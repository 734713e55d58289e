//! The final checks of a change of the leader. The leader of a healthy cluster is killed, or outranked by a
//! follower's leader priority, while clients use the followers. A new leader must emerge quickly, and none of the
//! clients' requests may fail.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::{join, join_all};
use kontiki::wire::etcdserverpb as pb;

use super::availability::{current_leader_and_term, leader_without_relays};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::{Exemption, liveness::gets_snapshot},
    clients::client::Client,
    cluster::simulated::{End, SimCluster},
    drivers::host::Host,
    history::Call,
    plan::{ClusterSettings, Plan},
};

const CLIENT: u32 = 869;

/// The client's timeout in the failover check. It is longer than a member's own request timeout.
const CALL_TIMEOUT: Micros = 20_000_000;

/// The number of election timeouts within which leadership must move to a voter that was given a higher leader
/// priority.
const MOVES_WITHIN: Micros = 16;

/// Why the leader changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Kill,
    Priority,
}

/// Kills the leader or raises a follower's leader priority, while clients write and read at all followers. Fails the
/// run if a request fails or the leader changes too slowly. This must be the run's last step.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>, plan: &Plan, cause: Cause) {
    let knobs = &plan.knobs;
    let rng = Rng::of(plan.seed, "failover");
    let mut followers = cluster.voters();
    if followers.len() < 3 || !knobs.pre_vote {
        return;
    }
    let Some((leader, _)) = leader_without_relays(cluster).await else { return };
    if cluster.net.missing_stream(&followers).is_some() {
        Exemption::StreamsDown.count();
        return;
    }

    followers.retain(|voter| *voter != leader);
    let client = Client::new(cluster.clone(), CLIENT, CALL_TIMEOUT).as_root();
    let is_over = AtomicBool::new(false);
    let preferred = *rng.pick(&followers);
    join_all(followers.iter().map(|member| write_and_read(cluster, &client, *member))).await;

    let pause_max = match cause {
        Cause::Priority => knobs.election_timeout(),
        Cause::Kill => knobs.tick_ms * 2_000,
    };
    let load = followers.iter().map(|member| async {
        while !is_over.load(Relaxed) {
            write_and_read(cluster, &client, *member).await;
            cluster.host.sleep(rng.below(pause_max)).await;
        }
    });
    let change = async {
        cluster.host.sleep(rng.below(2 * longest_round_trip(knobs))).await;
        match cause {
            Cause::Priority => check_priority_moves_leadership(cluster, preferred).await,
            Cause::Kill => check_failover_after_kill(cluster, leader, followers.len()).await,
        }
        is_over.store(true, Relaxed);
    };
    join(join_all(load), change).await;
}

/// Returns the longest time for a peer message, an fsync at its receiver, and the response, in a cluster without
/// faults.
const fn longest_round_trip(knobs: &ClusterSettings) -> Micros {
    2 * knobs.link.delay.1 + knobs.sync.1
}

async fn write_and_read<H: Host>(cluster: &SimCluster<H>, client: &Client<H>, member: Address) {
    let value = format!("{member} {}", cluster.host.now());
    let put = pb::PutRequest { key: "failover".into(), value: value.clone().into(), ..Default::default() };
    let get = pb::RangeRequest { key: "failover".into(), ..Default::default() };
    for call in [Call::from(put), get.into()] {
        let began = cluster.time();
        let is_put = matches!(call, Call::Put(_));
        let outcome = client.call(member, call).await;
        let ended = cluster.time();
        if outcome.is_unknown()
            && !cluster.record(|history| gets_snapshot(history, member, began, ended))
            && !Exemption::FullQueue.applies(is_put && cluster.net.has_dropped(member, value.as_bytes()))
        {
            cluster.fail(format!(
                "liveness/failover: member {member} responds {outcome:?} after {}",
                ended.since(began)
            ));
        }
    }
}

async fn check_failover_after_kill<H: Host>(cluster: &SimCluster<H>, leader: Address, followers: usize) {
    let knobs = &cluster.knobs;
    let before = cluster.term(leader);
    judge::judged!("liveness/failover");
    cluster.crash(leader, End::Kill);
    if !cluster.net.refuses_connections(leader) {
        cluster.probe.count("failover: the leader's machine vanished");
        return;
    }
    cluster.probe.count("failover: the leader's port refused");
    // Two followers need one round of votes, and wait for no tick. More may split the vote.
    let repeats = if followers == 2 { 0 } else { 2 };
    let bound = 50_000
        + 10 * longest_round_trip(knobs)
        + repeats * (5_000 * knobs.tick_ms + 3 * longest_round_trip(knobs));
    cluster.host.sleep(bound).await;
    if current_leader_and_term(cluster).map(|(_, term)| term) <= before {
        cluster.fail(format!(
            "liveness/failover: nobody leads {} ms after member {leader} was killed",
            bound / 1_000
        ));
    }
}

async fn check_priority_moves_leadership<H: Host>(cluster: &SimCluster<H>, member: Address) {
    let Some((_, term)) = current_leader_and_term(cluster) else { return };
    let Some(id) = cluster.id(member) else { return };
    cluster.probe.count("failover: a follower got a higher priority");
    judge::judged!("liveness/priority");
    cluster.net.set_leader_priority(id, 1);
    cluster.host.sleep(MOVES_WITHIN * cluster.knobs.election_timeout()).await;
    let now = current_leader_and_term(cluster);
    if now != Some((member, term + 1)) {
        cluster.fail(format!(
            "liveness/priority: member {member} was preferred in term {term}, and now it is {now:?}"
        ));
    }
}
