//! Keeps the transport from connecting members that share a cluster id but have different histories (sequences of
//! committed entries), as after one side was restored or bootstrapped again. Each request and stream carries the
//! sender's history id (`Origin`), if the sender knows it. Members whose history ids differ exchange no messages and no
//! snapshots.
//!
//! As in etcd, a removed member is told of its removal when it dials, whatever its history. If the history ids differ,
//! it does not report that as a removal. That could make it discard its data, which may be the only copy of its
//! history.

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

/// The error text for a request from a peer with this cluster's id but another history, such as one restored from a
/// backup separately.
pub(super) const OTHER_HISTORY: &str = "history mismatch";

/// How long a peer stays listed as having another history after its last rejected request. A running peer redials at
/// once, which renews the entry.
const REMEMBERED_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Origins {
    own: AtomicU64,
    /// The peers whose history id differs from this member's, each with the time at which it was last rejected.
    foreign: Mutex<BTreeMap<NodeId, Duration>>,
    /// The peers with another history id that have rejected this member as removed.
    removers: Mutex<BTreeSet<NodeId>>,
}

impl<E: Environment> Transport<E> {
    /// Sets this member's history id, which identifies the bootstrap or restore that its log descends from. Open
    /// streams with peers that have a conflicting id are then closed.
    #[doc(hidden)]
    pub fn set_origin(&self, origin: u64) {
        self.origins.own.store(origin, SeqCst);
    }

    /// Returns the peers that were recently rejected because their history id differs from this member's, whether or
    /// not they are in the member list.
    #[doc(hidden)]
    pub fn foreign_peers(&self) -> Vec<NodeId> {
        self.foreign().keys().copied().collect()
    }

    /// Returns the peers that have rejected this member as removed, but whose history id differs from this member's.
    #[doc(hidden)]
    pub fn foreign_removers(&self) -> Vec<NodeId> {
        lock(&self.origins.removers).iter().copied().collect()
    }

    pub(super) fn record_foreign_remover(&self, peer: NodeId) {
        lock(&self.origins.removers).insert(peer);
    }

    fn foreign(&self) -> MutexGuard<'_, BTreeMap<NodeId, Duration>> {
        let mut foreign = lock(&self.origins.foreign);
        foreign.retain(|_, rejected_at| self.env.elapsed() < *rejected_at + REMEMBERED_FOR);
        foreign
    }

    /// Returns the headers that this member sends with each transport request, including its history id if known.
    pub(crate) fn own_headers(&self) -> HeaderMap {
        let mut headers = headers::own_headers(&self.local);
        self.add_origin(&mut headers);
        headers
    }

    pub(super) fn add_origin(&self, headers: &mut HeaderMap) {
        let own = self.origins.own.load(SeqCst);
        // Zero means that this member does not know its history id.
        if own != 0
            && let Ok(value) = HeaderValue::from_str(&format!("{own:016x}"))
        {
            headers.insert(headers::ORIGIN, value);
        }
    }

    /// Returns whether a peer's history id, `origin`, conflicts with this member's. An unknown id conflicts with none.
    pub(super) fn is_foreign(&self, origin: Option<u64>) -> bool {
        let Some(origin) = origin else { return false };
        let own = Origin(self.origins.own.load(SeqCst));
        Origin(origin).contradicts(own)
    }

    /// Checks the history id in the `headers` from `peer`. If it conflicts with this member's, records the peer as
    /// having another history and returns the error text.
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
