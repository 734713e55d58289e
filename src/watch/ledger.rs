//! Counts the memory of the events that wait for clients. A large value is held and counted once, however many wait for it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use crate::{
    mvcc::{Event, KvBytes, KvRef},
    types::Revision,
};

/// A stream may hold this many bytes of events without their being counted, and may add a few times that when memory is full.
pub(super) const STREAM_BYTES_MIN: usize = 16 << 10;

/// Smaller key-values count for each watch, though most are shared, too.
const SHARED_BYTES_MIN: usize = 8 << 10;

/// What a key-value takes in a list of events, besides its bytes.
pub(super) const EVENT_BYTES: usize = size_of::<Event>();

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
pub(super) struct Holding(Option<Box<(Counted, Vec<Arc<SharedValue>>)>>);

impl Holding {
    pub fn is_counted(&self) -> bool {
        self.0.is_some()
    }
}

#[derive(Debug)]
pub(super) struct Ledger {
    pub bytes_max: usize,
    total: Arc<AtomicUsize>,
    /// By mod revision and a hash of the key.
    values: BTreeMap<(Revision, u64), Weak<SharedValue>>,
}

impl Ledger {
    pub fn new() -> Self {
        Self { bytes_max: usize::MAX, total: Arc::default(), values: BTreeMap::new() }
    }

    pub fn bytes(&self) -> usize {
        self.total.load(Relaxed)
    }

    pub fn is_full(&self) -> bool {
        self.bytes() >= self.bytes_max
    }

    pub fn forget_released(&mut self) {
        self.values.retain(|_, value| value.strong_count() > 0);
    }

    /// Counts key-values, and replaces those that are held already. None if they add much while `limit` is reached.
    pub fn hold<'k>(&mut self, kvs: impl Iterator<Item = &'k mut KvBytes>, limit: usize) -> Option<Holding> {
        let (before, mut own, mut shared) = (self.bytes(), 0, Vec::new());
        for kv in kvs {
            own += EVENT_BYTES;
            match self.share(kv) {
                Some(value) => shared.push(value),
                None => own += kv.0.len(),
            }
        }
        let counted = Box::new((self.count(own), shared));
        (before < limit || self.bytes() - before <= 4 * STREAM_BYTES_MIN).then_some(Holding(Some(counted)))
    }

    fn count(&self, bytes: usize) -> Counted {
        self.total.fetch_add(bytes, Relaxed);
        Counted(bytes, self.total.clone())
    }

    fn share(&mut self, kv: &mut KvBytes) -> Option<Arc<SharedValue>> {
        let is_shared = kv.0.len() >= SHARED_BYTES_MIN && self.bytes_max < usize::MAX;
        let decoded = is_shared.then(|| KvRef::decode(&kv.0).ok())??;
        let name = (decoded.modified, xxhash_rust::xxh3::xxh3_64(decoded.key));
        if let Some(held) = self.values.get(&name).and_then(Weak::upgrade)
            && (std::ptr::eq(&*held.0.0, &*kv.0) || held.0 == *kv)
        {
            kv.clone_from(&held.0);
            return Some(held);
        }
        let new = Arc::new((kv.clone(), self.count(kv.0.len())));
        self.values.insert(name, Arc::downgrade(&new));
        Some(new)
    }
}
