//! Fans the events of one upstream watch out to the client watches that share it. `feed` keeps one set of broadcasts
//! for each watched range.
//!
//! A *broadcast* is an upstream watch together with the client watches that it serves. A client watch joins the
//! broadcast that has caught up, unless that broadcast is already past the watch's start revision. In that case the
//! watch gets its own broadcast, which is merged with the other once it has caught up.
//!
//! Invariant: each client watch records which revisions it has been sent. So it receives each revision exactly once,
//! whichever broadcasts have served it.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use super::split::{self, Change};
use crate::{
    sync::{Mutex, lock},
    wire::{
        etcdserverpb::{
            ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
            watch_create_request::FilterType, watch_request::RequestUnion,
        },
        mvccpb::{Event, event::EventType},
    },
};

/// The watch id in a response that belongs to no single watch: the rejection of a create request, or a progress
/// notification for the whole stream.
pub(super) const NO_WATCH: i64 = -1;

/// The handle through which the proxy sends responses on one client's watch stream, or closes that stream with an
/// error.
pub(super) struct Client {
    /// An id for the client's watch stream, unique within this proxy.
    pub(super) number: u64,
    pub(super) out: mpsc::Sender<WatchResponse>,
    /// Closes the client's watch stream with an error status. `None` once it has been used.
    end: Mutex<Option<oneshot::Sender<Status>>>,
}

impl Client {
    pub(super) fn new(
        number: u64,
        out: mpsc::Sender<WatchResponse>,
        end: oneshot::Sender<Status>,
    ) -> Arc<Self> {
        Arc::new(Self { number, out, end: Mutex::new(Some(end)) })
    }

    /// Closes the client's watch stream with `status`, for example because the client has fallen too far behind or its
    /// watches cannot continue.
    pub(super) fn close_with(&self, status: Status) {
        if let Some(end) = lock(&self.end).take() {
            let _ = end.send(status);
        }
    }

    /// Queues a response for the client without blocking. If the queue is full, closes the client's stream, so that a
    /// slow client never delays others.
    pub(super) fn send(&self, response: WatchResponse) {
        let is_open = lock(&self.end).is_some();
        if is_open && self.out.try_send(response).is_err() {
            self.close_with(Status::cancelled("watch client is too slow to receive events"));
        }
    }
}

/// The header and events of one complete upstream watch response. A progress notification has no events.
pub(super) struct EventBatch {
    pub(super) header: ResponseHeader,
    pub(super) events: Vec<Change>,
}

impl EventBatch {
    /// Returns the first revision that this response does not cover. It is derived from the last event if there is one,
    /// because not every member sets the header to that event's revision.
    fn next_revision(&self) -> i64 {
        match self.events.last() {
            Some((revision, _)) => revision + 1,
            None => self.header.revision + 1,
        }
    }
}

/// One watch that a client has created through the proxy, with its delivery progress.
pub(super) struct Watcher {
    pub(super) client: Arc<Client>,
    /// The client's create request, with `watch_id` set to the id that the watch has on the client's stream.
    pub(super) create: WatchCreateRequest,
    /// The lowest revision whose events this watch still needs. Earlier events are not sent to it.
    pub(super) next_revision: i64,
    /// The revision of the last progress notification for the client's whole stream. It is separate from
    /// `next_revision` because early etcd 3.5 releases send such notifications ahead of events, and those events must
    /// still be delivered.
    pub(super) bookmark: i64,
}

impl Watcher {
    /// Returns the revision up to which this watch has been sent all events, or has been told so by a progress
    /// notification.
    pub(super) fn complete_through(&self) -> i64 {
        self.bookmark.max(self.next_revision - 1)
    }

    fn wants(&self, event: &Event) -> bool {
        let filter = if event.r#type() == EventType::Put { FilterType::Noput } else { FilterType::Nodelete };
        !self.create.filters.contains(&(filter as i32))
    }

    /// Sends this watch the events in `batch` that it has not received and does not filter out, or a progress
    /// notification if it asked for those.
    fn deliver(&mut self, batch: &EventBatch) {
        let WatchCreateRequest { watch_id, progress_notify, prev_kv, fragment, .. } = self.create;
        // Clients would mistake a notification with the id -1 for the progress of all their watches.
        let notifies = progress_notify && watch_id != NO_WATCH;
        if notifies && batch.events.is_empty() && batch.header.revision >= self.complete_through() {
            self.send(WatchResponse { header: Some(batch.header), ..WatchResponse::default() });
        }

        let mut events = Vec::new();
        for (revision, event) in &batch.events {
            if *revision < self.next_revision || !self.wants(event) {
                continue;
            }
            let mut event = event.clone();
            // The upstream watch always requests previous values, because any of its clients may want them.
            if !prev_kv {
                event.prev_kv = None;
            }
            events.push((*revision, event));
        }
        for response in split::responses(batch.header, events, fragment) {
            self.send(response);
        }
        self.next_revision = self.next_revision.max(batch.next_revision());
    }

    pub(super) fn send(&self, response: WatchResponse) {
        self.client.send(WatchResponse { watch_id: self.create.watch_id, ..response });
    }
}

/// A watch that the proxy has open on a member. Dropping this value sends a request to cancel the watch.
pub(super) struct UpstreamWatch {
    pub(super) id: i64,
    pub(super) requests: mpsc::UnboundedSender<WatchRequest>,
}

impl Drop for UpstreamWatch {
    fn drop(&mut self) {
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: self.id });
        let _ = self.requests.send(WatchRequest { request_union: Some(cancel) });
    }
}

/// One upstream watch, together with the client watches to which its events are delivered.
pub(super) struct Broadcast {
    /// The first revision that this broadcast has not yet received from its upstream watch.
    pub(super) next_revision: i64,
    /// The member's revision when this broadcast was created. The broadcast has caught up once it has received that
    /// revision.
    creation_revision: i64,
    /// The watch on the member that feeds this broadcast. `None` until the member has created it on the current
    /// upstream stream.
    pub(super) upstream: Option<UpstreamWatch>,
    /// The client watches that this broadcast serves, by (client number, watch id).
    pub(super) watchers: BTreeMap<(u64, i64), Watcher>,
}

impl Broadcast {
    const fn is_current(&self) -> bool {
        self.next_revision > self.creation_revision
    }

    /// Cancels the client watches by sending them `last`, the member's final response for the upstream watch. If it
    /// reports a compaction, only the watches that still need a compacted revision are canceled.
    pub(super) fn end(&mut self, last: &WatchResponse) {
        let is_compaction = last.compact_revision != 0;
        let canceled = self.watchers.extract_if(.., |_, watcher| {
            !is_compaction || watcher.complete_through() + 1 < last.compact_revision
        });
        for (_, watcher) in canceled {
            watcher.send(WatchResponse { created: false, ..last.clone() });
        }
        self.next_revision = self.next_revision.max(last.compact_revision);
    }
}

/// All upstream watches on one key range for one set of credentials. There are several while some client watches are
/// still catching up from old revisions.
#[derive(Default)]
pub(super) struct Broadcasts {
    /// The upstream watches on this key range, each of which the proxy shares among several clients, by their unique
    /// number.
    pub(super) all: BTreeMap<u64, Broadcast>,
}

/// A client watch that [`Broadcasts::watcher`] has found.
pub(super) struct FoundWatcher<'a> {
    pub(super) watcher: &'a mut Watcher,
    /// Whether the member has created the upstream watch that serves it.
    pub(super) has_upstream: bool,
}

impl Broadcasts {
    /// Returns the number of client watches beyond the first in each broadcast, which is how many upstream watches the
    /// sharing saves.
    pub(super) fn shared_watch_count(&self) -> usize {
        self.all.values().map(|broadcast| broadcast.watchers.len().saturating_sub(1)).sum()
    }

    /// Adds a client watch to a broadcast that has caught up and has not passed the watch's start revision. If there is
    /// none, creates a broadcast with the id `number`. `now` is the member's current revision.
    pub(super) fn add(&mut self, watcher: Watcher, now: i64, number: u64) {
        let name = (watcher.client.number, watcher.create.watch_id);
        for broadcast in self.all.values_mut() {
            if broadcast.is_current() && broadcast.next_revision <= watcher.next_revision {
                broadcast.watchers.insert(name, watcher);
                return;
            }
        }

        // An upstream watch that starts in the future would hold back the progress of its whole stream.
        let new = Broadcast {
            next_revision: watcher.next_revision.min(now + 1),
            creation_revision: now,
            upstream: None,
            watchers: BTreeMap::new(),
        };
        self.all.entry(number).or_insert(new).watchers.insert(name, watcher);
    }

    /// Finds the client watch with the given (client number, watch id).
    pub(super) fn watcher(&mut self, name: (u64, i64)) -> Option<FoundWatcher<'_>> {
        for broadcast in self.all.values_mut() {
            if let Some(watcher) = broadcast.watchers.get_mut(&name) {
                return Some(FoundWatcher { watcher, has_upstream: broadcast.upstream.is_some() });
            }
        }
        None
    }

    /// Delivers `batch` to all client watches of the broadcast `number`, then merges the broadcasts that have caught
    /// up. Returns the number of recipients beyond the first, for the coalescing metric.
    pub(super) fn publish(&mut self, number: u64, batch: &EventBatch) -> usize {
        let Some(broadcast) = self.all.get_mut(&number) else { return 0 };
        for watcher in broadcast.watchers.values_mut() {
            watcher.deliver(batch);
        }
        broadcast.next_revision = broadcast.next_revision.max(batch.next_revision());
        let copies = broadcast.watchers.len().saturating_sub(1);
        self.merge_caught_up();
        copies
    }

    /// Moves the client watches of all broadcasts that have caught up to the least advanced of them, which will receive
    /// every event that the others still need.
    fn merge_caught_up(&mut self) {
        let mut caught_up = self.all.values_mut().filter(|broadcast| broadcast.is_current());
        let Some(mut target) = caught_up.next() else { return };
        for mut other in caught_up {
            if other.next_revision < target.next_revision {
                std::mem::swap(&mut target, &mut other);
            }
            target.watchers.extend(std::mem::take(&mut other.watchers));
        }
    }
}
