//! The log entry at which all members check their stored contents.
//!
//! It is an entry with which a member publishes its attributes again, followed by a field of Kontiki's own. etcd and
//! earlier releases skip that field, so any of them can replay the log, and so can etcd's tools.

use bytes::Bytes;

use crate::{
    auth::codec::{Field, take_field},
    varint::put_varint,
};

/// The number of the field in etcd's `InternalRaftRequest`. Its value has the bits below.
const FIELD: u64 = 1_000_010;
const RESTARTS_HASH: u64 = 1;
const URGENT: u64 = 2;

/// What the entry asks of each member, besides a [`Digest`](super::Digest) of its contents there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Check {
    /// The state hash starts anew. From here on it shows equal changes, and the digests show equal contents.
    pub restarts_hash: bool,
    /// A repair or a backup waits for the result, so the contents are read at full speed.
    pub urgent: bool,
}

impl Check {
    /// Makes a check of an encoded request that sets a member's attributes.
    pub fn append_to(self, request: &[u8]) -> Bytes {
        let mut out = request.to_vec();
        put_varint(&mut out, FIELD << 3);
        put_varint(&mut out, u64::from(self.restarts_hash) * RESTARTS_HASH + u64::from(self.urgent) * URGENT);
        out.into()
    }

    /// The check that such a request is, if it is one.
    pub fn of(mut request: &[u8]) -> Option<Self> {
        std::iter::from_fn(|| take_field(&mut request)).find_map(|field| match field {
            (FIELD, Field::Number(bits)) => {
                Some(Self { restarts_hash: bits & RESTARTS_HASH != 0, urgent: bits & URGENT != 0 })
            }
            _ => None,
        })
    }
}
