//! Links to the other members over etcd's peer protocol.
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
//!   snapshot.rs ─ POST /raft/snapshot ────────────────────────────────────────▶ file ▷ PeerEvent
//!   table_files ─ POST /kontiki/snapshot/… ───────────────────────────────────▶ directory ▷ PeerEvent
//!   renew.rs ──── POST /leases ───────────────────────────────────────────────▶ the leader's clock
//! ```
//!
//! Invariants: Sending never blocks. A queue is bounded by messages and by bytes; a message that does not fit is
//! dropped and reported as [`PeerEvent::Unreachable`]. Each peer has at most one stream of a kind, the newest.
//! Messages from another cluster or from a removed member are refused. A received snapshot is durable under its
//! final name before it is reported.
//!
//! Left out: etcd's snapshots without a body (v2 store).

mod bodies;
mod checks;
mod client;
mod dial;
mod frames;
mod link;
mod post;
mod receive;
mod renew;
mod serve;
mod snapshot;
mod stream_log;
mod table_files;
#[cfg_attr(fuzzing, allow(dead_code))]
mod traffic;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, PoisonError, RwLock},
    time::Duration,
};

use bodies::Bodies;
#[cfg(not(fuzzing))]
pub(crate) use checks::{CALL_PATH, UNKNOWN_CALL, call_member};
#[cfg(not(fuzzing))]
pub(crate) use client::post_to;
pub use client::{ClientError, ClusterView, Renewer, cluster_members, lease_info_on, promote_on, version_of};
pub use frames::{FRAME_BYTES_MAX, Frame, FrameError, FrameReader, FrameWriter, StreamKind};
use hyper::HeaderMap;
use link::Peer;
pub use serve::{HashKv, PeerService, peer_router};
use stream_log::StreamLog;
use table_files::TableFiles;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};
pub(crate) use traffic::Traffic;
#[cfg(not(fuzzing))]
pub(crate) use traffic::{FollowerStats, Rate};

use crate::{
    error::Refusal,
    raft::{Body, Message},
    runtime::{PeerAnswer, PeerEvent, PeerNet, Question},
    server::{metrics::Metrics, net::Tls},
    types::{ClusterId, Instant, NodeId, Revision},
};

/// The most unknown senders that are answered while this member catches up with the member list.
const REMOTES_MAX: usize = 16;

/// The most snapshots received at once.
const SNAPSHOT_RECEIVES_MAX: usize = 2;

/// What the links need to know of this member.
#[derive(Clone)]
pub struct Local {
    /// Its id.
    pub id: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Where its peers reach it (`--initial-advertise-peer-urls`).
    pub peer_urls: Vec<String>,
    /// The version of etcd that it reports, such as `3.5.21`.
    pub server_version: String,
    /// How long opening a connection may take: a second and an election timeout, as in etcd.
    pub dial_timeout: Duration,
    /// How long a link's read or write waits at most: etcd's `--raft-read-timeout`. It is 5 s or more, because the
    /// other end sends heartbeats only every 5 s / 3.
    pub link_timeout: Duration,
    /// The directory for the bodies of received snapshots. It must exist.
    pub snapshot_dir: PathBuf,
    /// TLS for the connections to peers.
    pub tls: Arc<Tls>,
    /// The node's clock.
    pub now: Arc<dyn Fn() -> Instant + Send + Sync>,
}

/// The other members that this member knows.
#[derive(Default)]
struct Table {
    peers: BTreeMap<NodeId, Arc<Peer>>,
    /// Senders that are not in the member list, or not yet. They are answered by POST.
    remotes: BTreeMap<NodeId, Arc<Peer>>,
    removed: BTreeSet<NodeId>,
    /// The versions of the peers that run etcd.
    etcd_versions: BTreeMap<NodeId, [u32; 3]>,
    /// The peers that forward promotions without a token. While there is one, such a promotion is accepted.
    tokenless: BTreeSet<NodeId>,
    /// The peers that run a release without the v2 store.
    without_v2: BTreeSet<NodeId>,
}

pub(super) struct Shared {
    local: Local,
    events: mpsc::Sender<PeerEvent>,
    metrics: Arc<Metrics>,
    runtime: Handle,
    table: RwLock<Table>,
    receives: tokio::sync::Semaphore,
    bodies: Bodies,
    log: StreamLog,
    /// Set only if somebody reads it.
    traffic: OnceLock<Arc<Traffic>>,
    /// Set only if the backend is RocksDB.
    table_files: OnceLock<TableFiles>,
}

impl Shared {
    fn read(&self) -> std::sync::RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_removed(&self, id: NodeId) -> bool {
        self.read().removed.contains(&id)
    }

    fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.read().peers.get(&id).cloned()
    }

    /// Returns a peer, or a sender that is not in the member list yet.
    fn target(&self, id: NodeId) -> Option<Arc<Peer>> {
        let table = self.read();
        table.peers.get(&id).or_else(|| table.remotes.get(&id)).cloned()
    }

    /// Records what a peer runs, by the headers with which a stream opens.
    fn record_version(&self, id: NodeId, headers: &HeaderMap) {
        let mut table = self.write();
        match dial::etcd_version(headers).filter(|_| table.peers.contains_key(&id)) {
            Some(version) => table.etcd_versions.insert(id, version),
            None => table.etcd_versions.remove(&id),
        };
        match dial::forwards_no_token(headers) && table.peers.contains_key(&id) {
            true => table.tokenless.insert(id),
            false => table.tokenless.remove(&id),
        };
        match dial::lacks_v2_store(headers) && table.peers.contains_key(&id) {
            true => table.without_v2.insert(id),
            false => table.without_v2.remove(&id),
        };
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
        table.remotes.insert(id, start(self, id, urls, false));
    }

    /// Reports an event that may be lost. If the queue is full, the event is dropped: more of its kind will follow.
    fn report(&self, event: PeerEvent) {
        if let (Some(traffic), PeerEvent::Unreachable(id)) = (self.traffic.get(), &event) {
            traffic.failed(*id);
        }
        drop(self.events.try_send(event));
    }

    /// Reports an event that must not be lost. Waits while the queue is full.
    async fn deliver(&self, event: PeerEvent) {
        if let (Some(traffic), PeerEvent::Message(message)) = (self.traffic.get(), &event) {
            traffic.received(message);
        }
        drop(self.events.send(event).await);
    }
}

/// Starts the links to a peer. A sender that is not in the member list gets no streams.
fn start(shared: &Arc<Shared>, id: NodeId, urls: Vec<String>, streams: bool) -> Arc<Peer> {
    let (peer, waiting) = Peer::new(shared, id, urls);
    let mut tasks = post::start(shared, &peer, waiting.parcels);
    tasks.extend(renew::start(shared, &peer, waiting.renewals));
    if streams {
        for kind in StreamKind::ALL {
            let task = receive::run(Arc::clone(shared), Arc::clone(&peer), kind);
            tasks.push(shared.runtime.spawn(task).abort_handle());
        }
        let probe = receive::probe(Arc::clone(shared), Arc::clone(&peer));
        tasks.push(shared.runtime.spawn(probe).abort_handle());
        let labels = [&shared.local.id.to_string(), &id.to_string()];
        shared.metrics.network.known_peers.with_label_values(&labels).set(1);
    }
    peer.keep(tasks);
    peer
}

/// The links to the other members. Cheap to clone.
#[derive(Clone)]
pub struct HttpPeers {
    shared: Arc<Shared>,
}

impl HttpPeers {
    /// Creates the links, without peers yet. Must be called within a tokio runtime, which runs them. Received
    /// messages go to `events`. While that queue is full, the links stop reading, and messages collect at the
    /// senders.
    pub fn new(local: Local, events: mpsc::Sender<PeerEvent>, metrics: Arc<Metrics>) -> Self {
        let shared = Shared {
            log: StreamLog::new(local.id, local.cluster),
            local,
            events,
            metrics,
            runtime: Handle::current(),
            table: RwLock::default(),
            receives: tokio::sync::Semaphore::new(SNAPSHOT_RECEIVES_MAX),
            bodies: Bodies::default(),
            traffic: OnceLock::new(),
            table_files: OnceLock::new(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Counts and times appends from now on.
    #[cfg(not(fuzzing))]
    pub(crate) fn measure_traffic(&self) -> Arc<Traffic> {
        Arc::clone(self.shared.traffic.get_or_init(Arc::default))
    }

    /// Ends all links. Connections that others opened are served until the listener ends.
    pub fn stop(&self) {
        let mut table = self.shared.write();
        let peers = std::mem::take(&mut table.peers);
        let remotes = std::mem::take(&mut table.remotes);
        drop(table);
        for peer in peers.into_values().chain(remotes.into_values()) {
            peer.stop(&self.shared);
        }
    }
}

impl PeerNet for HttpPeers {
    fn send(&self, messages: Vec<Message>) {
        if let Some(files) = self.shared.table_files.get() {
            files.note_batch();
        }
        let mut failed = BTreeSet::new();
        let table = self.shared.read();
        for message in newest_acknowledgements(messages) {
            let to = message.to;
            let peer = table.peers.get(&to).or_else(|| table.remotes.get(&to));
            let Some(peer) = peer else { continue };
            if let Some(traffic) = self.shared.traffic.get() {
                traffic.sent(&message);
            }
            if !peer.offer(message) {
                peer.counters.sent_failures.inc();
                failed.insert(to);
            }
        }
        drop(table);
        for id in failed {
            self.shared.report(PeerEvent::Unreachable(id));
        }
    }

    fn add_peer(&self, id: NodeId, urls: Vec<String>) {
        if id == self.shared.local.id || urls.is_empty() {
            return;
        }
        let mut table = self.shared.write();
        if let Some(peer) = table.peers.get(&id) {
            peer.set_urls(urls);
            return;
        }
        table.removed.remove(&id);
        // It takes its metrics with it, which have the same labels as the new ones.
        if let Some(remote) = table.remotes.remove(&id) {
            remote.stop(&self.shared);
        }
        table.peers.insert(id, start(&self.shared, id, urls, true));
    }

    fn remove_peer(&self, id: NodeId) {
        let mut table = self.shared.write();
        table.removed.insert(id);
        table.etcd_versions.remove(&id);
        table.tokenless.remove(&id);
        table.without_v2.remove(&id);
        let links = [table.peers.remove(&id), table.remotes.remove(&id)];
        drop(table);
        if let Some(traffic) = self.shared.traffic.get() {
            traffic.forget(id);
        }
        for peer in links.into_iter().flatten() {
            peer.stop(&self.shared);
        }
    }

    /// Its newest headers say so.
    fn takes_kontiki_snapshots(&self, id: NodeId) -> bool {
        self.shared.target(id).is_some_and(|peer| peer.is_kontiki())
    }

    fn takes_table_files(&self, id: NodeId) -> bool {
        self.shared.table_files.get().is_some_and(|files| !files.is_refused_by(id))
            && self.shared.target(id).is_some_and(|peer| peer.level() >= dial::TABLE_FILES_LEVEL)
    }

    fn send_snapshot(&self, to: NodeId, message: Message, body: PathBuf) {
        let shared = Arc::clone(&self.shared);
        self.shared.runtime.spawn(async move {
            let ok = snapshot::report(&shared, to, send_snapshot(&shared, to, message, &body)).await;
            shared.deliver(PeerEvent::SnapshotSent { to, ok }).await;
        });
    }

    fn active_since(&self, id: NodeId) -> Option<Instant> {
        self.shared.peer(id)?.active_since()
    }

    async fn server_version(&self, id: NodeId) -> Option<String> {
        let urls = self.shared.peer(id)?.urls();
        Some(version_of(&self.shared.local.tls, &urls, ASK_TIMEOUT).await.ok()?.server)
    }

    fn etcd_version(&self, id: NodeId) -> Option<[u32; 3]> {
        self.shared.read().etcd_versions.get(&id).copied()
    }

    fn answers_calls(&self, id: NodeId) -> bool {
        self.shared.target(id).is_some_and(|peer| peer.level() >= dial::CALLS_LEVEL)
    }

    async fn hash_kv(&self, id: NodeId, at: Revision) -> Option<(u32, Revision)> {
        let urls = self.shared.peer(id)?.urls();
        answered(id, checks::hash_kv(&self.shared.local, &urls, at).await)?.ok()
    }

    fn lacks_v2_store(&self, id: NodeId) -> bool {
        self.shared.read().without_v2.contains(&id)
    }

    async fn check_promotion(&self, leader: NodeId, learner: NodeId) -> Option<Result<(), Refusal>> {
        let urls = self.shared.peer(leader)?.urls();
        answered(
            leader,
            client::check_promotion_on(&self.shared.local.tls, &urls, learner, ASK_TIMEOUT).await,
        )
    }

    async fn ask(&self, id: NodeId, question: Question) -> Option<Result<PeerAnswer, Refusal>> {
        self.ask_with_token(id, question, None).await
    }

    async fn ask_with_token(
        &self,
        id: NodeId,
        question: Question,
        token: Option<&str>,
    ) -> Option<Result<PeerAnswer, Refusal>> {
        let urls = self.shared.peer(id)?.urls();
        let tls = &self.shared.local.tls;
        let answer = match question {
            Question::RenewLease(lease) => {
                let (waiter, renewed) = oneshot::channel();
                self.shared.peer(id)?.renewals.try_send((lease, waiter)).ok()?;
                let renewed = tokio::time::timeout(ASK_TIMEOUT, renewed).await.ok()?.ok()?;
                return Some(renewed.map(PeerAnswer::Renewed));
            }
            Question::LeaseInfo(lease, keys) => {
                match lease_info_on(tls, &urls, lease, keys, ASK_TIMEOUT).await {
                    Err(ClientError::Refused(Refusal::LeaseNotFound)) => Ok(PeerAnswer::Lease(None)),
                    info => info.map(|info| PeerAnswer::Lease(Some(info))),
                }
            }
            Question::Promote(learner) => client::promote_with_token(tls, &urls, learner, token, ASK_TIMEOUT)
                .await
                .map(PeerAnswer::Members),
        };
        answered(id, answer)
    }
}

/// Sends a snapshot in the form in which its body was made.
async fn send_snapshot(shared: &Shared, to: NodeId, message: Message, body: &Path) -> io::Result<()> {
    if let Some(files) = shared.table_files.get() {
        match files.body_of(&message).await {
            Some(dir) => return table_files::send(shared, files, &message, dir).await,
            None => files.forget_refusal(to),
        }
    }
    snapshot::send_file(shared, to, message, body).await
}

/// A peer's answer or refusal; None if neither came.
fn answered<T>(id: NodeId, answer: Result<T, ClientError>) -> Option<Result<T, Refusal>> {
    match answer {
        Ok(answer) => Some(Ok(answer)),
        Err(ClientError::Refused(refusal)) => Some(Err(refusal)),
        Err(ClientError::Unreachable { url, error }) => {
            tracing::debug!(%id, url, %error, "no response from peer");
            None
        }
    }
}

/// How long the leader may take to answer. After that the question is asked again.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps only the newest acknowledgement to each peer in each term. It says up to where the log matches, so the
/// older ones add nothing.
fn newest_acknowledgements(mut messages: Vec<Message>) -> Vec<Message> {
    let accepted = |message: &Message| matches!(message.body, Body::AppendAccepted { .. });
    if messages.iter().filter(|message| accepted(message)).count() < 2 {
        return messages;
    }
    let mut newest = BTreeMap::new();
    for message in &messages {
        if let Body::AppendAccepted { matched } = message.body {
            let best = newest.entry((message.to, message.term)).or_insert(matched);
            *best = matched.max(*best);
        }
    }
    messages.retain(|message| match message.body {
        Body::AppendAccepted { matched } => {
            let key = (message.to, message.term);
            // Of equal ones, the first stays.
            newest.get(&key) == Some(&matched) && newest.remove(&key).is_some()
        }
        Body::Propose { .. }
        | Body::Append { .. }
        | Body::AppendRejected { .. }
        | Body::Vote { .. }
        | Body::VoteReply { .. }
        | Body::Snapshot(_)
        | Body::Heartbeat { .. }
        | Body::HeartbeatReply { .. }
        | Body::TransferLeader { .. }
        | Body::TimeoutNow
        | Body::ReadIndex { .. }
        | Body::ReadIndexReply { .. } => true,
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
        let accepted = |index| Body::AppendAccepted { matched: Index(index) };
        let sent = vec![
            message(2, 1, accepted(4)),
            message(3, 1, accepted(4)),
            message(2, 1, Body::TimeoutNow),
            message(2, 1, accepted(6)),
            message(2, 2, accepted(5)),
            message(2, 1, accepted(6)),
        ];
        let kept = newest_acknowledgements(sent);
        let expected = [
            message(3, 1, accepted(4)),
            message(2, 1, Body::TimeoutNow),
            message(2, 1, accepted(6)),
            message(2, 2, accepted(5)),
        ];
        assert_eq!(kept, expected);
    }
}
