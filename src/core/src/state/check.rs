//! Encodes the consistency check, a log entry at which all members compute a digest of their stored contents for
//! comparison. The scrubber proposes it, and the state machine recognizes it.
//!
//! The entry is a request that republishes a member's attributes, followed by a protobuf field of Kontiki's own. etcd
//! and earlier releases skip that field, so any of them can replay the log, and so can etcd's tools.

use bytes::Bytes;

use crate::{
    protobuf::{Field, take_field},
    varint::put_varint,
};

/// The number of the field that Kontiki appends to etcd's `InternalRaftRequest` to mark a consistency check. Its value
/// is a bit set of `RESTARTS_HASH` and `URGENT`.
const FIELD: u64 = 1_000_010;
const RESTARTS_HASH: u64 = 1;
const URGENT: u64 = 2;

/// The options of a consistency check, a log entry at which each member computes a [`Digest`](super::Digest) of its
/// stored contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Check {
    /// Whether all members restart their state hash at this entry. Equal hashes then show equal changes since the
    /// entry, and equal digests show equal contents at it.
    pub restarts_hash: bool,
    /// Whether members read their contents at full speed, because a repair or a backup is waiting for the result.
    pub urgent: bool,
}

impl Check {
    /// Turns an encoded request that sets a member's attributes into a consistency check entry, by appending a field
    /// with these options.
    pub fn append_to(self, request: &[u8]) -> Bytes {
        let mut bits = 0;
        if self.restarts_hash {
            bits |= RESTARTS_HASH;
        }
        if self.urgent {
            bits |= URGENT;
        }

        let mut out = request.to_vec();
        put_varint(&mut out, FIELD << 3);
        put_varint(&mut out, bits);
        out.into()
    }

    /// Extracts the consistency check from an encoded request that sets a member's attributes; `None` if it carries no
    /// check.
    pub fn of(mut request: &[u8]) -> Option<Self> {
        while let Some(field) = take_field(&mut request) {
            if let (FIELD, Field::Number(bits)) = field {
                return Some(Self { restarts_hash: bits & RESTARTS_HASH != 0, urgent: bits & URGENT != 0 });
            }
        }
        None
    }
}
