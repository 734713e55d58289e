//! An operator who requests changes of the membership or the leader that a cluster must reject, while other faults go
//! on. The ledger oracle judges the responses and the effects. The other simulated operators request only changes that
//! should succeed.

use kontiki::{server::api::MemberApi as _, types::NodeId, wire::etcdserverpb as pb};

use super::Nemesis;
use crate::{
    base::units::{Address, peer_url},
    check::api::refusals::STRANGER,
    drivers::host::Host,
    history::{Call, Outcome, Reply},
};

/// Simulated addresses at which no member ever starts.
const ABSENT: [Address; 2] = [180, 181];

fn add(url: String, is_learner: bool) -> Call {
    pb::MemberAddRequest { peer_ur_ls: vec![url], is_learner }.into()
}

impl<H: Host> Nemesis<H> {
    /// Sends each call once, a leadership transfer to the leader, and any other call to a random member.
    async fn send_unsafe(&self, calls: impl IntoIterator<Item = Call>) {
        for call in calls {
            let leader = self.cluster.leader();
            if self.cluster.host.now() >= self.calm_from {
                continue;
            }
            let member = match leader {
                Some(leader) if matches!(call, Call::MoveLeader(_)) => leader,
                _ => self.any_member(),
            };
            self.operator.call(member, call).await;
        }
    }

    /// Sends requests that stay invalid whenever they arrive. Which those are depends on whether other operators change
    /// the members in this run.
    pub(super) async fn request_invalid_changes(&self, changes_members: bool) {
        let cluster = &self.cluster;
        let mut calls: Vec<Call> = vec![
            pb::MemberPromoteRequest { id: STRANGER }.into(),
            pb::MemberRemoveRequest { id: STRANGER }.into(),
            pb::MoveLeaderRequest { target_id: STRANGER }.into(),
        ];
        if changes_members {
            self.send_unsafe(calls).await;
            self.run_exclusively(ABSENT[0], self.rely_on_an_absent_learner()).await;
            return;
        }
        let voter = self.any_member();
        if let Some(NodeId(id)) = cluster.id(voter) {
            calls.push(pb::MemberPromoteRequest { id }.into());
        }
        self.send_unsafe(calls).await;
    }

    /// Adds a learner that never starts, requests what must fail because of it, and removes it.
    async fn rely_on_an_absent_learner(&self) {
        let url = peer_url(ABSENT[0]);
        let Some(Outcome::Ok(Reply::MemberAdd(added))) = self.request_change(add(url.clone(), true)).await
        else {
            return;
        };
        let Some(pb::Member { id, .. }) = added.member else { return };
        let mut calls =
            vec![pb::MemberPromoteRequest { id }.into(), pb::MoveLeaderRequest { target_id: id }.into()];
        // One of these that arrives after the learner's removal is valid, and leaves a learner that never starts.
        calls.extend([add(peer_url(ABSENT[1]), true), add(url, true)]);
        self.send_unsafe(calls).await;
        self.request_change(pb::MemberRemoveRequest { id }).await;
    }

    /// Asks `member` to add a voter, and to remove itself, if the voters that have not long been down would then be no
    /// quorum. Returns `None` if the member is not serving.
    pub(super) async fn endanger_quorum(&self, member: Address) -> Option<()> {
        let cluster = &self.cluster;
        // A change that is still in flight could make these requests safe.
        self.operator.call(member, pb::MemberListRequest { linearizable: true }).await.reply()?;
        let id = cluster.handle(member)?.header().member.0;
        let voters = cluster.voters_known_to(member);
        let noticed = cluster.host.now().checked_sub(cluster.knobs.absence_noticed_within());
        let down = voters
            .iter()
            .filter(|voter| cluster.down_since(**voter).is_some_and(|since| Some(since) <= noticed))
            .count();
        let remaining = voters.len().checked_sub(1)?;
        let enlarged = voters.len() + 1;
        if down > 0 && voters.len() - down <= enlarged / 2 {
            self.operator.call(member, add(peer_url(ABSENT[0]), false)).await;
        }
        if voters.contains(&member) && remaining - down <= remaining / 2 {
            self.operator.call(member, pb::MemberRemoveRequest { id }).await;
        }
        Some(())
    }
}
