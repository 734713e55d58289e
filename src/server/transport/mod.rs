//! Carries raft's messages and snapshots between members, in etcd's peer protocol. Sockets, timers and tasks are behind
//! an [`Environment`], so the simulator runs this code, too.
//!
//! Each member dials two long GETs to every other member, and receives that member's messages in the response
//! bodies. One response carries appends, the other all other messages, so that a heartbeat never waits behind
//! entries. To send, a member writes into the responses to the GETs that the others dialled. While a peer has no
//! GET open, messages go out by POST. A snapshot has a connection of its own.
//!
//! ```text
//!              GET /raft/stream/message/A  ◀──────── dialled by A (receive.rs)
//!   member B   GET /raft/stream/msgapp/A   ◀────────                           member A
//!   serve.rs ──┐
//!   link.rs    └─ lane ▷▷▷ frames ▷▷▷ response body ─────────────────────────▶ frames ▷ PeerEvent
//!   post.rs    ── POST /raft (no stream up) ──────────────────────────────────▶
//!   snapshot/  ── POST /raft/snapshot ────────────────────────────────────────▶ file ▷ PeerEvent
//! ```
//!
//! Invariants: Sending never blocks. A queue is bounded by messages and by bytes; a message that does not fit is
//! dropped and reported as [`PeerEvent::Unreachable`]. Each peer has at most one stream of a kind, the newest.
//! Messages from another cluster or history, or from a removed member are refused. A received snapshot is durable under its
//! final name before it is reported.
//!
//! Left out: etcd's snapshots without a body (v2 store).

mod bodies;
pub(super) mod frames;
pub(super) mod headers;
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
    sync::{Arc, OnceLock, atomic::AtomicU64},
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
    runtime::{PeerCapabilities, PeerEvent},
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
    types::{ClusterId, Instant, NodeId},
};

/// The most unknown senders that are answered while this member catches up with the member list.
const REMOTES_MAX: usize = 16;

/// The most snapshots received at once.
pub(super) const SNAPSHOT_RECEIVES_MAX: usize = 2;

/// Why a request was refused: the status and the text of the answer.
pub type Refused = (StatusCode, String);

/// The text with which etcd refuses the stream of a member that it has neither added nor removed.
pub(crate) const UNKNOWN_SENDER: &str = "error sender not found";

/// What the transport needs to know of this member.
#[derive(Clone, Debug)]
pub struct Options {
    /// Its id.
    pub id: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Where its peers reach it.
    pub peer_urls: Vec<String>,
    /// The version of etcd that it reports.
    pub server_version: String,
    /// How long opening a connection may take.
    pub dial_timeout: Duration,
    /// How long a link's read or write waits at most.
    pub link_timeout: Duration,
    /// The directory for the bodies of received snapshots.
    pub snapshot_dir: PathBuf,
    /// The sizes of its queues and writes.
    pub limits: Limits,
}

/// Production has the defaults. The simulator makes them small, so that its runs reach them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most messages that wait for one stream.
    pub stream_queue_max: usize,
    /// The most messages that wait for POSTs to one peer.
    pub post_queue_max: usize,
    /// While this many bytes wait for one peer, over all its queues, appends to it are dropped.
    pub queue_bytes_max: usize,
    /// One write collects queued messages until it has this many bytes.
    pub write_bytes_max: usize,
    /// A snapshot's body is read in pieces of this size.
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

/// The other members that this member knows.
struct Table<E: Environment> {
    peers: BTreeMap<NodeId, Arc<Peer<E>>>,
    /// Senders that are not in the member list, or not yet. They are answered by POST.
    remotes: BTreeMap<NodeId, Arc<Peer<E>>>,
    removed: BTreeSet<NodeId>,
}

/// One member's links to the others.
pub struct Transport<E: Environment> {
    /// What it runs on.
    pub env: E,
    /// This member.
    pub local: Options,
    events: mpsc::Sender<PeerEvent>,
    table: RwLock<Table<E>>,
    receives: Semaphore,
    /// How many files were begun for snapshots.
    staged: AtomicU64,
    /// Set if the backend has files that can be sent.
    table_files: OnceLock<Arc<TableFiles<E::Disk>>>,
    bodies: Bodies,
    origins: history::Origins,
    pub(crate) greeting: RwLock<headers::Greeting>,
}

impl<E: Environment> Transport<E> {
    /// Creates the links, without peers yet. What arrives goes to `events`. While that queue is full, the links stop
    /// reading, and messages collect at the senders.
    pub fn new(env: E, local: Options, events: mpsc::Sender<PeerEvent>) -> Arc<Self> {
        let table =
            RwLock::new(Table { peers: BTreeMap::new(), remotes: BTreeMap::new(), removed: BTreeSet::new() });
        let (receives, staged) = (Semaphore::new(SNAPSHOT_RECEIVES_MAX), AtomicU64::new(0));
        Arc::new(Self {
            env,
            local,
            events,
            table,
            receives,
            staged,
            table_files: OnceLock::new(),
            bodies: Bodies::default(),
            origins: Default::default(),
            greeting: RwLock::new(Default::default()),
        })
    }

    /// Queues messages. Those for unknown members are dropped.
    pub fn send(&self, messages: Vec<Message>) {
        self.table_files.get().inspect(|files| files.note_batch());
        let mut failed = BTreeSet::new();
        let table = self.read();
        for message in newest_acknowledgements(messages) {
            let to = message.to;
            let peer = table.peers.get(&to).or_else(|| table.remotes.get(&to));
            let Some(peer) = peer else { continue };
            self.env.observe(Observation::Offered(&message));
            if !peer.offer(message, &self.local.limits) {
                self.env.observe(Observation::Dropped);
                self.env.count(&peer.outer, Count::SendFailed);
                failed.insert(to);
            }
        }
        drop(table);
        for id in failed {
            self.report(PeerEvent::Unreachable(id));
        }
    }

    /// Starts links to a member. If there are links already, they go to its new URLs.
    pub fn add_peer(self: &Arc<Self>, id: NodeId, urls: Vec<String>) {
        self.add_peer_and(id, urls, |_| {});
    }

    /// The same. `started` gets a new peer before anybody can stop it.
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
        // It takes its metrics with it, which have the same labels as the new ones.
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

    /// Ends the links to a member, and refuses it from now on.
    pub fn remove_peer(&self, id: NodeId) {
        let mut table = self.write();
        table.removed.insert(id);
        let links = [table.peers.remove(&id), table.remotes.remove(&id)];
        drop(table);
        for peer in links.into_iter().flatten() {
            peer.stop(&self.env);
        }
    }

    /// Ends all links. Connections that others opened are served until the listener ends.
    pub fn stop(&self) {
        let mut table = self.write();
        let peers = std::mem::take(&mut table.peers);
        let remotes = std::mem::take(&mut table.remotes);
        drop(table);
        for peer in peers.into_values().chain(remotes.into_values()) {
            peer.stop(&self.env);
        }
    }

    /// Since when both streams from a peer are up; None if they are not.
    pub fn active_since(&self, id: NodeId) -> Option<Instant> {
        self.peer(id)?.active_since()
    }

    /// Whether a peer's streams have closed, and its port has refused since.
    pub fn is_gone(&self, id: NodeId) -> bool {
        self.peer(id).is_some_and(|peer| peer.is_gone())
    }

    /// Sets the leader priority that is sent with each request for a stream.
    pub fn set_leader_priority(&self, priority: i64) {
        self.greeting.write().leader_priority = priority;
    }

    /// What a peer's newest headers say that it can do.
    pub fn capabilities(&self, id: NodeId) -> PeerCapabilities {
        self.target(id).map(|peer| peer.capabilities()).unwrap_or_default()
    }

    /// Whether some peer forwards promotions without a token.
    pub fn has_tokenless_peer(&self) -> bool {
        self.read().peers.values().any(|peer| peer.capabilities().forwards_no_token)
    }

    fn read(&self) -> RwLockReadGuard<'_, Table<E>> {
        self.table.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table<E>> {
        self.table.write()
    }

    /// Whether a member was removed, and is refused.
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.read().removed.contains(&id)
    }

    /// The keys that this member has given to its current peers.
    pub(crate) fn relay_keys(&self) -> Vec<http::HeaderValue> {
        let (peers, greeting) =
            (self.read().peers.keys().copied().collect::<Vec<_>>(), self.greeting.read().clone());
        peers.into_iter().filter_map(|peer| greeting.relay_key_for(peer)).collect()
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<Arc<Peer<E>>> {
        self.read().peers.get(&id).cloned()
    }

    /// Returns a peer, or a sender that is not in the member list yet.
    pub(crate) fn target(&self, id: NodeId) -> Option<Arc<Peer<E>>> {
        let table = self.read();
        table.peers.get(&id).or_else(|| table.remotes.get(&id)).cloned()
    }

    /// Remembers an unknown sender by the URLs that it shows, so that it can be answered.
    fn add_remote(self: &Arc<Self>, id: NodeId, urls: &str) {
        let urls: Vec<String> = urls.split(',').filter(|url| !url.is_empty()).map(Into::into).collect();
        let mut table = self.write();
        let known = id.0 == 0
            || id == self.local.id
            || table.peers.contains_key(&id)
            || table.remotes.contains_key(&id)
            || table.removed.contains(&id);
        if known || urls.is_empty() || table.remotes.len() >= REMOTES_MAX {
            return;
        }
        tracing::info!(
            remote_peer_id = %id, remote_peer_urls = ?urls,
            "added remote peer that is not in the member list yet; using the URLs that it sent"
        );
        table.remotes.insert(id, self.start(id, urls));
    }

    /// Creates a peer that gets messages by POST.
    fn start(self: &Arc<Self>, id: NodeId, urls: Vec<String>) -> Arc<Peer<E>> {
        let (peer, parcels) = Peer::new(self, id, urls);
        post::start(self, &peer, parcels);
        peer
    }

    /// Reports an event that may be lost. If the queue is full, the event is dropped: more of its kind will follow.
    fn report(&self, event: PeerEvent) {
        self.env.observe(Observation::Reported(&event));
        drop(self.events.try_send(event));
    }

    /// Reports an event that must not be lost. Waits while the queue is full. Returns false if the member has stopped.
    pub(crate) async fn deliver(&self, event: PeerEvent) -> bool {
        self.env.observe(Observation::Reported(&event));
        self.events.send(event).await.is_ok()
    }

    /// The same for a message that came on a stream, or else by POST.
    async fn deliver_message(&self, message: Message, stream: Option<StreamKind>) {
        self.env.observe(Observation::Received(&message, stream));
        drop(self.events.send(PeerEvent::Message(message)).await);
    }

    fn log(&self) -> StreamLog<'_, E> {
        StreamLog { me: self.local.id, cluster: self.local.cluster, env: &self.env }
    }

    /// Opens a connection to a peer URL, with a link's timeouts.
    pub(crate) async fn connect(&self, url: &str) -> io::Result<E::Connection> {
        within(&self.env, self.local.dial_timeout, self.env.connect(url, self.local.link_timeout)).await?
    }

    /// Sends a request, and waits for the head of its response for the link's timeout.
    pub(crate) async fn request(
        &self,
        connection: &mut E::Connection,
        request: Request<Body>,
    ) -> io::Result<Response<Body>> {
        within(&self.env, self.local.link_timeout, connection.send(request)).await?
    }

    /// Reads the text of an answer, for a log line. Stops after about 4 KiB.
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

/// Keeps only the newest acknowledgement to each peer in each term. It says up to where the log matches, so the
/// older ones add nothing.
fn newest_acknowledgements(mut messages: Vec<Message>) -> Vec<Message> {
    let accepted = |message: &Message| matches!(message.body, RaftBody::AppendAccepted { .. });
    if messages.iter().filter(|message| accepted(message)).count() < 2 {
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
            // Of equal ones, the first stays.
            newest.get(&key) == Some(&matched) && newest.remove(&key).is_some()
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
