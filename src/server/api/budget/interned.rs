//! Deduplicates large, fully built responses that are waiting for their clients to read them. Identical responses share
//! one buffer, which the memory budget counts once.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use bytes::Bytes;

use super::pool::Permit;
use crate::sync::{Mutex, lock};

/// Responses of at most this many bytes are neither deduplicated nor counted against the memory budget.
const SMALL_BYTES: usize = 32 << 10;

/// The large response buffers that clients are still reading, keyed by the hash of their contents, so that identical
/// responses can share one.
#[derive(Debug, Default)]
pub(crate) struct Interned(Mutex<BTreeMap<u64, Weak<SharedBuffer>>>);

/// A response buffer, and the permit for its memory.
#[derive(Debug)]
struct SharedBuffer {
    bytes: Bytes,
    _permit: Permit,
}

impl Interned {
    /// Returns a buffer equal to `bytes` that keeps its memory reserved until it is dropped. An identical live buffer
    /// is reused; otherwise `permit` is called with the length to reserve. Small buffers are returned unchanged.
    pub fn hold<E>(&self, bytes: Bytes, permit: impl FnOnce(usize) -> Result<Permit, E>) -> Result<Bytes, E> {
        if bytes.len() <= SMALL_BYTES {
            return Ok(bytes);
        }

        let hash = xxhash_rust::xxh3::xxh3_64(&bytes);
        let known = lock(&self.0).get(&hash).and_then(Weak::upgrade);
        // Different contents can have the same hash.
        if let Some(known) = known.filter(|known| known.bytes == bytes) {
            return Ok(Permit::tie(known.clone(), known.bytes.clone()));
        }

        let permit = permit(bytes.len())?.shared();
        let buffer = Arc::new(SharedBuffer { bytes: bytes.clone(), _permit: permit });
        let mut by_hash = lock(&self.0);
        by_hash.retain(|_, buffer| buffer.strong_count() > 0);
        by_hash.insert(hash, Arc::downgrade(&buffer));
        Ok(Permit::tie(buffer, bytes))
    }
}
