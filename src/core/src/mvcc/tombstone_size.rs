//! Estimates the disk space of tombstones. Each holds its key, so a deletion first needs space, and frees it only with
//! the next compaction.
//!
//! A deletion writes its tombstones in the order of their keys. Compression then stores what a key shares with the one
//! before it only once.

use super::{index::past_end, store::Store};
use crate::{
    table::Tables,
    types::{KeyRange, common_prefix_len},
};

/// The bytes that a tombstone takes on disk besides its key.
const ROW_BYTES: u64 = 24;

/// The number of keys from which the size of a range's tombstones is estimated.
const SAMPLED_KEYS: usize = 256;

/// Estimates the bytes on disk of a tombstone that holds `key`, and follows one that holds `previous`.
#[doc(hidden)]
pub fn tombstone_bytes(previous: &[u8], key: &[u8]) -> u64 {
    let shared = common_prefix_len(previous, key);
    ROW_BYTES + (key.len() - shared) as u64
}

impl<T: Tables> Store<T> {
    /// Estimates the bytes on disk of the tombstones that a deletion of `range` would write now.
    #[doc(hidden)]
    pub fn deletion_bytes(&self, range: &KeyRange) -> u64 {
        let keys = self.count_now(range) as u64;
        let index = self.index();
        let entries = index.live_from(&range.start, index.published);
        let mut previous: &[u8] = &[];
        let mut sampled = 0;
        let mut bytes = 0;
        for entry in entries.take_while(|entry| !past_end(range, entry.key())).take(SAMPLED_KEYS) {
            bytes += tombstone_bytes(previous, entry.key());
            sampled += 1;
            previous = entry.key();
        }
        (bytes * keys).checked_div(sampled).unwrap_or(0)
    }
}
