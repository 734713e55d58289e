//! Encodes and decodes v2 requests as log entries. An entry is a bare `etcdserverpb.Request`, as etcd 3.5 writes it,
//! plus fields of Kontiki's own that etcd skips. Those fields let members agree on the v2 store's index.

use bytes::Bytes;

use super::{Method, Request, Timestamp};
use crate::{
    protobuf::{Field, put_nonempty, take_field},
    varint::put_varint,
};

/// The protobuf field number, in a v2 log entry, for the `index` of [`ProposerIndex::First`].
const FIRST: u64 = 1_000_000;
const SEEN: u64 = 1_000_001;
const FIRST_APPLIED: u64 = 1_000_002;

/// The proposer's v2 store index, as attached to a v2 log entry. Members use it to agree on an index at the first
/// write, and later to detect that they have missed writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub enum ProposerIndex {
    /// The entry carries no v2 index, as with entries that etcd proposes.
    #[default]
    Unknown,
    /// The proposer knew of no earlier v2 write by a client, and proposes `index` as the v2 index for all members to
    /// adopt. `applied` is the proposer's applied log index at that time.
    First { index: u64, applied: u64 },
    /// The proposer's v2 store had reached this index. A member whose v2 index is lower has missed a write.
    Seen(u64),
}

/// A v2 API request in the form in which the Raft log stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Entry {
    /// The proposer's id for the request.
    pub id: u64,
    pub request: Request,
    pub base: ProposerIndex,
}

impl Entry {
    /// Encodes the entry as etcd's `etcdserverpb.Request`, followed by Kontiki's own fields. Request fields that only
    /// reads use are omitted.
    pub fn encode(&self) -> Bytes {
        let Self { id, request, base } = self;
        let mut out = Vec::new();
        let texts: [(u8, &str); 4] = [
            (2, request.method.name()),
            (3, request.path.as_str()),
            (4, request.value.as_str()),
            (6, request.prev_value.as_str()),
        ];
        for (field, text) in texts {
            put_nonempty(&mut out, field, text.as_bytes());
        }

        let numbers: [(u64, u64); 7] = [
            (1, *id),
            (5, request.dir.into()),
            (7, request.prev_index),
            (9, request.expiration.unwrap_or_default().0 as u64),
            (12, request.recursive.into()),
            (15, request.time.0 as u64),
            (17, request.refresh.into()),
        ];
        for (field, number) in numbers {
            if number != 0 {
                put_number(&mut out, field, number);
            }
        }

        // The remaining fields are written even if they are 0, because that differs from their absence.
        if let Some(exists) = request.prev_exist {
            put_number(&mut out, 8, exists.into());
        }
        match *base {
            ProposerIndex::Unknown => {}
            ProposerIndex::First { index, applied } => {
                put_number(&mut out, FIRST, index);
                put_number(&mut out, FIRST_APPLIED, applied);
            }
            ProposerIndex::Seen(index) => put_number(&mut out, SEEN, index),
        }
        out.into()
    }

    /// Decodes the payload of a log entry, or returns `None` if it is not a v2 request. Invalid UTF-8 is replaced, as
    /// in etcd's responses and snapshots.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (mut entry, mut name) = Self::decode_fields(payload)?;
        if parse_method(name).is_none() {
            // An `InternalRaftRequest` may wrap the request in field 2, where a bare request has its method.
            (entry, name) = Self::decode_fields(name)?;
        }
        entry.request.method = parse_method(name)?;
        Some(entry)
    }

    /// Decodes all fields of a v2 request except its method. Also returns the raw bytes of the method field.
    fn decode_fields(mut bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut id = 0;
        let mut request = Request::default();
        let mut base = ProposerIndex::Unknown;
        let mut method = &b""[..];
        while !bytes.is_empty() {
            match take_field(&mut bytes)? {
                (1, Field::Number(number)) => id = number,
                (2, Field::Bytes(name)) => method = name,
                (3, Field::Bytes(path)) => request.path = lossy(path),
                (4, Field::Bytes(value)) => request.value = lossy(value),
                (5, Field::Number(dir)) => request.dir = dir != 0,
                (6, Field::Bytes(value)) => request.prev_value = lossy(value),
                (7, Field::Number(index)) => request.prev_index = index,
                (8, Field::Number(exists)) => request.prev_exist = Some(exists != 0),
                (9, Field::Number(0)) => request.expiration = None,
                (9, Field::Number(nanos)) => request.expiration = Some(Timestamp(nanos as i64)),
                (12, Field::Number(recursive)) => request.recursive = recursive != 0,
                (15, Field::Number(time)) => request.time = Timestamp(time as i64),
                (17, Field::Number(refresh)) => request.refresh = refresh != 0,
                (FIRST, Field::Number(index)) => base = ProposerIndex::First { index, applied: u64::MAX },
                (FIRST_APPLIED, Field::Number(applied)) => {
                    if let ProposerIndex::First { index, .. } = base {
                        base = ProposerIndex::First { index, applied };
                    }
                }
                (SEEN, Field::Number(index)) => base = ProposerIndex::Seen(index),
                _ => {}
            }
        }
        Some((Self { id, request, base }, method))
    }
}

impl Method {
    /// Returns the method's name as etcd writes it in a log entry, such as `PUT` or `QGET`.
    #[doc(hidden)]
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "QGET",
            Self::Put => "PUT",
            Self::Post => "POST",
            Self::Delete => "DELETE",
            Self::Sync => "SYNC",
        }
    }
}

/// Appends a protobuf varint field.
fn put_number(out: &mut Vec<u8>, field: u64, number: u64) {
    put_varint(out, field << 3);
    put_varint(out, number);
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn parse_method(name: &[u8]) -> Option<Method> {
    let all = [Method::Get, Method::Put, Method::Post, Method::Delete, Method::Sync];
    all.into_iter().find(|method| method.name().as_bytes() == name)
}
