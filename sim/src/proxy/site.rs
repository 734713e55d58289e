//! What the proxies of a run and their clients have in common: what was drawn, and what they know of the cluster.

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
    cluster::world::World,
    drivers::host::Host,
    plan::Plan,
};

pub(super) const MS: Micros = 1_000;
pub(super) const SECOND: Micros = 1_000_000;

pub(super) struct Site<H: Host> {
    pub world: World<H>,
    pub rng: Rng,
    pub calm_from: Micros,
    pub setup: Setup,
    pub limits: Limits,
    pub logins: Logins<H>,
    pub requests: Requests,
    /// How often in a million something between a proxy and a member is held up, and how often it breaks.
    pub holds: u32,
    pub breaks: u32,
    /// All clients begin a burst of requests at the multiples of this, so that their requests meet.
    beat: Micros,
    traffic: Mutex<Traffic>,
}

/// What goes on between all proxies and the cluster.
#[derive(Default)]
pub(super) struct Traffic {
    /// The member that gets all of it, in the liveness phase.
    pub pinned: Option<Address>,
    pub calls: u64,
    pub in_flight: u64,
    /// How many calls and streams have failed.
    pub failures: u64,
    /// The leases of all leasing sessions, by the client number of their process.
    pub sessions: Vec<(u32, i64)>,
}

fn limits(rng: &Rng) -> Limits {
    let usual = Limits::default();
    let small = |max, usual| if rng.chance(600_000) { rng.log_between(1, max) as usize } else { usual };
    Limits {
        cached_max: small(8, usual.cached_max),
        unread_max: small(64, usual.unread_max).max(2),
        renewals_max: small(3, usual.renewals_max),
        idle_max: Duration::from_millis(rng.log_between(10, 10_000)),
        held_keys_max: small(4, usual.held_keys_max),
        held_bytes_max: small(100, usual.held_bytes_max).max(8),
        backoff_ms: rng.log_between(1, usual.backoff_ms),
        session_ttl: *rng.pick(&[2, 2, 2, 3, 5]),
    }
}

impl<H: Host> Site<H> {
    pub fn draw(world: World<H>, plan: &Plan, passwords: Passwords, rng: Rng) -> Self {
        let (limits, leasing) = (limits(&rng), rng.chance(if plan.knobs.auth { 200_000 } else { 500_000 }));
        // With leasing the keys are apart from the plan's, whose clients bypass the proxies. Otherwise they are the same.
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
            logins: Logins::draw(world.clone(), passwords, &rng),
            requests: Requests::draw(rng.clone(), stem, leasing),
            holds: *rng.pick(&[0, 30_000, 100_000, 300_000]),
            breaks: *rng.pick(&[0, 10_000, 30_000, 100_000]),
            beat: (plan.calm_from / rng.between(4, 12)).max(MS),
            traffic: Mutex::default(),
            calm_from: plan.calm_from,
            world,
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

    pub fn is_calm(&self) -> bool {
        self.world.host.now() >= self.calm_from
    }

    /// Whether a fault strikes now, which it does so often in a million during the fault phase.
    pub fn strikes(&self, per_million: u32) -> bool {
        !self.is_calm() && self.rng.chance(per_million)
    }

    /// When a client takes its next step.
    pub fn next_step(&self) -> Micros {
        let now = self.world.host.now();
        let from = if self.rng.chance(200_000) { (now / self.beat + 1) * self.beat } else { now };
        from + self.rng.log_between(20, self.beat / 8)
    }

    /// Waits for a drawn time of at most `max`, and not beyond the fault phase.
    pub async fn hold(&self, max: Micros) {
        let until = self.world.host.now() + self.rng.log_between(MS, max.max(MS));
        self.world.until(until.min(self.calm_from)).await;
    }
}
