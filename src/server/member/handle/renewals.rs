//! Takes renewals of leases to the leader: directly, or through another member.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};

use super::LEADER_RETRY_MS;
use crate::{
    error::Refusal,
    runtime::{Clock as _, PeerAnswer, PeerNet as _, Question, Runtime},
    server::member::context::Handle,
    types::{LeaseId, NodeId},
};

impl<R: Runtime> Handle<R> {
    pub(super) async fn renew_at_leader(&self, ids: &[LeaseId]) -> Result<Vec<i64>, Refusal> {
        if *self.shared.facts.leader.borrow() == Some(self.shared.me) {
            match self.renew_here(ids.to_vec()).await {
                Err(Refusal::NotLeader) => {}
                // Asked one by one below, until those that are over are gone.
                Ok(seconds) if seconds.contains(&Some(0)) => {}
                renewed => return Ok(renewed?.into_iter().map(|ttl| ttl.unwrap_or(0)).collect()),
            }
        }
        let asked = ids.iter().map(|&id| self.ask_leader(Question::RenewLease(id), None));
        let answers = try_join_all(asked).await?;
        let seconds = answers.into_iter().map(|answer| match answer {
            PeerAnswer::Renewed(ttl) => Ok(ttl.unwrap_or(0)),
            PeerAnswer::Lease(_) | PeerAnswer::Members(_) => Err(Refusal::Stopped),
        });
        seconds.collect()
    }

    /// Waits until this member has a stand-in that passes the renewals on.
    pub(super) async fn renew_through_stand_in(&self, ids: &[LeaseId]) -> Vec<i64> {
        let mut stand_in = self.shared.facts.stand_in.subscribe();
        loop {
            let peer = stand_in.wait_for(Option::is_some).await.ok().and_then(|peer| Some(peer.as_ref()?.0));
            if let Some(peer) = peer
                && let Some(seconds) = self.renew_at(peer, ids).await
                && !seconds.contains(&Some(0))
            {
                return seconds.into_iter().map(|ttl| ttl.unwrap_or(0)).collect();
            }
            self.shared.runtime.clock().sleep(Duration::from_millis(LEADER_RETRY_MS)).await;
        }
    }

    /// Asks a peer once, for what [`Self::renew_here`] returns. None if the peer refuses, or does not respond.
    pub(crate) async fn renew_at(&self, peer: NodeId, ids: &[LeaseId]) -> Option<Vec<Option<i64>>> {
        let responses =
            join_all(ids.iter().map(|id| self.shared.peers.ask(peer, Question::RenewLease(*id)))).await;
        let seconds = responses.into_iter().map(|response| match response? {
            Ok(PeerAnswer::Renewed(seconds)) => Some(seconds),
            _ => None,
        });
        seconds.collect()
    }
}
