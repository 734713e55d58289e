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

    /// Ends the waits of the reads and writes that can be repeated at the stand-in.
    pub(crate) fn report_stuck(&self) {
        self.shared.facts.stuck.notify_waiters();
    }

    /// When this member last lost a leader.
    pub(crate) fn had_leader_at(&self) -> Instant {
        Instant(self.shared.facts.had_leader_at.load(Relaxed))
    }
}
