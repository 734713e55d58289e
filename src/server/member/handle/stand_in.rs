//! What the relay sees and sets of a member.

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
    /// The member to which this one relays its clients' requests.
    pub(crate) fn stand_in(&self) -> Option<NodeId> {
        self.shared.facts.stand_in.borrow().as_ref().map(|(id, _)| *id)
    }

    pub(crate) fn set_stand_in(&self, peer: Option<(NodeId, Weak<dyn Probe>)>) {
        self.shared.facts.stand_in.send_replace(peer);
    }

    /// Waits for a stand-in, and asks it for the user of a simple token.
    pub(super) async fn token_at_stand_in(&self, token: &str) -> Option<Who> {
        let mut stand_ins = self.shared.facts.stand_in.subscribe();
        let stand_in = stand_ins.wait_for(Option::is_some).await.ok()?.as_ref()?.1.upgrade()?;
        stand_in.probe(Some(token)).await?.user?.at(self.auth_revision())
    }

    /// Has this member drop the forwarded proposals with these request ids, should they still arrive. False if it can't keep so many.
    pub(crate) fn drop_proposals(&self, ids: &[u64]) -> bool {
        lock(&self.shared.facts.withdrawn).add(ids, self.shared.runtime.clock().now())
    }

    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.shared.facts.is_stalled.store(is_stalled, Relaxed);
    }

    /// False while this member is stalled, or has no leader and too few links to get one.
    pub(super) fn can_serve(&self) -> bool {
        let (shared, view) = (&self.shared, self.view());
        let connected = view
            .roster
            .voters()
            .filter(|voter| voter.id == shared.me || shared.peers.active_since(voter.id).is_some());
        let is_in_minority =
            self.known_leader().is_none() && connected.count() < majority(view.roster.voters().count());
        !shared.facts.is_stalled.load(Relaxed) && !is_in_minority
    }

    /// When only its link to the leader last kept this member behind.
    pub(crate) fn awaited_entries_at(&self) -> Instant {
        Instant(self.shared.facts.awaited_entries_at.load(Relaxed))
    }

    /// When this member last lost a leader.
    pub(crate) fn had_leader_at(&self) -> Instant {
        Instant(self.shared.facts.had_leader_at.load(Relaxed))
    }
}
