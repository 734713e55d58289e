//! The exchange of [`Headroom`] between members. Each member states its own in the link heartbeats of its message
//! streams, and sends one at once when it changes. etcd and earlier releases ignore the field, and never set it.

use std::{
    collections::BTreeMap,
    io,
    sync::atomic::{AtomicBool, AtomicU8, Ordering::SeqCst},
};

use super::{Transport, seam::Environment};
use crate::{
    runtime::Headroom,
    storage::snapshot_space,
    sync::{Mutex, lock},
    types::{Instant, NodeId},
};

/// How long after it has refused a snapshot for lack of space a member is taken to still need one. A leader has
/// tried again by then, and stops if the member can catch up from its log.
const SNAPSHOT_AWAITED_MS: u64 = 60_000;

/// The headroom of this member and of its peers.
#[derive(Default)]
pub(super) struct Headrooms {
    /// The code of this member's headroom.
    own: AtomicU8,
    /// The peers whose headroom is not ample.
    short: Mutex<BTreeMap<NodeId, Headroom>>,
    /// Whether `short` has an entry. Each write asks, and it usually has none.
    is_any_short: AtomicBool,
    /// When this member last refused a snapshot for lack of space, and the free bytes that it needed, unless it has
    /// received one since.
    refused_snapshot: Mutex<Option<(Instant, u64)>>,
}

impl Headrooms {
    pub fn own(&self) -> Headroom {
        Headroom::from_code(self.own.load(SeqCst).into())
    }

    /// Records the headroom that `peer` has reported.
    pub fn note(&self, peer: NodeId, headroom: Headroom) {
        if headroom == Headroom::Ample && !self.is_any_short.load(SeqCst) {
            return;
        }
        let mut short = lock(&self.short);
        if headroom == Headroom::Ample {
            short.remove(&peer);
        } else {
            short.insert(peer, headroom);
        }
        self.is_any_short.store(!short.is_empty(), SeqCst);
    }
}

impl<E: Environment> Transport<E> {
    /// Sets the headroom that this member reports to its peers.
    pub fn set_headroom(&self, headroom: Headroom) {
        self.headrooms.own.store(headroom.code(), SeqCst);
        for peer in self.read().peers.values() {
            peer.status_changed.wake();
        }
    }

    /// Records a refusal if `error`, with which receiving a snapshot has failed, is a lack of disk space.
    pub(super) fn record_snapshot_failure(&self, error: &io::Error) {
        if let Some(needed_bytes) = snapshot_space::needed_bytes(error) {
            *lock(&self.headrooms.refused_snapshot) = Some((self.env.now(), needed_bytes));
        }
    }

    pub(super) fn record_snapshot_stored(&self) {
        *lock(&self.headrooms.refused_snapshot) = None;
    }

    /// Returns the free space in bytes that a snapshot needs which this member has refused, and still waits for.
    pub fn refused_snapshot_bytes(&self) -> Option<u64> {
        let (refused_at, needed_bytes) = (*lock(&self.headrooms.refused_snapshot))?;
        let is_awaited = self.env.now() < refused_at.after(SNAPSHOT_AWAITED_MS);
        if is_awaited { Some(needed_bytes) } else { None }
    }

    /// Returns the peers that have last reported less than ample headroom.
    pub fn short_of_space(&self) -> BTreeMap<NodeId, Headroom> {
        if self.headrooms.is_any_short.load(SeqCst) {
            lock(&self.headrooms.short).clone()
        } else {
            BTreeMap::new()
        }
    }
}
