//! The misbehaviour of the plan's clients in runs with `ScenarioOption::Rude`. They replay old requests, abandon calls
//! at random moments, reuse ids and names that were just in use, and use lock keys and auth tokens that they no longer
//! hold. [`super::manners`] sets the rates.

use std::future::Future;

use bytes::Bytes;
use kontiki::wire::{etcdserverpb as pb, v3electionpb::LeaderKey};

use super::{
    client::{Client, Passwords, ROOT},
    names::{key, role_name, user_name},
    sessions::{proclaim, queue_for, resign, unlock},
    worker::Worker,
};
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    check::locks::key_of,
    drivers::host::{Host, Process},
    history::Call,
    plan::AuthStep,
};

/// The first client number for the clients that keep using one auth token and never log in again.
const STALE_TOKEN_CLIENTS: u32 = 120_000;

/// The number of requests that a client sends with an auth token that may have been invalidated.
const TOKEN_USES: usize = 6;

/// Half of the time, an old request or lock key is picked from this many most recent ones, instead of from all.
const RECENT: u64 = 4;

impl<H: Host> Worker<H> {
    /// Returns a random duration between 100 µs, far less than a commit takes, and one election timeout.
    pub(super) fn random_delay(&self) -> Micros {
        let knobs = &self.cluster.knobs;
        self.rng.log_between(100, knobs.election_timeout())
    }

    /// Returns a client for one call, with the given `timeout`. At the rate `gives_up` it gets a random timeout
    /// instead, which may expire before a response can arrive.
    pub(super) fn maybe_with_short_timeout(&self, timeout: Micros) -> Client<H> {
        if self.rng.chance(self.manners.gives_up) {
            return self.client.with_timeout(self.random_delay());
        }
        self.client.with_timeout(timeout)
    }

    /// Spawns `work` to run after the delay `wait`, concurrently with the worker's steps. It is skipped if the fault
    /// phase has ended by then.
    pub(super) fn spawn_after(&self, wait: Micros, work: impl Future<Output: Send> + Send + 'static) {
        let host = self.cluster.host.clone();
        let until = self.until;
        let later = async move {
            host.sleep(wait).await;
            if host.now() < until {
                work.await;
            }
        };
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(later));
    }

    /// Sends `call` to a random member in the background, after the delay `wait`.
    pub(super) fn send(&self, wait: Micros, call: impl Into<Call>) {
        let client = self.maybe_with_short_timeout(self.client.patience);
        let call = call.into();
        let member = self.random_member();
        self.spawn_after(wait, async move { client.call(member, call).await });
    }

    fn random_member(&self) -> Address {
        self.cluster.anywhere(&self.rng).unwrap_or(self.member)
    }

    /// Picks a random item of `all`, and favours the most recent ones. Returns `None` if there are none.
    fn one_of<T: Clone>(&self, all: &[T]) -> Option<T> {
        let reach = if self.rng.chance(500_000) { RECENT } else { u64::MAX };
        let age = self.rng.below(reach.min(all.len() as u64));
        all.iter().rev().nth(age as usize).cloned()
    }

    /// Saves a request that is about to be sent, so that a misbehaving client can replay it later. Sometimes also sends
    /// a duplicate right away.
    pub(super) fn save_for_replay(&self, call: &Call) {
        if self.manners.repeats > 0 && !matches!(call, Call::Range(_)) {
            lock(&self.shared.requests).push(call.clone());
            if self.rng.chance(self.manners.repeats) {
                self.send(self.random_delay() / 16, call.clone());
            }
        }
    }

    /// Sometimes replays an earlier request, or interferes with a lock or election key. It is called after each step.
    pub(super) fn misbehave(&self) {
        if self.rng.chance(self.manners.repeats) {
            let old = self.one_of(&lock(&self.shared.requests));
            if let Some(call) = old {
                self.send(0, call);
            }
        }
        if self.rng.chance(self.manners.meddles) {
            let old = self.one_of(&lock(&self.shared.queue_keys));
            if let Some(queue_key) = old {
                self.meddle(0, queue_key);
            }
        }
    }

    /// Sometimes interferes with the key of `lease` in the lock or election `name`, while its owner waits for the lock
    /// or holds it. The interfering request uses the key's last known revision.
    pub(super) fn contest(&self, name: &Bytes, lease: i64) {
        if self.rng.chance(self.manners.meddles.saturating_mul(3)) {
            let key = key_of(name, lease);
            let rev =
                lock(&self.shared.queue_keys).iter().rfind(|old| old.key == key).map_or(0, |old| old.rev);
            self.meddle(self.random_delay() / 4, LeaderKey { name: name.clone(), key, rev, lease });
        }
    }

    /// After the delay `wait`, sends a random request on the lock or election key `queue_key`, regardless of who holds
    /// it by then: proclaim, resign, delete, put, or join the queue again.
    fn meddle(&self, wait: Micros, queue_key: LeaderKey) {
        self.cluster.probe.count("use of an old place in a queue");
        let client = self.maybe_with_short_timeout(self.client.patience);
        let member = self.member;
        let key = queue_key.key.clone();
        let value = Bytes::from(format!("{} meddles", client.number));
        match self.rng.below(10) {
            0 | 1 => self.spawn_after(wait, async move { proclaim(&client, member, queue_key, value).await }),
            2 | 3 => self.spawn_after(wait, async move { resign(&client, member, queue_key).await }),
            4 => self.send(wait, pb::DeleteRangeRequest { key, ..Default::default() }),
            5 => {
                let lease = self.shared.lease(0);
                self.send(wait, pb::PutRequest { key, value, lease, ..Default::default() });
            }
            // Queue again with the same lease, either while its key still exists or after unlocking it.
            kind => {
                let timeout = self.random_delay() * 2;
                self.spawn_after(wait, async move {
                    if kind < 8 {
                        unlock(&client, member, key).await;
                    }
                    queue_for(&client.with_timeout(timeout), member, queue_key.name, queue_key.lease, true)
                        .await
                });
            }
        }
    }

    /// Sometimes grants the lease `id` again, timed to race with the lease's end. With `ttl` set to `None` the caller
    /// is revoking the lease now; otherwise the grants are sent when `ttl` seconds have passed, often with a
    /// revocation.
    pub(super) fn grant_again(&self, id: i64, ttl: Option<i64>) {
        if !self.manners.leases.contains(&id) || !self.rng.chance(600_000) {
            return;
        }
        self.cluster.probe.count("lease id granted again");
        let tick = self.cluster.knobs.tick_ms * 1_000;
        let wait = match ttl {
            Some(ttl) => ttl as u64 * 1_000_000 + self.rng.below(2 * tick),
            None => 0,
        };
        if ttl.is_some() && self.rng.chance(700_000) {
            self.send(wait, pb::LeaseRevokeRequest { id });
        }
        let (_, link_delay_max) = self.cluster.knobs.link.delay;
        let ttl_max = (self.until / 2_000_000).clamp(2, 12);
        for within in [link_delay_max, self.random_delay()] {
            let ttl = self.rng.log_between(1, ttl_max) as i64;
            self.send(wait + self.rng.below(within), pb::LeaseGrantRequest { id, ttl });
        }
    }

    /// Sometimes starts a client that logs in just before or during the auth change `step`, and keeps using its token
    /// despite errors. Returns the requests that restore what the change removes.
    pub(super) async fn race_auth_change(&self, step: AuthStep) -> Vec<Call> {
        if !self.rng.chance(self.manners.races) {
            return Vec::new();
        }
        let other = self.rng.log_between(1, 3) as u8;
        let (user, restoring_calls) = match step {
            AuthStep::Password { user } | AuthStep::RevokeRole { user, .. } => (user, Vec::new()),
            AuthStep::Forbid { .. } => (other, Vec::new()),
            AuthStep::Disable => (other, vec![pb::AuthEnableRequest {}.into()]),
            AuthStep::UserDelete { user } if user_name(user) != ROOT => {
                let name = user_name(user);
                let same = self.rng.chance(500_000);
                let password = if same { Passwords::first(&name) } else { self.client.new_password(&name) };
                let add = pb::AuthUserAddRequest { name, password, ..Default::default() };
                let role = self.rng.below(4) as u8;
                (user, vec![add.into(), grant_role(user, role)])
            }
            AuthStep::RoleDelete { role } => {
                let add = pb::AuthRoleAddRequest { name: role_name(role) };
                (other, vec![add.into(), grant_role(other, role)])
            }
            _ => return Vec::new(),
        };
        self.keep_a_token(user_name(user));
        self.cluster.host.sleep(self.random_delay() / 8).await;
        restoring_calls
    }

    /// Starts a client that logs in as `user` once, and sends [`TOKEN_USES`] requests with that token.
    fn keep_a_token(&self, user: String) {
        let number = STALE_TOKEN_CLIENTS + self.cluster.probe.turn("token kept through a change");
        let client = self.client.anonymous_client(number);
        client.become_user(Some(user));

        let mut uses = Vec::with_capacity(TOKEN_USES);
        for _ in 0..TOKEN_USES {
            let key = key(self.rng.below(2) as u8);
            let call: Call = match self.rng.below(6) {
                0 | 1 => {
                    pb::PutRequest { key, value: client.number.to_string().into(), ..Default::default() }
                        .into()
                }
                2 => pb::LeaseKeepAliveRequest { id: self.shared.lease(0) }.into(),
                3 => pb::AuthUserListRequest {}.into(),
                kind => pb::RangeRequest { key, serializable: kind == 4, ..Default::default() }.into(),
            };
            let wait = self.rng.log_between(1_000, self.until / 8);
            uses.push((wait, self.random_member(), call));
        }

        let member = self.random_member();
        let host = self.cluster.host.clone();
        let until = self.until;
        self.spawn_after(0, async move {
            if !client.log_in(member).await {
                return;
            }
            for (wait, member, call) in uses {
                host.sleep(wait).await;
                if host.now() < until {
                    client.call_once(member, call).await;
                }
            }
        });
    }
}

fn grant_role(user: u8, role: u8) -> Call {
    pb::AuthUserGrantRoleRequest { user: user_name(user), role: role_name(role) }.into()
}
