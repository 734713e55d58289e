//! Large responses that are made as a whole, and wait for their clients. Equal ones are held and counted once.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use bytes::Bytes;

use super::pool::Permit;
use crate::sync::{Mutex, lock};

/// Smaller responses are not counted.
const SMALL_BYTES: usize = 32 << 10;

/// By the hash of their bytes.
#[derive(Debug, Default)]
pub(crate) struct Interned(Mutex<BTreeMap<u64, Weak<(Bytes, Permit)>>>);

impl Interned {
    /// Returns equal bytes that hold their memory. For new ones, `permit` is called with their length.
    pub fn hold<E>(&self, bytes: Bytes, permit: impl FnOnce(usize) -> Result<Permit, E>) -> Result<Bytes, E> {
        if bytes.len() <= SMALL_BYTES {
            return Ok(bytes);
        }
        let hash = xxhash_rust::xxh3::xxh3_64(&bytes);
        let known = lock(&self.0).get(&hash).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|known| known.0 == bytes) {
            return Ok(Permit::tie(known.clone(), known.0.clone()));
        }
        let held = Arc::new((bytes.clone(), permit(bytes.len())?.shared()));
        let mut all = lock(&self.0);
        all.retain(|_, held| held.strong_count() > 0);
        all.insert(hash, Arc::downgrade(&held));
        Ok(Permit::tie(held, bytes))
    }
}
