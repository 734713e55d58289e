//! Makes all that an endpoint serves reflect what it has acknowledged, whichever member did the work.
//!
//! A relayed response carries the commit index of the relay target. The highest of them is the endpoint's *floor*. A call is served
//! only by a member that has applied the floor: a relayed request carries it, and a call that stays here waits for it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::{
    error::Refusal,
    runtime::Runtime,
    server::{api::LocalMember, member::Handle},
    types::Index,
};

/// A member whose position in the log can be read at little cost.
pub(super) trait LogPosition: LocalMember {
    fn applied_index(&self) -> Index;

    /// No response of this member has reflected a later entry.
    fn newest_index(&self) -> Index;
}

impl<R: Runtime> LogPosition for Handle<R> {
    fn applied_index(&self) -> Index {
        self.applied()
    }

    fn newest_index(&self) -> Index {
        self.committed().max(self.applied())
    }
}

pub(super) struct Floor {
    pub member: Arc<dyn LogPosition>,
    relayed: AtomicU64,
    /// The highest index of a relayed response whose users and roles were not this member's.
    users: AtomicU64,
}

impl Floor {
    pub fn new(member: Arc<dyn LogPosition>) -> Arc<Self> {
        Arc::new(Self { member, relayed: AtomicU64::new(0), users: AtomicU64::new(0) })
    }

    /// Must be called before the client gets the response that has carried these.
    pub fn raise(&self, index: Index, auth_revision: Option<u64>) {
        self.relayed.fetch_max(index.0, Relaxed);
        if auth_revision != self.member.auth_revision() {
            self.users.fetch_max(index.0, Relaxed);
        }
    }

    /// What a relay target must have applied: the floor, and all that this member has served itself.
    pub fn for_target(&self) -> Index {
        self.member.newest_index().max(Index(self.relayed.load(Relaxed)))
    }

    pub fn is_reached(&self) -> bool {
        self.member.applied_index().0 >= self.relayed.load(Relaxed)
    }

    /// Waits until this member has applied the floor. Fails as a linearizable read does.
    pub async fn reach(&self) -> Result<(), Refusal> {
        if self.is_reached() { Ok(()) } else { self.member.read_barrier().await }
    }

    /// Like [`Self::reach`], for a call that needs nothing of this member's state but its users and roles.
    pub async fn reach_users(&self) -> Result<(), Refusal> {
        let are_current = self.member.applied_index().0 >= self.users.load(Relaxed);
        if are_current { Ok(()) } else { self.reach().await }
    }
}
