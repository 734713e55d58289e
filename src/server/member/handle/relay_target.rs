//! The `Handle` methods for the relay (`server::relay`), which forwards a degraded member's client requests to a
//! healthy peer, the relay target. They expose the member's health, and store the current target.

use std::sync::{Weak, atomic::Ordering::Relaxed};

use crate::{
    auth::Who,
    membership::majority,
    runtime::{Clock as _, PeerNet as _, Runtime},
    server::{
        api::LocalMember as _,
        member::{context::Handle, probe::Probe},
    },
    sync::lock,
    types::{Instant, NodeId},
};

impl<R: Runtime> Handle<R> {
    /// Returns the relay target: the peer to which this member forwards its clients' requests while it is degraded.
    pub(crate) fn relay_target(&self) -> Option<NodeId> {
        self.shared.facts.relay_target.borrow().as_ref().map(|(id, _)| *id)
    }

    pub(crate) fn set_relay_target(&self, peer: Option<(NodeId, Weak<dyn Probe>)>) {
        self.shared.facts.relay_target.send_replace(peer);
    }

    /// Waits until this member has a relay target, and then asks that peer which user a simple token belongs to.
    pub(super) async fn token_at_relay_target(&self, token: &str) -> Option<Who> {
        let mut relay_targets = self.shared.facts.relay_target.subscribe();
        // The block releases the channel's lock before the probe.
        let relay_target = {
            let current = relay_targets.wait_for(Option::is_some).await.ok()?;
            let (_, probe) = current.as_ref()?;
            probe.upgrade()?
        };
        let response = relay_target.probe(Some(token)).await?;
        response.user?.at(self.auth_revision())
    }

    /// Makes this member drop forwarded proposals with the given request ids, if they still arrive. Returns false if it
    /// has no capacity to remember that many ids.
    pub(crate) fn drop_proposals(&self, ids: &[u64]) -> bool {
        lock(&self.shared.facts.dropped_proposals).add(ids, self.shared.runtime.clock().now())
    }

    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.shared.facts.is_stalled.store(is_stalled, Relaxed);
    }

    /// Returns whether this member can serve clients. It can't while the relay considers it stalled, or while it has no
    /// leader and is connected to too few voters to elect one.
    pub(super) fn can_serve(&self) -> bool {
        let shared = &self.shared;
        let view = self.view();
        let connected = view
            .roster
            .voters()
            .filter(|voter| voter.id == shared.me || shared.peers.active_since(voter.id).is_some());
        let is_in_minority =
            self.known_leader().is_none() && connected.count() < majority(view.roster.voters().count());
        !shared.facts.is_stalled.load(Relaxed) && !is_in_minority
    }

    /// Returns the last time at which this member was behind only because entries from the leader had not arrived yet.
    pub(crate) fn awaited_entries_at(&self) -> Instant {
        Instant(self.shared.facts.awaited_entries_at.load(Relaxed))
    }

    /// Returns the time at which this member last lost a leader.
    pub(crate) fn had_leader_at(&self) -> Instant {
        Instant(self.shared.facts.had_leader_at.load(Relaxed))
    }
}
