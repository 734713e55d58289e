//! Carries Raft messages and snapshots between members, using etcd's peer protocol. Sockets, timers and tasks come from
//! an [`Environment`], so the simulator runs this code too. `server::peer` supplies the production environment.
//!
//! Each member dials two long-lived GETs to every other member, and receives that member's messages in the response
//! bodies. One response carries appends and the other carries all remaining messages, so that a heartbeat never waits
//! behind entries. To send, a member writes into the responses to the GETs that its peers dialled. While a peer has no
//! GET open, messages to it are sent by POST. A snapshot uses a connection of its own.
//!
//! ```text
//!              GET /raft/stream/message/A  ◀──────── dialled by A (receive.rs)
//!   member B   GET /raft/stream/msgapp/A   ◀────────                           member A
//!   serve.rs ──┐
//!   link.rs    └─ queue ▷▷▷ frames ▷▷▷ response body ────────────────────────▶ frames ▷ PeerEvent
//!   post.rs    ── POST /raft (no stream up) ──────────────────────────────────▶
//!   snapshot/  ── POST /raft/snapshot ────────────────────────────────────────▶ file ▷ PeerEvent
//! ```
//!
//! Invariants: sending never blocks. Queues are bounded by message count and by bytes; a message that does not fit is
//! dropped and reported as [`PeerEvent::Unreachable`]. Each peer has at most one stream of each kind, the newest.
//! Messages from another cluster, from another history of this cluster or from a removed member are rejected. A
//! received snapshot is durable under its final name before it is reported.
//!
//! Not supported: etcd's snapshots without a body (v2 store).

mod bodies;
pub(super) mod frames;
pub(super) mod headers;
mod headroom;
mod history;
pub(super) mod link;
mod post;
mod receive;
mod seam;
mod serve;
mod snapshot;
mod stream_log;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bodies::Bodies;
pub use frames::StreamKind;
use futures_util::StreamExt as _;
use http::{Request, Response, StatusCode};
use link::Peer;
use seam::within;
pub use seam::{Body, Connection, Count, Environment, Observation, Progress};
use snapshot::table_files::TableFiles;
use stream_log::StreamLog;
use tokio::sync::{Semaphore, mpsc};

use crate::{
    raft::{Body as RaftBody, Message},
    runtime::{Headroom, PeerCapabilities, PeerEvent},
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
    types::{ClusterId, Instant, NodeId},
};

/// The maximum number of senders outside the member list that the transport keeps track of. They are sent responses so
/// that this member can catch up with a member list that includes them.
const REMOTES_MAX: usize = 16;

/// The maximum number of snapshots that a member receives concurrently.
pub(super) const SNAPSHOT_RECEIVES_MAX: usize = 2;

/// The HTTP status and body text with which the transport rejects a peer's request.
pub type Refused = (StatusCode, String);

/// The error text with which etcd rejects a stream request from a member that it has neither added nor removed.
pub(crate) const UNKNOWN_SENDER: &str = "error sender not found";

/// The local member's identity and the settings of its Raft transport.
#[derive(Clone, Debug)]
pub struct Options {
    /// The id of the local member.
    pub id: NodeId,
    /// The id of the local member's cluster.
    pub cluster: ClusterId,
    /// The local member's advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The etcd version that the local member reports to its peers.
    pub server_version: String,
    /// The timeout for connecting to a peer.
    pub dial_timeout: Duration,
    /// The timeout for a read or write on a connection to a peer.
    pub link_timeout: Duration,
    /// The directory in which snapshots received from peers are stored.
    pub snapshot_dir: PathBuf,
    /// The limits on the transport's send queues and write sizes.
    pub limits: Limits,
}

/// The size limits of the Raft transport's queues and writes. Production uses the defaults; the simulator sets small
/// values so that its runs reach the limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of Raft messages queued for one stream to a peer.
    pub stream_queue_max: usize,
    /// The maximum number of Raft messages queued to be sent by POST to one peer.
    pub post_queue_max: usize,
    /// The limit on the bytes queued for one peer, summed over all its queues. At or above it, new appends to that peer
    /// are dropped.
    pub queue_bytes_max: usize,
    /// The size in bytes at which a stream stops batching queued messages into one write.
    pub write_bytes_max: usize,
    /// The size in bytes of the chunks in which a snapshot file is read for sending.
    pub chunk_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            stream_queue_max: 4096,
            post_queue_max: 64,
            queue_bytes_max: 64 << 20,
            write_bytes_max: 1 << 20,
            chunk_bytes: 64 << 10,
        }
    }
}

/// The transport's view of the other members: current peers, senders that are not in the member list, and removed
/// members.
struct Table<E: Environment> {
    peers: BTreeMap<NodeId, Arc<Peer<E>>>,
    /// Senders that are not in this member's member list, or not yet, like etcd's "remotes". Messages to them are sent
    /// by POST.
    remotes: BTreeMap<NodeId, Arc<Peer<E>>>,
    removed: BTreeSet<NodeId>,
}

impl<E: Environment> Table<E> {
    fn peer_or_remote(&self, id: NodeId) -> Option<&Arc<Peer<E>>> {
        self.peers.get(&id).or_else(|| self.remotes.get(&id))
    }
}

/// A member's Raft transport: sends messages and snapshots to its peers, and receives theirs, over etcd's HTTP peer
/// protocol.
pub struct Transport<E: Environment> {
    /// The environment that provides the transport's time, tasks, connections and disk.
    pub env: E,
    /// The local member's identity and transport settings.
    pub local: Options,
    events: mpsc::Sender<PeerEvent>,
    table: RwLock<Table<E>>,
    receives: Semaphore,
    /// The number of temporary files created for incoming snapshots so far. It makes their names unique.
    staged_file_count: AtomicU64,
    /// The size in bytes of the last incoming snapshot file if it did not fit on the disk, and otherwise 0.
    refused_bytes: AtomicU64,
    /// The state for transferring snapshots as table files. It is set only if the backend has such files, as RocksDB
    /// does.
    table_files: OnceLock<Arc<TableFiles<E::Disk>>>,
    bodies: Bodies,
    origins: history::Origins,
    headrooms: headroom::Headrooms,
    /// Whether this member has announced that it is stopping.
    is_stopping: AtomicBool,
    pub(crate) greeting: RwLock<headers::Greeting>,
}

impl<E: Environment> Transport<E> {
    /// Creates a transport without peers. Received messages and other peer events are sent to `events`. While that
    /// queue is full, the transport stops reading, and messages queue up at the senders.
    pub fn new(env: E, local: Options, events: mpsc::Sender<PeerEvent>) -> Arc<Self> {
        let table =
            RwLock::new(Table { peers: BTreeMap::new(), remotes: BTreeMap::new(), removed: BTreeSet::new() });
        let receives = Semaphore::new(SNAPSHOT_RECEIVES_MAX);
        let staged_file_count = AtomicU64::new(0);
        Arc::new(Self {
            env,
            local,
            events,
            table,
            receives,
            staged_file_count,
            refused_bytes: AtomicU64::new(0),
            table_files: OnceLock::new(),
            bodies: Bodies::default(),
            origins: Default::default(),
            headrooms: Default::default(),
            is_stopping: AtomicBool::new(false),
            greeting: RwLock::new(Default::default()),
        })
    }

    /// Queues Raft messages for their recipients, without blocking. Messages to unknown members are dropped silently;
    /// if a peer's queue is full, the message is dropped and the peer is reported as unreachable.
    pub fn send(&self, messages: Vec<Message>) {
        if let Some(files) = self.table_files.get() {
            files.record_batch();
        }

        let mut failed = BTreeSet::new();
        let table = self.read();
        for message in newest_acknowledgements(messages) {
            let to = message.to;
            let Some(peer) = table.peer_or_remote(to) else { continue };
            self.env.observe(Observation::Offered(&message));
            if !peer.try_enqueue(message, &self.local.limits) {
                self.env.observe(Observation::Dropped);
                self.env.count(&peer.env_state, Count::SendFailed);
                failed.insert(to);
            }
        }
        drop(table);

        for id in failed {
            self.report(PeerEvent::Unreachable(id));
        }
    }

    /// Adds the member `id` as a peer and starts dialling its streams. If it is already a peer, only its URLs are
    /// updated.
    pub fn add_peer(self: &Arc<Self>, id: NodeId, urls: Vec<String>) {
        self.add_peer_and(id, urls, |_| {});
    }

    /// Adds a peer like [`Self::add_peer`]. If the peer is new, `started` is called with it before any other thread can
    /// remove it, so that the caller can attach its own tasks.
    pub(crate) fn add_peer_and(
        self: &Arc<Self>,
        id: NodeId,
        urls: Vec<String>,
        started: impl FnOnce(&Arc<Peer<E>>),
    ) {
        if id == self.local.id || urls.is_empty() {
            return;
        }
        let mut table = self.write();
        if let Some(peer) = table.peers.get(&id) {
            peer.set_urls(urls);
            return;
        }

        table.removed.remove(&id);
        // Stop the remote first: that removes its metrics, which have the same labels as the new peer's.
        if let Some(remote) = table.remotes.remove(&id) {
            remote.stop(&self.env);
        }
        let peer = self.start(id, urls);
        for kind in StreamKind::ALL {
            peer.spawn(&self.env, receive::run(Arc::clone(self), Arc::clone(&peer), kind));
        }
        started(&peer);
        table.peers.insert(id, peer);
    }

    /// Stops the links to the member `id`, and rejects its future requests as those of a removed member.
    pub fn remove_peer(&self, id: NodeId) {
        let mut table = self.write();
        table.removed.insert(id);
        self.headrooms.note(id, Headroom::Ample);
        let links = [table.peers.remove(&id), table.remotes.remove(&id)];
        drop(table);
        for peer in links.into_iter().flatten() {
            peer.stop(&self.env);
        }
    }

    /// Tells the peers that this member is about to stop on request, so that they don't warn when its streams end.
    pub fn announce_stop(&self) {
        self.is_stopping.store(true, SeqCst);
        for peer in self.read().peers.values() {
            peer.status_changed.wake();
        }
    }

    /// Stops the links to all peers. Connections that peers have opened are served until the listener closes.
    pub fn stop(&self) {
        let mut table = self.write();
        let peers = std::mem::take(&mut table.peers);
        let remotes = std::mem::take(&mut table.remotes);
        drop(table);
        for peer in peers.into_values().chain(remotes.into_values()) {
            peer.stop(&self.env);
        }
    }

    /// Returns the time since which both streams from the peer `id` have been up, or `None` if either is down.
    pub fn active_since(&self, id: NodeId) -> Option<Instant> {
        self.peer(id)?.active_since()
    }

    /// Returns whether the peer's process appears to have exited: its streams have closed, and all its URLs have
    /// refused connections since.
    pub fn is_gone(&self, id: NodeId) -> bool {
        self.peer(id).is_some_and(|peer| peer.is_gone())
    }

    /// Sets this member's leader priority, which it sends to a peer whenever it dials a stream.
    pub fn set_leader_priority(&self, priority: i64) {
        self.greeting.write().leader_priority = priority;
    }

    /// Returns the features that the peer `id` supports, according to the HTTP headers that it sent most recently.
    pub fn capabilities(&self, id: NodeId) -> PeerCapabilities {
        self.target(id).map(|peer| peer.capabilities()).unwrap_or_default()
    }

    /// Returns whether any peer runs a Kontiki release that forwards learner promotions without the client's auth
    /// token.
    pub fn has_tokenless_peer(&self) -> bool {
        self.read().peers.values().any(|peer| peer.capabilities().forwards_no_token)
    }

    fn read(&self) -> RwLockReadGuard<'_, Table<E>> {
        self.table.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table<E>> {
        self.table.write()
    }

    /// Returns whether the member `id` was removed from the cluster, so that its requests are rejected.
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.read().removed.contains(&id)
    }

    /// Returns the keys that this member has issued to its current peers, with which they authenticate relayed client
    /// requests.
    pub(crate) fn relay_keys(&self) -> Vec<http::HeaderValue> {
        let peers = self.read().peers.keys().copied().collect::<Vec<_>>();
        let greeting = self.greeting.read().clone();
        peers.into_iter().filter_map(|peer| greeting.relay_key_for(peer)).collect()
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<Arc<Peer<E>>> {
        self.read().peers.get(&id).cloned()
    }

    /// Returns the link state for `id`, whether it is a peer or a known sender that is not in the member list yet.
    pub(crate) fn target(&self, id: NodeId) -> Option<Arc<Peer<E>>> {
        self.read().peer_or_remote(id).cloned()
    }

    /// Registers a sender that is not in the member list, so that responses can be posted to it. `urls` is the
    /// comma-separated list from its request headers.
    fn add_remote(self: &Arc<Self>, id: NodeId, urls: &str) {
        let urls: Vec<String> = urls.split(',').filter(|url| !url.is_empty()).map(Into::into).collect();
        let mut table = self.write();
        let is_other_member = id.0 != 0 && id != self.local.id;
        let is_known = table.peer_or_remote(id).is_some() || table.removed.contains(&id);
        if !is_other_member || is_known || urls.is_empty() || table.remotes.len() >= REMOTES_MAX {
            return;
        }

        tracing::info!(
            remote_peer_id = %id, remote_peer_urls = ?urls,
            "added remote peer that is not in the member list yet; using the URLs that it sent"
        );
        table.remotes.insert(id, self.start(id, urls));
    }

    /// Creates the link state for a peer and starts the workers that send to it by POST. No streams are dialled.
    fn start(self: &Arc<Self>, id: NodeId, urls: Vec<String>) -> Arc<Peer<E>> {
        let (peer, queue) = Peer::new(self, id, urls);
        post::start(self, &peer, queue);
        peer
    }

    /// Reports an event to the member without waiting. If the event queue is full, the event is dropped, so use this
    /// only for kinds of events that recur.
    fn report(&self, event: PeerEvent) {
        self.env.observe(Observation::Reported(&event));
        drop(self.events.try_send(event));
    }

    /// Delivers an event that must not be lost to the member, waiting while the event queue is full. Returns `false` if
    /// the member has stopped.
    pub(crate) async fn deliver(&self, event: PeerEvent) -> bool {
        self.env.observe(Observation::Reported(&event));
        self.events.send(event).await.is_ok()
    }

    /// Delivers a received Raft message to the member, waiting while the event queue is full. `stream` is the kind of
    /// stream that it arrived on, or `None` for a POST.
    async fn deliver_message(&self, message: Message, stream: Option<StreamKind>) {
        self.env.observe(Observation::Received(&message, stream));
        drop(self.events.send(PeerEvent::Message(message)).await);
    }

    fn log(&self) -> StreamLog<'_, E> {
        StreamLog { me: self.local.id, cluster: self.local.cluster, env: &self.env }
    }

    /// Opens a connection to a peer URL within the dial timeout. Writes on the connection are subject to the link
    /// timeout.
    pub(crate) async fn connect(&self, url: &str) -> io::Result<E::Connection> {
        within(&self.env, self.local.dial_timeout, self.env.connect(url, self.local.link_timeout)).await?
    }

    /// Sends a request to a peer, and waits at most the link timeout for the response headers.
    pub(crate) async fn request(
        &self,
        connection: &mut E::Connection,
        request: Request<Body>,
    ) -> io::Result<Response<Body>> {
        within(&self.env, self.local.link_timeout, connection.send(request)).await?
    }

    /// Reads a response body as text, for a log or error message. Stops after about 4 KiB, or on an error or timeout.
    pub(crate) async fn body_text(&self, mut body: Body) -> String {
        let mut text = Vec::new();
        while let Ok(Some(Ok(data))) = within(&self.env, self.local.link_timeout, body.next()).await {
            text.extend_from_slice(&data);
            if text.len() > 4096 {
                break;
            }
        }
        String::from_utf8_lossy(&text).into_owned()
    }
}

/// Returns the error for a peer's response that has an unexpected `status`, with the text of its `body`.
fn status_error(status: StatusCode, body: &str) -> io::Error {
    io::Error::other(format!("{status}: {}", body.trim_end()))
}

/// Returns the rejection of a peer's request with the status 400.
fn bad_request(text: impl ToString) -> Refused {
    (StatusCode::BAD_REQUEST, text.to_string())
}

/// Returns the rejection of a peer's request with the status 404.
fn not_found(text: impl ToString) -> Refused {
    (StatusCode::NOT_FOUND, text.to_string())
}

/// Returns the rejection of a peer's request with the status 500.
fn internal_error(text: impl ToString) -> Refused {
    (StatusCode::INTERNAL_SERVER_ERROR, text.to_string())
}

/// Removes redundant `AppendAccepted` messages from a batch, keeping only the one with the highest index for each peer
/// and term. It says how far the log matches, so the others add nothing.
fn newest_acknowledgements(mut messages: Vec<Message>) -> Vec<Message> {
    let acknowledgements =
        messages.iter().filter(|message| matches!(message.body, RaftBody::AppendAccepted { .. })).count();
    if acknowledgements < 2 {
        return messages;
    }

    let mut newest = BTreeMap::new();
    for message in &messages {
        if let RaftBody::AppendAccepted { matched } = message.body {
            let best = newest.entry((message.to, message.term)).or_insert(matched);
            *best = matched.max(*best);
        }
    }

    messages.retain(|message| match message.body {
        RaftBody::AppendAccepted { matched } => {
            let key = (message.to, message.term);
            let is_newest = newest.get(&key) == Some(&matched);
            if is_newest {
                // Of equal ones, the first stays.
                newest.remove(&key);
            }
            is_newest
        }
        RaftBody::Propose { .. }
        | RaftBody::Append { .. }
        | RaftBody::AppendRejected { .. }
        | RaftBody::Vote { .. }
        | RaftBody::VoteReply { .. }
        | RaftBody::Snapshot(_)
        | RaftBody::Heartbeat { .. }
        | RaftBody::HeartbeatReply { .. }
        | RaftBody::TransferLeader { .. }
        | RaftBody::TimeoutNow
        | RaftBody::ReadIndex { .. }
        | RaftBody::ReadIndexReply { .. } => true,
    });
    messages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Index, Term};

    #[test]
    fn only_the_newest_acknowledgement_of_a_batch_goes_out() {
        let message = |to, term, body| Message { from: NodeId(1), to: NodeId(to), term: Term(term), body };
        let accepted = |index| RaftBody::AppendAccepted { matched: Index(index) };
        let sent = vec![
            message(2, 1, accepted(4)),
            message(3, 1, accepted(4)),
            message(2, 1, RaftBody::TimeoutNow),
            message(2, 1, accepted(6)),
            message(2, 2, accepted(5)),
            message(2, 1, accepted(6)),
        ];
        let kept = newest_acknowledgements(sent);
        let expected = [
            message(3, 1, accepted(4)),
            message(2, 1, RaftBody::TimeoutNow),
            message(2, 1, accepted(6)),
            message(2, 2, accepted(5)),
        ];
        assert_eq!(kept, expected);
    }
}
