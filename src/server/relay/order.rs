//! Keeps the writes of an endpoint in order, although they take different routes to the leader.
//!
//! A write whose caller has left, or whose connection to the relay target has broken, is *in doubt*: it may still be on its way. A later
//! write on the same route stays behind it. One on another route could overtake it, and so waits until the doubt is *settled*: something
//! that was sent later has got through on that route, or the request timeout of the write has passed.

use std::collections::BTreeMap;

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};

use super::link::Lane;
use crate::{
    sync::{Mutex, lock},
    types::{Instant, NodeId},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    /// This member's own link to the leader.
    Local,
    Relayed(NodeId, Lane),
}

/// Completes when no write that was in doubt on a route can be overtaken any more.
pub(super) type Settled = Shared<BoxFuture<'static, ()>>;

/// The last write in doubt on a route. The others are ahead of it, so they are settled when it is.
struct Doubt {
    /// Rises in the order in which the route's writes were sent.
    rank: u64,
    /// The latest deadline of these writes.
    deadline: Instant,
    settled: Settled,
}

/// The routes with writes in doubt. Each is forgotten soon after it is settled.
#[derive(Default)]
pub(super) struct Doubts(Mutex<BTreeMap<Route, Doubt>>);

impl Doubts {
    /// Records a write in doubt. `settle` gets the route's deadline.
    pub fn add(
        &self,
        route: Route,
        rank: u64,
        deadline: Instant,
        settle: impl FnOnce(Instant) -> BoxFuture<'static, ()>,
    ) -> Settled {
        let mut routes = lock(&self.0);
        let open = routes.get(&route).filter(|doubt| doubt.settled.peek().is_none());
        if let Some(later) = open.filter(|doubt| doubt.rank > rank) {
            return later.settled.clone();
        }
        let deadline = open.map_or(deadline, |earlier| deadline.max(earlier.deadline));
        let settled = settle(deadline).shared();
        let replaced = routes.insert(route, Doubt { rank, deadline, settled: settled.clone() });
        drop((routes, replaced));
        settled
    }

    pub fn current(&self) -> Vec<(Route, Settled)> {
        lock(&self.0).iter().map(|(route, doubt)| (*route, doubt.settled.clone())).collect()
    }

    /// Advances the doubts that no write waits for, and forgets the settled ones.
    pub fn sweep(&self) {
        for (_, settled) in self.current() {
            settled.now_or_never();
        }
        lock(&self.0).retain(|_, doubt| doubt.settled.peek().is_none());
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn only_the_last_write_of_a_route_settles_it() {
        let doubts = Doubts::default();
        drop(doubts.add(Route::Local, 2, Instant(20), |_| pending().boxed()));
        drop(doubts.add(Route::Local, 1, Instant(10), |_| ready(()).boxed()));
        doubts.sweep();
        assert_eq!(
            doubts.current().len(),
            1,
            "the earlier write was abandoned last, and proves nothing of the later one"
        );
        drop(doubts.add(Route::Local, 3, Instant(15), |deadline| {
            assert_eq!(deadline, Instant(20));
            ready(()).boxed()
        }));
        doubts.sweep();
        assert!(doubts.current().is_empty());
    }
}
