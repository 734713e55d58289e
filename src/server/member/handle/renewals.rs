//! Takes renewals of leases to the leader.

use futures_util::future::try_join_all;

use crate::{
    error::Refusal,
    runtime::{PeerAnswer, Question, Runtime},
    server::member::context::Handle,
    types::LeaseId,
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
}
