//! The production side of the peer protocol: the handlers of the peer port, and the links to the other members over
//! real sockets. [`HttpPeers`] implements the `PeerNet` trait that a member uses.
//!
//! `server::transport` carries Raft messages and snapshots, and `sockets.rs` supplies its connections, timers and
//! metrics. The other requests between members are in this module:
//!
//! ```text
//!   leases.rs ─── POST /leases ───────────────────────▶ the leader's lease timers
//!   client.rs ─── members, versions, promotions ──────▶ serve.rs
//!   checks.rs ─── hashes, consistency checks, repairs ▶ serve.rs
//!   kept.rs ───── reports for the problem list ───────▶ server::inspect
//! ```

#[cfg(not(fuzzing))]
pub(crate) mod by_url;
mod checks;
mod client;
mod dial;
#[allow(dead_code, reason = "the simulator has no problem list")]
pub(crate) mod kept;
mod leases;
mod probes;
mod relay_keys;
mod serve;
mod sockets;
#[cfg_attr(fuzzing, allow(dead_code))]
mod traffic;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

#[cfg(not(fuzzing))]
pub(crate) use checks::call_member;
#[cfg(not(fuzzing))]
pub(crate) use client::post_to;
#[allow(deprecated)]
pub use client::promote_on;
use client::response_or_log;
pub use client::{ClientError, ClusterView, Renewer, cluster_members, lease_info_on, version_of};
pub use serve::{HashKv, PeerService, peer_router};
use sockets::Sockets;
use tokio::sync::mpsc;
pub(crate) use traffic::Traffic;
#[cfg(not(fuzzing))]
pub(crate) use traffic::{FollowerStats, Rate};

pub use super::transport::frames::{
    FRAME_BYTES_MAX, Frame, FrameError, FrameReader, FrameWriter, StreamKind,
};
use crate::{
    error::Refusal,
    raft::{LogId, Message},
    runtime::{
        self, Clock, Headroom, LeaderRequest, LeaderResponse, PeerCapabilities, PeerEvent, PeerNet,
        SnapshotForm,
    },
    server::{
        metrics::Metrics,
        net::Tls,
        settings::config::COMPAT_VERSION,
        transport::{Environment as _, Limits, Options, Transport},
    },
    storage::MachineDisk,
    sync::lock,
    types::{ClusterId, Index, Instant, NodeId, Revision},
};

/// The local member's identity and settings, as needed by its links to the other members.
#[derive(Clone)]
pub struct Local {
    /// The id of the local member.
    pub id: NodeId,
    /// The id of the local member's cluster.
    pub cluster: ClusterId,
    /// The URLs at which peers reach the local member (`--initial-advertise-peer-urls`).
    pub peer_urls: Vec<String>,
    /// The etcd version that the local member reports to its peers, such as `3.5.21`.
    pub server_version: String,
    /// The timeout for connecting to a peer. As in etcd, it is one second plus the election timeout.
    pub dial_timeout: Duration,
    /// The timeout for a read or write on a link to a peer, like etcd's `--raft-read-timeout`. It must be at least 5 s,
    /// because the other end sends a link heartbeat only every 5/3 s.
    pub link_timeout: Duration,
    /// The directory in which snapshots received from peers are stored. It must already exist.
    pub snapshot_dir: PathBuf,
    /// The TLS configuration for connections to peers.
    pub tls: Arc<Tls>,
    /// Returns the current time on the clock that the local Raft node uses.
    pub now: Arc<dyn Fn() -> Instant + Send + Sync>,
}

impl Local {
    /// Builds the peer link settings for `member`. The dial timeout is derived from the `election` timeout, by etcd's
    /// rule.
    pub(crate) fn of(member: &runtime::Local, election: Duration, tls: Arc<Tls>, clock: impl Clock) -> Self {
        Self {
            id: member.id,
            cluster: member.cluster,
            peer_urls: member.peer_urls.clone(),
            server_version: COMPAT_VERSION.to_owned(),
            dial_timeout: Duration::from_secs(1) + election,
            link_timeout: Duration::from_secs(5),
            snapshot_dir: member.snap_dir.clone(),
            tls,
            now: Arc::new(move || clock.now()),
        }
    }
}

/// What this member knows about its link to one peer.
#[allow(dead_code, reason = "the simulator has no problem list")]
pub(crate) struct LinkStatus {
    /// The peer's URLs, starting with the one in use.
    pub urls: Vec<String>,
    /// Since when both Raft streams from the peer have been up.
    pub connected_since: Option<Instant>,
    /// Whether the peer has announced its stop, and has not returned since.
    pub was_stopped: bool,
    /// How often the peer has exited without announcing it within [`CRASH_WINDOW`].
    pub crashes: usize,
    /// The round trips of the last minute's probes, oldest first.
    pub round_trips: Vec<Duration>,
    pub clock_ahead_seconds: f64,
}

/// For how long the crash of a peer counts.
const CRASH_WINDOW: Duration = Duration::from_secs(600);

type Shared = Transport<Sockets>;

/// The production `PeerNet`: the links to the other members, over etcd's HTTP peer protocol. Clones share the links.
#[derive(Clone)]
pub struct HttpPeers {
    shared: Arc<Shared>,
}

impl HttpPeers {
    /// Creates the peer network, initially without peers. It must be called within a tokio runtime, which runs the
    /// links.
    ///
    /// Received messages are sent to `events`. While that queue is full, the links stop reading, and messages queue up
    /// at the senders.
    pub fn new(local: Local, events: mpsc::Sender<PeerEvent>, metrics: Arc<Metrics>) -> Self {
        Self::on_disk(local, MachineDisk::default(), events, metrics)
    }

    /// Creates the peer network like [`Self::new`], but reads and writes snapshot files on `disk`.
    pub(crate) fn on_disk(
        local: Local,
        disk: MachineDisk,
        events: mpsc::Sender<PeerEvent>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let Local {
            id,
            cluster,
            peer_urls,
            server_version,
            dial_timeout,
            link_timeout,
            snapshot_dir,
            tls,
            now,
        } = local;
        let limits = Limits::default();
        let options = Options {
            id,
            cluster,
            peer_urls,
            server_version,
            dial_timeout,
            link_timeout,
            snapshot_dir,
            limits,
        };
        let shared = Transport::new(Sockets::new(id, disk, tls, now, metrics), options, events);
        shared.greeting.write().relay_key = Some(relay_keys::new_key());
        Self { shared }
    }

    /// Starts recording the count, size and latency of Raft appends exchanged with peers, and returns the shared
    /// statistics.
    #[cfg(not(fuzzing))]
    pub(crate) fn measure_traffic(&self) -> Arc<Traffic> {
        Arc::clone(self.shared.env.traffic.get_or_init(Arc::default))
    }

    /// Enables sending and receiving snapshots as the RocksDB table files of the backend in the directory `home`.
    /// `link` creates a hard link, and `check` verifies a received directory.
    pub(crate) fn use_table_files(
        &self,
        home: PathBuf,
        link: fn(&MachineDisk, &Path, &Path) -> io::Result<()>,
        check: fn(&MachineDisk, &Path, LogId) -> Result<(), String>,
    ) {
        self.shared.use_table_files(home, link, check);
    }

    /// Runs the periodic cleanup of snapshot transfers that use table files, given this member's `applied` index. Call
    /// it once a second, on a thread that may block.
    pub(crate) fn tend_transfers(&self, applied: Index) {
        self.shared.tend_transfers(applied);
    }

    /// Returns the state of the link to `id`, or `None` if that is no peer.
    #[allow(dead_code, reason = "the simulator has no problem list")]
    pub(crate) fn link_status(&self, id: NodeId) -> Option<LinkStatus> {
        let peer = self.shared.peer(id)?;
        let probes = lock(&peer.env_state.probes).clone();
        let now = self.shared.env.elapsed();
        Some(LinkStatus {
            urls: peer.urls(),
            connected_since: self.shared.active_since(id),
            was_stopped: peer.is_leaving(),
            crashes: peer.crashes_since(now.saturating_sub(CRASH_WINDOW)),
            round_trips: probes.round_trips(now),
            clock_ahead_seconds: probes.clock_ahead_seconds,
        })
    }

    /// Tells the peers that this member is about to stop on request.
    #[allow(dead_code, reason = "it only lowers the level of log lines, which the simulator does not check")]
    pub(crate) fn announce_stop(&self) {
        self.shared.announce_stop();
    }

    /// Stops the links to all peers. Connections that peers have opened are served until the listener closes.
    pub fn stop(&self) {
        self.shared.stop();
    }
}

impl PeerNet for HttpPeers {
    fn send(&self, messages: Vec<Message>) {
        self.shared.send(messages);
    }

    fn add_peer(&self, id: NodeId, urls: Vec<String>) {
        self.shared.add_peer_and(id, urls, |peer| sockets::start(&self.shared, peer));
    }

    fn remove_peer(&self, id: NodeId) {
        self.shared.remove_peer(id);
        if let Some(traffic) = self.shared.env.traffic.get() {
            traffic.forget(id);
        }
    }

    fn capabilities(&self, id: NodeId) -> PeerCapabilities {
        PeerCapabilities { snapshots: self.shared.snapshot_form(id), ..self.shared.capabilities(id) }
    }

    fn takes_kontiki_snapshots(&self, id: NodeId) -> bool {
        self.capabilities(id).runs_kontiki
    }

    fn takes_table_files(&self, id: NodeId) -> bool {
        self.capabilities(id).snapshots == SnapshotForm::TableFiles
    }

    fn send_snapshot(&self, to: NodeId, message: Message, body: PathBuf) {
        self.shared.send_snapshot(to, message, body);
    }

    fn active_since(&self, id: NodeId) -> Option<Instant> {
        self.shared.active_since(id)
    }

    fn is_gone(&self, id: NodeId) -> bool {
        self.shared.is_gone(id)
    }

    fn set_leader_priority(&self, priority: i64) {
        self.shared.set_leader_priority(priority);
    }

    fn set_headroom(&self, headroom: Headroom) {
        self.shared.set_headroom(headroom);
    }

    fn refused_snapshot_bytes(&self) -> Option<u64> {
        self.shared.refused_snapshot_bytes()
    }

    fn short_of_space(&self) -> BTreeMap<NodeId, Headroom> {
        self.shared.short_of_space()
    }

    async fn server_version(&self, id: NodeId) -> Option<String> {
        let urls = self.shared.peer(id)?.urls();
        let versions = version_of(&self.shared.env.tls, &urls, PEER_TIMEOUT).await.ok()?;
        Some(versions.server)
    }

    fn etcd_version(&self, id: NodeId) -> Option<[u32; 3]> {
        self.capabilities(id).etcd_version
    }

    fn set_origin(&self, origin: u64) {
        self.shared.set_origin(origin);
    }

    fn foreign_peers(&self) -> Vec<NodeId> {
        self.shared.foreign_peers()
    }

    fn foreign_removers(&self) -> Vec<NodeId> {
        self.shared.foreign_removers()
    }

    fn answers_calls(&self, id: NodeId) -> bool {
        self.capabilities(id).answers_calls
    }

    async fn hash_kv(&self, id: NodeId, at: Revision) -> Option<(u32, Revision)> {
        let urls = self.shared.peer(id)?.urls();
        let result = checks::hash_kv(&self.shared.env.tls, self.shared.local.cluster, &urls, at).await;
        response_or_log(id, result)?.ok()
    }

    fn lacks_v2_store(&self, id: NodeId) -> bool {
        self.capabilities(id).lacks_v2_store
    }

    async fn check_promotion(&self, leader: NodeId, learner: NodeId) -> Option<Result<(), Refusal>> {
        let urls = self.shared.peer(leader)?.urls();
        let result = client::check_promotion_on(&self.shared.env.tls, &urls, learner, PEER_TIMEOUT).await;
        response_or_log(leader, result)
    }

    async fn ask(&self, id: NodeId, request: LeaderRequest) -> Option<Result<LeaderResponse, Refusal>> {
        self.ask_with_token(id, request, None).await
    }

    async fn ask_with_token(
        &self,
        id: NodeId,
        request: LeaderRequest,
        token: Option<&str>,
    ) -> Option<Result<LeaderResponse, Refusal>> {
        let peer = self.shared.peer(id)?;
        let tls = &self.shared.env.tls;
        let result = match request {
            LeaderRequest::RenewLease(lease) => {
                peer.env_state.leases.renew(&peer, lease).await?.map(LeaderResponse::Renewed)
            }
            LeaderRequest::LeaseInfo(lease, keys) => {
                peer.env_state.leases.read(&peer, lease, keys).await?.map(LeaderResponse::Lease)
            }
            LeaderRequest::Promote(learner) => {
                let promoted =
                    Box::pin(client::promote_with_token(tls, &peer.urls(), learner, token, PEER_TIMEOUT))
                        .await;
                response_or_log(id, promoted)?.map(LeaderResponse::Members)
            }
        };
        Some(result)
    }
}

/// The timeout for a request to a peer, such as a forwarded promotion or a version query. The caller may then retry it.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
