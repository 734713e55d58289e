//! Tracks how many keys and bytes this member's in-flight writes may add under each prefix quota. The store counts only
//! applied writes, so `quotas` reserves capacity here to keep concurrent writes from overshooting a quota.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use tokio::sync::Notify;

use super::quota_rules::{Excess, fits_share};
use crate::{
    mvcc::{Amount, Growth, QUOTAS_MAX},
    raft::{Entry, Payload, Restored},
    server::api::{Connection, Permit, Pool, Resource},
    state::QuotaChange,
    sync::{Mutex, lock},
};

/// The quota reservations of this member's in-flight writes, for each key prefix that has a quota.
pub(super) struct QuotaWrites {
    by_prefix: Mutex<BTreeMap<Bytes, InFlight>>,
    pub released: Notify,
    /// Whether the WAL had an unapplied quota change when this process started.
    replays_a_quota: bool,
    /// Set once this process has applied all entries that were committed when it started.
    pub caught_up: OnceLock<()>,
}

#[derive(Default)]
struct InFlight {
    adds: Amount,
    /// The number of in-flight writes of each size in bytes. A put with `ignore_value` is charged the largest size,
    /// because it may end up keeping that value.
    sizes: BTreeMap<u64, usize>,
    /// The exclusive permit that writes queue for if they exceed this member's share of the prefix's remaining quota.
    turn: Turn,
}

/// A lock that admits one write at a time, in a fair order among users and connections.
#[derive(Clone)]
pub(super) struct Turn(Arc<Pool>);

impl Default for Turn {
    fn default() -> Self {
        // So large that a connection's allowance can't supply it, which would bypass the queue.
        Self(Pool::new(Resource::Writes, 1 << 20))
    }
}

impl Turn {
    pub async fn take(&self, user: &str, connection: &Connection) -> Permit {
        self.0.acquire(user, connection, self.0.capacity()).await
    }
}

/// A guard that counts a write as in flight under its prefix quotas until it is dropped.
pub(super) struct Reservation {
    writes: Arc<QuotaWrites>,
    parts: Vec<ReservedPart>,
}

/// What a write has reserved under one of the quotas that it falls under.
struct ReservedPart {
    prefix: Bytes,
    /// The keys and bytes that the write may add.
    adds: Amount,
    /// The size under which [`InFlight::sizes`] counts the write.
    size: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut by_prefix = lock(&self.writes.by_prefix);
        for ReservedPart { prefix, adds, size } in &self.parts {
            let Some(InFlight { adds: all, sizes, .. }) = by_prefix.get_mut(prefix) else { continue };
            *all = Amount { keys: all.keys - adds.keys, bytes: all.bytes - adds.bytes };
            let Some(count) = sizes.get_mut(size) else { continue };
            *count -= 1;
            if *count == 0 {
                sizes.remove(size);
            }
        }
        self.writes.released.notify_waiters();
    }
}

/// Why a prefix quota keeps a write from being proposed now.
pub(super) enum Obstacle {
    /// The write exceeds this member's share of a prefix's remaining quota, and must first acquire this exclusive
    /// permit.
    Share(Turn),
    Full(Bytes, Box<Growth>, Excess),
}

fn changes_a_quota(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Command(bytes) if QuotaChange::of(bytes).is_some())
}

impl QuotaWrites {
    /// Creates an empty set of reservations, and records whether the `restored` log has an unapplied quota change.
    pub fn new(restored: &Restored) -> Self {
        let replays_a_quota =
            restored.entries.iter().filter(|entry| entry.index > restored.applied).any(changes_a_quota);
        Self {
            by_prefix: Mutex::default(),
            released: Notify::new(),
            replays_a_quota,
            caught_up: OnceLock::new(),
        }
    }

    /// Returns whether the log that is being replayed may set a quota that the store does not have yet.
    pub fn awaits_a_quota(&self) -> bool {
        self.replays_a_quota && self.caught_up.get().is_none()
    }

    /// Returns the number of prefixes under which a write is reserved or holds the exclusive permit.
    #[cfg(feature = "internals")]
    pub fn reservations(&self) -> usize {
        lock(&self.by_prefix)
            .values()
            .filter(|prefix| {
                prefix.adds != Amount::default() || !prefix.sizes.is_empty() || prefix.turn.0.used() > 0
            })
            .count()
    }

    /// Reserves capacity for a write under all of its prefix quotas, or under none if one of them blocks it. Returns
    /// `Ok(None)` if no quota applies to the write.
    pub fn reserve(
        self: &Arc<Self>,
        growths: impl FnOnce() -> BTreeMap<Bytes, Growth>,
        check: impl Fn(&Bytes, &Growth) -> Result<Option<u64>, Excess>,
        voters: u64,
        has_turn: bool,
    ) -> Result<Option<Reservation>, Obstacle> {
        // Locked first, so that each other write is counted as used or as in flight.
        let mut by_prefix = lock(&self.by_prefix);
        if by_prefix.len() > QUOTAS_MAX {
            // There are more prefixes than quotas can exist, so some belong to removed quotas.
            by_prefix.retain(|_, in_flight| !in_flight.sizes.is_empty());
        }
        let mut parts = Vec::new();
        for (prefix, mut growth) in growths() {
            growth.quota.limits.bytes = check(&prefix, &growth)
                .map_err(|excess| Obstacle::Full(prefix.clone(), Box::new(growth), excess))?;
            let in_flight = by_prefix.entry(prefix.clone()).or_default();
            let size = growth.adds.bytes;
            let largest = in_flight.sizes.keys().next_back().copied().unwrap_or(0);
            growth.adds.bytes = size.max(growth.kept_values * largest);
            if !fits_share(&growth, in_flight.adds, voters, has_turn) {
                return Err(Obstacle::Share(in_flight.turn.clone()));
            }
            parts.push(ReservedPart { prefix, adds: growth.adds, size });
        }
        if parts.is_empty() {
            return Ok(None);
        }

        // The write fits all of its quotas, so now it is counted under each.
        for ReservedPart { prefix, adds, size } in &parts {
            let in_flight = by_prefix.entry(prefix.clone()).or_default();
            in_flight.adds += *adds;
            *in_flight.sizes.entry(*size).or_default() += 1;
        }
        Ok(Some(Reservation { writes: self.clone(), parts }))
    }
}
