//! The record of one client's watch stream: which watches it has, and how far each has been sent. This is a state
//! machine without I/O, which sees the client's requests and the responses that the client is sent.
//!
//! The table decides when a half-closed stream ends, and tells the relay from which revisions to mirror the watches.
//! The watch hub can't do the latter: it runs ahead of what the client was sent, and its thread may be waiting for the
//! very disk that has stalled the member.

use std::collections::{BTreeMap, VecDeque};

use prost::Message as _;

use crate::{watch::WatchId, wire::etcdserverpb as pb};

/// Returns the revision in the header of a watch response.
pub(crate) fn revision_of(response: &pb::WatchResponse) -> i64 {
    response.header.map_or(0, |header| header.revision)
}

/// Returns whether `response` is a *bookmark*: a progress notification for all watches of its stream.
pub(crate) fn is_bookmark(response: &pb::WatchResponse) -> bool {
    let is_notification = !response.created && !response.canceled && response.events.is_empty();
    is_notification && response.watch_id == WatchId::NONE.0
}

/// A create request that has had no response yet.
struct Creating {
    /// The encoded `WatchCreateRequest`. A decoded one would keep the connection's receive buffer alive.
    request: Box<[u8]>,
    start_revision: i64,
    wants_fragments: bool,
    /// The newest revision that the client may have seen through a relay target when it sent the request, or 0.
    relayed_revision: i64,
}

/// A watch whose creation the client has been sent, but not its cancellation.
struct Watch {
    /// The encoded `WatchCreateRequest`.
    request: Box<[u8]>,
    wants_fragments: bool,
    /// The first revision that the client lacks, judging only by this watch's own responses.
    next_revision: i64,
    /// How many bookmarks the stream had had when the watch was created. Only later ones apply to it.
    earlier_bookmarks: u64,
}

/// The watches of one stream, as its client knows them.
#[derive(Default)]
pub(crate) struct WatchTable {
    /// The create requests without a response, oldest first. Their responses come in the same order.
    creating: VecDeque<Creating>,
    watches: BTreeMap<i64, Watch>,
    /// The number of bookmarks, and the revision of the latest. Counting them saves a visit to each watch.
    bookmarks: u64,
    bookmark_revision: i64,
    newest_revision: i64,
    awaits_progress: bool,
    is_in_fragments: bool,
    has_responded_to_create: bool,
    is_half_closed: bool,
}

impl WatchTable {
    /// Records a create request. If it names no start revision, the watch starts after `relayed_revision` at the
    /// earliest.
    pub fn record_create(&mut self, request: &pb::WatchCreateRequest, relayed_revision: i64) {
        self.creating.push_back(Creating {
            request: request.encode_to_vec().into(),
            start_revision: request.start_revision,
            wants_fragments: request.fragment,
            relayed_revision,
        });
    }

    /// Records that the client has requested a bookmark.
    pub fn record_progress_request(&mut self) {
        self.awaits_progress = true;
    }

    /// Records that the client will send no more requests.
    pub fn record_half_close(&mut self) {
        self.is_half_closed = true;
    }

    /// Records a response that is about to be sent to the client. In the response to a create request, this may raise
    /// the header's revision, which tells the client where the watch starts.
    pub fn record_response(&mut self, response: &mut pb::WatchResponse) {
        let revision = revision_of(response);
        self.is_in_fragments = response.fragment;
        if response.created {
            self.record_created(response);
        } else if response.canceled {
            self.watches.remove(&response.watch_id);
        } else if is_bookmark(response) {
            self.awaits_progress = false;
            self.record_complete_up_to(revision);
        } else {
            self.newest_revision = self.newest_revision.max(revision);
            // The client has a revision only once it has the last fragment.
            if !response.fragment
                && let Some(watch) = self.watches.get_mut(&response.watch_id)
            {
                watch.next_revision = watch.next_revision.max(revision + 1);
            }
        }
    }

    fn record_created(&mut self, response: &mut pb::WatchResponse) {
        let Some(creating) = self.creating.pop_front() else { return };
        self.has_responded_to_create = true;
        if response.canceled {
            return;
        }

        let mut next_revision = creating.start_revision;
        if next_revision == 0
            && let Some(header) = &mut response.header
        {
            // This member's revision may be older than writes that the client has seen complete.
            header.revision = header.revision.max(creating.relayed_revision);
            next_revision = header.revision + 1;
        }
        let watch = Watch {
            request: creating.request,
            wants_fragments: creating.wants_fragments,
            next_revision,
            earlier_bookmarks: self.bookmarks,
        };
        self.watches.insert(response.watch_id, watch);
    }

    /// Records that the client has been sent all events up to `revision`, for each watch in the table. A bookmark
    /// proves that even if the client does not get it.
    pub fn record_complete_up_to(&mut self, revision: i64) {
        // An older bookmark must not extend the latest one to the watches that were created in between.
        if revision >= self.bookmark_revision {
            self.bookmarks += 1;
            self.bookmark_revision = revision;
        }
        self.newest_revision = self.newest_revision.max(revision);
    }

    /// Returns the ids of the watches, in ascending order.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = i64> {
        self.watches.keys().copied()
    }

    /// Returns the first revision that the client lacks for the watch `id`, or `None` if there is no such watch.
    pub fn next_revision(&self, id: i64) -> Option<i64> {
        let watch = self.watches.get(&id)?;
        if self.bookmarks > watch.earlier_bookmarks {
            return Some(watch.next_revision.max(self.bookmark_revision + 1));
        }
        Some(watch.next_revision)
    }

    /// Returns a request that continues the watch `id` from the first revision that the client lacks, or `None` if
    /// there is no such watch.
    pub fn resume_request(&self, id: i64) -> Option<pb::WatchCreateRequest> {
        let encoded = &*self.watches.get(&id)?.request;
        let mut request = pb::WatchCreateRequest::decode(encoded).expect("it was encoded here");
        request.start_revision = self.next_revision(id)?;
        Some(request)
    }

    /// Returns whether the client accepts the responses of the watch `id` in fragments.
    pub fn wants_fragments(&self, id: i64) -> bool {
        self.watches.get(&id).is_some_and(|watch| watch.wants_fragments)
    }

    /// Returns the highest revision in the header of any events or progress notification.
    pub fn newest_revision(&self) -> i64 {
        self.newest_revision
    }

    /// Returns whether the client has requested a bookmark, and has not been sent one since.
    pub fn awaits_progress(&self) -> bool {
        self.awaits_progress
    }

    /// Returns whether the client has been sent only some fragments of a response. Nothing may come between them.
    pub fn is_in_fragments(&self) -> bool {
        self.is_in_fragments
    }

    /// Returns whether the stream should end: the client has half-closed it, its last watch is gone, and it expects no
    /// further response.
    ///
    /// etcd keeps such a stream open until the connection closes. jetcd leaves one behind for each watch, and would run
    /// out of streams on its connection.
    pub fn is_finished(&self) -> bool {
        let expects_responses = !self.watches.is_empty() || !self.creating.is_empty() || self.awaits_progress;
        self.is_half_closed && self.has_responded_to_create && !expects_responses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(watch_id: i64, revision: i64) -> pb::WatchResponse {
        let header = pb::ResponseHeader { revision, ..Default::default() };
        pb::WatchResponse { header: Some(header), watch_id, ..Default::default() }
    }

    fn request(start_revision: i64) -> pb::WatchCreateRequest {
        pb::WatchCreateRequest { key: "k".into(), prev_kv: true, start_revision, ..Default::default() }
    }

    /// Creates the watch `id` on a member that is at revision 10.
    fn create(table: &mut WatchTable, id: i64, start_revision: i64) {
        table.record_create(&request(start_revision), 0);
        table.record_response(&mut pb::WatchResponse { created: true, ..response(id, 10) });
    }

    #[test]
    fn watch_resumes_after_its_last_whole_response() {
        let mut table = WatchTable::default();
        create(&mut table, 0, 0);
        assert_eq!(table.resume_request(0), Some(request(11)));

        table.record_response(&mut pb::WatchResponse { fragment: true, ..response(0, 12) });
        assert!(table.is_in_fragments());
        assert_eq!(table.resume_request(0), Some(request(11)));

        table.record_response(&mut response(0, 12));
        assert!(!table.is_in_fragments());
        assert_eq!(table.resume_request(0), Some(request(13)));
    }

    #[test]
    fn bookmark_advances_only_the_watches_that_existed_before_it() {
        let mut table = WatchTable::default();
        create(&mut table, 0, 3);
        table.record_response(&mut response(-1, 10));
        create(&mut table, 1, 3);
        table.record_complete_up_to(9);
        assert_eq!(table.next_revision(0), Some(11));
        assert_eq!(table.next_revision(1), Some(3));
    }

    #[test]
    fn watch_without_a_start_revision_starts_after_what_was_relayed() {
        let mut table = WatchTable::default();
        table.record_create(&request(0), 20);
        let mut created = pb::WatchResponse { created: true, ..response(0, 10) };
        table.record_response(&mut created);
        assert_eq!(revision_of(&created), 20);
        assert_eq!(table.next_revision(0), Some(21));
    }

    #[test]
    fn half_closed_stream_is_finished_once_every_request_has_its_response() {
        let mut table = WatchTable::default();
        create(&mut table, 0, 0);
        table.record_create(&request(-1), 0);
        table.record_progress_request();
        table.record_half_close();

        let canceled = pb::WatchResponse { canceled: true, ..response(0, 10) };
        let rejected = pb::WatchResponse { created: true, canceled: true, ..response(-1, 10) };
        for mut response in [canceled, rejected, response(-1, 10)] {
            assert!(!table.is_finished());
            table.record_response(&mut response);
        }
        assert!(table.is_finished());
    }

    #[test]
    fn half_closed_stream_that_never_had_a_watch_stays_open_as_in_etcd() {
        let mut table = WatchTable::default();
        table.record_half_close();
        assert!(!table.is_finished());
    }
}
