//! Splits a watch's events into responses that clients accept, whatever the member sent: it may run etcd.

use prost::Message as _;

use crate::wire::{
    etcdserverpb::{ResponseHeader, WatchResponse},
    mvccpb::Event,
};

/// The limit for a response of several revisions: what gRPC clients accept by default.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The limit for a fragment of several events: that of a member with default flags.
const FRAGMENT_BYTES_MAX: usize = 2 << 20;
/// The size of a response without its events, at most.
const HEADER_BYTES: usize = 64;

/// An event with its revision.
pub(super) type Change = (i64, Event);

/// The responses that carry `events`, which are all of a watch's up to the revision of `header`.
pub(super) fn responses(header: ResponseHeader, events: Vec<Change>, fragment: bool) -> Vec<WatchResponse> {
    let mut responses = Vec::new();
    let mut batches = runs(events, RESPONSE_BYTES_MAX, |a, b| a.0 == b.0).into_iter().peekable();
    while let Some(batch) = batches.next() {
        let revision = batches.peek().and(batch.last()).map_or(header.revision, |last| last.0);
        let parts = if fragment { runs(batch, FRAGMENT_BYTES_MAX, |_, _| false) } else { vec![batch] };
        let count = parts.len();
        responses.extend(parts.into_iter().enumerate().map(|(at, part)| WatchResponse {
            header: Some(ResponseHeader { revision, ..header }),
            fragment: at + 1 < count,
            events: part.into_iter().map(|(_, event)| event).collect(),
            ..WatchResponse::default()
        }));
    }
    responses
}

/// Splits `events` into runs of less than `limit` bytes, but never between two events that belong `together`.
fn runs(events: Vec<Change>, limit: usize, together: fn(&Change, &Change) -> bool) -> Vec<Vec<Change>> {
    let framed = |len| 1 + prost::length_delimiter_len(len) + len;
    let (mut lengths, mut bytes) = (Vec::new(), 0);
    for group in events.chunk_by(together) {
        let size: usize = group.iter().map(|(_, event)| framed(event.encoded_len())).sum();
        match lengths.last_mut() {
            Some(length) if bytes + size < limit => *length += group.len(),
            _ => {
                lengths.push(group.len());
                bytes = HEADER_BYTES;
            }
        }
        bytes += size;
    }
    let mut events = events.into_iter();
    lengths.into_iter().map(|length| events.by_ref().take(length).collect()).collect()
}
