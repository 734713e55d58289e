//! One peer: its URLs, the queues towards it, and which of its streams are up.

use crate::server::peer::Refusal;
use crate::types::LeaseId;
use std::{
    collections::BTreeSet,
    convert::Infallible,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU8, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use hyper::body::{Body as HttpBody, Frame};
use prometheus::IntCounter;
use tokio::{
    sync::{mpsc, oneshot},
    task::AbortHandle,
    time::{Interval, MissedTickBehavior},
};

use super::{Shared, StreamKind, frames::FrameWriter};
use crate::{
    raft::{Body, Entry, Message, Payload},
    runtime::PeerEvent,
    types::{Instant, NodeId},
};

/// The most messages that wait for one stream.
const STREAM_QUEUE_MAX: usize = 4096;
/// The most messages that wait for POSTs.
const POST_QUEUE_MAX: usize = 64;
/// While this many bytes wait for one peer, over all its queues, appends to it are dropped.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The most lease renewals that wait for one leader.
pub(super) const RENEWALS_MAX: usize = 64 * 1024;
/// One write collects queued messages until it has this many bytes.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// How often a silent stream sends a heartbeat: a third of the other end's timeout.
const HEARTBEAT_PERIOD: Duration = Duration::from_nanos(5_000_000_000 / 3);

/// A lease to renew, and the channel for the seconds that it has after that: None if the lease does not exist. The
/// channel is dropped if no answer came.
pub(super) type Renewal = (LeaseId, oneshot::Sender<Result<Option<i64>, Refusal>>);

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
pub(super) fn weight(message: &Message) -> usize {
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

/// This peer's counters in the metrics.
pub(super) struct Counters {
    pub(super) sent_bytes: IntCounter,
    pub(super) received_bytes: IntCounter,
    pub(super) sent_failures: IntCounter,
    pub(super) received_failures: IntCounter,
}

/// The peer's URLs, and the one in use.
struct Urls {
    list: Vec<String>,
    picked: usize,
}

/// The state of a peer's links.
struct State {
    urls: Urls,
    /// The queues of the streams that the peer dialled, each with the number of its stream.
    lanes: [Option<(u64, mpsc::Sender<Parcel>)>; 2],
    streams: u64,
    /// Which of the streams that this member dialled are up. `since` says since when both are.
    incoming: [bool; 2],
    since: Option<Instant>,
    /// While they are not: since when, and the reasons that were logged.
    failing: Option<(tokio::time::Instant, BTreeSet<String>)>,
    tasks: Vec<AbortHandle>,
}

/// The receiving ends of a peer's queues, for the tasks that send.
pub(super) struct Waiting {
    pub(super) parcels: mpsc::Receiver<Parcel>,
    pub(super) renewals: mpsc::Receiver<Renewal>,
}

/// Another member, and the links to it.
pub(super) struct Peer {
    pub(super) id: NodeId,
    state: Mutex<State>,
    post: mpsc::Sender<Parcel>,
    /// Leases that the peer is asked to renew while it is the leader.
    pub(super) renewals: mpsc::Sender<Renewal>,
    queued: Arc<AtomicUsize>,
    level: AtomicU8,
    pub(super) counters: Counters,
}

impl Peer {
    /// Creates a peer without links, and returns the queues that its tasks will read.
    pub(super) fn new(shared: &Shared, id: NodeId, urls: Vec<String>) -> (Arc<Self>, Waiting) {
        let (post, parcels) = mpsc::channel(POST_QUEUE_MAX);
        let (renewals, asked) = mpsc::channel(RENEWALS_MAX);
        let network = &shared.metrics.network;
        let label = id.to_string();
        let labels = [label.as_str()];
        let state = State {
            urls: Urls { list: urls, picked: 0 },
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
            renewals,
            queued: Arc::default(),
            level: AtomicU8::new(0),
            counters: Counters {
                sent_bytes: network.peer_sent_bytes.with_label_values(&labels),
                received_bytes: network.peer_received_bytes.with_label_values(&labels),
                sent_failures: network.peer_sent_failures.with_label_values(&labels),
                received_failures: network.peer_received_failures.with_label_values(&labels),
            },
        };
        (Arc::new(peer), Waiting { parcels, renewals: asked })
    }

    /// Sets the tasks that serve this peer. [`Peer::stop`] ends them.
    pub(super) fn keep(&self, tasks: Vec<AbortHandle>) {
        self.lock().tasks = tasks;
    }

    /// Ends all links to this peer.
    pub(super) fn stop(&self, shared: &Shared) {
        let mut state = self.lock();
        for task in state.tasks.drain(..) {
            task.abort();
        }
        state.lanes = [None, None];
        drop(state);
        for kind in StreamKind::ALL {
            self.set_incoming(shared, kind, false);
        }
        let labels = [&shared.local.id.to_string(), &self.id.to_string()];
        drop(shared.metrics.network.known_peers.remove_label_values(&labels));
        drop(shared.metrics.network.active_peers.remove_label_values(&labels));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The URL in use.
    pub(super) fn url(&self) -> String {
        let state = self.lock();
        state.urls.list.get(state.urls.picked).cloned().unwrap_or_default()
    }

    /// Moves on to the next URL because `url` failed, unless another task has done so already.
    pub(super) fn url_failed(&self, url: &str) {
        let urls = &mut self.lock().urls;
        if urls.list.get(urls.picked).is_some_and(|picked| picked == url) {
            urls.picked = (urls.picked + 1) % urls.list.len();
        }
    }

    /// All its URLs. The one in use comes first.
    pub(super) fn urls(&self) -> Vec<String> {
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

    /// Records the level of Kontiki in the peer's newest headers.
    pub(super) fn set_level(&self, level: u8) {
        self.level.store(level, Ordering::Relaxed);
    }

    pub(super) fn level(&self) -> u8 {
        self.level.load(Ordering::Relaxed)
    }

    pub(super) fn is_kontiki(&self) -> bool {
        self.level() > 0
    }

    /// Queues a message for the stream of its kind, or for a POST if there is no stream. Returns false if the
    /// message was dropped.
    pub(super) fn offer(&self, message: Message) -> bool {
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
        if kind == StreamKind::Append && queued >= QUEUE_BYTES_MAX {
            return false;
        }
        let state = self.lock();
        match &state.lanes[kind.slot()] {
            Some((_, lane)) => lane.try_send(parcel).is_ok(),
            None => self.post.try_send(parcel).is_ok(),
        }
    }

    /// Attaches a stream that the peer dialled. An older stream of the same kind ends.
    pub(super) fn attach(self: &Arc<Self>, shared: &Arc<Shared>, kind: StreamKind) -> StreamBody {
        let (lane, parcels) = mpsc::channel(STREAM_QUEUE_MAX);
        let mut state = self.lock();
        state.streams += 1;
        let number = state.streams;
        state.lanes[kind.slot()] = Some((number, lane));
        drop(state);
        let mut heartbeat = tokio::time::interval(HEARTBEAT_PERIOD);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        StreamBody {
            shared: Arc::clone(shared),
            peer: Arc::clone(self),
            kind,
            number,
            parcels,
            writer: FrameWriter::new(kind),
            heartbeat,
            wrote: false,
        }
    }

    /// Whether to log why the peer can't be reached: each reason once, and only if it lasts for `grace`.
    pub(super) fn is_news(&self, why: &str, grace: Duration) -> bool {
        let mut state = self.lock();
        let now = tokio::time::Instant::now();
        let (since, logged) = state.failing.get_or_insert_with(|| (now, BTreeSet::new()));
        // For a certificate that has run out, the text goes on with the time.
        let reason = why.split(": current time").next().unwrap_or(why);
        now >= *since + grace && logged.insert(reason.to_owned())
    }

    /// Records that a stream that this member dialled came up or went down.
    pub(super) fn set_incoming(&self, shared: &Shared, kind: StreamKind, up: bool) {
        let mut state = self.lock();
        state.incoming[kind.slot()] = up;
        let active = state.incoming == [true; 2];
        if active == state.since.is_some() {
            return;
        }
        state.since = active.then(|| (shared.local.now)());
        state.failing = None;
        drop(state);
        let labels = [&shared.local.id.to_string(), &self.id.to_string()];
        let network = &shared.metrics.network;
        network.active_peers.with_label_values(&labels).set(active.into());
        if active {
            tracing::info!(remote_peer_id = %self.id, url = self.url(), "peer became active");
        } else {
            network.disconnected_peers.with_label_values(&labels).inc();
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
pub(super) struct StreamBody {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    kind: StreamKind,
    number: u64,
    parcels: mpsc::Receiver<Parcel>,
    writer: FrameWriter,
    heartbeat: Interval,
    /// Whether a message was written since the last tick.
    wrote: bool,
}

impl HttpBody for StreamBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        let mut out = BytesMut::new();
        while out.len() < WRITE_BYTES_MAX {
            match this.parcels.poll_recv(context) {
                Poll::Ready(Some(parcel)) => {
                    this.writer.message(parcel.message(), &mut out);
                    this.wrote = true;
                }
                // A newer stream has replaced this one.
                Poll::Ready(None) if out.is_empty() => return Poll::Ready(None),
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        while this.heartbeat.poll_tick(context).is_ready() {
            if !this.wrote {
                this.writer.heartbeat(&mut out);
            }
            this.wrote = false;
        }
        if out.is_empty() {
            return Poll::Pending;
        }
        this.peer.counters.sent_bytes.inc_by(out.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(out.freeze()))))
    }
}

impl Drop for StreamBody {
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
            self.peer.counters.sent_failures.inc();
        }
        if detached {
            // Messages on their way may be lost, too. This report makes raft ask where the peer's log stands.
            self.shared.report(PeerEvent::Unreachable(self.peer.id));
        }
    }
}
