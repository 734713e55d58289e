//! Keeps members of different histories apart. Each request and each stream names the origin of its sender's history, if
//! the sender knows that. Two members whose origins differ exchange no message and no snapshot.
//!
//! As in etcd, a removed member is told so when it dials, whatever its history. If the two origins differ, it does not report
//! that as its removal, which may make it give up its data: they may be the only copy of its history.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use http::{HeaderMap, HeaderValue};

use super::{REMOTES_MAX, Transport, headers, seam::Environment};
use crate::{
    node::Origin,
    sync::{Mutex, MutexGuard, lock},
    types::NodeId,
};

/// Why a request from another history is refused.
pub(super) const OTHER_HISTORY: &str = "history mismatch";

/// How long a refused peer is remembered. While it runs, it dials again at once.
const REMEMBERED_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Origins {
    own: AtomicU64,
    /// The peers of other histories, and when each was last refused.
    foreign: Mutex<BTreeMap<NodeId, Duration>>,
    /// The peers of other histories that have refused this member as removed.
    removers: Mutex<BTreeSet<NodeId>>,
}

impl<E: Environment> Transport<E> {
    /// Sets the origin of this member's history. Streams that are open with other histories end.
    #[doc(hidden)]
    pub fn set_origin(&self, origin: u64) {
        self.origins.own.store(origin, SeqCst);
    }

    /// The peers that have just shown another origin, listed as members or not.
    #[doc(hidden)]
    pub fn foreign_peers(&self) -> Vec<NodeId> {
        self.foreign().keys().copied().collect()
    }

    /// The peers of other histories that have refused this member as removed.
    #[doc(hidden)]
    pub fn foreign_removers(&self) -> Vec<NodeId> {
        lock(&self.origins.removers).iter().copied().collect()
    }

    pub(super) fn note_foreign_remover(&self, peer: NodeId) {
        lock(&self.origins.removers).insert(peer);
    }

    fn foreign(&self) -> MutexGuard<'_, BTreeMap<NodeId, Duration>> {
        let mut foreign = lock(&self.origins.foreign);
        foreign.retain(|_, refused| self.env.elapsed() < *refused + REMEMBERED_FOR);
        foreign
    }

    /// The headers that this member sends with each request.
    pub(crate) fn own_headers(&self) -> HeaderMap {
        let mut headers = headers::own_headers(&self.local);
        self.add_origin(&mut headers);
        headers
    }

    pub(super) fn add_origin(&self, headers: &mut HeaderMap) {
        let own = Some(self.origins.own.load(SeqCst)).filter(|own| *own != 0);
        let origin = own.and_then(|own| HeaderValue::from_str(&format!("{own:016x}")).ok());
        headers.extend(origin.map(|origin| (headers::ORIGIN, origin)));
    }

    /// Whether a peer's origin contradicts this member's.
    pub(super) fn is_foreign(&self, origin: Option<u64>) -> bool {
        origin.is_some_and(|its| Origin(its).contradicts(Origin(self.origins.own.load(SeqCst))))
    }

    /// Fails if `peer` has sent headers of another history, and records that.
    pub(super) fn check_origin(&self, peer: NodeId, headers: &HeaderMap) -> Result<(), &'static str> {
        let mut foreign = self.foreign();
        let was_foreign = foreign.remove(&peer).is_some();
        if !self.is_foreign(headers::origin(headers)) {
            return Ok(());
        }
        if foreign.len() < REMOTES_MAX {
            foreign.insert(peer, self.env.elapsed());
            if !was_foreign {
                tracing::error!(
                    remote_peer_id = %peer,
                    "refused a peer that has this cluster's ID and another history: one side was bootstrapped or \
                     restored again. Keep the data directories of both until you know which has the right data"
                );
            }
        }
        Err(OTHER_HISTORY)
    }
}
