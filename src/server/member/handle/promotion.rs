//! Promotes learners. Only the leader knows whether a learner has caught up, so a follower forwards the request to the
//! leader, together with the client's token.
//!
//! A user who authenticates by client certificate has no token. For such a user the follower only asks the leader
//! whether the learner is ready, and proposes the change itself, as it does any other membership change.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    error::Refusal,
    membership::{self, Member},
    node::{Request, Response},
    runtime::{LeaderRequest, LeaderResponse, PeerNet, Runtime},
    server::{api::LocalMember as _, member::context::Handle},
    types::{Index, NodeId},
};

/// The number of times that a new leader sleeps for `FIRST_RESPONSE_PAUSE` while it waits for the first response of a
/// learner that is to be promoted.
const FIRST_RESPONSE_PAUSES: u32 = 20;
const FIRST_RESPONSE_PAUSE: Duration = Duration::from_millis(50);

impl<R: Runtime> Handle<R> {
    /// Promotes a learner, whichever member is the leader. The caller has already verified that the client has the root
    /// role.
    pub(super) async fn promote_learner(
        &self,
        id: NodeId,
        token: Option<&str>,
    ) -> Result<Vec<Member>, Refusal> {
        let by_certificate = token.is_none() && self.auth_revision().is_some();
        if by_certificate
            && let Some(leader) = self.known_leader()
            && self.shared.peers.capabilities(leader).etcd_version.is_some()
        {
            tracing::warn!(
                %leader,
                "can't forward a promotion: the leader runs etcd, which needs a token; \
                 send the request to the leader"
            );
            return Err(Refusal::NotLeader);
        }
        match self.promote_at_leader(id, token).await {
            Err(Refusal::UserEmpty) if by_certificate => {
                let leader = self.known_leader().ok_or(Refusal::NoLeader)?;
                match self.shared.peers.check_promotion(leader, id).await {
                    Some(Ok(())) => self.propose_promotion(id).await,
                    None | Some(Err(Refusal::NotLeader)) => Err(Refusal::LeaderChanged),
                    Some(Err(refusal)) => Err(refusal),
                }
            }
            promoted => promoted,
        }
    }

    /// Sends a promotion to the leader. An attempt that got no response may still be committed, and an error after that
    /// would falsely say that nothing was done. So in that case the request is repeated until the learner is a voter,
    /// or it times out.
    async fn promote_at_leader(&self, id: NodeId, token: Option<&str>) -> Result<Vec<Member>, Refusal> {
        let was_voter = self.shared.facts.view().roster.member(id).is_some_and(|member| !member.learner);
        let mut was_repeated = false;
        let request = self.request_from_leader(LeaderRequest::Promote(id), token, |response, is_repeated| {
            was_repeated = is_repeated && !was_voter;
            if !was_repeated {
                return true;
            }
            matches!(response, Ok(_) | Err(Refusal::MemberNotLearner | Refusal::UserEmpty | Refusal::Stopped))
        });
        match self.within_timeout(request).await {
            Ok(LeaderResponse::Members(members)) => Ok(members),
            Ok(LeaderResponse::Renewed(_) | LeaderResponse::Lease(_)) => Err(Refusal::Stopped),
            Err(Refusal::MemberNotLearner) if was_repeated => {
                // An earlier attempt has promoted the learner.
                self.read_barrier().await?;
                Ok(self.members())
            }
            Err(refusal) => Err(refusal),
        }
    }

    /// Promotes a learner to a voter. Fails with `NotLeader` unless this member is the leader.
    pub(crate) async fn promote_here(&self, id: NodeId) -> Result<Vec<Member>, Refusal> {
        let result = match self.check_promotion_here(id).await {
            Ok(()) => self.propose_promotion(id).await,
            Err(refusal) => Err(refusal),
        };
        // As in etcd, a request that is then forwarded to the leader has not failed.
        if let Err(refusal) = &result
            && *refusal != Refusal::NotLeader
        {
            self.shared.stats.failed_promotions.observe(refusal.to_string());
        }
        result
    }

    /// Checks as the leader that a learner is ready to be promoted.
    pub(crate) async fn check_promotion_here(&self, id: NodeId) -> Result<(), Refusal> {
        let matched = self.progress_of(id).await?;
        let roster = &self.shared.facts.view().roster;
        // The change is not proposed, so it needs no request id.
        roster.check(&membership::promotion(0, id), self.shared.settings.learners_max)?;
        if !membership::has_caught_up(id, self.shared.me, &matched) {
            return Err(Refusal::LearnerNotReady);
        }
        if self.shared.settings.strict_reconfig_check {
            roster.may_promote()?;
        }
        Ok(())
    }

    /// Returns the leader's match index for each member. A new leader learns that of `learner` only from its first
    /// response, so this waits briefly if the learner is connected.
    async fn progress_of(&self, learner: NodeId) -> Result<BTreeMap<NodeId, Index>, Refusal> {
        let mut pauses = 0;
        loop {
            let Response::Progress(matched) =
                self.shared.request(|waiter| Request::Progress { waiter }).await?
            else {
                return Err(Refusal::Stopped);
            };
            let is_awaited =
                matched.get(&learner) == Some(&Index(0)) && self.shared.peers.active_since(learner).is_some();
            if !is_awaited || pauses == FIRST_RESPONSE_PAUSES {
                return Ok(matched);
            }
            pauses += 1;
            self.sleep(FIRST_RESPONSE_PAUSE).await;
        }
    }

    async fn propose_promotion(&self, id: NodeId) -> Result<Vec<Member>, Refusal> {
        let members =
            self.change_membership(membership::promotion(self.shared.facts.new_request_id(), id)).await?;
        self.shared.stats.promotions.add(1);
        Ok(members)
    }
}
