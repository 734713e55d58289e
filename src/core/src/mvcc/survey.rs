//! Walks the key index to report which keys and prefixes use the store's space. It reads no values, because the index
//! knows the size of every revision.

use std::ops::AddAssign;

use super::Store;
use crate::{
    table::Tables,
    types::{LeaseId, Revision},
};

/// The maximum length in bytes of a key or prefix that a space usage report names. A longer one is counted under a
/// shorter prefix.
#[doc(hidden)]
pub const KEY_BYTES_MAX: usize = 512;

/// The maximum number of nested prefixes under which a space usage report counts one key.
#[doc(hidden)]
pub const DEPTH_MAX: usize = 8;

/// Returns the lengths of the prefixes of `key` that end in `/` or `:` and are longer than `from` bytes, within the
/// limits [`KEY_BYTES_MAX`] and [`DEPTH_MAX`].
#[doc(hidden)]
pub fn prefix_ends(key: &[u8], from: usize) -> impl Iterator<Item = usize> {
    let positions = from..key.len().min(KEY_BYTES_MAX);
    positions
        .filter(move |&position| matches!(key[position], b'/' | b':'))
        .map(|separator| separator + 1)
        .take(DEPTH_MAX)
}

/// The space that a set of keys uses, split into live values and history. Byte counts are those of the encoded
/// key-values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Sizes {
    pub keys: u64,
    pub bytes: u64,
    /// The number of stored revisions that are replaced values or tombstones.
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

/// One key's metadata and space usage, as reported by a [`Walk`] over the key index.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct KeyFacts<'a> {
    pub key: &'a [u8],
    pub sizes: Sizes,
    /// The key's create revision. If the key is deleted, this and `lease` are 0.
    pub created: Revision,
    pub lease: LeaseId,
}

/// A resumable scan of the key index over all keys with a prefix, deleted ones included. It pins no revision, so each
/// key is seen as it is when the scan reaches it.
#[derive(Debug)]
#[doc(hidden)]
pub struct Walk {
    prefix: Box<[u8]>,
    next: Box<[u8]>,
}

impl Walk {
    pub fn under(prefix: &[u8]) -> Self {
        Self { prefix: prefix.into(), next: prefix.into() }
    }

    /// Visits the next chunk of keys in order, while the index is locked. Returns whether there are more. The keys
    /// are complete only if the store is not [retired](Store::is_retired) afterwards.
    pub fn step<T: Tables>(&mut self, store: &Store<T>, mut visit: impl FnMut(KeyFacts<'_>)) -> bool {
        let index = store.index();
        let entries = index.from(&self.next).take_while(|entry| entry.key().starts_with(&self.prefix));
        let mut visited = 0;
        for entry in entries {
            if visited >= store.options.chunk_keys_max {
                self.next = entry.key().into();
                return true;
            }

            let bytes = entry.size().bytes();
            let older = entry.older();
            let history_revisions = older.len() as u64;
            let history_bytes: u64 = older.iter().map(|old| old.size.bytes()).sum();
            // Adding up 64 sizes takes about as long as visiting one key.
            visited += 1 + older.len() / 64;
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
