//! Encodes and decodes the backend row of a lease, in etcd's format. The key is the lease id as 8 big-endian bytes. The
//! value is a `leasepb.Lease` message: field 1 is the id, 2 the TTL and 3 the remaining TTL, all varints that are
//! omitted if zero.

use crate::{
    protobuf::{Field, take_field},
    types::LeaseId,
    varint::put_varint,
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
#[doc(hidden)]
pub fn encode(id: LeaseId, ttl: i64, remaining: i64) -> Vec<u8> {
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
#[doc(hidden)]
pub fn decode(mut bytes: &[u8]) -> Option<(LeaseId, i64, i64)> {
    let mut id = 0;
    let mut ttl = 0;
    let mut remaining = 0;
    while !bytes.is_empty() {
        match take_field(&mut bytes)? {
            (1, Field::Number(number)) => id = number as i64,
            (2, Field::Number(number)) => ttl = number as i64,
            (3, Field::Number(number)) => remaining = number as i64,
            _ => {}
        }
    }
    Some((LeaseId(id), ttl, remaining))
}
