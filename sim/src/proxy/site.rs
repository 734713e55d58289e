//! The state that all gRPC proxies of a run and their clients share, in a [`Site`]: the randomly drawn proxy settings
//! and fault rates, and counters of the traffic between the proxies and the cluster. The other modules of the proxy
//! simulation all build on it.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use kontiki::server::proxy::runtime::Limits;

use super::{logins::Logins, requests::Requests};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros},
    },
    check::proxy::Setup,
    clients::client::Passwords,
    cluster::simulated::SimCluster,
    drivers::host::Host,
    plan::Plan,
};

pub(super) const MS: Micros = 1_000;
pub(super) const SECOND: Micros = 1_000_000;

pub(super) struct Site<H: Host> {
    pub cluster: SimCluster<H>,
    pub rng: Rng,
    pub calm_from: Micros,
    pub setup: Setup,
    pub limits: Limits,
    pub logins: Logins<H>,
    pub requests: Requests,
    /// The chance in a million that a request or response between a proxy and a member is delayed. `breaks` is the
    /// chance that their connection breaks.
    pub holds: u32,
    pub breaks: u32,
    /// The period of the clients' request bursts. Clients sometimes wait for the next multiple of this time, so that
    /// their requests overlap.
    burst_period: Micros,
    traffic: Mutex<Traffic>,
}

/// Counters and routing state for the traffic from all proxies to the cluster. The liveness checks use them to tell a
/// stalled proxy from a slow cluster.
#[derive(Clone, Default)]
pub(super) struct Traffic {
    /// If set, the only member to which the proxies may connect. The liveness checks set it to the leader.
    pub pinned: Option<Address>,
    pub calls: u64,
    pub in_flight: u64,
    /// How many of the proxies' upstream calls and streams have failed.
    pub failures: u64,
    /// The leases that the proxies have granted for their leasing sessions, oldest first, as pairs of the proxy
    /// process's client number and the lease id.
    pub sessions: Vec<(u32, i64)>,
}

/// Draws a limit: more often than not a small one of at most `small_max`, and otherwise `usual`.
fn small_or_usual(rng: &Rng, small_max: u64, usual: usize) -> usize {
    if rng.chance(600_000) { rng.log_between(1, small_max) as usize } else { usual }
}

fn limits(rng: &Rng) -> Limits {
    let usual = Limits::default();

    Limits {
        cached_max: small_or_usual(rng, 8, usual.cached_max),
        unread_max: small_or_usual(rng, 64, usual.unread_max).max(2),
        renewals_max: small_or_usual(rng, 3, usual.renewals_max),
        idle_max: Duration::from_millis(rng.log_between(10, 10_000)),
        held_keys_max: small_or_usual(rng, 4, usual.held_keys_max),
        held_bytes_max: small_or_usual(rng, 100, usual.held_bytes_max).max(8),
        backoff_ms: rng.log_between(1, usual.backoff_ms),
        session_ttl: *rng.pick(&[2, 2, 2, 3, 5]),
    }
}

impl<H: Host> Site<H> {
    pub fn draw(cluster: SimCluster<H>, plan: &Plan, passwords: Passwords, rng: Rng) -> Self {
        let limits = limits(&rng);
        let leasing = rng.chance(if plan.knobs.auth { 200_000 } else { 500_000 });
        // With leasing, the keys must differ from those of the plan's clients, which bypass the proxies. Otherwise they
        // are the same.
        let (namespace, stem) = match (leasing, rng.chance(500_000)) {
            (true, true) => ("N/", "P"),
            (true, false) => ("", "P"),
            (false, true) => ("k00", ""),
            (false, false) => ("", "k00"),
        };
        let mut setup = Setup::default();
        setup.namespace = namespace;
        setup.leasing_prefix = if leasing { "L/" } else { "" };
        setup.ordering = rng.chance(400_000);
        setup.unread_max = limits.unread_max;
        Self {
            logins: Logins::draw(cluster.clone(), passwords, &rng),
            requests: Requests::draw(rng.clone(), stem, leasing),
            holds: *rng.pick(&[0, 30_000, 100_000, 300_000]),
            breaks: *rng.pick(&[0, 10_000, 30_000, 100_000]),
            burst_period: (plan.calm_from / rng.between(4, 12)).max(MS),
            traffic: Mutex::default(),
            calm_from: plan.calm_from,
            cluster,
            rng,
            setup,
            limits,
        }
    }

    pub fn traffic(&self) -> MutexGuard<'_, Traffic> {
        lock(&self.traffic)
    }

    pub fn has_leasing(&self) -> bool {
        !self.setup.leasing_prefix.is_empty()
    }

    pub fn is_liveness_phase(&self) -> bool {
        self.cluster.host.now() >= self.calm_from
    }

    /// Decides whether to inject a fault now: with a chance of `per_million` in a million during the fault phase, and
    /// never after it.
    pub fn draws_fault(&self, per_million: u32) -> bool {
        !self.is_liveness_phase() && self.rng.chance(per_million)
    }

    /// Draws the virtual time of a client's next step: soon after now, or sometimes soon after the start of the next
    /// burst.
    pub fn next_step(&self) -> Micros {
        let now = self.cluster.host.now();
        let from =
            if self.rng.chance(200_000) { (now / self.burst_period + 1) * self.burst_period } else { now };
        from + self.rng.log_between(20, self.burst_period / 8)
    }

    /// Sleeps for a random time of at most `max`, but not beyond the end of the fault phase.
    pub async fn hold(&self, max: Micros) {
        let until = self.cluster.host.now() + self.rng.log_between(MS, max.max(MS));
        self.cluster.until(until.min(self.calm_from)).await;
    }
}
