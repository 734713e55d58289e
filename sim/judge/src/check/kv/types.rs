//! The key-value and key range types that the oracles use. Key-values are decoded by prost alone, so that a bug in the
//! server's own decoder can't hide a violation.

use bytes::Bytes;
use kontiki::wire::RawKeyValue;
use prost::Message;

/// etcd's `mvccpb.KeyValue` message. A tombstone has only `key` and `mod_revision` set.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Kv {
    /// The key's bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The revision at which the key was last created.
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    /// The revision at which this version of the key was written, or at which the key was deleted.
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// The number of puts to the key since it was created, starting at 1; 0 in a tombstone.
    #[prost(int64, tag = "4")]
    pub version: i64,
    /// The value stored under the key.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    /// The id of the lease that the key is attached to; 0 for none.
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

impl Kv {
    /// Encodes the key-value in the form in which responses carry it.
    pub fn to_raw(&self) -> RawKeyValue {
        RawKeyValue(self.encode_to_vec().into())
    }

    /// Decodes a key-value from a response. `None` if the bytes are malformed.
    pub fn from_raw(raw: &RawKeyValue) -> Option<Self> {
        Self::decode(raw.0.clone()).ok()
    }

    /// Returns true if this key-value is a tombstone, which marks the deletion of its key.
    pub const fn is_deletion(&self) -> bool {
        self.version == 0
    }
}

/// Formats a key or value for a violation's text: quoted, with non-printable bytes escaped, and truncated after 60
/// characters.
pub fn show(bytes: &[u8]) -> String {
    const LONG: usize = 60;
    let text = bytes.escape_ascii().to_string();
    match text.char_indices().nth(LONG) {
        Some((end, _)) => format!("\"{}…\" ({} bytes)", &text[..end], bytes.len()),
        None => format!("\"{text}\""),
    }
}

/// Formats a key-value with its revisions, version and lease, for a violation's text.
pub fn show_kv(kv: &Kv) -> String {
    let lease = if kv.lease == 0 { String::new() } else { format!(" lease {:x}", kv.lease) };
    let Kv { key, value, create_revision, mod_revision, version, .. } = kv;
    if kv.is_deletion() {
        return format!("{} deleted at {mod_revision}", show(key));
    }
    format!(
        "{}={} (created {create_revision}, mod {mod_revision}, version {version}{lease})",
        show(key),
        show(value)
    )
}

/// A key range in etcd's `key` and `range_end` convention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// The first key of the range.
    pub key: Bytes,
    /// etcd's `range_end`: empty for the single key `key`, a zero byte for all keys from `key` on, and otherwise the
    /// exclusive end.
    pub end: Bytes,
}

impl Span {
    /// Creates the range that a request's `key` and `range_end` denote.
    pub fn new(key: &Bytes, range_end: &Bytes) -> Self {
        Self { key: key.clone(), end: range_end.clone() }
    }

    /// Creates the range that contains only `key`.
    pub fn one(key: &Bytes) -> Self {
        Self { key: key.clone(), end: Bytes::new() }
    }

    /// Creates the range of a watch request, in which an empty `key` stands for the smallest key, `\0`.
    pub fn of_watch(key: &Bytes, range_end: &Bytes) -> Self {
        let key = if key.is_empty() { Bytes::from_static(&[0]) } else { key.clone() };
        Self { key, end: range_end.clone() }
    }

    /// Returns true if the range has no upper bound.
    pub fn is_open(&self) -> bool {
        self.end.as_ref() == [0]
    }

    /// Returns true if the range can contain no key, because its end is not above its start.
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_one() && !self.is_open() && self.end <= self.key
    }

    /// Returns true if the range denotes a single key, that is, its `range_end` is empty.
    pub fn is_one(&self) -> bool {
        self.end.is_empty()
    }

    /// Returns true if `key` lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self.end.as_ref() {
            [] => key == self.key,
            [0] => key >= self.key.as_ref(),
            end => key >= self.key.as_ref() && key < end,
        }
    }

    /// Returns true if the two key ranges overlap.
    pub fn meets(&self, other: &Self) -> bool {
        if self.is_one() {
            return other.contains(&self.key);
        }
        if other.is_one() {
            return self.contains(&other.key);
        }
        !self.ends_before(other) && !other.ends_before(self)
    }

    /// Returns true if this range, which must not be a single key, ends at or before the start of `other`.
    fn ends_before(&self, other: &Self) -> bool {
        !self.is_open() && self.end <= other.key
    }
}
