//! Encodes and decodes the backend row of a lease, in etcd's format. The key is the lease id as 8 big-endian bytes. The
//! value is a `leasepb.Lease` message: field 1 is the id, 2 the TTL and 3 the remaining TTL, all varints that are
//! omitted if zero.

use crate::{
    types::LeaseId,
    varint::{put_varint, take_varint},
};

/// Returns the backend key of a lease: its id in big-endian order.
pub(super) fn key(id: LeaseId) -> [u8; 8] {
    id.0.to_be_bytes()
}

/// Parses the lease id from a backend key. Returns `None` unless the key has 8 bytes.
pub(super) fn parse_key(key: &[u8]) -> Option<LeaseId> {
    Some(LeaseId(i64::from_be_bytes(key.try_into().ok()?)))
}

/// Encodes a lease as a `leasepb.Lease` message, the value of its backend row.
pub(crate) fn encode(id: LeaseId, ttl: i64, remaining: i64) -> Vec<u8> {
    let mut out = Vec::with_capacity(24);
    for (tag, value) in [(1u8, id.0), (2, ttl), (3, remaining)] {
        if value != 0 {
            out.push(tag << 3);
            put_varint(&mut out, value as u64);
        }
    }
    out
}

/// Decodes a `leasepb.Lease` message into id, TTL and remaining TTL, skipping unknown fields. Returns `None` if the
/// bytes are malformed.
pub(crate) fn decode(mut bytes: &[u8]) -> Option<(LeaseId, i64, i64)> {
    let (mut id, mut ttl, mut remaining) = (0, 0, 0);
    while !bytes.is_empty() {
        let tag = take_varint(&mut bytes)?;
        match (tag >> 3, tag & 7) {
            (1, 0) => id = take_varint(&mut bytes)? as i64,
            (2, 0) => ttl = take_varint(&mut bytes)? as i64,
            (3, 0) => remaining = take_varint(&mut bytes)? as i64,
            (_, 0) => {
                take_varint(&mut bytes)?;
            }
            (_, 1) => bytes = bytes.get(8..)?,
            (_, 2) => {
                let len = usize::try_from(take_varint(&mut bytes)?).ok()?;
                bytes = bytes.get(len..)?;
            }
            (_, 5) => bytes = bytes.get(4..)?,
            _ => return None,
        }
    }
    Some((LeaseId(id), ttl, remaining))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;

    use super::*;
    use crate::wire::internalpb;

    proptest! {
        #[test]
        fn encoding_matches_the_protobuf_message(id: i64, ttl: i64, remaining: i64) {
            let row = internalpb::Lease { id, ttl, remaining_ttl: remaining };
            prop_assert_eq!(encode(LeaseId(id), ttl, remaining), row.encode_to_vec());
            prop_assert_eq!(decode(&row.encode_to_vec()), Some((LeaseId(id), ttl, remaining)));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            if let Some((id, ttl, remaining)) = decode(&bytes) {
                prop_assert_eq!(decode(&encode(id, ttl, remaining)), Some((id, ttl, remaining)));
            }
        }
    }
}
