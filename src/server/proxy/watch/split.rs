//! Splits a client watch's events into responses that are small enough for clients to accept. The proxy cannot rely on
//! the sizes that the member chose, because the member may run etcd.

use prost::Message as _;

use crate::{
    watch::{RESPONSE_BYTES_MAX, runs},
    wire::{
        etcdserverpb::{ResponseHeader, WatchResponse},
        kv::watch_fragments,
        mvccpb::Event,
    },
};

/// The maximum size, in bytes, of a watch response fragment that holds several events. It matches the limit of a member
/// with default flags.
const FRAGMENT_BYTES_MAX: usize = 2 << 20;

/// A watch event, paired with the revision at which it occurred.
pub(super) type Change = (i64, Event);

pub(super) fn have_same_revision((first, _): &Change, (second, _): &Change) -> bool {
    first == second
}

/// Splits `events` into watch responses of bounded size, keeping each revision in one response. If `fragment` is set,
/// large responses are further split into fragments. `events` must be all of the watch's pending events up to the
/// revision of `header`.
pub(super) fn responses(header: ResponseHeader, events: Vec<Change>, fragment: bool) -> Vec<WatchResponse> {
    let mut responses = Vec::new();
    let batches =
        runs(events, RESPONSE_BYTES_MAX.get(), |(_, event)| event.encoded_len(), have_same_revision);
    let batch_count = batches.len();
    for (position, batch) in batches.into_iter().enumerate() {
        // Only the last response completes the events up to the revision of `header`.
        let is_last = position + 1 == batch_count;
        let revision = match batch.last() {
            Some((last_revision, _)) if !is_last => *last_revision,
            _ => header.revision,
        };
        let response = WatchResponse {
            header: Some(ResponseHeader { revision, ..header }),
            events: batch.into_iter().map(|(_, event)| event).collect(),
            ..WatchResponse::default()
        };
        if fragment {
            responses.extend(watch_fragments(response, FRAGMENT_BYTES_MAX));
        } else {
            responses.push(response);
        }
    }
    responses
}
