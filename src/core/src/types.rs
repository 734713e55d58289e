//! The basic types that all layers share: ids, terms, log indices, revisions and key ranges.
//!
//! ```
//! use kontiki_core::types::{KeyRange, prefix_end};
//!
//! // etcd's clients send a prefix as a key and the end of its range.
//! let pods = KeyRange::from_wire("/pods/".into(), prefix_end(b"/pods/"));
//! assert!(pods.contains(b"/pods/web"));
//! assert!(!pods.contains(b"/services/web"));
//! ```
//!
//! The numeric ones are newtypes, so that the integer arguments of a function can't be mixed up.

use std::{fmt, num::ParseIntError, str::FromStr};

use bytes::Bytes;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number!(
    /// A raft term. Term 0 is before the first election.
    Term(u64)
);
number!(
    /// A position in the raft log, from 1. Index 0 is before the first entry.
    Index(u64)
);

impl Index {
    /// The index after this one.
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the previous log index, saturating at 0.
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                u64::from_str_radix(text, 16).map(Self)
            }
        }
    };
}

hex_id!(
    /// The id of a cluster member, displayed in lowercase hex without padding. 0 means no member.
    NodeId
);
hex_id!(
    /// The id of a cluster, displayed in lowercase hex without padding.
    ClusterId
);

number!(
    /// A lease's id. It may be negative. 0 means no lease.
    LeaseId(i64)
);
number!(
    /// A revision of the key-value store. It is 1 in a new store, and increases by one with each request that changes
    /// keys.
    Revision(i64)
);

impl Revision {
    /// The revision after this one.
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Identifies one change in the store's history, by its revision and its position among the changes of that revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubRevision {
    /// The store revision that the request created. All changes of one request share it.
    pub main: Revision,
    /// The position of the change among those of the same revision, counted from 0.
    pub sub: i64,
}

impl SubRevision {
    /// Encodes the key of this change in etcd's bucket `key`: `main` as 8 big-endian bytes, `_`, and `sub` as 8
    /// big-endian bytes. A tombstone's key has an additional `t` at the end.
    pub fn to_key(self, tombstone: bool) -> Vec<u8> {
        let mut key = Vec::with_capacity(18);
        key.extend_from_slice(&self.main.0.to_be_bytes());
        key.push(b'_');
        key.extend_from_slice(&self.sub.to_be_bytes());
        if tombstone {
            key.push(b't');
        }
        key
    }

    /// Decodes a key that [`SubRevision::to_key`] has encoded. The `bool` is true for a tombstone. Returns `None` if
    /// `key` does not have that format.
    pub fn from_key(key: &[u8]) -> Option<(Self, bool)> {
        let tombstone = match key.len() {
            17 => false,
            18 if key[17] == b't' => true,
            _ => return None,
        };
        if key[8] != b'_' {
            return None;
        }
        let main = Revision(i64::from_be_bytes(key[..8].try_into().ok()?));
        let sub = i64::from_be_bytes(key[9..17].try_into().ok()?);
        Some((Self { main, sub }, tombstone))
    }
}

/// The upper bound of a [`KeyRange`], decoded from etcd's `range_end`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RangeEnd {
    /// The range contains only its start key.
    Single,
    /// The range extends from its start key up to, but not including, the given key.
    Before(Bytes),
    /// The range contains its start key and all greater keys.
    Unbounded,
}

/// A range of keys, as etcd's `key` and `range_end` describe it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyRange {
    /// The inclusive start key of the range.
    pub start: Bytes,
    /// The upper bound of the range.
    pub end: RangeEnd,
}

impl KeyRange {
    /// Creates a range from the `key` and `range_end` of an etcd request. An empty `range_end` selects only `key`, and
    /// a single zero byte selects all keys from `key` on. Otherwise the range is `[key, range_end)`, which is empty if
    /// `range_end` is not greater than `key`.
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        let end = match range_end.as_ref() {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Unbounded,
            _ => RangeEnd::Before(range_end),
        };
        Self { start: key, end }
    }

    /// Returns the range that contains only `key`.
    pub fn single(key: Bytes) -> Self {
        Self { start: key, end: RangeEnd::Single }
    }

    /// Returns the end of this range, encoded as the `range_end` field of etcd's API.
    pub fn wire_end(&self) -> Bytes {
        match &self.end {
            RangeEnd::Single => Bytes::new(),
            RangeEnd::Before(end) => end.clone(),
            RangeEnd::Unbounded => Bytes::from_static(&[0]),
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == self.start,
            RangeEnd::Before(end) => key >= self.start.as_ref() && key < end.as_ref(),
            RangeEnd::Unbounded => key >= self.start.as_ref(),
        }
    }

    /// Returns whether the range can contain no key, because its end is not greater than its start.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, RangeEnd::Before(end) if end <= &self.start)
    }
}

/// Returns the `range_end` that selects all keys with `prefix` in etcd's API. It is a single zero byte, meaning no
/// upper bound, if `prefix` is empty or has only `0xff` bytes.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let last_below_max = prefix.iter().rposition(|byte| *byte != 0xff);
    match last_below_max {
        Some(at) => {
            let mut end = prefix[..=at].to_vec();
            end[at] += 1;
            end.into()
        }
        // No key sorts after all the keys with this prefix, so the range has no upper bound.
        None => Bytes::from_static(b"\0"),
    }
}

/// Returns the number of bytes with which both `left` and `right` begin.
#[doc(hidden)]
pub fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    // Keys may share thousands of bytes, and a block is compared in about the time of a byte.
    const BLOCK_BYTES: usize = 32;

    let blocks = left.chunks_exact(BLOCK_BYTES).zip(right.chunks_exact(BLOCK_BYTES));
    let equal_blocks = blocks.take_while(|(left_block, right_block)| left_block == right_block).count();
    let skipped = equal_blocks * BLOCK_BYTES;
    let bytes = left[skipped..].iter().zip(&right[skipped..]);
    skipped + bytes.take_while(|(left_byte, right_byte)| left_byte == right_byte).count()
}

/// A key's state at one revision (etcd's `mvccpb.KeyValue`). In a tombstone, only `key` and `modified` are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// The key, which may contain arbitrary bytes.
    pub key: Bytes,
    /// The revision at which the key was last created (etcd's `create_revision`). A put after a delete creates the key
    /// again.
    pub created: Revision,
    /// The revision at which the key was last modified (etcd's `mod_revision`).
    pub modified: Revision,
    /// The number of puts of the key since it was created, starting at 1.
    pub version: i64,
    /// The key's value as of the revision `modified`.
    pub value: Bytes,
    /// The lease that the key is attached to; 0 for none.
    pub lease: LeaseId,
}

/// A monotonic timestamp in milliseconds since an arbitrary start. Timestamps of different members are not comparable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(pub u64);

impl Instant {
    /// The milliseconds from `earlier` to this moment; 0 if `earlier` is not earlier.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// The moment `ms` milliseconds after this one.
    pub const fn after(self, ms: u64) -> Self {
        Self(self.0 + ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_prefix_ends_at_the_first_difference_or_with_the_shorter_input() {
        let key: Vec<u8> = (0..100).collect();
        for length in 0..key.len() {
            let mut changed = key.clone();
            changed[length] ^= 1;
            assert_eq!(common_prefix_len(&key, &changed), length);
            assert_eq!(common_prefix_len(&key, &key[..length]), length);
            assert_eq!(common_prefix_len(&key[..length], &key), length);
        }
        assert_eq!(common_prefix_len(&key, &key), key.len());
    }

    #[test]
    fn prefix_end_increments_the_last_byte_below_0xff() {
        assert_eq!(prefix_end(b"/a/"), &b"/a0"[..]);
        assert_eq!(prefix_end(b"a\xff"), &b"b"[..]);
        assert_eq!(prefix_end(b"\xff\xff"), &b"\0"[..]);
        assert_eq!(prefix_end(b""), &b"\0"[..]);
    }
}
