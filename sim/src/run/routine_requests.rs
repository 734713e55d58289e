//! A final check (the rule `liveness/routine`): an operator replaces the leader of a healthy cluster with a
//! new member, and each request must succeed at the first attempt.
//!
//! The operators of the fault phase retry their requests, so they would not notice a request that fails or stalls for
//! no reason.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kontiki::{error::Refusal, server::api::MemberApi as _, wire::etcdserverpb as pb};

use super::{
    availability::{current_leader_and_term, leader_without_relays},
    liveness::CHECK_TIMEOUT,
    preconditions::wait_for_relays_to_end,
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros, peer_url},
    },
    check::{Exemption, liveness::gets_snapshot},
    clients::client::Client,
    cluster::simulated::{SimCluster, name},
    drivers::host::Host,
    history::{Call, Op, Outcome},
    plan::Plan,
};

/// How long a peer has to be connected before `--strict-reconfig-check` counts it as healthy, with a margin for slow
/// clocks.
const HEALTHY_AFTER: Micros = 6_000_000;

/// How long a new learner may take to catch up and be promoted. It allows for the ten seconds that the peer transport
/// may need to open its streams.
const CATCHES_UP_WITHIN: Micros = 20_000_000;

/// How many concurrent writes the operator sends between its steps, to check that the cluster is healthy.
const BURST: usize = 8;

/// On a healthy cluster, adds a learner, promotes it and removes the leader, and fails the run if any of these requests
/// fails. This must be the run's last step.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    if cluster.knobs.strict_reconfig_check {
        // A peer stream that a fault has broken silently is reopened only after its read timeout. Its peer then counts
        // as newly connected.
        cluster.host.sleep(cluster.knobs.absence_noticed_within()).await;
    }
    let Some((leader, _)) = leader_without_relays(cluster).await else { return };
    let client = Client::new(cluster.clone(), Op::OPERATOR, CHECK_TIMEOUT).as_root();
    let mut operator =
        Operator { cluster, client, rng: Rng::of(plan.seed, "routine requests"), voters: cluster.voters() };
    let finished = operator.replace(leader).await;
    Exemption::UnfinishedCheck.applies(finished.is_none());
}

/// The simulated operator who replaces the leader. Each of its steps returns `None` if a call failed, which ends the
/// check.
struct Operator<'a, H: Host> {
    cluster: &'a SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    voters: Vec<Address>,
}

impl<H: Host> Operator<'_, H> {
    async fn replace(&mut self, leader: Address) -> Option<()> {
        self.wait_until_healthy().await?;
        let learner = self.add_learner().await?;
        self.promote(learner).await?;
        self.voters.push(learner);
        self.wait_until_healthy().await?;
        // The burst may have made a slow member relay to the leader, and a relayed write fails with its target.
        if !wait_for_relays_to_end(self.cluster).await {
            return None;
        }
        self.voters.retain(|voter| *voter != leader);
        self.call_or_fail(self.voter(), pb::MemberRemoveRequest { id: self.cluster.id(leader)?.0 }).await?;
        // The leader transfers its leadership first, so that the cluster waits for no election timeout.
        if current_leader_and_term(self.cluster).is_none_or(|(current, _)| current == leader) {
            self.cluster
                .fail(format!("liveness/routine: member {leader} was removed before another one led"));
        }
        self.cluster.probe.count("leader replaced by routine requests");
        self.call_or_fail(self.voter(), pb::PutRequest { key: "routine".into(), ..Default::default() }).await
    }

    fn voter(&self) -> Address {
        *self.rng.pick(&self.voters)
    }

    /// Sends `call` to `member`, and fails the run unless it succeeds. Returns `None` if it did not succeed.
    async fn call_or_fail(&self, member: Address, call: impl Into<Call>) -> Option<()> {
        self.try_call(member, call.into(), None).await.map(drop)
    }

    /// Sends `call` to `member`. Returns `Some(true)` on success, and `Some(false)` for the error response `allowed`.
    /// Any other outcome returns `None` and fails the run, unless a snapshot explains a missing response.
    async fn try_call(&self, member: Address, call: Call, allowed: Option<Refusal>) -> Option<bool> {
        let cluster = self.cluster;
        let began = self.cluster.time();
        let outcome = self.client.call(member, call.clone()).await;
        let ended = cluster.time();
        judge::judged!("liveness/routine");
        match &outcome {
            Outcome::Ok(_) => return Some(true),
            Outcome::Refused { message, .. }
                if allowed.is_some_and(|allowed| *message == allowed.to_string()) =>
            {
                return Some(false);
            }
            _ if outcome.is_unknown()
                && cluster.record(|history| gets_snapshot(history, member, began, ended)) => {}
            _ => cluster.fail(format!("liveness/routine: member {member} responds {outcome:?} to {call:?}")),
        }
        None
    }

    /// Waits until `--strict-reconfig-check` would count the voters as healthy. Then checks that they accept a burst of
    /// writes, and that each serves a linearizable member list and so knows all committed changes.
    async fn wait_until_healthy(&self) -> Option<()> {
        if self.cluster.knobs.strict_reconfig_check {
            self.cluster.host.sleep(HEALTHY_AFTER).await;
        }

        let mut puts = Vec::with_capacity(BURST);
        for number in 0..BURST {
            let put = pb::PutRequest { key: format!("routine{number}").into(), ..Default::default() };
            puts.push(self.call_or_fail(self.voter(), put));
        }
        let written = join_all(puts).await;

        let mut lists = Vec::with_capacity(self.voters.len());
        for voter in &self.voters {
            lists.push(self.call_or_fail(*voter, pb::MemberListRequest { linearizable: true }));
        }
        let listed = join_all(lists).await;

        if written.contains(&None) || listed.contains(&None) {
            return None;
        }
        Some(())
    }

    /// Adds a learner at an unused address, starts it, and returns that address. Returns `None` if a request fails.
    async fn add_learner(&self) -> Option<Address> {
        let cluster = self.cluster;
        let address = self.cluster.free_address();
        let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(address)], is_learner: true };
        self.call_or_fail(self.voter(), add).await?;
        self.wait_until_healthy().await?;

        // As `etcdctl member add` prints them. A member may be listed with more URLs than it listens on.
        let listed = cluster.handle(cluster.leader()?)?.members();
        let mut initial_cluster = BTreeMap::new();
        for voter in &self.voters {
            let member = listed.iter().find(|member| Some(member.id) == cluster.id(*voter));
            let urls = member.map(|member| member.peer_urls.clone()).unwrap_or_default();
            initial_cluster.insert(name(*voter), urls);
        }
        initial_cluster.insert(name(address), vec![peer_url(address)]);
        cluster.add_slot(address, initial_cluster, true);
        cluster.start(address);
        Some(address)
    }

    /// Promotes `learner` through random voters, and waits until it has applied its promotion. The request is repeated
    /// while it is rejected because the learner has not caught up.
    async fn promote(&self, learner: Address) -> Option<()> {
        let cluster = self.cluster;
        let until = self.cluster.host.now() + CATCHES_UP_WITHIN;
        let mut is_promoted = false;
        // A member that still awaits its first snapshot does not know yet that it is a learner.
        while !is_promoted || !cluster.voters_known_to(learner).contains(&learner) {
            if cluster.host.now() >= until {
                cluster.fail(format!("liveness/routine: the new learner {learner} has not become a voter"));
                return None;
            }
            cluster.host.sleep(cluster.knobs.election_timeout() / 2).await;
            let Some(id) = cluster.id(learner) else { continue };
            if is_promoted {
                continue;
            }
            let promote = pb::MemberPromoteRequest { id: id.0 }.into();
            is_promoted = self.try_call(self.voter(), promote, Some(Refusal::LearnerNotReady)).await?;
        }
        Some(())
    }
}
