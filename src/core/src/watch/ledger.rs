//! Accounts for the memory of the watch events that wait for clients, so that the hub stays within its memory budget. A
//! large value is held and counted only once, however many watches wait for it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use crate::{
    knob::Knob,
    mvcc::{Event, KvBytes, KvRef, RowLocators},
    types::Revision,
};

/// The bytes of events that a stream may hold without being counted against the memory budget. Even when the budget is
/// exhausted, a response of up to four times this size is admitted.
pub(super) const STREAM_BYTES_MIN: Knob<usize> = Knob::new("ledger.stream_bytes_min", 16 << 10, 256..=4_096);

/// The size in bytes from which a key-value is counted once for all watches that wait for it. Smaller ones are counted
/// per watch, though most share a buffer, too.
const SHARED_BYTES_MIN: Knob<usize> = Knob::new("ledger.shared_bytes_min", 8 << 10, 1..=256);

/// The memory overhead of one event in a list, in bytes, not counting its key-value.
pub(super) const EVENT_BYTES: usize = size_of::<Event>();

/// How many bytes of previous key-values are read at a time to replace the placeholders in a watch response that is
/// being sent. The last key-value may exceed this.
#[doc(hidden)]
pub const PLACEHOLDERS_BYTES: usize = 128 << 10;

/// A guard for a number of bytes in a shared total. Dropping it subtracts them from the total.
#[derive(Debug)]
struct Counted {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

/// A large key-value, which is counted once for all watches that wait for it.
#[derive(Debug)]
struct SharedValue {
    kv: KvBytes,
    _counted: Counted,
}

/// The memory reservation for one list of events, which is released on drop. The default value reserves nothing.
#[derive(Debug, Default)]
pub(super) struct Reservation(Option<Box<Held>>);

#[derive(Debug)]
struct Held {
    lane: Lane,
    _own: Counted,
    _shared: Vec<Arc<SharedValue>>,
}

impl Reservation {
    /// Returns the memory pool (`Lane`) in which the reservation is counted, or `None` if it reserves nothing.
    pub fn lane(&self) -> Option<Lane> {
        self.0.as_ref().map(|held| held.lane)
    }
}

/// The memory pool in which a watch response is counted. Huge responses take long to send, so they have their own pool,
/// and wait only for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Usual,
    Huge,
}

impl Lane {
    pub const ALL: [Self; 2] = [Self::Usual, Self::Huge];

    pub fn of(events: usize, bytes: usize) -> Self {
        let memory = bytes + events * EVENT_BYTES;
        if events > 1 && memory > 2 << 20 { Self::Huge } else { Self::Usual }
    }
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub bytes_max: usize,
    /// The reserved bytes in each memory pool, indexed by `Lane`.
    totals: [Arc<AtomicUsize>; 2],
    /// The large key-values that are currently held, by mod revision and hash of the key, so that watches can share
    /// them.
    values: BTreeMap<(Revision, u64), Weak<SharedValue>>,
}

impl Ledger {
    pub fn new() -> Self {
        Self { bytes_max: usize::MAX, totals: Default::default(), values: BTreeMap::new() }
    }

    pub fn bytes(&self, lane: Lane) -> usize {
        self.totals[lane as usize].load(Relaxed)
    }

    pub fn is_full(&self, lane: Lane) -> bool {
        self.bytes(lane) >= self.bytes_max
    }

    pub fn forget_released(&mut self) {
        self.values.retain(|_, value| value.strong_count() > 0);
    }

    /// Reserves memory for `kvs`, and points large key-values at the copy that is already held, if there is one.
    /// Returns `None` if `lane` has reached `limit` and they would add more than four times `STREAM_BYTES_MIN`.
    pub fn reserve<'k>(
        &mut self,
        lane: Lane,
        kvs: impl Iterator<Item = &'k mut KvBytes>,
        limit: usize,
    ) -> Option<Reservation> {
        let bytes_before = self.bytes(lane);
        let mut own_bytes = 0;
        let mut shared = Vec::new();
        let mut buffer_bytes = 0;
        for kv in kvs {
            // Placeholders are replaced a chunk at a time, so only the largest possible chunk counts.
            if let Some(bytes) = RowLocators::placeholder_len(&kv.0) {
                buffer_bytes = buffer_bytes.max(bytes + PLACEHOLDERS_BYTES);
            }
            own_bytes += EVENT_BYTES;
            match self.share(lane, kv) {
                Some(value) => shared.push(value),
                None => own_bytes += kv.0.len(),
            }
        }
        let own = self.count(lane, own_bytes + buffer_bytes);
        let held = Box::new(Held { lane, _own: own, _shared: shared });

        // What the key-values add is known only once they are counted. Dropping `held` releases them again.
        let added_bytes = self.bytes(lane) - bytes_before;
        if bytes_before >= limit && added_bytes > 4 * STREAM_BYTES_MIN.get() {
            return None;
        }
        Some(Reservation(Some(held)))
    }

    fn count(&self, lane: Lane, bytes: usize) -> Counted {
        let total = self.totals[lane as usize].clone();
        total.fetch_add(bytes, Relaxed);
        Counted { bytes, total }
    }

    /// Returns the shared copy of a large key-value, and points `kv` at it. Returns `None` if `kv` is not shared, so
    /// that the caller must count it.
    fn share(&mut self, lane: Lane, kv: &mut KvBytes) -> Option<Arc<SharedValue>> {
        let is_shared = kv.0.len() >= SHARED_BYTES_MIN.get() && self.bytes_max < usize::MAX;
        if !is_shared {
            return None;
        }

        let decoded = KvRef::decode(&kv.0).ok()?;
        let name = (decoded.modified, xxhash_rust::xxh3::xxh3_64(decoded.key));
        // Hashes may collide, so the bytes are compared, unless both are the same buffer.
        if let Some(held) = self.values.get(&name).and_then(Weak::upgrade)
            && (std::ptr::eq(&*held.kv.0, &*kv.0) || held.kv == *kv)
        {
            kv.clone_from(&held.kv);
            return Some(held);
        }

        let new = Arc::new(SharedValue { kv: kv.clone(), _counted: self.count(lane, kv.0.len()) });
        self.values.insert(name, Arc::downgrade(&new));
        Some(new)
    }
}
