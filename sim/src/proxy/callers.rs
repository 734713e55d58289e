//! Simulated clients that send KV and Lease requests through the gRPC proxies, and occasionally write to a member
//! directly. They read around their writes in order to expose stale entries in a proxy's cache. The proxy workload
//! starts them for the fault phase.

use bytes::Bytes;
use futures_util::future::join;
use kontiki::wire::etcdserverpb as pb;

use super::{
    instance::{Instance, Proxies},
    site::{MS, SECOND, Site},
};
use crate::{
    clients::client::is_token_error,
    drivers::host::Host,
    history::{Call, Outcome},
    plan::ScenarioOption,
};

/// Runs one client that keeps sending random requests through the proxies. Never returns.
pub(super) async fn run_client<H: Host>(proxies: &Proxies<H>) {
    let site = &*proxies.site;
    loop {
        let caller = Caller { site, instance: proxies.next().await, identity: site.logins.any(&site.rng) };
        // Some clients give up while the proxy is still handling their call.
        let timeout = if site.rng.chance(80_000) { site.rng.log_between(100, SECOND) } else { 8 * SECOND };
        tokio::select! {
            biased;
            () = caller.step(proxies) => {}
            () = site.cluster.host.sleep(timeout) => {}
        }
    }
}

/// A client of the proxies for the duration of one step: the proxy process that it calls, and the identity that it
/// uses.
struct Caller<'a, H: Host> {
    site: &'a Site<H>,
    instance: Instance<H>,
    identity: usize,
}

impl<H: Host> Caller<'_, H> {
    async fn step(&self, proxies: &Proxies<H>) {
        let rng = &self.site.rng;
        let requests = &self.site.requests;
        match (rng.below(24), requests.call()) {
            (0, _) => self.use_a_lease().await,
            (1 | 2, _) => self.put_bypassing_proxies(requests.put(requests.key()).lease).await,
            (_, Call::LeaseKeepAlive(_)) => {
                let leases = (0..rng.between(1, 4)).map(|_| requests.lease()).collect();
                self.instance.renew(self.site.logins.metadata(self.identity), leases).await;
            }
            // In a namespace, the empty key would map to the prefix itself.
            (_, Call::Range(range)) if rng.chance(10_000) => {
                self.call(pb::RangeRequest { key: Bytes::new(), ..range }).await;
            }
            (3..14, call) if !matches!(call, Call::Range(_)) => self.read_around(proxies, call).await,
            (_, call) => {
                self.call(call).await;
            }
        }
    }

    /// Sends `call` through the proxy, and returns whether its outcome is known.
    async fn call(&self, call: impl Into<Call>) -> bool {
        let Site { cluster, logins, rng, requests, .. } = self.site;
        let mut call = call.into();
        let mut metadata = logins.metadata(self.identity);
        // Most reads stay as they are, so that they hit the cache.
        let rate = if matches!(call, Call::Range(_)) { 150_000 } else { 500_000 };
        if cluster.has(ScenarioOption::EveryOption) && rng.chance(rate) {
            requests.vary(&mut call);
        }
        if cluster.has(ScenarioOption::Revisits) && rng.chance(100_000) {
            metadata = logins.old_metadata(rng).unwrap_or(metadata);
        }
        let Some((outcome, _)) = self.instance.call(metadata, call).await else { return false };
        if let Outcome::Refused { message, .. } | Outcome::Unknown(message) = &outcome
            && is_token_error(message)
        {
            logins.log_in(self.identity, &self.site.rng).await;
        }
        !outcome.is_unknown()
    }

    /// Sends `call` through a random proxy, and reads the keys that it changes before, during and after it. The reads
    /// must be this close, because a stale cache entry is visible only until the next write.
    async fn read_around(&self, proxies: &Proxies<H>, call: Call) {
        let site = self.site;
        let read = self.site.requests.read_of(&call);
        let mut instances = proxies.ready();
        instances.push(self.instance.clone());
        let instance = site.rng.pick(&instances).clone();
        let writer = Caller { instance, ..*self };
        if site.rng.chance(500_000) {
            self.call(read.clone()).await;
        }

        let during = async {
            if site.rng.chance(600_000) {
                site.cluster.host.sleep(site.rng.log_between(1, 20 * MS)).await;
                self.call(read.clone()).await;
            }
        };
        let varies = site.cluster.has(ScenarioOption::VariedFaults);
        let timeout =
            if varies && site.rng.chance(200_000) { site.rng.log_between(100, 20 * MS) } else { 8 * SECOND };
        let write = async {
            tokio::select! {
                biased;
                is_known = writer.call(call) => is_known,
                () = site.cluster.host.sleep(timeout) => false,
            }
        };
        let (is_known, ()) = join(write, during).await;

        self.call(read.clone()).await;
        if varies && !is_known {
            // The write may take effect after the last read has put the old value into a cache.
            site.cluster.host.sleep(site.rng.log_between(MS, 200 * MS)).await;
        }
        self.call(read).await;
    }

    /// Grants a lease, attaches keys to it, and reads one of these keys before and after revoking the lease.
    async fn use_a_lease(&self) {
        let requests = &self.site.requests;
        let key = self.site.requests.key();
        let grant = requests.grant();
        let read = pb::RangeRequest { key: key.clone(), ..Default::default() };
        self.call(grant).await;
        let put = pb::PutRequest { lease: grant.id, ..requests.put(key) };
        join(self.call(put), self.put_bypassing_proxies(grant.id)).await;
        let time_to_live = pb::LeaseTimeToLiveRequest { id: grant.id, keys: true };
        join(self.call(read.clone()), self.call(time_to_live)).await;
        self.call(pb::LeaseRevokeRequest { id: grant.id }).await;
        self.call(read).await;
    }

    /// Puts a key on `lease` directly at a member, bypassing the proxies. The key is either just outside the proxies'
    /// namespace, or one that they serve; the latter only if they don't cache keys by leasing.
    async fn put_bypassing_proxies(&self, lease: i64) {
        let site = self.site;
        let rng = &site.rng;
        let namespace = site.setup.namespace.as_bytes();
        let key = match namespace {
            [head @ .., last] if rng.chance(500_000) => [head, &[*rng.pick(&[last - 1, last + 1])]].concat(),
            _ if site.has_leasing() => return,
            _ => [namespace, &site.requests.key()[..]].concat(),
        };
        if let Some(member) = site.cluster.anywhere(rng) {
            site.logins.direct.call(member, pb::PutRequest { lease, ..site.requests.put(key.into()) }).await;
        }
    }
}
