//! Watches of clients that share an upstream watch.
//!
//! A broadcast is an upstream watch with the clients' watches that it serves. A client's watch joins the broadcast that
//! is current, unless that has passed its start revision. Then it gets its own, which is merged once it has caught up.
//!
//! Invariant: a client's watch remembers what it was sent. So it gets each revision once, whichever broadcasts it was
//! part of.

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

/// The watch id of a refusal, and of the progress of a whole stream.
pub(super) const NO_WATCH: i64 = -1;

/// The sending side of a client's stream.
pub(super) struct Client {
    /// Unique among the clients.
    pub(super) number: u64,
    pub(super) out: mpsc::Sender<WatchResponse>,
    /// Ends the stream.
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

    /// Ends the stream, because the client has fallen too far behind or its watches can't go on.
    pub(super) fn cut(&self, status: Status) {
        if let Some(end) = lock(&self.end).take() {
            let _ = end.send(status);
        }
    }

    /// Queues a response. A client that does not read loses its stream, so that nobody waits for it.
    pub(super) fn send(&self, response: WatchResponse) {
        let is_open = lock(&self.end).is_some();
        if is_open && self.out.try_send(response).is_err() {
            self.cut(Status::cancelled("watch client is too slow to receive events"));
        }
    }
}

/// The events of an upstream response; none for a progress notification.
pub(super) struct News {
    pub(super) header: ResponseHeader,
    pub(super) events: Vec<Change>,
}

impl News {
    /// The first revision that the response does not cover. Not every member's header says that of events.
    fn next(&self) -> i64 {
        self.events.last().map_or(self.header.revision, |(revision, _)| *revision) + 1
    }
}

/// A client's watch.
pub(super) struct Watcher {
    pub(super) client: Arc<Client>,
    /// The client's request, with the id that the watch has on its stream.
    pub(super) create: WatchCreateRequest,
    /// Events below this revision are not sent.
    pub(super) next: i64,
    /// The last progress of the client's whole stream. It is apart from `next`, because an early etcd 3.5 reports such
    /// progress ahead of events, which must not get lost.
    pub(super) bookmark: i64,
}

impl Watcher {
    /// The revision up to which the watch needs no more events.
    pub(super) fn complete(&self) -> i64 {
        self.bookmark.max(self.next - 1)
    }

    fn wants(&self, event: &Event) -> bool {
        let filter = if event.r#type() == EventType::Put { FilterType::Noput } else { FilterType::Nodelete };
        !self.create.filters.contains(&(filter as i32))
    }

    /// Sends the part of `news` that is for this watch.
    fn hear(&mut self, news: &News) {
        let WatchCreateRequest { watch_id, progress_notify, prev_kv, fragment, .. } = self.create;
        // Clients would take progress with the id -1 for that of all their watches.
        let notifies = progress_notify && watch_id != NO_WATCH;
        if notifies && news.events.is_empty() && news.header.revision >= self.complete() {
            self.send(WatchResponse { header: Some(news.header), ..WatchResponse::default() });
        }
        let wanted =
            news.events.iter().filter(|(revision, event)| *revision >= self.next && self.wants(event));
        let mut events: Vec<Change> = wanted.cloned().collect();
        if !prev_kv {
            events.iter_mut().for_each(|(_, event)| event.prev_kv = None);
        }
        split::responses(news.header, events, fragment).into_iter().for_each(|response| self.send(response));
        self.next = self.next.max(news.next());
    }

    pub(super) fn send(&self, response: WatchResponse) {
        self.client.send(WatchResponse { watch_id: self.create.watch_id, ..response });
    }
}

/// A watch that a member has created. Dropping this cancels the watch.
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

/// See the module.
pub(super) struct Broadcast {
    /// The first revision that the broadcast has not received.
    pub(super) next: i64,
    /// The member's revision when the broadcast began.
    began: i64,
    /// None until the member has created the watch on the current stream.
    pub(super) upstream: Option<UpstreamWatch>,
    /// By their clients' numbers and their ids.
    pub(super) watchers: BTreeMap<(u64, i64), Watcher>,
}

impl Broadcast {
    const fn is_current(&self) -> bool {
        self.next > self.began
    }

    /// Ends the watches with the member's `last` response. A compaction ends only those that need a compacted revision.
    pub(super) fn end(&mut self, last: &WatchResponse) {
        let ends = |_: &_, watcher: &mut Watcher| {
            last.compact_revision == 0 || watcher.complete() + 1 < last.compact_revision
        };
        for (_, watcher) in self.watchers.extract_if(.., ends) {
            watcher.send(WatchResponse { created: false, ..last.clone() });
        }
        self.next = self.next.max(last.compact_revision);
    }
}

/// The broadcasts for one range and one caller.
#[derive(Default)]
pub(super) struct Broadcasts {
    /// By their numbers.
    pub(super) all: BTreeMap<u64, Broadcast>,
}

impl Broadcasts {
    /// How many watches share another one's broadcast.
    pub(super) fn shared(&self) -> usize {
        self.all.values().map(|broadcast| broadcast.watchers.len().saturating_sub(1)).sum()
    }

    /// Adds a watch while the member is at the revision `now`. If no broadcast fits, a new one gets the `number`.
    pub(super) fn add(&mut self, watcher: Watcher, now: i64, number: u64) {
        let fits = self.all.iter().find(|(_, one)| one.is_current() && one.next <= watcher.next);
        let number = fits.map_or(number, |(number, _)| *number);
        // An upstream watch that starts in the future would hold back the progress of its whole stream.
        let new = Broadcast {
            next: watcher.next.min(now + 1),
            began: now,
            upstream: None,
            watchers: BTreeMap::new(),
        };
        let name = (watcher.client.number, watcher.create.watch_id);
        self.all.entry(number).or_insert(new).watchers.insert(name, watcher);
    }

    /// A client's watch, and whether the member has created the upstream watch that serves it.
    pub(super) fn watcher(&mut self, name: (u64, i64)) -> Option<(&mut Watcher, bool)> {
        self.all.values_mut().find_map(|one| Some((one.watchers.get_mut(&name)?, one.upstream.is_some())))
    }

    /// Sends `news` to a broadcast's watches. Returns how many copies were sent beside the first.
    pub(super) fn publish(&mut self, number: u64, news: &News) -> usize {
        let Some(broadcast) = self.all.get_mut(&number) else { return 0 };
        broadcast.watchers.values_mut().for_each(|watcher| watcher.hear(news));
        broadcast.next = broadcast.next.max(news.next());
        let copies = broadcast.watchers.len().saturating_sub(1);
        // Of the current broadcasts, the least advanced will receive all that the others wait for.
        self.all.values_mut().filter(|one| one.is_current()).reduce(|a, b| {
            let (kept, merged) = if a.next <= b.next { (a, b) } else { (b, a) };
            kept.watchers.extend(std::mem::take(&mut merged.watchers));
            kept
        });
        copies
    }
}
