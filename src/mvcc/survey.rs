//! Walks over the key index, to tell what fills the store. It reads no value.

use std::ops::AddAssign;

use super::Store;
use crate::{
    table::Tables,
    types::{LeaseId, Revision},
};

/// No longer key or prefix is named in a report; it counts for a shorter prefix.
pub(crate) const KEY_BYTES_MAX: usize = 512;

/// How many prefixes of one key count.
pub(crate) const DEPTH_MAX: usize = 8;

/// The lengths of the prefixes of `key` that are longer than `from`. A prefix ends with `/` or `:`.
pub(crate) fn prefix_ends(key: &[u8], from: usize) -> impl Iterator<Item = usize> {
    let bytes = key.iter().zip(1..=KEY_BYTES_MAX).skip(from);
    bytes.filter(|(byte, _)| matches!(byte, b'/' | b':')).map(|(_, end)| end).take(DEPTH_MAX)
}

/// What some keys take. Bytes are those of the stored key-values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub keys: u64,
    pub bytes: u64,
    /// Replaced values and tombstones.
    pub history_revisions: u64,
    pub history_bytes: u64,
}

impl Sizes {
    pub fn all_bytes(&self) -> u64 {
        self.bytes + self.history_bytes
    }
}

impl AddAssign for Sizes {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.history_revisions += other.history_revisions;
        self.history_bytes += other.history_bytes;
    }
}

/// What the index knows of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyFacts<'a> {
    pub key: &'a [u8],
    pub sizes: Sizes,
    /// 0 if the key is deleted, as is its lease.
    pub created: Revision,
    pub lease: LeaseId,
}

/// A walk over the keys with a prefix, deleted ones included. It holds no revision: each key is seen as it is in its turn.
#[derive(Debug)]
pub(crate) struct Walk {
    prefix: Box<[u8]>,
    next: Box<[u8]>,
}

impl Walk {
    pub fn under(prefix: &[u8]) -> Self {
        Self { prefix: prefix.into(), next: prefix.into() }
    }

    /// Visits the next chunk of keys in order, while the index is locked. Returns whether there are more.
    pub fn step<T: Tables>(&mut self, store: &Store<T>, mut visit: impl FnMut(KeyFacts<'_>)) -> bool {
        let index = store.index();
        let entries = index.from(&self.next).take_while(|entry| entry.key().starts_with(&self.prefix));
        let mut visited = 0;
        for entry in entries {
            if visited >= store.options.chunk_keys_max {
                self.next = entry.key().into();
                return true;
            }
            let (bytes, history_revisions, history_bytes) = entry.sizes();
            // To add up that many sizes takes about as long as to visit a key.
            visited += 1 + history_revisions as usize / 64;
            let sizes = if entry.is_tombstone() {
                Sizes {
                    keys: 0,
                    bytes: 0,
                    history_revisions: history_revisions + 1,
                    history_bytes: history_bytes + bytes,
                }
            } else {
                Sizes { keys: 1, bytes, history_revisions, history_bytes }
            };
            visit(KeyFacts { key: entry.key(), sizes, created: entry.created(), lease: entry.lease() });
        }
        false
    }
}
