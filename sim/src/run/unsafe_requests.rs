//! A scripted final check (the rule `unsafe/refused`): an operator requests membership changes and leadership transfers
//! that would endanger a healthy cluster, and each must be rejected with etcd's error. The other simulated operators
//! request only changes that should succeed.

use kontiki::{error::Refusal, server::api::MemberApi as _, wire::etcdserverpb as pb};

use super::{
    availability::{leader_of_healthy, leads},
    liveness::CHECK_TIMEOUT,
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros, peer_url},
    },
    check::{Excuse, api::refusals::STRANGER},
    clients::client::Client,
    cluster::world::{End, World},
    drivers::host::Host,
    history::{Call, Op, Outcome, Reply},
    plan::Plan,
};

/// Simulated addresses at which no member ever starts. The check uses them to add members that stay absent.
const ABSENT: [Address; 2] = [180, 181];

/// How long a peer has to be connected before `--strict-reconfig-check` counts it as healthy, with a margin for slow
/// clocks.
pub(super) const HEALTHY_AFTER: Micros = 6_000_000;

/// The time, plus a few election timeouts, within which a member notices that a peer is gone, even if their connection
/// stays open.
pub(super) const NOTICED_AFTER: Micros = 12_000_000;

/// Sends a healthy cluster one random group of invalid or dangerous membership and leadership requests, and checks that
/// each is rejected with etcd's error. This must be the run's last step.
pub(super) async fn examine<H: Host>(world: &World<H>, plan: &Plan) {
    let Some((leader, term)) = leader_of_healthy(world) else { return };
    let voters = world.voters();
    if world.handle(leader).is_some_and(|handle| handle.members().len() > voters.len()) {
        return;
    }
    let client = Client::new(world.clone(), Op::OPERATOR, CHECK_TIMEOUT).as_root();
    let operator =
        Operator { world, client, rng: Rng::of(plan.seed, "unsafe requests"), voters, leader, term };
    let finished = match operator.rng.below(if plan.knobs.strict_reconfig_check { 5 } else { 2 }) {
        0 => operator.name_wrong_members().await,
        1 => operator.rely_on_an_absent_learner().await,
        _ => operator.endanger_the_quorum().await,
    };
    Excuse::UnfinishedCheck.applies(finished.is_none());
}

/// The simulated operator who sends the unsafe requests. Each of its checks returns `None` if it could not finish,
/// because a call had an unexpected or unknown outcome or the leader changed.
struct Operator<'a, H: Host> {
    world: &'a World<H>,
    client: Client<H>,
    rng: Rng,
    /// The addresses of the voters that are still running.
    voters: Vec<Address>,
    leader: Address,
    term: u64,
}

fn add(url: String, is_learner: bool) -> pb::MemberAddRequest {
    pb::MemberAddRequest { peer_ur_ls: vec![url], is_learner }
}

impl<H: Host> Operator<'_, H> {
    fn voter(&self) -> Address {
        *self.rng.pick(&self.voters)
    }

    fn id(&self, member: Address) -> Option<u64> {
        self.world.id(member).map(|id| id.0)
    }

    /// Sends `call` to `member`, and fails the run if the response is not the `expected` error. Returns `None` in that
    /// case, and also if the outcome is unknown or the leader has changed.
    async fn demand(&self, member: Address, call: impl Into<Call>, expected: Refusal) -> Option<()> {
        let call = call.into();
        // A linearizable read makes sure that the member has applied the earlier changes.
        self.client.call(member, pb::MemberListRequest { linearizable: true }).await.reply()?;
        let outcome = self.client.call(member, call.clone()).await;
        (leads(self.world) == Some((self.leader, self.term))).then_some(())?;
        match &outcome {
            Outcome::Refused { message, .. } | Outcome::Unknown(message)
                if *message == expected.to_string() =>
            {
                self.world.probe.count("unsafe request refused");
                return Some(());
            }
            Outcome::Unknown(_) => {}
            Outcome::Ok(_) | Outcome::Refused { .. } => self.world.fail(format!(
                "unsafe/refused: member {member} responds {outcome:?} to {call:?}, and not \"{expected}\""
            )),
        }
        None
    }

    async fn name_wrong_members(&self) -> Option<()> {
        let (voter, leader) = (self.voter(), self.leader);
        let id = self.id(voter)?;
        self.demand(self.voter(), pb::MemberPromoteRequest { id }, Refusal::MemberNotLearner).await?;
        self.demand(self.voter(), pb::MemberPromoteRequest { id: STRANGER }, Refusal::MemberNotFound).await?;
        self.demand(self.voter(), pb::MemberRemoveRequest { id: STRANGER }, Refusal::MemberNotFound).await?;
        self.demand(leader, pb::MoveLeaderRequest { target_id: STRANGER }, Refusal::BadLeaderTransferee)
            .await?;
        if voter != leader {
            self.demand(voter, pb::MoveLeaderRequest { target_id: id }, Refusal::NotLeader).await?;
            let update = pb::MemberUpdateRequest { id, peer_ur_ls: vec![self.world.peer_url(leader)] };
            self.demand(self.voter(), update, Refusal::PeerUrlExists).await?;
        }
        Some(())
    }

    async fn rely_on_an_absent_learner(&self) -> Option<()> {
        if self.world.knobs.strict_reconfig_check {
            self.world.host.sleep(HEALTHY_AFTER).await;
        }
        let added = self.client.call(self.leader, add(peer_url(ABSENT[0]), true)).await;
        let Reply::MemberAdd(pb::MemberAddResponse { member: Some(pb::Member { id, .. }), .. }) =
            *added.reply()?
        else {
            return None;
        };
        self.demand(self.voter(), pb::MemberPromoteRequest { id }, Refusal::LearnerNotReady).await?;
        self.demand(self.leader, pb::MoveLeaderRequest { target_id: id }, Refusal::BadLeaderTransferee)
            .await?;
        self.demand(self.leader, add(peer_url(ABSENT[1]), true), Refusal::TooManyLearners).await?;
        self.demand(self.leader, add(self.world.peer_url(self.voter()), false), Refusal::PeerUrlExists).await
    }

    /// Kills followers until an odd number of voters has a bare quorum left. Then checks that `--strict-reconfig-check`
    /// rejects both adding a voter and removing a running one, since either would lose the quorum.
    async fn endanger_the_quorum(mut self) -> Option<()> {
        let count = self.voters.len();
        if count == 1 {
            let remove = pb::MemberRemoveRequest { id: self.id(self.leader)? };
            return self.demand(self.leader, remove, Refusal::NotEnoughStartedMembers).await;
        }
        if count.is_multiple_of(2) {
            return self.name_wrong_members().await;
        }
        let (leader, world) = (self.leader, self.world);
        let followers = self.voters.extract_if(.., |voter| *voter != leader);
        followers.take(count / 2).for_each(|follower| world.crash(follower, End::Kill));
        world.host.sleep(NOTICED_AFTER + 4 * world.knobs.election()).await;
        self.demand(self.voter(), add(peer_url(ABSENT[0]), false), Refusal::Unhealthy).await?;
        self.demand(self.voter(), pb::MemberRemoveRequest { id: self.id(self.voter())? }, Refusal::Unhealthy)
            .await
    }
}
