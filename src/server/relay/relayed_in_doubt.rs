//! Records the relayed writes that got no response and may still be in transit, by client connection. `order` says
//! what waits for them.

use std::{collections::BTreeMap, sync::Arc};

use super::{link::Lane, target::Target};
use crate::{
    server::api::Connection,
    sync::{Mutex, lock},
    types::Instant,
};

/// A relayed write whose outcome is unknown.
pub(super) struct RelayedWrite {
    /// The client's connection. Holding it keeps a new connection from getting the same id.
    pub connection: Connection,
    pub target: Arc<Target>,
    pub lane: Lane,
    /// When the write times out, and counts as lost.
    pub deadline: Instant,
}

/// The relayed writes in doubt, by the id of their client connection. A connection has at most one for each lane of
/// each relay target, and each is kept only until its deadline.
#[derive(Default)]
pub(super) struct RelayedInDoubt(Mutex<BTreeMap<usize, Vec<Arc<RelayedWrite>>>>);

impl RelayedInDoubt {
    /// Records `write`. It replaces an earlier write of its connection on the same lane, because one probe settles
    /// both.
    pub fn add(&self, mut write: RelayedWrite) {
        let mut by_connection = lock(&self.0);
        let writes = by_connection.entry(write.connection.id()).or_default();
        let same_lane = writes
            .iter()
            .position(|earlier| earlier.lane == write.lane && Arc::ptr_eq(&earlier.target, &write.target));
        if let Some(position) = same_lane {
            let earlier = writes.remove(position);
            write.deadline = write.deadline.max(earlier.deadline);
        }
        writes.push(Arc::new(write));
    }

    /// Returns one of the writes that `connection` has in doubt.
    pub fn of(&self, connection: &Connection) -> Option<Arc<RelayedWrite>> {
        lock(&self.0).get(&connection.id())?.first().cloned()
    }

    /// Forgets `settled`, which can no longer be overtaken.
    pub fn remove(&self, settled: &Arc<RelayedWrite>) {
        if let Some(writes) = lock(&self.0).get_mut(&settled.connection.id()) {
            writes.retain(|write| !Arc::ptr_eq(write, settled));
        }
    }

    /// Forgets the writes whose deadline has passed.
    pub fn expire(&self, now: Instant) {
        lock(&self.0).retain(|_, writes| {
            writes.retain(|write| write.deadline > now);
            !writes.is_empty()
        });
    }
}
