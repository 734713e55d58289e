//! Keeps the writes that a member accepts from its clients in order, although they can reach the leader by several
//! routes.
//!
//! At any time, all writes take the same route: the member's own link, or one relay target. The route changes only
//! after the writes on it have finished. A write that finishes without a result, because it timed out or its client
//! cancelled, is *in doubt*: it may still be in transit. So is a write that has waited long on a stalled member.
//!
//! A write in doubt makes later writes wait until it is settled, which means that it can no longer be overtaken:
//!
//! | the write was | what waits | it is settled when |
//! |---|---|---|
//! | proposed by this member | a route change | a later read barrier has passed the same link, or the leader has promised to drop it (`drop_proposals`) |
//! | relayed | the writes of its client connection | a later probe has passed the same lane, or the write's timeout has passed |
//!
//! A relayed write holds up only its own connection, because no probe ever passes if the relay target has died.

use std::{collections::VecDeque, sync::Arc};

use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use super::relayed_in_doubt::RelayedInDoubt;
use crate::{
    sync::{Mutex, lock},
    types::NodeId,
};

/// The maximum number of request ids kept for proposals whose outcome is unknown. With more, the leader can't be asked
/// to drop them, and only a read barrier settles them.
const PROPOSALS_MAX: usize = 1 << 14;

/// The route that writes take to the leader: the id of a relay target, or `None` for this member's own link.
pub(super) type Route = Option<NodeId>;

/// A guard held by a write in flight. While any write holds one, the route to the leader (direct, or through a relay
/// target) does not change.
pub(super) type RoutePermit = OwnedRwLockReadGuard<Route>;

#[derive(Default)]
pub(super) struct WriteOrder {
    route: Arc<RwLock<Route>>,
    /// Held by the one write that is changing the route to the leader. Writes that wait for this lock then share the
    /// new route.
    changing: tokio::sync::Mutex<()>,
    pub proposed: Mutex<ProposalsInDoubt>,
    pub relayed: RelayedInDoubt,
}

impl WriteOrder {
    /// Admits a write to `route` without waiting. Returns `None` if the route would have to change first, or if the
    /// write could overtake a proposal whose outcome is unknown.
    pub fn try_enter(&self, route: Route) -> Option<RoutePermit> {
        let current = self.route.clone().try_read_owned().ok()?;
        if *current != route {
            return None;
        }
        // A lock call holds no permit, so its proposal can end in doubt while the route is a relay target.
        if route.is_some() && !lock(&self.proposed).ids.is_empty() {
            return None;
        }
        Some(current)
    }

    /// Admits a write to `route`, switching routes if necessary. For a switch, it waits until no other write is in
    /// flight, and then awaits `settle`, which must ensure that no proposal with an unknown outcome can be overtaken.
    pub async fn enter(&self, route: Route, settle: impl Future<Output = ()>) -> RoutePermit {
        let _changing = self.changing.lock().await;
        if let Some(permit) = self.try_enter(route) {
            return permit;
        }
        let mut current = self.route.clone().write_owned().await;
        settle.await;
        *current = route;
        current.downgrade()
    }
}

/// This member's proposals that are in doubt, oldest first: their calls got no result, but they may still reach the
/// leader.
#[derive(Default)]
pub(super) struct ProposalsInDoubt {
    /// The total number of proposals that have ever been in doubt. `settled_count` counts those that can no longer be
    /// overtaken.
    added_count: u64,
    settled_count: u64,
    /// The request ids of the unsettled proposals, oldest first. Only the newest `PROPOSALS_MAX` are kept.
    ids: VecDeque<u64>,
}

/// A marker for all proposals that were in doubt at one moment, so that they can be settled together without affecting
/// later ones.
#[derive(Clone, Copy)]
pub(super) struct Mark(u64);

impl ProposalsInDoubt {
    pub fn add(&mut self, id: u64) {
        if self.ids.len() == PROPOSALS_MAX {
            self.ids.pop_front();
        }
        self.ids.push_back(id);
        self.added_count += 1;
    }

    pub fn mark(&self) -> Mark {
        Mark(self.added_count)
    }

    /// Returns the request ids of all proposals whose outcome is still in doubt, or `None` if there were too many to
    /// keep.
    pub fn ids(&self) -> Option<Vec<u64>> {
        let unsettled = self.added_count - self.settled_count;
        if self.ids.len() as u64 != unsettled {
            return None;
        }
        Some(self.ids.iter().copied().collect())
    }

    pub fn settle(&mut self, Mark(added): Mark) {
        self.settled_count = self.settled_count.max(added);
        let unsettled = (self.added_count - self.settled_count) as usize;
        let settled_ids = self.ids.len().saturating_sub(unsettled);
        self.ids.drain(..settled_ids);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn route_changes_only_after_writes_finish_and_doubts_are_settled() {
        let order = WriteOrder::default();
        let relayed = Some(NodeId(2));
        let in_flight = order.try_enter(None).expect("the first route is the member's own");
        assert!(order.enter(relayed, ready(())).now_or_never().is_none());
        drop(in_flight);
        assert!(order.enter(relayed, pending()).now_or_never().is_none());
        assert!(order.try_enter(None).is_some(), "a change that was given up has no effect");
        let _first = order.enter(relayed, ready(())).now_or_never().expect("nothing is in the way");
        assert!(order.enter(relayed, pending()).now_or_never().is_some(), "writes share a route");
        assert!(order.try_enter(None).is_none());
    }

    #[test]
    fn later_and_evicted_proposals_stay_in_doubt_until_settled() {
        let mut doubts = ProposalsInDoubt::default();
        (0..PROPOSALS_MAX as u64).for_each(|id| doubts.add(id));
        let mark = doubts.mark();
        doubts.add(7);
        assert_eq!(doubts.ids(), None);
        doubts.settle(mark);
        assert_eq!(doubts.ids(), Some(vec![7]));
    }
}
