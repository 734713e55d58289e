//! The transport's state for one peer: its URLs, its capabilities, the queues of messages to it, and which of its
//! streams are up. It also has the response body that writes queued messages to a stream.

use std::{
    collections::{BTreeSet, VecDeque},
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
    task::AtomicWaker,
};
use tokio::sync::mpsc;

use super::{
    Limits, Transport,
    frames::{FrameWriter, StreamKind},
    headers,
    seam::{Count, Environment, Observation},
};
use crate::{
    raft::{Body, Message, Payload},
    runtime::{PeerCapabilities, PeerEvent},
    sync::{Mutex, MutexGuard, lock},
    types::{Instant, NodeId},
};

/// The interval between link heartbeats on an idle stream to a peer. It is a third of the reader's timeout of 5 s.
const HEARTBEAT_PERIOD: Duration = Duration::from_nanos(5_000_000_000 / 3);

/// How many crashes of a peer are remembered.
const CRASHES_MAX: usize = 100;

const INACTIVE: &str = "peer became inactive (message send to peer failed)";

/// A Raft message in a peer's send queue. Its size counts against the peer's limit on queued bytes until it is dropped.
pub(super) struct QueuedMessage {
    message: Message,
    size: usize,
    queued_bytes: Arc<AtomicUsize>,
}

impl QueuedMessage {
    pub(super) fn message(&self) -> &Message {
        &self.message
    }
}

impl Drop for QueuedMessage {
    fn drop(&mut self) {
        self.queued_bytes.fetch_sub(self.size, Ordering::Relaxed);
    }
}

/// Estimates the size of a Raft message in bytes, for queue limits and statistics.
pub(crate) fn estimated_bytes(message: &Message) -> usize {
    match &message.body {
        Body::Append { entries, .. } => {
            128 + entries.iter().map(|entry| estimated_payload_bytes(&entry.payload)).sum::<usize>()
        }
        Body::Propose { payloads } => 128 + payloads.iter().map(estimated_payload_bytes).sum::<usize>(),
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

/// Estimates the size in bytes of a log entry with this `payload`.
fn estimated_payload_bytes(payload: &Payload) -> usize {
    match payload {
        Payload::Command(data) => data.len() + 32,
        Payload::Empty | Payload::Change(_) => 256,
    }
}

/// A peer's URLs, and the index of the one that is currently dialled.
struct Urls {
    list: Vec<String>,
    current_index: usize,
}

/// What this member can tell, from its connection attempts, about whether a peer's process is still running.
#[derive(PartialEq, Eq)]
enum Presence {
    /// No stream from the peer has been up, or the peer has returned after being gone. A refused connection proves
    /// nothing in this state, because the URL may be wrong.
    Unknown,
    /// A stream that this member dialled to the peer has been up. The set holds the peer's URLs that have refused a
    /// connection since then.
    Reached(BTreeSet<String>),
    Gone,
}

/// The mutable state of the links to one peer, guarded by the peer's mutex.
struct State {
    urls: Urls,
    /// The features that the peer supports, according to the HTTP headers that it sent most recently.
    capabilities: PeerCapabilities,
    greeting: headers::Greeting,
    presence: Presence,
    /// For each kind of stream, the send queue of the stream that the peer has dialled, with that stream's sequence
    /// number. `None` while no such stream is open.
    send_queues: [Option<(u64, mpsc::Sender<QueuedMessage>)>; 2],
    last_stream_number: u64,
    /// For each kind of stream, whether the stream that this member dialled to receive from the peer is up.
    is_incoming_up: [bool; 2],
    /// The time since which both incoming streams have been up.
    active_since: Option<Instant>,
    /// Whether the end of the peer's streams is expected, because it has announced its stop or its links were stopped.
    is_leaving: bool,
    /// When the peer's process was found to have exited without announcing it, at most [`CRASHES_MAX`] times.
    crashes: VecDeque<Duration>,
    /// While the peer can't be reached: when the failures began, and the error messages that have already been logged.
    failing: Option<(Duration, BTreeSet<String>)>,
    tasks: Vec<AbortHandle>,
}

/// Another member as the transport sees it: its URLs, its send queues and the state of its streams.
pub(crate) struct Peer<E: Environment> {
    pub(crate) id: NodeId,
    state: Mutex<State>,
    post: mpsc::Sender<QueuedMessage>,
    queued_bytes: Arc<AtomicUsize>,
    /// Wakes the message stream to this peer, so that it reports this member's new headroom, or its stop.
    pub(super) status_changed: AtomicWaker,
    /// The state that the `Environment` keeps for this peer, such as its metrics.
    pub(crate) env_state: E::PeerState,
}

impl<E: Environment> Peer<E> {
    /// Creates a peer with no streams or tasks. Also returns the receiving end of the queue of messages to send to it
    /// by POST.
    pub(super) fn new(
        transport: &Transport<E>,
        id: NodeId,
        urls: Vec<String>,
    ) -> (Arc<Self>, mpsc::Receiver<QueuedMessage>) {
        let (post, queue) = mpsc::channel(transport.local.limits.post_queue_max);
        let state = State {
            urls: Urls { list: urls, current_index: 0 },
            capabilities: PeerCapabilities::default(),
            greeting: Default::default(),
            presence: Presence::Unknown,
            send_queues: [None, None],
            last_stream_number: 0,
            is_incoming_up: [false; 2],
            active_since: None,
            is_leaving: false,
            crashes: VecDeque::new(),
            failing: None,
            tasks: Vec::new(),
        };
        let peer = Self {
            id,
            state: Mutex::new(state),
            post,
            queued_bytes: Arc::default(),
            status_changed: AtomicWaker::new(),
            env_state: transport.env.peer_state(id),
        };
        (Arc::new(peer), queue)
    }

    /// Spawns a task that belongs to this peer. [`Peer::stop`] aborts it.
    pub(crate) fn spawn(&self, env: &E, task: impl Future<Output = ()> + Send + 'static) {
        let (task, abort) = future::abortable(task);
        self.lock().tasks.push(abort);
        env.spawn(task.map(drop));
    }

    /// Aborts this peer's tasks and closes its streams.
    pub(super) fn stop(&self, env: &E) {
        let mut state = self.lock();
        for task in state.tasks.drain(..) {
            task.abort();
        }
        state.send_queues = [None, None];
        state.is_leaving = true;
        drop(state);
        for kind in StreamKind::ALL {
            self.set_incoming(env, kind, false);
        }
        env.count(&self.env_state, Count::Stopped);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Returns the peer's URL that is currently used for dialling.
    pub(crate) fn url(&self) -> String {
        let state = self.lock();
        state.urls.list.get(state.urls.current_index).cloned().unwrap_or_default()
    }

    /// Switches to the peer's next URL after a failure on `url`, unless another task has already switched.
    pub(crate) fn rotate_url_after_failure(&self, url: &str) {
        let urls = &mut self.lock().urls;
        if urls.list.get(urls.current_index).is_some_and(|current| current == url) {
            urls.current_index = (urls.current_index + 1) % urls.list.len();
        }
    }

    /// Switches to the URL after `refused_url`, if the peer's process may just have exited. Only a refusal of each URL
    /// proves that, and the failed requests of other tasks could make the streams skip one URL again and again.
    pub(super) fn rotate_url_after_refusal(&self, refused_url: &str) {
        let state = &mut *self.lock();
        if !matches!(state.presence, Presence::Reached(_)) || state.is_incoming_up.contains(&true) {
            return;
        }
        let urls = &mut state.urls;
        if let Some(position) = urls.list.iter().position(|url| url == refused_url) {
            urls.current_index = (position + 1) % urls.list.len();
        }
    }

    /// Returns all of the peer's URLs, starting with the one currently in use.
    pub(crate) fn urls(&self) -> Vec<String> {
        let urls = &self.lock().urls;
        let mut list = urls.list.clone();
        list.rotate_left(urls.current_index);
        list
    }

    pub(super) fn set_urls(&self, list: Vec<String>) {
        let urls = &mut self.lock().urls;
        if urls.list != list {
            *urls = Urls { list, current_index: 0 };
        }
    }

    /// Updates the peer's capabilities from the HTTP headers that it has just sent. This also shows that the peer is no
    /// longer gone.
    pub(super) fn update_capabilities(&self, headers: &http::HeaderMap) {
        let mut state = self.lock();
        if state.presence == Presence::Gone {
            state.presence = Presence::Unknown;
        }

        let reported = headers::capabilities(headers);
        let etcd_version = if reported.runs_kontiki {
            None
        } else {
            // Not every response of etcd has its version.
            reported.etcd_version.or(state.capabilities.etcd_version)
        };
        state.capabilities = PeerCapabilities { etcd_version, ..reported };
    }

    pub(crate) fn capabilities(&self) -> PeerCapabilities {
        let state = self.lock();
        PeerCapabilities { leader_priority: state.greeting.leader_priority, ..state.capabilities }
    }

    pub(super) fn record_greeting(&self, headers: &http::HeaderMap) {
        self.lock().greeting = headers::Greeting::read(headers);
    }

    /// Returns the key that the peer issued to this member for relaying client requests to it, if any.
    pub(crate) fn relay_key(&self) -> Option<http::HeaderValue> {
        self.lock().greeting.relay_key.clone()
    }

    /// Records that the peer's `url` has refused a TCP connection. Returns `true` if the peer now counts as gone: it
    /// was reached before, both streams are down, and all its URLs have refused.
    pub(super) fn record_refusal(&self, url: &str, now: Duration) -> bool {
        let state = &mut *self.lock();
        let Presence::Reached(refused_urls) = &mut state.presence else { return false };
        if state.is_incoming_up.contains(&true) {
            return false;
        }

        refused_urls.insert(url.to_owned());
        let all_refused = state.urls.list.iter().all(|url| refused_urls.contains(url));
        if !all_refused {
            return false;
        }

        state.presence = Presence::Gone;
        if !state.is_leaving {
            state.crashes.truncate(CRASHES_MAX - 1);
            state.crashes.push_front(now);
        }
        true
    }

    /// Returns how often the peer has exited without announcing it since `since`, on the environment's clock.
    pub(crate) fn crashes_since(&self, since: Duration) -> usize {
        self.lock().crashes.iter().filter(|at| **at >= since).count()
    }

    pub(super) fn is_gone(&self) -> bool {
        self.lock().presence == Presence::Gone
    }

    /// Queues a Raft message for the peer's stream of the matching kind, or for a POST if that stream is not open.
    /// Returns `false` if the message was dropped.
    pub(super) fn try_enqueue(&self, message: Message, limits: &Limits) -> bool {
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

        let size = estimated_bytes(&message);
        let queued_before = self.queued_bytes.fetch_add(size, Ordering::Relaxed);
        let queued = QueuedMessage { message, size, queued_bytes: Arc::clone(&self.queued_bytes) };
        // The byte limit applies only to appends, because heartbeats, votes and the like must always pass. It ignores
        // this message's own size, or an entry larger than the limit could never be sent.
        if kind == StreamKind::Append && queued_before >= limits.queue_bytes_max {
            return false;
        }

        let state = self.lock();
        match &state.send_queues[kind.slot()] {
            Some((_, send_queue)) => send_queue.try_send(queued).is_ok(),
            None => self.post.try_send(queued).is_ok(),
        }
    }

    /// Attaches a stream that the peer has dialled, and returns the response body that carries messages to the peer.
    /// Any older stream of the same kind is closed.
    pub(super) fn attach(self: &Arc<Self>, transport: &Arc<Transport<E>>, kind: StreamKind) -> StreamBody<E> {
        let (send_queue, queue) = mpsc::channel(transport.local.limits.stream_queue_max);
        let mut state = self.lock();
        state.last_stream_number += 1;
        let number = state.last_stream_number;
        state.send_queues[kind.slot()] = Some((number, send_queue));
        drop(state);
        StreamBody {
            transport: Arc::clone(transport),
            peer: Arc::clone(self),
            kind,
            number,
            queue,
            writer: FrameWriter::new(kind),
            tick: future::ready(()).boxed(),
            has_written: false,
        }
    }

    /// Returns whether to log `error_text` as the reason that the peer is unreachable. Each reason is logged once per
    /// outage, and only after the outage has lasted for `grace`.
    pub(super) fn should_log_failure(&self, env: &E, error_text: &str, grace: Duration) -> bool {
        let mut state = self.lock();
        let now = env.elapsed();
        let (since, logged) = state.failing.get_or_insert_with(|| (now, BTreeSet::new()));
        // The error for an expired certificate includes the current time, which would make it new each time.
        let reason = error_text.split(": current time").next().unwrap_or(error_text);
        if now < *since + grace {
            return false;
        }
        logged.insert(reason.to_owned())
    }

    /// Records that the stream of `kind` that this member dialled to the peer is now up or down. Logs and counts the
    /// change if the peer becomes active or inactive.
    pub(super) fn set_incoming(&self, env: &E, kind: StreamKind, up: bool) {
        let mut state = self.lock();
        state.is_incoming_up[kind.slot()] = up;
        if up {
            state.presence = Presence::Reached(BTreeSet::new());
        }
        let active = state.is_incoming_up == [true; 2];
        let was_active = state.active_since.is_some();
        if active == was_active {
            return;
        }

        state.active_since = if active { Some(env.now()) } else { None };
        state.failing = None;
        let is_leaving = state.is_leaving;
        // The log lines call `url`, which takes the same lock.
        drop(state);

        env.count(&self.env_state, Count::Active(active));
        if active {
            tracing::info!(remote_peer_id = %self.id, url = self.url(), "peer became active");
        } else if is_leaving {
            tracing::info!(remote_peer_id = %self.id, url = self.url(), "{INACTIVE}");
        } else {
            tracing::warn!(remote_peer_id = %self.id, url = self.url(), "{INACTIVE}");
        }
    }

    /// Records whether the peer's current message stream has announced that the peer is stopping.
    pub(super) fn set_leaving(&self, is_leaving: bool) {
        self.lock().is_leaving = is_leaving;
    }

    /// Returns whether the peer's streams end, or have ended, as planned.
    pub(crate) fn is_leaving(&self) -> bool {
        self.lock().is_leaving
    }

    pub(super) fn active_since(&self) -> Option<Instant> {
        self.lock().active_since
    }
}

/// The response body of a stream that a peer has dialled. It yields the messages queued for that peer in batches, and
/// link heartbeats while there are none.
pub(super) struct StreamBody<E: Environment> {
    transport: Arc<Transport<E>>,
    peer: Arc<Peer<E>>,
    kind: StreamKind,
    number: u64,
    queue: mpsc::Receiver<QueuedMessage>,
    writer: FrameWriter,
    /// The timer for the next link heartbeat, which is skipped if a message was written in the meantime. The first
    /// heartbeat is due immediately.
    tick: BoxFuture<'static, ()>,
    /// Whether a Raft message was written since the heartbeat timer last fired.
    has_written: bool,
}

impl<E: Environment> Stream for StreamBody<E> {
    type Item = io::Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let Transport { env, local, .. } = &*this.transport;
        let mut out = BytesMut::new();
        if this.kind == StreamKind::Message {
            this.peer.status_changed.register(context.waker());
            let headroom = this.transport.headrooms.own();
            let is_stopping = this.transport.is_stopping.load(Ordering::SeqCst);
            if headroom != this.writer.headroom || is_stopping != this.writer.is_stopping {
                this.writer.headroom = headroom;
                this.writer.is_stopping = is_stopping;
                this.writer.heartbeat(&mut out);
            }
        }

        while out.len() < local.limits.write_bytes_max {
            match this.queue.poll_recv(context) {
                Poll::Ready(Some(queued)) => {
                    env.observe(Observation::Dequeued(queued.message(), Some(this.kind)));
                    out.reserve(queued.size);
                    this.writer.message(queued.message(), &mut out);
                    this.has_written = true;
                }
                // A newer stream has replaced this one.
                Poll::Ready(None) if out.is_empty() => return Poll::Ready(None),
                Poll::Ready(None) | Poll::Pending => break,
            }
        }

        // The new timer is polled too, so that it wakes this task.
        while this.tick.poll_unpin(context).is_ready() {
            if !this.has_written {
                this.writer.heartbeat(&mut out);
            }
            this.has_written = false;
            this.tick = env.sleep(HEARTBEAT_PERIOD).boxed();
        }

        if out.is_empty() {
            return Poll::Pending;
        }
        env.count(&this.peer.env_state, Count::Sent(out.len() as u64));
        Poll::Ready(Some(Ok(out.freeze())))
    }
}

impl<E: Environment> Drop for StreamBody<E> {
    fn drop(&mut self) {
        let mut state = self.peer.lock();
        let send_queue = &mut state.send_queues[self.kind.slot()];
        // A newer stream may have replaced this one, and must keep its queue.
        let detached = send_queue.as_ref().is_some_and(|(number, _)| *number == self.number);
        if detached {
            *send_queue = None;
        }
        drop(state);

        // Messages still in the queue will never be sent.
        while self.queue.try_recv().is_ok() {
            self.transport.env.count(&self.peer.env_state, Count::SendFailed);
        }
        if detached {
            // Messages in flight may be lost too. This report makes Raft probe the peer's log again.
            self.transport.report(PeerEvent::Unreachable(self.peer.id));
        }
    }
}
