//! What the relay sees and sets of a member.

use std::sync::{Weak, atomic::Ordering::Relaxed};

use crate::{
    auth::Who,
    runtime::Runtime,
    server::{
        api::{MemberApi as _, Probe},
        member::context::Handle,
    },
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

    /// Ends the waits of the reads and writes that can be repeated at the stand-in.
    pub(crate) fn report_stuck(&self) {
        self.shared.facts.stuck.notify_waiters();
    }

    /// When this member last lost a leader.
    pub(crate) fn had_leader_at(&self) -> Instant {
        Instant(self.shared.facts.had_leader_at.load(Relaxed))
    }
}
