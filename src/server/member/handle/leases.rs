//! Renewals and reads of leases. Only the leader knows when a lease expires; each member knows its keys.

use futures_util::future::try_join_all;

use crate::{
    error::Refusal,
    knob::Knob,
    node::{Answer, Request},
    runtime::{PeerAnswer, Question, Runtime},
    server::{
        api::{LeaseInfo, MemberApi as _},
        member::context::Handle,
    },
    types::{Index, LeaseId},
};

/// Longer lists of a lease's keys take turns.
const KEYS_AT_ONCE_MAX: Knob<usize> = Knob::new("leases.keys_at_once_max", 256, 1..=2);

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

    /// Renews leases as the leader. Returns the seconds that each has now, None for a lease that does not exist, and 0 for
    /// one that is over and not revoked yet.
    pub(crate) async fn renew_here(&self, leases: Vec<LeaseId>) -> Result<Vec<Option<i64>>, Refusal> {
        match self.shared.ask(|waiter| Request::RenewLeases { leases, waiter }).await? {
            Answer::Leases(seconds) => {
                let renewed = seconds.iter().flatten().filter(|left| **left > 0);
                self.shared.stats.leases_renewed.add(renewed.count() as u64);
                Ok(seconds)
            }
            _ => Err(Refusal::Stopped),
        }
    }

    /// Reads a lease for a client of this member; None if the lease does not exist.
    pub(super) async fn read_lease(&self, id: LeaseId, keys: bool) -> Result<Option<LeaseInfo>, Refusal> {
        loop {
            let begun = self.shared.facts.applied();
            let ttl = match self.ask_leader(Question::LeaseInfo(id, false), None).await? {
                PeerAnswer::Lease(Some(info)) if keys => info.ttl,
                PeerAnswer::Lease(info) => return Ok(info),
                PeerAnswer::Renewed(_) | PeerAnswer::Members(_) => return Err(Refusal::Stopped),
            };
            self.read_barrier().await?;
            if let Some(info) = self.describe_lease(id, begun, ttl, keys).await? {
                return Ok(Some(info));
            }
        }
    }

    /// Reads a lease as the leader; None if the lease does not exist.
    pub(crate) async fn lease_info_here(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<Option<LeaseInfo>, Refusal> {
        loop {
            let begun = self.shared.facts.applied();
            let ttl = match self.shared.ask(|waiter| Request::LeaseRemaining { lease: id, waiter }).await? {
                Answer::Lease(Some(left)) => left,
                Answer::Lease(None) => return Ok(None),
                _ => return Err(Refusal::Stopped),
            };
            if let Some(info) = self.describe_lease(id, begun, ttl, keys).await? {
                return Ok(Some(info));
            }
        }
    }

    /// Completes a `ttl` that was read after the index `begun`. None unless the id has meant one lease since then.
    async fn describe_lease(
        &self,
        id: LeaseId,
        begun: Index,
        ttl: i64,
        keys: bool,
    ) -> Result<Option<LeaseInfo>, Refusal> {
        let count = self.look(move |machine| machine.leases().get(id).map_or(0, |lease| lease.key_count()));
        let is_long = keys && count.await? > KEYS_AT_ONCE_MAX.get();
        let _turn = if is_long { Some(self.shared.readers.leased_keys.lock().await) } else { None };
        let ttl_min = self.shared.settings.limits.lease_ttl_min;
        self.look(move |machine| {
            let lease = machine.leases().get(id).filter(|_| !machine.is_granted_after(id, begun))?;
            let keys = if keys { lease.keys().cloned().collect() } else { Vec::new() };
            Some(LeaseInfo { ttl, granted: lease.ttl.max(ttl_min), keys })
        })
        .await
    }
}
