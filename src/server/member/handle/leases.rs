//! Serves lease renewals and `LeaseTimeToLive` requests. Only the leader knows when a lease expires, so a follower
//! forwards that part to the leader. A lease's keys are read locally, because each member has them.

use futures_util::future::try_join_all;

use crate::{
    error::Refusal,
    knob::Knob,
    node::{Request, Response},
    runtime::{Clock as _, LeaderRequest, LeaderResponse, Runtime},
    server::{
        api::{LeaseInfo, LocalMember as _},
        member::context::Handle,
    },
    types::LeaseId,
};

/// Requests that list more than this number of a lease's keys run one at a time, because each blocks the apply worker.
const KEYS_AT_ONCE_MAX: Knob<usize> = Knob::new("leases.keys_at_once_max", 256, 1..=2);

impl<R: Runtime> Handle<R> {
    pub(super) async fn renew_at_leader(&self, ids: &[LeaseId]) -> Result<Vec<i64>, Refusal> {
        if *self.shared.facts.leader.borrow() == Some(self.shared.me) {
            match self.renew_here(ids.to_vec()).await {
                Err(Refusal::NotLeader) => {}
                // Retried one by one below, until the expired leases are revoked.
                Ok(seconds) if seconds.contains(&Some(0)) => {}
                Ok(seconds) => return Ok(seconds.into_iter().map(|ttl| ttl.unwrap_or(0)).collect()),
                Err(refusal) => return Err(refusal),
            }
        }

        let requests = ids.iter().map(|&id| {
            self.request_from_leader(LeaderRequest::RenewLease(id), None, |response, _| {
                // A lease with 0 seconds has expired, and is about to be revoked.
                !matches!(response, Ok(LeaderResponse::Renewed(Some(0))))
            })
        });
        let responses = self.within_timeout(try_join_all(requests)).await?;
        responses
            .into_iter()
            .map(|response| match response {
                LeaderResponse::Renewed(ttl) => Ok(ttl.unwrap_or(0)),
                LeaderResponse::Lease(_) | LeaderResponse::Members(_) => Err(Refusal::Stopped),
            })
            .collect()
    }

    /// Renews leases as the leader. Returns each lease's TTL in seconds: `None` for a lease that does not exist, and 0
    /// for one that has expired but is not revoked yet.
    pub(crate) async fn renew_here(&self, leases: Vec<LeaseId>) -> Result<Vec<Option<i64>>, Refusal> {
        match self.shared.request(|waiter| Request::RenewLeases { leases, waiter }).await? {
            Response::Leases(seconds) => {
                let renewed = seconds.iter().flatten().filter(|ttl| **ttl > 0);
                self.shared.stats.leases_renewed.add(renewed.count() as u64);
                Ok(seconds)
            }
            _ => Err(Refusal::Stopped),
        }
    }

    /// Returns a lease's TTLs, and its keys if `keys` is true, for a client of this member. Returns `None` if the lease
    /// does not exist.
    pub(super) async fn read_lease(&self, id: LeaseId, keys: bool) -> Result<Option<LeaseInfo>, Refusal> {
        if keys && self.known_leader() == Some(self.shared.me) {
            match self.lease_info_here(id, keys).await {
                Err(Refusal::NotLeader | Refusal::NoLeader) => {}
                info => return info,
            }
        }
        if !keys {
            return self.lease_ttls_at_leader(id).await;
        }
        self.describe_lease(id, keys, || async {
            let Some(info) = self.lease_ttls_at_leader(id).await? else { return Ok(None) };
            // The keys are read from this member's state, which may be behind the leader's.
            self.read_barrier().await?;
            Ok(Some(info.ttl))
        })
        .await
    }

    /// Requests a lease's TTLs, without its keys, from the leader. Returns `None` if the lease does not exist.
    async fn lease_ttls_at_leader(&self, id: LeaseId) -> Result<Option<LeaseInfo>, Refusal> {
        let response = self
            .within_timeout(self.request_from_leader(LeaderRequest::LeaseInfo(id, false), None, |_, _| true))
            .await?;
        match response {
            LeaderResponse::Lease(info) => Ok(info),
            LeaderResponse::Renewed(_) | LeaderResponse::Members(_) => Err(Refusal::Stopped),
        }
    }

    /// Returns a lease's TTLs, and its keys if `keys` is true, as the leader. Returns `None` if the lease does not
    /// exist.
    pub(crate) async fn lease_info_here(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<Option<LeaseInfo>, Refusal> {
        self.describe_lease(id, keys, || async {
            match self.shared.request(|waiter| Request::LeaseRemaining { lease: id, waiter }).await? {
                Response::Lease(ttl) => Ok(ttl),
                _ => Err(Refusal::Stopped),
            }
        })
        .await
    }

    /// Combines the remaining TTL from `read_ttl` with the lease's granted TTL and keys from the local state. If the
    /// lease was revoked or granted in between, this retries until the request timeout. A long key list may wait beyond
    /// that timeout for other such requests.
    async fn describe_lease<F: Future<Output = Result<Option<i64>, Refusal>>>(
        &self,
        id: LeaseId,
        keys: bool,
        read_ttl: impl Fn() -> F,
    ) -> Result<Option<LeaseInfo>, Refusal> {
        let clock = self.shared.runtime.clock();
        let settings = &self.shared.settings;
        let started = clock.now();
        let ttl_min = settings.limits.lease_ttl_min;
        while clock.now().since(started) < settings.request_timeout_ms() {
            let applied_before = self.shared.facts.applied();
            let Some(ttl) = read_ttl().await? else { return Ok(None) };
            let count = self.inspect_machine(move |machine| {
                machine.leases().get(id).map_or(0, |lease| lease.key_count())
            });
            let is_long = keys && count.await? > KEYS_AT_ONCE_MAX.get();
            let _turn = if is_long { Some(self.shared.readers.leased_keys.lock().await) } else { None };
            let info = self.inspect_machine(move |machine| {
                let lease = machine.leases().get(id)?;
                if machine.is_granted_after(id, applied_before) {
                    // `ttl` may be that of an earlier lease with the same id.
                    return None;
                }
                let keys = if keys { lease.keys().cloned().collect() } else { Vec::new() };
                Some(LeaseInfo { ttl, granted: lease.ttl.max(ttl_min), keys })
            });
            if let Some(info) = info.await? {
                return Ok(Some(info));
            }
        }
        Err(Refusal::Timeout)
    }
}
