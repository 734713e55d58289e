//! Decides when a member is sick.
//!
//! The check is a linearizable read barrier. It needs both directions of the link to the leader, the WAL and the apply worker, so
//! no cause has a rule of its own. A member is sick only in comparison: its check is overdue while a peer's checks stay quick.
//! If all are slow, as during an election or under load, nothing changes.

use std::{
    convert::Infallible,
    pin::pin,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::{Relay, stand_in::StandIn};
use crate::{
    runtime::Runtime,
    server::{
        api::{Delay, MemberApi as _, Probe as _},
        peer::HttpPeers,
    },
    sync::lock,
    types::NodeId,
};

/// An election timeout has so many periods. One period lies between two checks.
const PERIODS: u32 = 4;

/// After so many periods a check is overdue, and new calls go to a stand-in.
const OVERDUE: u32 = 2;

/// After so many periods, the calls and streams that wait on this member go to the stand-in, too.
const STUCK: u32 = 7;

/// After so many quick checks in a row a member is healthy again.
const QUICK_CHECKS: u32 = 4;

impl<R: Runtime<PeerNet = HttpPeers>> Relay<R> {
    pub async fn monitor_until(self: Arc<Self>, stop: impl Future<Output = ()>) {
        tokio::select! { biased; () = stop => {}, never = self.monitor() => match never {} }
        self.is_steady.store(false, Relaxed);
    }

    async fn monitor(&self) -> Infallible {
        let mut quick = QUICK_CHECKS;
        loop {
            let is_alone = self.candidates().is_empty();
            quick = if is_alone || self.check().await { quick.saturating_add(1) } else { 0 };
            self.set_delay(Delay::Tolerable);
            if quick >= QUICK_CHECKS {
                self.is_steady.store(true, Relaxed);
                self.relay_to(None);
            }
            sleep(self.election_timeout() / PERIODS).await;
        }
    }

    /// Waits for a read barrier, and returns whether that was quick.
    async fn check(&self) -> bool {
        let mut barrier = pin!(async {
            while self.member.catch_up().await.is_err() {
                self.wait(1).await;
            }
        });
        tokio::select! { biased; () = &mut barrier => return true, () = self.wait(OVERDUE) => {} }
        self.is_steady.store(false, Relaxed);
        tokio::select! {
            biased;
            () = barrier => false,
            never = self.keep_stand_in() => match never {},
            never = self.release_waiters() => match never {},
        }
    }

    /// Sleeps period by period, so that a pause of the process counts as one.
    async fn wait(&self, periods: u32) {
        for _ in 0..periods {
            sleep(self.election_timeout() / PERIODS).await;
        }
    }

    /// Whether this member is healthy now, and was so while the peer that asks found itself slow.
    pub(super) async fn can_stand_in(&self) -> bool {
        let is_fit =
            || self.is_steady.load(Relaxed) && !self.member.is_learner() && !self.member.is_accused();
        let overdue = self.election_timeout() / PERIODS * OVERDUE;
        is_fit() && matches!(timeout(overdue, self.member.catch_up()).await, Ok(Ok(()))) && is_fit()
    }

    /// The voters that accept relayed calls. A learner has none: it refuses most calls.
    fn candidates(&self) -> Vec<NodeId> {
        let (member, view) = (&self.member, self.member.view());
        let voters = view.roster.voters().map(|voter| voter.id);
        voters.filter(|id| !member.is_learner() && member.links().relay_address(*id).is_some()).collect()
    }

    async fn keep_stand_in(&self) -> Infallible {
        loop {
            let current = self.condition.borrow().stand_in.clone();
            if !matches!(current, Some(current) if current.clone().probe(None).await.is_some()) {
                self.relay_to(None);
                self.relay_to(self.find_stand_in().await);
            }
            self.wait(1).await;
        }
    }

    fn peer(&self, id: NodeId) -> Option<Arc<StandIn>> {
        let new = StandIn::new(id, self.member.links().relay_address(id)?, self.options.clone())?;
        let mut peers = lock(&self.peers);
        peers.retain(|_, peer| peer.strong_count() > 0);
        let known = peers.get(&id).and_then(Weak::upgrade).filter(|known| known.has_address_of(&new));
        let peer = known.unwrap_or_else(|| Arc::new(new));
        peers.insert(id, Arc::downgrade(&peer));
        Some(peer)
    }

    /// The first peer that reports to be healthy.
    async fn find_stand_in(&self) -> Option<Arc<StandIn>> {
        let probe = async |id| {
            let peer = self.peer(id)?;
            peer.clone().probe(None).await.map(|_| peer)
        };
        let probes: FuturesUnordered<_> = self.candidates().into_iter().map(probe).collect();
        probes.filter_map(std::future::ready).next().await
    }

    async fn release_waiters(&self) -> Infallible {
        // The periods of this check, and those since the member has last applied a write.
        let (mut waited, mut idle) = (OVERDUE, OVERDUE);
        loop {
            let revision = self.member.header().revision;
            self.wait(1).await;
            (waited, idle) =
                (waited + 1, if self.member.header().revision == revision { idle + 1 } else { 0 });
            if waited >= STUCK && self.member.stand_in().is_some() {
                // A member that catches up needs its link for that: mirrors fetch each event once for every watch.
                self.set_delay(if idle >= STUCK { Delay::Stalled } else { Delay::Stuck });
                self.member.report_stuck();
            }
        }
    }

    fn set_delay(&self, delay: Delay) {
        self.condition.send_if_modified(|condition| std::mem::replace(&mut condition.delay, delay) != delay);
    }

    fn relay_to(&self, stand_in: Option<Arc<StandIn>>) {
        let id = stand_in.as_ref().map(|peer| peer.id);
        if id == self.member.stand_in() {
            return;
        }
        self.member.set_stand_in(stand_in.as_ref().map(|peer| (peer.id, Arc::downgrade(peer) as _)));
        self.condition.send_modify(|condition| {
            condition.relays_logins =
                !self.protects_passwords || stand_in.as_ref().is_some_and(|peer| peer.has_tls());
            condition.stand_in = stand_in.map(|peer| peer as _);
        });
        self.metrics.active.set(id.is_some().into());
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
