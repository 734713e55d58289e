//! Counts the memory of the events that wait for clients. A large value is held and counted once, however many wait for it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use crate::{
    knob::Knob,
    mvcc::{Event, KvBytes, KvRef, Places},
    types::Revision,
};

/// A stream may hold this many bytes of events without their being counted, and may add a few times that when memory is full.
pub(super) const STREAM_BYTES_MIN: Knob<usize> = Knob::new("ledger.stream_bytes_min", 16 << 10, 256..=4_096);

/// Smaller key-values count for each watch, though most are shared, too.
const SHARED_BYTES_MIN: Knob<usize> = Knob::new("ledger.shared_bytes_min", 8 << 10, 1..=256);

/// What a key-value takes in a list of events, besides its bytes.
pub(super) const EVENT_BYTES: usize = size_of::<Event>();

/// Placeholders are replaced by so many bytes at a time, and one key-value more.
pub(crate) const PLACEHOLDERS_BYTES: usize = 128 << 10;

/// Bytes in the total, until this is dropped.
#[derive(Debug)]
struct Counted(usize, Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0, Relaxed);
    }
}

type SharedValue = (KvBytes, Counted);

/// The memory of one list of events.
#[derive(Debug, Default)]
pub(super) struct Holding(Option<Box<Held>>);

#[derive(Debug)]
struct Held {
    lane: Lane,
    _own: Counted,
    _shared: Vec<Arc<SharedValue>>,
}

impl Holding {
    /// None if it is not counted.
    pub fn lane(&self) -> Option<Lane> {
        self.0.as_ref().map(|held| held.lane)
    }
}

/// Huge responses take long to send, so they have memory of their own, and only wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Usual,
    Huge,
}

impl Lane {
    pub const ALL: [Self; 2] = [Self::Usual, Self::Huge];

    pub fn of(events: usize, bytes: usize) -> Self {
        if bytes + events * EVENT_BYTES > 2 << 20 && events > 1 { Self::Huge } else { Self::Usual }
    }
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub bytes_max: usize,
    /// By lane.
    totals: [Arc<AtomicUsize>; 2],
    /// By mod revision and a hash of the key.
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

    /// Counts key-values, and replaces those that are held already. None if they add much while `limit` is reached.
    pub fn hold<'k>(
        &mut self,
        lane: Lane,
        kvs: impl Iterator<Item = &'k mut KvBytes>,
        limit: usize,
    ) -> Option<Holding> {
        let (before, mut own, mut shared) = (self.bytes(lane), 0, Vec::new());
        let mut buffer = 0;
        for kv in kvs {
            buffer = buffer.max(Places::stands_for(&kv.0).map_or(0, |bytes| bytes + PLACEHOLDERS_BYTES));
            own += EVENT_BYTES;
            match self.share(lane, kv) {
                Some(value) => shared.push(value),
                None => own += kv.0.len(),
            }
        }
        let held = Box::new(Held { lane, _own: self.count(lane, own + buffer), _shared: shared });
        (before < limit || self.bytes(lane) - before <= 4 * STREAM_BYTES_MIN.get())
            .then_some(Holding(Some(held)))
    }

    fn count(&self, lane: Lane, bytes: usize) -> Counted {
        self.totals[lane as usize].fetch_add(bytes, Relaxed);
        Counted(bytes, self.totals[lane as usize].clone())
    }

    fn share(&mut self, lane: Lane, kv: &mut KvBytes) -> Option<Arc<SharedValue>> {
        let is_shared = kv.0.len() >= SHARED_BYTES_MIN.get() && self.bytes_max < usize::MAX;
        let decoded = is_shared.then(|| KvRef::decode(&kv.0).ok())??;
        let name = (decoded.modified, xxhash_rust::xxh3::xxh3_64(decoded.key));
        if let Some(held) = self.values.get(&name).and_then(Weak::upgrade)
            && (std::ptr::eq(&*held.0.0, &*kv.0) || held.0 == *kv)
        {
            kv.clone_from(&held.0);
            return Some(held);
        }
        let new = Arc::new((kv.clone(), self.count(lane, kv.0.len())));
        self.values.insert(name, Arc::downgrade(&new));
        Some(new)
    }
}
