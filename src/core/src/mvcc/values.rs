//! Encodes and decodes the stored form of a key-value, etcd's protobuf message `mvccpb.KeyValue`, without generated
//! code.
//!
//! It is here and not in `wire`, so that the store needs no protobuf library. As in etcd, fields are written in order
//! and zero fields are omitted, so that equal states have equal bytes.

use bytes::{BufMut, BytesMut};

use super::request::KvBytes;
use crate::{
    types::{KeyValue, LeaseId, Revision},
    varint::{self, put_varint, varint_len},
};

const KEY: u64 = 1;
const CREATED: u64 = 2;
const MODIFIED: u64 = 3;
const VERSION: u64 = 4;
const VALUE: u64 = 5;
const LEASE: u64 = 6;

const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED32: u64 = 5;

/// The error for bytes that are not a valid encoded key-value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an encoded key-value")]
pub struct Malformed;

/// A decoded `mvccpb.KeyValue` that borrows its key and value from the encoded bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KvRef<'a> {
    /// The key's bytes.
    pub key: &'a [u8],
    /// The revision that created the key.
    pub created: Revision,
    /// The key's mod revision, at which this version was written; 0 in a stored tombstone.
    pub modified: Revision,
    /// How many puts the key has had since it was created.
    pub version: i64,
    /// The value stored under the key; empty in a tombstone.
    pub value: &'a [u8],
    /// The lease that the key is attached to; 0 for none.
    pub lease: LeaseId,
}

impl<'a> KvRef<'a> {
    /// Decodes a key-value. Skips fields that it does not know.
    pub fn decode(mut buf: &'a [u8]) -> Result<Self, Malformed> {
        let mut kv = Self::default();
        while !buf.is_empty() {
            let tag = take_varint(&mut buf)?;
            match (tag >> 3, tag & 7) {
                (KEY, LENGTH_DELIMITED) => kv.key = take_bytes(&mut buf)?,
                (CREATED, VARINT) => kv.created = Revision(take_varint(&mut buf)? as i64),
                (MODIFIED, VARINT) => kv.modified = Revision(take_varint(&mut buf)? as i64),
                (VERSION, VARINT) => kv.version = take_varint(&mut buf)? as i64,
                (VALUE, LENGTH_DELIMITED) => kv.value = take_bytes(&mut buf)?,
                (LEASE, VARINT) => kv.lease = LeaseId(take_varint(&mut buf)? as i64),
                (0, _) => return Err(Malformed),
                (_, VARINT) => drop(take_varint(&mut buf)?),
                (_, FIXED64) => drop(take(&mut buf, 8)?),
                (_, LENGTH_DELIMITED) => drop(take_bytes(&mut buf)?),
                (_, FIXED32) => drop(take(&mut buf, 4)?),
                (_, _) => return Err(Malformed),
            }
        }
        Ok(kv)
    }

    /// Encodes the key-value as etcd does.
    pub fn encode(&self) -> KvBytes {
        let mut out = BytesMut::with_capacity(self.encoded_len());
        self.encode_into(&mut out);
        KvBytes(out.freeze())
    }

    pub(super) fn encode_into(&self, out: &mut BytesMut) {
        put_bytes(out, KEY, self.key);
        put_int(out, CREATED, self.created.0);
        put_int(out, MODIFIED, self.modified.0);
        put_int(out, VERSION, self.version);
        put_bytes(out, VALUE, self.value);
        put_int(out, LEASE, self.lease.0);
    }

    pub(super) fn encoded_len(&self) -> usize {
        bytes_field_len(self.key)
            + int_field_len(self.created.0)
            + int_field_len(self.modified.0)
            + int_field_len(self.version)
            + bytes_field_len(self.value)
            + int_field_len(self.lease.0)
    }
}

impl KvBytes {
    /// Returns whether this key-value is from the revision that created its key. The key then did not exist before, or
    /// the same transaction deleted it first.
    pub fn is_new(&self) -> bool {
        KvRef::decode(&self.0).is_ok_and(|kv| kv.created == kv.modified)
    }

    /// Encodes `kv` as etcd does.
    pub fn encode(kv: &KeyValue) -> Self {
        KvRef {
            key: &kv.key,
            created: kv.created,
            modified: kv.modified,
            version: kv.version,
            value: &kv.value,
            lease: kv.lease,
        }
        .encode()
    }

    /// Decodes the key-value. Its key and value share this buffer.
    pub fn decode(&self) -> Result<KeyValue, Malformed> {
        let kv = KvRef::decode(&self.0)?;
        Ok(KeyValue {
            key: self.0.slice_ref(kv.key),
            created: kv.created,
            modified: kv.modified,
            version: kv.version,
            value: self.0.slice_ref(kv.value),
            lease: kv.lease,
        })
    }
}

/// Returns how many bytes [`put_bytes`] writes for `value`. The tag takes one byte.
fn bytes_field_len(value: &[u8]) -> usize {
    if value.is_empty() { 0 } else { 1 + varint_len(value.len() as u64) + value.len() }
}

/// Returns how many bytes [`put_int`] writes for `value`. The tag takes one byte.
fn int_field_len(value: i64) -> usize {
    if value == 0 { 0 } else { 1 + varint_len(value as u64) }
}

fn put_bytes(out: &mut BytesMut, field: u64, value: &[u8]) {
    if !value.is_empty() {
        put_varint(out, field << 3 | LENGTH_DELIMITED);
        put_varint(out, value.len() as u64);
        out.put_slice(value);
    }
}

fn put_int(out: &mut BytesMut, field: u64, value: i64) {
    if value != 0 {
        put_varint(out, field << 3 | VARINT);
        put_varint(out, value as u64);
    }
}

pub(super) fn take_varint(buf: &mut &[u8]) -> Result<u64, Malformed> {
    varint::take_varint(buf).ok_or(Malformed)
}

pub(super) fn take<'a>(buf: &mut &'a [u8], len: usize) -> Result<&'a [u8], Malformed> {
    if len > buf.len() {
        return Err(Malformed);
    }
    let (head, tail) = buf.split_at(len);
    *buf = tail;
    Ok(head)
}

pub(super) fn take_bytes<'a>(buf: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let len = usize::try_from(take_varint(buf)?).map_err(|_| Malformed)?;
    take(buf, len)
}
