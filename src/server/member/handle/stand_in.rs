//! What the relay sees and sets of a member.

use std::sync::atomic::Ordering::Relaxed;

use crate::{
    runtime::Runtime,
    server::member::context::Handle,
    types::{Instant, NodeId},
};

impl<R: Runtime> Handle<R> {
    /// The member to which this one relays its clients' requests.
    pub(crate) fn stand_in(&self) -> Option<NodeId> {
        *self.shared.facts.stand_in.borrow()
    }

    pub(crate) fn set_stand_in(&self, peer: Option<NodeId>) {
        self.shared.facts.stand_in.send_replace(peer);
    }

    /// Sets whether requests time out after two election timeouts. Returns the previous setting.
    pub(crate) fn time_out_early(&self, early: bool) -> bool {
        self.shared.facts.times_out_early.swap(early, Relaxed)
    }

    /// None while a leader is known.
    pub(crate) fn leaderless_since(&self) -> Option<Instant> {
        let facts = &self.shared.facts;
        facts.leader_seen.borrow().is_none().then(|| Instant(facts.had_leader_at.load(Relaxed)))
    }
}
