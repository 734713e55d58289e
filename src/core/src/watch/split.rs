//! Splits a watch's events into responses by their encoded size. The hub uses this to stay within gRPC's message size
//! limit, and to fragment responses.

use crate::{knob::Knob, varint::varint_len};

/// The size limit of a watch response in bytes, which is the default receive limit of most gRPC libraries. Only a
/// single revision can make a response larger.
#[doc(hidden)]
pub const RESPONSE_BYTES_MAX: Knob<usize> = Knob::new("split.response_bytes_max", 4 << 20, 128..=4_096);

/// An upper bound on the encoded size of a watch response without its events, in bytes.
const HEADER_BYTES: usize = 64;

/// Returns the encoded size of a protobuf field with `bytes` bytes of content, including its tag and length prefix.
pub(super) fn field_bytes(bytes: usize) -> usize {
    1 + varint_len(bytes as u64) + bytes
}

/// Splits `events` into consecutive groups that each fit in a response of less than `limit` bytes. Neighbors for which
/// `together` returns true are never split, even if that exceeds the limit.
#[doc(hidden)]
pub fn runs<E>(
    events: Vec<E>,
    limit: usize,
    encoded_len: impl Fn(&E) -> usize,
    together: fn(&E, &E) -> bool,
) -> Vec<Vec<E>> {
    let lengths = run_lengths(&events, limit, encoded_len, together);
    if lengths.len() == 1 {
        return vec![events];
    }
    let mut events = events.into_iter();
    lengths.into_iter().map(|length| events.by_ref().take(length).collect()).collect()
}

/// Returns the number of events in each group into which [`runs`] would split `events`.
pub(super) fn run_lengths<E>(
    events: &[E],
    limit: usize,
    encoded_len: impl Fn(&E) -> usize,
    together: fn(&E, &E) -> bool,
) -> Vec<usize> {
    let mut lengths = Vec::new();
    let mut bytes = 0;
    for group in events.chunk_by(together) {
        let size: usize = group.iter().map(|event| field_bytes(encoded_len(event))).sum();
        match lengths.last_mut() {
            Some(length) if bytes + size < limit => *length += group.len(),
            _ => {
                lengths.push(group.len());
                bytes = HEADER_BYTES;
            }
        }
        bytes += size;
    }
    lengths
}
