//! Decides when a member is degraded, and picks its relay target. The result is published as a `Condition`, which the
//! rest of the relay acts on.
//!
//! The health check is a linearizable read barrier. It depends on both directions of the link to the leader, the WAL
//! and the apply worker, so no cause needs a rule of its own. A member is degraded only relative to a peer: its check
//! is overdue while the peer's checks stay fast. If all members are slow, as during an election or under load, nothing
//! changes.
//!
//! A healthy member sends its checks along with heartbeats, because they are most of what an idle cluster does. A
//! heartbeat alone would not do: a follower whose responses are lost sees nothing wrong in it.
//!
//! A member that hears from the leader and is only waiting for entries does not relay. Its link is then too slow even
//! for Raft alone, and relayed responses would keep it behind for as long as its clients send requests.

use std::{
    convert::Infallible,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{HeaderMap, StatusCode, request::Parts};
use tokio::sync::watch;

use super::{
    condition::{Condition, Conditions, Delay},
    floor::Floor,
    headers,
    link::{RelayLink, RelayLinks},
    order::WriteOrder,
    target::Target,
};
use crate::{
    runtime::{Clock as _, Runtime},
    server::{
        api::{LocalMember as _, Relayed, token},
        member::{Handle, probe::Probe as _},
    },
    sync::lock,
    types::{Instant, NodeId},
};

/// The number of monitor periods in one election timeout. At most one period passes between two health checks.
const PERIODS: u32 = 4;

/// After this many monitor periods, a pending health check is overdue, and new calls go to a relay target.
const OVERDUE: u32 = 2;

/// After a health check has been pending for this many monitor periods, calls and streams that are already waiting on
/// this member also go to the relay target.
const BLOCKED: u32 = 7;

/// The number of consecutive fast health checks after which a degraded member counts as healthy again.
const QUICK_CHECKS: u32 = 4;

/// Monitors one member's health and, while the member is degraded, forwards its clients' calls to a healthy peer.
pub(crate) struct Relay<R: Runtime> {
    pub(super) member: Handle<R>,
    pub(super) links: Box<dyn RelayLinks>,
    /// Whether clients send their passwords over TLS. If so, passwords are relayed only over links that also use TLS.
    protects_passwords: bool,
    pub(super) condition: watch::Sender<Condition>,
    pub(super) floor: Arc<Floor>,
    pub(super) order: WriteOrder,
    /// Whether all of this member's recent health checks were fast, which it needs in order to serve as a relay target.
    is_steady: AtomicBool,
}

impl<R: Runtime> Relay<R> {
    /// Creates the relay for `member`. Nothing is relayed from or to the member unless [`Self::monitor_until`] is
    /// running.
    pub fn new(member: Handle<R>, links: Box<dyn RelayLinks>, protects_passwords: bool) -> Arc<Self> {
        let floor = Floor::new(Arc::new(member.clone()));
        Arc::new(Self {
            member,
            links,
            protects_passwords,
            condition: watch::Sender::default(),
            floor,
            order: WriteOrder::default(),
            is_steady: AtomicBool::new(false),
        })
    }

    pub(super) fn election_timeout(&self) -> Duration {
        self.member.settings().election_timeout()
    }

    pub(super) fn period(&self) -> Duration {
        self.election_timeout() / PERIODS
    }

    /// Subscribes to this member's health and relay target. The current value is marked as changed, so the subscriber
    /// sees it immediately.
    pub(super) fn conditions(&self) -> Conditions {
        let mut conditions = self.condition.subscribe();
        conditions.mark_changed();
        conditions
    }

    pub async fn monitor_until(self: Arc<Self>, stop: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = stop => {}
            never = self.monitor() => match never {},
        }
        self.is_steady.store(false, Relaxed);
    }

    async fn monitor(&self) -> Infallible {
        let mut quick_checks = QUICK_CHECKS;
        let mut has_passed = self.check().await;
        loop {
            quick_checks = if has_passed { quick_checks.saturating_add(1) } else { 0 };
            self.set_delay(Delay::Tolerable);
            self.order.relayed.expire(self.now());

            let is_healthy = quick_checks >= QUICK_CHECKS;
            if is_healthy {
                self.is_steady.store(true, Relaxed);
                self.relay_to(None);
            }
            has_passed = self.next_check(is_healthy).await;
        }
    }

    /// Waits until the next health check is due, runs it, and returns whether it has passed.
    async fn next_check(&self, is_healthy: bool) -> bool {
        if !is_healthy {
            self.sleep_periods(1).await;
        } else if self.candidates().is_empty() {
            // The only member of a cluster won't get a relay target soon.
            let is_only_member = self.member.view().roster.members().count() == 1;
            self.sleep_periods(if is_only_member { PERIODS } else { 1 }).await;
        } else if self.check_early().await {
            return true;
        }
        self.check().await
    }

    /// Waits for the next health check, and tries to do its work with the last heartbeat before it. Returns `true` as
    /// soon as that read barrier has completed. Otherwise it returns `false` after one period, so that a failure is
    /// found no later than without this attempt.
    async fn check_early(&self) -> bool {
        let period_ms = self.period().as_millis() as u64;
        let not_before = self.now().after(period_ms.saturating_sub(self.member.settings().tick_ms));
        let earlier = lock(&self.order.proposed).mark();
        tokio::select! {
            biased;
            Ok(()) = self.member.catch_up_with_heartbeat(not_before) => {
                lock(&self.order.proposed).settle(earlier);
                true
            }
            () = self.sleep_periods(1) => false,
        }
    }

    /// Runs one health check, a read barrier, and returns whether it completed before becoming overdue. While it is
    /// overdue, this looks for a relay target. A member that could not relay passes without a check.
    async fn check(&self) -> bool {
        if self.candidates().is_empty() {
            return true;
        }

        let began = self.now();
        let mut barrier = pin!(async {
            // The barrier settles only the proposals that were in doubt before it began.
            let earlier = lock(&self.order.proposed).mark();
            while self.member.catch_up().await.is_err() {
                self.sleep_periods(1).await;
            }
            lock(&self.order.proposed).settle(earlier);
        });
        tokio::select! {
            biased;
            () = &mut barrier => return true,
            () = self.sleep_periods(OVERDUE) => {}
        }

        self.is_steady.store(false, Relaxed);
        tokio::select! {
            biased;
            () = barrier => false,
            never = self.keep_target(began) => match never {},
            never = self.release_waiters() => match never {},
        }
    }

    pub(super) fn now(&self) -> Instant {
        self.member.runtime().clock().now()
    }

    /// Sleeps for `periods` monitor periods, one at a time, so that a long pause of the process counts as only one
    /// period.
    pub(super) async fn sleep_periods(&self, periods: u32) {
        for _ in 0..periods {
            self.member.sleep(self.period()).await;
        }
    }

    /// Responds to a health probe from a peer that is looking for a relay target. Succeeds only if this member is
    /// healthy now, and also was while that peer found itself slow.
    pub async fn respond_to_probe(&self, probe: &Parts) -> Result<HeaderMap, StatusCode> {
        if probe.extensions.get::<Relayed>().is_none() {
            return Err(StatusCode::FORBIDDEN);
        }
        if !self.can_be_target() {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }

        let member = &self.member;
        let is_quick = tokio::select! {
            biased;
            result = member.catch_up() => result.is_ok(),
            () = self.sleep_periods(OVERDUE) => false,
        };
        // This member's health may have changed during the wait.
        if !is_quick || !self.can_be_target() {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }

        let user = token(&probe.headers).and_then(|token| member.look_up_token(token));
        Ok(headers::encode_probe_response(member.header().revision, member.auth_revision(), user))
    }

    /// Returns whether this member may serve as a relay target: it is a steady voter without a corruption alarm.
    fn can_be_target(&self) -> bool {
        self.is_steady.load(Relaxed) && !self.member.is_learner() && !self.member.has_corrupt_alarm()
    }

    /// Returns the possible relay targets: the other voters that accept relayed calls, with their links. The list is
    /// empty on a learner, which rejects most calls anyway, and on a member that has not applied its own addition and
    /// may turn out to be a learner.
    fn candidates(&self) -> Vec<(NodeId, Arc<dyn RelayLink>)> {
        let view = self.member.view();
        let is_voter = view.roster.voters().any(|voter| voter.id == self.member.id());
        if !is_voter {
            return Vec::new();
        }

        let mut candidates = Vec::new();
        for voter in view.roster.voters() {
            if voter.id != self.member.id()
                && let Some(link) = self.links.to(voter.id)
            {
                candidates.push((voter.id, link));
            }
        }
        candidates
    }

    /// Maintains a healthy relay target while the health check that started at `begun` is overdue. It probes the
    /// current target every period, and replaces it if the probe fails.
    async fn keep_target(&self, begun: Instant) -> Infallible {
        let election_ms = self.election_timeout().as_millis() as u64;
        loop {
            self.order.relayed.expire(self.now());

            // Ignore messages that the leader may have sent before its link was cut.
            let awaited_at = self.member.awaited_entries_at();
            let has_heard_since = awaited_at.since(begun) > election_ms / u64::from(PERIODS);
            let is_catching_up = has_heard_since && self.now().since(awaited_at) < election_ms;

            let current = self.condition.borrow().target.clone();
            if is_catching_up {
                self.relay_to(None);
                self.set_delay(Delay::Tolerable);
            } else {
                let is_healthy = match &current {
                    Some(target) => target.clone().probe(None).await.is_some(),
                    None => false,
                };
                if !is_healthy {
                    // New calls must not go to the failed target during the search.
                    self.relay_to(None);
                    let replacement = self.find_target().await;
                    self.relay_to(replacement);
                }
            }
            self.sleep_periods(1).await;
        }
    }

    /// Probes all possible relay targets concurrently, and returns the first one that reports itself healthy.
    async fn find_target(&self) -> Option<Arc<Target>> {
        let probes: FuturesUnordered<_> =
            self.candidates().into_iter().map(|(id, link)| self.probe_candidate(id, link)).collect();
        probes.filter_map(std::future::ready).next().await
    }

    /// Probes the peer `id` over `link`, and returns it as a relay target if it reports itself healthy.
    async fn probe_candidate(&self, id: NodeId, link: Arc<dyn RelayLink>) -> Option<Arc<Target>> {
        let floor = self.floor.clone();
        let member = self.member.clone();
        let tokens = Box::new(move |token: &str| member.look_up_token(token));
        let target = Arc::new(Target { id, link, floor, tokens, probe_timeout: self.election_timeout() });

        let is_healthy = target.clone().probe(None).await.is_some();
        if is_healthy { Some(target) } else { None }
    }

    /// Raises the published [`Delay`] while a health check stays overdue, so that calls and streams that already wait
    /// on this member move to the relay target.
    async fn release_waiters(&self) -> Infallible {
        // The periods since this check began, and since the member last applied a write.
        let mut waited = OVERDUE;
        let mut idle = OVERDUE;
        loop {
            let revision = self.member.header().revision;
            self.sleep_periods(1).await;
            waited += 1;
            idle = if self.member.header().revision == revision { idle + 1 } else { 0 };
            if waited >= BLOCKED && self.member.relay_target().is_some() {
                // Don't mirror while the member is catching up: it needs its link, and mirrors fetch each event once
                // per watch.
                self.set_delay(if idle >= BLOCKED { Delay::Stalled } else { Delay::Blocked });
            }
        }
    }

    fn set_delay(&self, delay: Delay) {
        self.member.set_stalled(delay >= Delay::Blocked);
        self.condition.send_if_modified(|condition| {
            let has_changed = condition.delay != delay;
            condition.delay = delay;
            has_changed
        });
    }

    fn relay_to(&self, target: Option<Arc<Target>>) {
        let id = target.as_ref().map(|peer| peer.id);
        if id == self.member.relay_target() {
            return;
        }

        self.member.set_relay_target(target.as_ref().map(|peer| (peer.id, Arc::downgrade(peer) as _)));
        self.condition.send_modify(|condition| {
            condition.relays_logins =
                !self.protects_passwords || target.as_ref().is_some_and(|peer| peer.link.has_tls());
            condition.target = target;
        });
        self.links.set_active(id.is_some());

        match id {
            Some(id) => tracing::warn!(
                remote_peer_id = %id,
                "relaying client requests to a peer, because linearizable reads are slow on this member: check its disk, \
                 and its link to the leader"
            ),
            None => tracing::info!("stopped relaying client requests"),
        }
    }
}
