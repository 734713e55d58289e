//! The state machine that multiplexes the watches of all clients with the same credentials onto one upstream stream. It
//! never blocks: requests and responses go into queues, and the tasks in the parent module drive it.
//!
//! A member responds to create requests in order, and includes its current revision. So each [`Query`] of a client is
//! sent upstream as a create request:
//!
//! | query | upstream request | on the response |
//! |---|---|---|
//! | create | a watch on the range from the current revision, so that the member checks the permission | the watch is kept if a newly created broadcast can use it |
//! | refuse | a watch on an empty range, which the member always rejects | the proxy's rejection is sent with that response's header |
//! | progress | a watch on an empty range | the client waits for a progress notification at or above that response's revision |
//!
//! A reopened stream repeats the requests that have no response yet, so queries survive an outage.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tonic::{Code, Status};

use super::{
    super::namespace::Namespace,
    broadcast::{Broadcast, Broadcasts, Client, EventBatch, FoundWatcher, NO_WATCH, UpstreamWatch, Watcher},
    split::have_same_revision,
};
use crate::{
    error::Refusal,
    watch::{DUPLICATE_ID, EMPTY_RANGE},
    wire::{
        etcdserverpb::{
            ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
            watch_request::RequestUnion,
        },
        mvccpb::Event,
    },
};

/// The maximum number of watches on one client's stream. A member enforces the same limit.
const WATCHES_MAX: usize = 1 << 20;
/// The maximum number of revisions in one watch response from etcd. etcd cuts a response off there but still puts its
/// current revision in the header, so the proxy must correct that header.
const ETCD_BATCH_REVISIONS: usize = 1_000;

/// A watched key range as (key, range end), including the namespace prefix.
type Range = (Bytes, Bytes);

/// A client's watch request that the proxy can complete only after a round trip to a member.
pub(super) enum Query {
    Create(WatchCreateRequest),
    Refuse(String),
    Progress,
    /// Repeats an earlier progress request upstream, unless the client has received its progress notification in the
    /// meantime.
    ProgressAgain,
}

/// Held while a client's query is in flight. Dropping it wakes the client's session (the sender), and lets another
/// query start (the permit).
pub(super) type Ticket = (oneshot::Sender<()>, OwnedSemaphorePermit);

/// The reason for a create request that is in flight to the member: a client's query, or the upstream watch for a
/// broadcast.
enum Pending {
    Query { client: u64, query: Query, _ticket: Ticket },
    Broadcast(Range, u64),
}

/// The feed's state for one client's watch stream.
struct Downstream {
    client: Arc<Client>,
    /// The watched range for each watch id in use on the client's stream. The id of a watch that the member has
    /// canceled stays in use until the client cancels it.
    watches: BTreeMap<i64, Range>,
    /// The id at which the search for a free watch id starts, when the client does not choose one.
    next_id: i64,
}

/// The watches of all clients with the same credentials, and the state of the one upstream stream that serves them.
pub(super) struct Feed {
    namespace: Namespace,
    clients: BTreeMap<u64, Downstream>,
    /// The clients that are waiting for a progress notification, by client number, each with the lowest revision that
    /// the notification may have.
    awaiting_progress: BTreeMap<u64, i64>,
    ranges: BTreeMap<Range, Broadcasts>,
    next_broadcast: u64,
    /// The number of client watches in this feed that share an upstream watch with an earlier one.
    pub(super) shared: usize,
    /// The response header with the highest revision received from the cluster so far.
    header: ResponseHeader,
    /// The queue of requests for the upstream stream. Although the channel is unbounded, it holds at most the requests
    /// in `pending`, one cancel for each upstream watch, and one progress request for each query.
    requests: mpsc::UnboundedSender<WatchRequest>,
    pending: VecDeque<Pending>,
    /// Maps the id of each upstream watch to the range and number of the broadcast that it feeds. An entry stays until
    /// the member has canceled the watch.
    routes: BTreeMap<i64, (Range, u64)>,
    /// The events collected from the fragments of an upstream response whose last fragment has not arrived yet.
    fragments: Vec<Event>,
}

/// The methods that handle the clients' requests and track their watches.
impl Feed {
    pub(super) fn new(namespace: Namespace) -> Self {
        Self {
            namespace,
            clients: BTreeMap::new(),
            awaiting_progress: BTreeMap::new(),
            ranges: BTreeMap::new(),
            next_broadcast: 0,
            shared: 0,
            header: ResponseHeader::default(),
            requests: mpsc::unbounded_channel().0,
            pending: VecDeque::new(),
            routes: BTreeMap::new(),
            fragments: Vec::new(),
        }
    }

    pub(super) fn join(&mut self, client: Arc<Client>) {
        self.clients.insert(client.number, Downstream { client, watches: BTreeMap::new(), next_id: 0 });
    }

    pub(super) fn leave(&mut self, client: u64) {
        self.awaiting_progress.remove(&client);
        let Some(stream) = self.clients.remove(&client) else { return };
        for (id, range) in stream.watches {
            self.remove(&range, (client, id));
        }
    }

    pub(super) fn cancel(&mut self, client: u64, watch_id: i64) {
        let Some(stream) = self.clients.get_mut(&client) else { return };
        let Some(range) = stream.watches.remove(&watch_id) else { return };
        let header = Some(self.header);
        stream.client.send(WatchResponse { header, watch_id, canceled: true, ..WatchResponse::default() });
        self.remove(&range, (client, watch_id));
    }

    pub(super) fn owes_progress(&self, client: u64) -> bool {
        self.awaiting_progress.contains_key(&client)
    }

    /// Sends a client's query upstream. `ticket` is dropped when the query completes, and the client must make no other
    /// request until then.
    pub(super) fn send_query(&mut self, client: u64, mut query: Query, ticket: Ticket) {
        let Some(stream) = self.clients.get(&client) else { return };
        if let Query::Create(create) = &mut query
            && let Err(reason) = self.admit(stream, create)
        {
            query = Query::Refuse(reason);
        }
        self.send_create_request(Pending::Query { client, query, _ticket: ticket });
    }

    /// Validates a client's create request as a member would, and adds the namespace prefix to its range. The error is
    /// the `cancel_reason` for the client.
    fn admit(&self, stream: &Downstream, create: &mut WatchCreateRequest) -> Result<(), String> {
        let WatchCreateRequest { key, range_end, start_revision, watch_id, .. } = create;
        if key.is_empty() {
            *key = Bytes::from_static(&[0]);
        }

        if *start_revision < 0 {
            return Err(Refusal::Compacted.to_string());
        }
        // An empty end means a single key, and a zero byte means no upper bound.
        let has_upper_bound = !range_end.is_empty() && *range_end != [0][..];
        if has_upper_bound && range_end <= key {
            return Err(EMPTY_RANGE.into());
        }
        if stream.watches.len() >= WATCHES_MAX {
            return Err(Refusal::TooManyRequests.to_string());
        }
        if *watch_id != 0 && stream.watches.contains_key(watch_id) {
            return Err(DUPLICATE_ID.into());
        }
        self.namespace.prefix_range(key, range_end).map_err(|refusal| refusal.to_string())
    }

    fn remove(&mut self, range: &Range, name: (u64, i64)) {
        self.change(range, |broadcasts| {
            broadcasts.all.values_mut().find_map(|broadcast| broadcast.watchers.remove(&name))
        });
    }

    /// Runs `change` on the broadcasts for `range`, then updates the count of shared watches and drops the broadcasts
    /// that have no client watches left.
    fn change<R>(&mut self, range: &Range, change: impl FnOnce(&mut Broadcasts) -> R) -> R {
        let broadcasts = self.ranges.entry(range.clone()).or_default();
        self.shared -= broadcasts.shared_watch_count();
        let result = change(broadcasts);
        self.shared += broadcasts.shared_watch_count();
        broadcasts.all.retain(|_, broadcast| !broadcast.watchers.is_empty());
        if broadcasts.all.is_empty() {
            self.ranges.remove(range);
        }
        result
    }

    fn broadcast(&mut self, range: &Range, number: u64) -> Option<&mut Broadcast> {
        self.ranges.get_mut(range)?.all.get_mut(&number)
    }

    /// Sends a progress notification at the revision of `header` to `client`, if it is waiting for one, all its watches
    /// have received everything up to that revision, and none is past it.
    ///
    /// `synced` means that the member has sent all events up to that revision for every upstream watch that it has
    /// created.
    fn report_progress(&mut self, client: u64, header: ResponseHeader, synced: bool) {
        let Some(stream) = self.clients.get(&client) else { return };
        let Some(floor) = self.awaiting_progress.get(&client) else { return };
        let revision = header.revision;
        if revision < *floor {
            return;
        }

        for (id, range) in &stream.watches {
            // A watch that the member has canceled has no watcher any more.
            let Some(broadcasts) = self.ranges.get_mut(range) else { continue };
            let Some(FoundWatcher { watcher, has_upstream }) = broadcasts.watcher((client, *id)) else {
                continue;
            };
            let has_no_more_events = synced && has_upstream;
            let is_ready = watcher.complete_through() == revision
                || (watcher.complete_through() < revision && has_no_more_events);
            if !is_ready {
                return;
            }
        }

        for (id, range) in &stream.watches {
            if let Some(broadcasts) = self.ranges.get_mut(range)
                && let Some(FoundWatcher { watcher, .. }) = broadcasts.watcher((client, *id))
            {
                watcher.bookmark = revision;
            }
        }
        stream.client.send(WatchResponse {
            header: Some(header),
            watch_id: NO_WATCH,
            ..WatchResponse::default()
        });
        self.awaiting_progress.remove(&client);
    }
}

/// The methods that manage the upstream stream and handle the member's responses.
impl Feed {
    /// Resets the feed for a fresh upstream stream, and returns the receiver of the requests to send on it. It queues a
    /// create request for every broadcast and for every unanswered query.
    pub(super) fn reopen(&mut self) -> mpsc::UnboundedReceiver<WatchRequest> {
        let (requests, receiver) = mpsc::unbounded_channel();
        self.requests = requests;
        self.routes.clear();
        self.fragments.clear();

        let mut resent = Vec::new();
        for (range, broadcasts) in &mut self.ranges {
            for (number, broadcast) in &mut broadcasts.all {
                broadcast.upstream = None;
                resent.push(Pending::Broadcast(range.clone(), *number));
            }
        }
        // The loop above has covered the pending broadcasts.
        for pending in self.pending.drain(..) {
            if let Pending::Query { client, .. } = &pending
                && self.clients.contains_key(client)
            {
                resent.push(pending);
            }
        }
        for pending in resent {
            self.send_create_request(pending);
        }
        receiver
    }

    /// Handles a failure of the upstream stream. If reopening the stream cannot fix `status`, closes the streams of the
    /// affected clients with that status.
    pub(super) fn handle_failure(&self, status: &Status) {
        // `OutOfRange` is tonic's code for a response above `--max-recv-bytes`.
        if status.message() == Refusal::NoLeader.to_string() || status.code() == Code::OutOfRange {
            for stream in self.clients.values() {
                stream.client.close_with(status.clone());
            }
        } else if status.code() == Code::ResourceExhausted && status.message().contains("larger than max") {
            // gRPC's text for a request above the member's limit, which would break each new stream, too.
            let sizes = self.pending.iter().filter_map(|pending| match pending {
                Pending::Query { client, query: Query::Create(create), .. } => {
                    Some((create.key.len() + create.range_end.len(), client))
                }
                _ => None,
            });
            // The status does not name the request, so the largest one in flight is taken to be the cause.
            if let Some((_, client)) = sizes.max()
                && let Some(stream) = self.clients.get(client)
            {
                stream.client.close_with(status.clone());
            }
        }
    }

    /// Sends the upstream create request for `pending`, and records it as in flight. Does nothing if `pending` is for a
    /// broadcast that no longer exists.
    fn send_create_request(&mut self, pending: Pending) {
        let ((key, range_end), start_revision) = match &pending {
            Pending::Broadcast(range, number) => {
                let Some(broadcast) = self.broadcast(range, *number) else { return };
                (range.clone(), broadcast.next_revision)
            }
            Pending::Query { query: Query::Create(create), .. } => {
                ((create.key.clone(), create.range_end.clone()), 0)
            }
            // The member rejects this empty range, and its response carries the current revision.
            Pending::Query { .. } => (("_".into(), "_".into()), 0),
        };
        self.pending.push_back(pending);
        self.send(RequestUnion::CreateRequest(WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: true,
            prev_kv: true,
            fragment: true,
            ..WatchCreateRequest::default()
        }));
    }

    fn send(&self, request: RequestUnion) {
        // Ignore the error: a broken stream is followed by `reopen`.
        let _ = self.requests.send(WatchRequest { request_union: Some(request) });
    }

    /// Handles a watch response from the member. Returns the number of client watches beyond the first to which it was
    /// delivered, for the coalescing metric.
    pub(super) fn receive(&mut self, mut response: WatchResponse) -> Result<usize, Status> {
        let header = response.header.unwrap_or_default();
        if header.revision >= self.header.revision {
            self.header = header;
        }

        if response.created {
            // A member responds to create requests in order.
            let pending =
                self.pending.pop_front().ok_or_else(|| Status::internal("no watch was requested"))?;
            match pending {
                Pending::Query { client, query, .. } => self.complete_query(client, query, response),
                Pending::Broadcast(range, number) if response.canceled => self.end(range, number, &response),
                Pending::Broadcast(range, number) => {
                    self.attach(range, number, self.upstream_watch(&response))
                }
            }
        } else if response.canceled {
            if let Some((range, number)) = self.routes.remove(&response.watch_id) {
                self.end(range, number, &response);
            }
        } else if response.watch_id == NO_WATCH {
            for client in Vec::from_iter(self.awaiting_progress.keys().copied()) {
                self.report_progress(client, header, true);
            }
        } else if let Some((range, number)) = self.routes.get(&response.watch_id).cloned() {
            // A member sends nothing between the fragments of a response.
            self.fragments.append(&mut response.events);
            if !response.fragment {
                let batch = self.assemble_batch(header)?;
                return Ok(self.change(&range, |broadcasts| broadcasts.publish(number, &batch)));
            }
        }
        Ok(0)
    }

    /// Assembles the buffered fragments into one complete response, and strips the namespace prefix from its keys. If
    /// etcd may have truncated the response, lowers the header's revision to that of the last event.
    fn assemble_batch(&mut self, mut header: ResponseHeader) -> Result<EventBatch, Status> {
        let mut events = Vec::with_capacity(self.fragments.len());
        for mut event in std::mem::take(&mut self.fragments) {
            self.namespace.strip_event(&mut event);
            let Some(kv) = event.kv.as_ref().and_then(|kv| kv.decode_kv().ok()) else {
                return Err(Status::internal("watch event has no key-value"));
            };
            events.push((kv.modified.0, event));
        }
        if let Some((last, _)) = events.last()
            && events.chunk_by(have_same_revision).count() >= ETCD_BATCH_REVISIONS
        {
            header.revision = *last;
        }
        Ok(EventBatch { header, events })
    }

    /// Completes a client's query, given the member's `response` to the create request that was sent for it.
    fn complete_query(&mut self, client: u64, query: Query, response: WatchResponse) {
        let header = response.header.unwrap_or_default();
        // Dropping an `UpstreamWatch` cancels the member's watch, so create it before returning for a client that has
        // left.
        let upstream = if response.canceled { None } else { Some(self.upstream_watch(&response)) };
        let Some(stream) = self.clients.get(&client) else { return };
        let refusal = WatchResponse { watch_id: NO_WATCH, canceled: true, ..response };
        match (query, upstream) {
            (Query::Create(create), Some(upstream)) => self.create(client, create, header, upstream),
            (Query::Create(_), None) => stream.client.send(refusal),
            (Query::Refuse(cancel_reason), _) => {
                stream.client.send(WatchResponse { cancel_reason, ..refusal })
            }
            (query @ (Query::Progress | Query::ProgressAgain), _) => {
                if matches!(query, Query::Progress) {
                    let floor = self.awaiting_progress.entry(client).or_default();
                    *floor = header.revision.max(*floor);
                }
                self.report_progress(client, header, false);
                if self.owes_progress(client) {
                    self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                }
            }
        }
    }

    /// Registers a client's watch and sends the client its `created` response. `upstream` is the member's watch on the
    /// same range, starting after the revision of `header`; it is canceled unless a fresh broadcast can use it.
    fn create(
        &mut self,
        client: u64,
        mut create: WatchCreateRequest,
        header: ResponseHeader,
        upstream: UpstreamWatch,
    ) {
        let Some(stream) = self.clients.get_mut(&client) else { return };
        if create.watch_id == 0 {
            create.watch_id =
                (stream.next_id..).find(|id| !stream.watches.contains_key(id)).unwrap_or_default();
            stream.next_id = create.watch_id + 1;
        }

        let range = (create.key.clone(), create.range_end.clone());
        let now = header.revision;
        stream.watches.insert(create.watch_id, range.clone());
        let next_revision = if create.start_revision == 0 { now + 1 } else { create.start_revision };
        let watcher = Watcher { client: stream.client.clone(), create, next_revision, bookmark: 0 };
        watcher.send(WatchResponse { header: Some(header), created: true, ..WatchResponse::default() });

        let number = self.next_broadcast;
        self.next_broadcast += 1;
        self.change(&range, |broadcasts| broadcasts.add(watcher, now, number));
        // If the watch has joined an existing broadcast, there is none with `number`, and both branches only cancel
        // `upstream`.
        if next_revision > now {
            self.attach(range, number, upstream);
        } else {
            // The watch needs revisions from before the start of `upstream`.
            drop(upstream);
            self.send_create_request(Pending::Broadcast(range, number));
        }
    }

    fn upstream_watch(&self, created: &WatchResponse) -> UpstreamWatch {
        UpstreamWatch { id: created.watch_id, requests: self.requests.clone() }
    }

    /// Makes `upstream` the source of events for the broadcast `number` on `range`. If that broadcast does not exist,
    /// cancels the upstream watch.
    fn attach(&mut self, range: Range, number: u64, upstream: UpstreamWatch) {
        let Some(broadcast) = self.broadcast(&range, number) else { return };
        let id = upstream.id;
        broadcast.upstream = Some(upstream);
        self.routes.insert(id, (range, number));
    }

    /// Handles the member's rejection or cancellation of a broadcast's upstream watch. Cancels the affected client
    /// watches, and requests another upstream watch for any that remain.
    fn end(&mut self, range: Range, number: u64, last: &WatchResponse) {
        let token_refusals = [Refusal::InvalidAuthToken, Refusal::UserEmpty, Refusal::AuthOldRevision];
        self.change(&range, |broadcasts| {
            let Some(broadcast) = broadcasts.all.get_mut(&number) else { return };
            if token_refusals.iter().any(|refusal| last.cancel_reason.contains(&refusal.to_string())) {
                // The token is no longer valid. Breaking the clients' streams makes them log in again and resume.
                let status = Status::unavailable(&last.cancel_reason);
                for watcher in broadcast.watchers.values() {
                    watcher.client.close_with(status.clone());
                }
            }
            broadcast.upstream = None;
            broadcast.end(last);
        });
        self.send_create_request(Pending::Broadcast(range, number));
    }
}
