//! One peer: its URLs, the queues towards it, and which of its streams are up.

use std::{
    collections::BTreeSet,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{
    FutureExt as _, Stream,
    future::{self, AbortHandle, BoxFuture},
};
use tokio::sync::mpsc;

use super::{
    Limits, Transport,
    frames::{FrameWriter, StreamKind},
    headers,
    seam::{Count, Environment, Observation},
};
use crate::{
    raft::{Body, Entry, Message, Payload},
    runtime::{PeerCapabilities, PeerEvent},
    sync::{Mutex, MutexGuard, lock},
    types::{Instant, NodeId},
};

/// How often a silent stream sends a heartbeat: a third of the other end's timeout.
const HEARTBEAT_PERIOD: Duration = Duration::from_nanos(5_000_000_000 / 3);

/// A queued message, and its size for the limit on queued bytes.
pub(super) struct Parcel {
    message: Message,
    size: usize,
    queued: Arc<AtomicUsize>,
}

impl Parcel {
    pub(super) fn message(&self) -> &Message {
        &self.message
    }
}

impl Drop for Parcel {
    fn drop(&mut self) {
        self.queued.fetch_sub(self.size, Ordering::Relaxed);
    }
}

/// Estimates how many bytes a message takes.
pub(crate) fn weight(message: &Message) -> usize {
    let payload = |payload: &Payload| match payload {
        Payload::Command(data) => data.len() + 32,
        Payload::Empty | Payload::Change(_) => 256,
    };
    let entries = |entries: &[Entry]| entries.iter().map(|entry| payload(&entry.payload)).sum::<usize>();
    match &message.body {
        Body::Append { entries: list, .. } => 128 + entries(list),
        Body::Propose { payloads } => 128 + payloads.iter().map(payload).sum::<usize>(),
        Body::Snapshot(snapshot) => 256 + snapshot.data.len(),
        Body::AppendAccepted { .. }
        | Body::AppendRejected { .. }
        | Body::Vote { .. }
        | Body::VoteReply { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatReply { .. }
        | Body::TransferLeader { .. }
        | Body::TimeoutNow
        | Body::ReadIndex { .. }
        | Body::ReadIndexReply { .. } => 128,
    }
}

/// The peer's URLs, and the one in use.
struct Urls {
    list: Vec<String>,
    picked: usize,
}

/// Whether a peer's process runs.
#[derive(PartialEq, Eq)]
enum Presence {
    /// A refused connection says nothing: the URL may be wrong.
    Unknown,
    /// A stream that this member dialled has been up. These URLs have refused since.
    Reached(BTreeSet<String>),
    Gone,
}

/// The state of a peer's links.
struct State {
    urls: Urls,
    /// What the peer's newest headers say.
    capabilities: PeerCapabilities,
    greeting: headers::Greeting,
    presence: Presence,
    /// The queues of the streams that the peer dialled, each with the number of its stream.
    lanes: [Option<(u64, mpsc::Sender<Parcel>)>; 2],
    streams: u64,
    /// Which of the streams that this member dialled are up. `since` says since when both are.
    incoming: [bool; 2],
    since: Option<Instant>,
    /// While they are not: since when, and the reasons that were logged.
    failing: Option<(Duration, BTreeSet<String>)>,
    tasks: Vec<AbortHandle>,
}

/// Another member, and the links to it.
pub(crate) struct Peer<E: Environment> {
    pub(crate) id: NodeId,
    state: Mutex<State>,
    post: mpsc::Sender<Parcel>,
    queued: Arc<AtomicUsize>,
    /// What the environment keeps for it.
    pub(crate) outer: E::PeerState,
}

impl<E: Environment> Peer<E> {
    /// Creates a peer without links, and returns the queue for its POSTs.
    pub(super) fn new(
        transport: &Transport<E>,
        id: NodeId,
        urls: Vec<String>,
    ) -> (Arc<Self>, mpsc::Receiver<Parcel>) {
        let (post, parcels) = mpsc::channel(transport.local.limits.post_queue_max);
        let state = State {
            urls: Urls { list: urls, picked: 0 },
            capabilities: PeerCapabilities::default(),
            greeting: Default::default(),
            presence: Presence::Unknown,
            lanes: [None, None],
            streams: 0,
            incoming: [false; 2],
            since: None,
            failing: None,
            tasks: Vec::new(),
        };
        let peer = Self {
            id,
            state: Mutex::new(state),
            post,
            queued: Arc::default(),
            outer: transport.env.peer_state(id),
        };
        (Arc::new(peer), parcels)
    }

    /// Starts a task that serves this peer. [`Peer::stop`] ends it.
    pub(crate) fn spawn(&self, env: &E, task: impl Future<Output = ()> + Send + 'static) {
        let (task, abort) = future::abortable(task);
        self.lock().tasks.push(abort);
        env.spawn(task.map(drop));
    }

    /// Ends all links to this peer.
    pub(super) fn stop(&self, env: &E) {
        let mut state = self.lock();
        for task in state.tasks.drain(..) {
            task.abort();
        }
        state.lanes = [None, None];
        drop(state);
        for kind in StreamKind::ALL {
            self.set_incoming(env, kind, false);
        }
        env.count(&self.outer, Count::Stopped);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The URL in use.
    pub(crate) fn url(&self) -> String {
        let state = self.lock();
        state.urls.list.get(state.urls.picked).cloned().unwrap_or_default()
    }

    /// Moves on to the next URL because `url` failed, unless another task has done so already.
    pub(crate) fn url_failed(&self, url: &str) {
        let urls = &mut self.lock().urls;
        if urls.list.get(urls.picked).is_some_and(|picked| picked == url) {
            urls.picked = (urls.picked + 1) % urls.list.len();
        }
    }

    /// All its URLs. The one in use comes first.
    pub(crate) fn urls(&self) -> Vec<String> {
        let urls = &self.lock().urls;
        let mut list = urls.list.clone();
        list.rotate_left(urls.picked);
        list
    }

    pub(super) fn set_urls(&self, list: Vec<String>) {
        let urls = &mut self.lock().urls;
        if urls.list != list {
            *urls = Urls { list, picked: 0 };
        }
    }

    /// Records what the peer's newest headers say.
    pub(super) fn note_headers(&self, headers: &http::HeaderMap) {
        let mut state = self.lock();
        if state.presence == Presence::Gone {
            state.presence = Presence::Unknown;
        }
        let (said, known) = (headers::capabilities(headers), &mut state.capabilities);
        // Not every response of etcd has its version.
        let etcd_version = said.etcd_version.or(known.etcd_version).filter(|_| !said.runs_kontiki);
        *known = PeerCapabilities { etcd_version, ..said };
    }

    pub(crate) fn capabilities(&self) -> PeerCapabilities {
        let state = self.lock();
        PeerCapabilities { leader_priority: state.greeting.leader_priority, ..state.capabilities }
    }

    pub(super) fn note_greeting(&self, headers: &http::HeaderMap) {
        self.lock().greeting = headers::Greeting::read(headers);
    }

    /// The key with which the peer accepts relayed requests.
    pub(crate) fn relay_key(&self) -> Option<http::HeaderValue> {
        self.lock().greeting.relay_key.clone()
    }

    /// Records that `url` has refused a connection. Returns whether the peer counts as gone from now on.
    pub(super) fn note_refusal(&self, url: &str) -> bool {
        let state = &mut *self.lock();
        let (Presence::Reached(refused), [false, false]) = (&mut state.presence, state.incoming) else {
            return false;
        };
        refused.insert(url.to_owned());
        let has_ended = state.urls.list.iter().all(|url| refused.contains(url));
        if has_ended {
            state.presence = Presence::Gone;
        }
        has_ended
    }

    pub(super) fn is_gone(&self) -> bool {
        self.lock().presence == Presence::Gone
    }

    /// Queues a message for the stream of its kind, or for a POST if there is no stream. Returns false if the
    /// message was dropped.
    pub(super) fn offer(&self, message: Message, limits: &Limits) -> bool {
        let kind = match &message.body {
            Body::Append { .. } => StreamKind::Append,
            // A snapshot needs its body, so `snapshot` sends it.
            Body::Snapshot(_) => return false,
            Body::Propose { .. }
            | Body::AppendAccepted { .. }
            | Body::AppendRejected { .. }
            | Body::Vote { .. }
            | Body::VoteReply { .. }
            | Body::Heartbeat { .. }
            | Body::HeartbeatReply { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::ReadIndexReply { .. } => StreamKind::Message,
        };
        let size = weight(&message);
        let queued = self.queued.fetch_add(size, Ordering::Relaxed);
        let parcel = Parcel { message, size, queued: Arc::clone(&self.queued) };
        // The limit on bytes holds only for appends. Heartbeats, votes and the like must always pass. So must an entry
        // that is larger than the limit, or the peer would never get past it.
        if kind == StreamKind::Append && queued >= limits.queue_bytes_max {
            return false;
        }
        let state = self.lock();
        match &state.lanes[kind.slot()] {
            Some((_, lane)) => lane.try_send(parcel).is_ok(),
            None => self.post.try_send(parcel).is_ok(),
        }
    }

    /// Attaches a stream that the peer dialled. An older stream of the same kind ends.
    pub(super) fn attach(self: &Arc<Self>, transport: &Arc<Transport<E>>, kind: StreamKind) -> StreamBody<E> {
        let (lane, parcels) = mpsc::channel(transport.local.limits.stream_queue_max);
        let mut state = self.lock();
        state.streams += 1;
        let number = state.streams;
        state.lanes[kind.slot()] = Some((number, lane));
        drop(state);
        StreamBody {
            transport: Arc::clone(transport),
            peer: Arc::clone(self),
            kind,
            number,
            parcels,
            writer: FrameWriter::new(kind),
            tick: future::ready(()).boxed(),
            wrote: false,
        }
    }

    /// Whether to log why the peer can't be reached: each reason once, and only if it lasts for `grace`.
    pub(super) fn is_news(&self, env: &E, why: &str, grace: Duration) -> bool {
        let mut state = self.lock();
        let now = env.elapsed();
        let (since, logged) = state.failing.get_or_insert_with(|| (now, BTreeSet::new()));
        // For a certificate that has run out, the text goes on with the time.
        let reason = why.split(": current time").next().unwrap_or(why);
        now >= *since + grace && logged.insert(reason.to_owned())
    }

    /// Records that a stream that this member dialled came up or went down.
    pub(super) fn set_incoming(&self, env: &E, kind: StreamKind, up: bool) {
        let mut state = self.lock();
        state.incoming[kind.slot()] = up;
        if up {
            state.presence = Presence::Reached(BTreeSet::new());
        }
        let active = state.incoming == [true; 2];
        if active == state.since.is_some() {
            return;
        }
        state.since = active.then(|| env.now());
        state.failing = None;
        drop(state);
        env.count(&self.outer, Count::Active(active));
        if active {
            tracing::info!(remote_peer_id = %self.id, url = self.url(), "peer became active");
        } else {
            let url = self.url();
            tracing::warn!(remote_peer_id = %self.id, url, "peer became inactive (message send to peer failed)");
        }
    }

    pub(super) fn active_since(&self) -> Option<Instant> {
        self.lock().since
    }
}

/// The body of a response that is a stream: it sends queued messages in batches, and heartbeats while there are
/// none.
pub(super) struct StreamBody<E: Environment> {
    transport: Arc<Transport<E>>,
    peer: Arc<Peer<E>>,
    kind: StreamKind,
    number: u64,
    parcels: mpsc::Receiver<Parcel>,
    writer: FrameWriter,
    /// When a heartbeat is due, unless a message was written. The first is due at once.
    tick: BoxFuture<'static, ()>,
    /// Whether a message was written since the last tick.
    wrote: bool,
}

impl<E: Environment> Stream for StreamBody<E> {
    type Item = io::Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let Transport { env, local, .. } = &*this.transport;
        let mut out = BytesMut::new();
        while out.len() < local.limits.write_bytes_max {
            match this.parcels.poll_recv(context) {
                Poll::Ready(Some(parcel)) => {
                    env.observe(Observation::Dequeued(parcel.message(), Some(this.kind)));
                    out.reserve(parcel.size);
                    this.writer.message(parcel.message(), &mut out);
                    this.wrote = true;
                }
                // A newer stream has replaced this one.
                Poll::Ready(None) if out.is_empty() => return Poll::Ready(None),
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        while this.tick.poll_unpin(context).is_ready() {
            if !this.wrote {
                this.writer.heartbeat(&mut out);
            }
            this.wrote = false;
            this.tick = env.sleep(HEARTBEAT_PERIOD).boxed();
        }
        if out.is_empty() {
            return Poll::Pending;
        }
        env.count(&this.peer.outer, Count::Sent(out.len() as u64));
        Poll::Ready(Some(Ok(out.freeze())))
    }
}

impl<E: Environment> Drop for StreamBody<E> {
    fn drop(&mut self) {
        let mut state = self.peer.lock();
        let lane = &mut state.lanes[self.kind.slot()];
        let detached = lane.as_ref().is_some_and(|(number, _)| *number == self.number);
        if detached {
            *lane = None;
        }
        drop(state);
        // Nobody sends what still waits here.
        while self.parcels.try_recv().is_ok() {
            self.transport.env.count(&self.peer.outer, Count::SendFailed);
        }
        if detached {
            // Messages on their way may be lost, too. This report makes raft ask where the peer's log stands.
            self.transport.report(PeerEvent::Unreachable(self.peer.id));
        }
    }
}
