//! Splits a watch's events into responses that clients accept, whatever the member sent: it may run etcd.

use prost::Message as _;

use crate::{
    watch::{RESPONSE_BYTES_MAX, runs},
    wire::{
        etcdserverpb::{ResponseHeader, WatchResponse},
        kv::watch_fragments,
        mvccpb::Event,
    },
};

/// The limit for a fragment of several events: that of a member with default flags.
const FRAGMENT_BYTES_MAX: usize = 2 << 20;

/// An event with its revision.
pub(super) type Change = (i64, Event);

/// The responses that carry `events`, which are all of a watch's up to the revision of `header`.
pub(super) fn responses(header: ResponseHeader, events: Vec<Change>, fragment: bool) -> Vec<WatchResponse> {
    let mut responses = Vec::new();
    let mut batches =
        runs(events, RESPONSE_BYTES_MAX.get(), |change| change.1.encoded_len(), |a, b| a.0 == b.0)
            .into_iter()
            .peekable();
    while let Some(batch) = batches.next() {
        let revision = batches.peek().and(batch.last()).map_or(header.revision, |last| last.0);
        let response = WatchResponse {
            header: Some(ResponseHeader { revision, ..header }),
            events: batch.into_iter().map(|(_, event)| event).collect(),
            ..WatchResponse::default()
        };
        responses.extend(if fragment {
            watch_fragments(response, FRAGMENT_BYTES_MAX)
        } else {
            vec![response]
        });
    }
    responses
}
