//! Splits a watch's events into responses by their size on the wire.

use crate::{knob::Knob, varint::varint_len};

/// What most gRPC libraries receive by default. Only a single revision makes a larger response.
pub(crate) const RESPONSE_BYTES_MAX: Knob<usize> =
    Knob::new("split.response_bytes_max", 4 << 20, 128..=4_096);

/// The size of a response without its events, at most.
const HEADER_BYTES: usize = 64;

/// The size of a field of so many bytes, with its tag and its length.
pub(super) fn field_bytes(bytes: usize) -> usize {
    1 + varint_len(bytes as u64) + bytes
}

/// Splits `events` into runs whose responses have less than `limit` bytes, but never between two that belong `together`.
pub(crate) fn runs<E>(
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

/// The lengths of the [`runs`] of `events`.
pub(super) fn run_lengths<E>(
    events: &[E],
    limit: usize,
    encoded_len: impl Fn(&E) -> usize,
    together: fn(&E, &E) -> bool,
) -> Vec<usize> {
    let (mut lengths, mut bytes) = (Vec::new(), 0);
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
