//! Requests in the log: a bare `etcdserverpb.Request`, as etcd 3.5 writes it, with fields of Kontiki's that etcd skips.

use bytes::Bytes;

use super::{Method, Request, Timestamp};
use crate::{
    auth::codec::{Field, put_some, take_field},
    varint::put_varint,
};

/// The numbers of the fields for [`Base::First`] and [`Base::Seen`].
const FIRST: u64 = 1_000_000;
const SEEN: u64 = 1_000_001;
const FIRST_APPLIED: u64 = 1_000_002;

/// What the proposer of an entry says about the store's index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Base {
    /// Nothing, as etcd.
    #[default]
    Unknown,
    /// The proposer knew of no write. Its store had this `index` when it had `applied` the log up to there.
    First { index: u64, applied: u64 },
    /// The proposer's store had reached this index. A store that has not has missed a write.
    Seen(u64),
}

/// A request in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The proposer's id for the request.
    pub id: u64,
    pub request: Request,
    pub base: Base,
}

impl Entry {
    /// The fields that only reads have are left out.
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
            put_some(&mut out, field, text.as_bytes());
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
        let prev_exist = request.prev_exist.map(|exists| (8, u64::from(exists)));
        let base = match *base {
            Base::Unknown => vec![],
            Base::First { index, applied } => vec![(FIRST, index), (FIRST_APPLIED, applied)],
            Base::Seen(index) => vec![(SEEN, index)],
        };
        for (field, number) in
            numbers.into_iter().filter(|(_, number)| *number != 0).chain(prev_exist).chain(base)
        {
            put_varint(&mut out, field << 3);
            put_varint(&mut out, number);
        }
        out.into()
    }

    /// None if the payload is no request of the v2 API. Bytes that are not UTF-8 are replaced, as in etcd's responses and
    /// snapshots.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (mut entry, mut name) = Self::decode_fields(payload)?;
        if method(name).is_none() {
            // An `InternalRaftRequest` may wrap the request, in the field that has the method in a bare one.
            (entry, name) = Self::decode_fields(name)?;
        }
        entry.request.method = method(name)?;
        Some(entry)
    }

    /// All fields but the method, and the bytes of that one.
    fn decode_fields(mut bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (mut id, mut request, mut base, mut method) = (0, Request::default(), Base::Unknown, &b""[..]);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        while !bytes.is_empty() {
            match take_field(&mut bytes)? {
                (1, Field::Number(number)) => id = number,
                (2, Field::Bytes(name)) => method = name,
                (3, Field::Bytes(path)) => request.path = text(path),
                (4, Field::Bytes(value)) => request.value = text(value),
                (5, Field::Number(dir)) => request.dir = dir != 0,
                (6, Field::Bytes(value)) => request.prev_value = text(value),
                (7, Field::Number(index)) => request.prev_index = index,
                (8, Field::Number(exists)) => request.prev_exist = Some(exists != 0),
                (9, Field::Number(at)) => request.expiration = (at != 0).then_some(Timestamp(at as i64)),
                (12, Field::Number(recursive)) => request.recursive = recursive != 0,
                (15, Field::Number(time)) => request.time = Timestamp(time as i64),
                (17, Field::Number(refresh)) => request.refresh = refresh != 0,
                (FIRST, Field::Number(index)) => base = Base::First { index, applied: u64::MAX },
                (FIRST_APPLIED, Field::Number(applied)) => {
                    if let Base::First { index, .. } = base {
                        base = Base::First { index, applied };
                    }
                }
                (SEEN, Field::Number(index)) => base = Base::Seen(index),
                _ => {}
            }
        }
        Some((Self { id, request, base }, method))
    }
}

impl Method {
    /// Its name in the log.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "QGET",
            Self::Put => "PUT",
            Self::Post => "POST",
            Self::Delete => "DELETE",
            Self::Sync => "SYNC",
        }
    }
}

fn method(name: &[u8]) -> Option<Method> {
    let all = [Method::Get, Method::Put, Method::Post, Method::Delete, Method::Sync];
    all.into_iter().find(|method| method.name().as_bytes() == name)
}
