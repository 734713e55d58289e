//! The peer transport of `embed::sim::Cluster`. It implements `PeerNet` with datagrams on madsim's network, in place of
//! etcd's HTTP peer protocol.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use madsim::{
    net::Endpoint,
    rand::Rng as _,
    task::spawn,
    time::{TimeHandle, sleep, timeout},
};
use tokio::sync::mpsc;

use crate::{
    error::Refusal,
    membership::{Member, urls::Url},
    raft::{Body, Message},
    runtime::{
        Absence, Headroom, LeaderRequest, LeaderResponse, Local, PeerCapabilities, PeerEvent, PeerNet,
        Runtime,
    },
    server::{
        Handle,
        api::{Connection, LocalMember as _},
    },
    storage::{MemDisk, Paths, StagedFile},
    sync::{Mutex, MutexGuard, lock},
    types::{ClusterId, Instant, NodeId, Revision},
};

/// The madsim message tag with which every `Packet` is sent. Responses use a random tag instead, which the requester
/// chooses.
const PACKETS: u64 = 0;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// A peer counts as disconnected if no ping has arrived from it for more than this many milliseconds.
const SILENCE_MS_MAX: u64 = 1_000;

enum Packet {
    Raft(Message),
    Ping(NodeId),
    /// The response to a ping from a member that has been removed from the cluster. It contains the id of the
    /// responding peer.
    Removed(NodeId),
    /// A request to a peer, preceded by the madsim message tag with which the peer must send its response.
    Request(u64, Request),
}

enum Request {
    Cluster,
    Absence(ClusterId, NodeId),
    LinearizableRead,
    Forwarded(LeaderRequest),
    Call(Bytes),
    HashKv(Revision),
    Snapshot(Message, Vec<u8>),
}

/// The datagram socket on which a simulated member exchanges packets with its peers. Clones share the socket.
#[derive(Clone)]
pub(super) struct PeerPort(Arc<Endpoint>);

impl PeerPort {
    pub async fn bind(address: SocketAddr) -> Self {
        Self(Arc::new(Endpoint::bind(address).await.expect("failed to listen for peers")))
    }

    /// Fetches the cluster id and the member list from the first peer in `urls` that responds.
    pub async fn fetch_cluster(&self, urls: Vec<String>) -> Option<(ClusterId, Vec<Member>)> {
        for peer in urls.iter().filter_map(|url| parse_address(url)) {
            if let Some(cluster) = self.call(peer, Request::Cluster).await {
                return Some(cluster);
            }
        }
        None
    }

    /// Asks the peer at `urls` why `member` is not in its cluster: it was removed, or it is unknown. Returns `None` if
    /// it is a member, if the peer belongs to another cluster, or if there is no response.
    pub async fn fetch_absence(
        &self,
        urls: Vec<String>,
        cluster: ClusterId,
        member: NodeId,
    ) -> Option<Absence> {
        let peer = urls.iter().find_map(|url| parse_address(url))?;
        self.call::<Option<Absence>>(peer, Request::Absence(cluster, member)).await?
    }

    /// Returns whether the peer at `urls` serves a linearizable read.
    pub async fn has_leader(&self, urls: Vec<String>) -> bool {
        let Some(peer) = urls.iter().find_map(|url| parse_address(url)) else { return false };
        self.call::<bool>(peer, Request::LinearizableRead).await.unwrap_or(false)
    }

    /// Sends an encoded consistency-check or self-repair request to each of `urls` in turn, and returns the first
    /// response. `limit` is the timeout for each attempt.
    pub async fn call_member(&self, urls: Vec<String>, request: Bytes, limit: Duration) -> Option<Bytes> {
        for peer in urls.iter().filter_map(|url| parse_address(url)) {
            if let Some(response) = self.call_within(limit, peer, Request::Call(request.clone())).await {
                return Some(response);
            }
        }
        None
    }

    async fn send(&self, to: SocketAddr, tag: u64, payload: impl Send + Sync + 'static) {
        // Errors are ignored, because any datagram may be lost.
        let _ = self.0.send_to_raw(to, tag, Box::new(payload)).await;
    }

    async fn call<T: 'static>(&self, to: SocketAddr, request: Request) -> Option<T> {
        self.call_within(RESPONSE_TIMEOUT, to, request).await
    }

    async fn call_within<T: 'static>(&self, limit: Duration, to: SocketAddr, request: Request) -> Option<T> {
        let tag = madsim::rand::thread_rng().gen_range(PACKETS + 1..u64::MAX);
        self.send(to, PACKETS, Packet::Request(tag, request)).await;
        let (response, _) = timeout(limit, self.0.recv_from_raw(tag)).await.ok()?.ok()?;
        Some(*response.downcast().expect("the response has the wrong type"))
    }
}

/// A simulated member's transport to its peers, which implements `PeerNet` with madsim datagrams.
#[derive(Clone)]
pub(super) struct Peers {
    port: PeerPort,
    local: Arc<Local>,
    disk: MemDisk,
    inbox: mpsc::Sender<PeerEvent>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    addresses: BTreeMap<NodeId, SocketAddr>,
    removed: BTreeSet<NodeId>,
    pings: BTreeMap<NodeId, Pings>,
}

/// The arrival times of a peer's first and latest ping since it last became connected.
#[derive(Clone, Copy)]
struct Pings {
    first: Instant,
    latest: Instant,
}

impl Peers {
    pub fn open(port: PeerPort, local: Local, disk: MemDisk, inbox: mpsc::Sender<PeerEvent>) -> Self {
        let peers = Self { port, local: Arc::new(local), disk, inbox, table: Arc::default() };
        spawn(peers.clone().ping());
        peers
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    fn address_of(&self, id: NodeId) -> Option<SocketAddr> {
        self.table().addresses.get(&id).copied()
    }

    async fn ping(self) {
        loop {
            let peers: Vec<SocketAddr> = self.table().addresses.values().copied().collect();
            for peer in peers {
                self.port.send(peer, PACKETS, Packet::Ping(self.local.id)).await;
            }
            sleep(PING_INTERVAL).await;
        }
    }

    /// Records that a ping has arrived from the peer `from`. Returns false if that peer has been removed from the
    /// cluster.
    fn record_ping(&self, from: NodeId) -> bool {
        let since = self.active_since(from).unwrap_or_else(now);
        let mut table = self.table();
        table.pings.insert(from, Pings { first: since, latest: now() });
        !table.removed.contains(&from)
    }

    async fn deliver(&self, event: PeerEvent) {
        // This fails if the member has stopped.
        let _ = self.inbox.send(event).await;
    }

    /// Writes a received snapshot's body durably to disk, and passes the snapshot to Raft. Returns false if `message`
    /// is not a snapshot, or if the write fails.
    async fn receive_snapshot(&self, message: Message, body: &[u8], tag: u64) -> bool {
        let Message { from, term, body: Body::Snapshot(snapshot), .. } = message else { return false };
        let name = Paths::received_name(snapshot.meta.last.index);
        let Some(body) = self.store_snapshot(&name, body, tag) else { return false };
        self.deliver(PeerEvent::SnapshotReceived { from, term, snapshot, body }).await;
        true
    }

    /// Writes `body` durably to the file `name` in the snapshot directory. Returns its path, or `None` on an error.
    fn store_snapshot(&self, name: &str, body: &[u8], tag: u64) -> Option<PathBuf> {
        let mut file = StagedFile::create(self.disk.clone(), &self.local.snap_dir, name, tag).ok()?;
        file.write(body).ok()?;
        file.sync().ok()?;
        file.keep().ok()
    }
}

/// Receives packets on the peer port of `member`, and handles each in a task of its own.
pub(super) async fn serve<R: Runtime<PeerNet = Peers>>(member: Handle<R>) {
    let port = member.links().port.clone();
    while let Ok((packet, from)) = port.0.recv_from_raw(PACKETS).await {
        let Ok(packet) = packet.downcast::<Packet>() else { continue };
        member.spawn(Box::pin(handle(member.clone(), *packet, from)));
    }
}

async fn handle<R: Runtime<PeerNet = Peers>>(member: Handle<R>, packet: Packet, from: SocketAddr) {
    let peers = member.links();
    let port = &peers.port;
    match packet {
        Packet::Raft(message) => {
            if !peers.table().removed.contains(&message.from) {
                peers.deliver(PeerEvent::Message(message)).await;
            }
        }
        Packet::Ping(id) => {
            if !peers.record_ping(id) {
                port.send(from, PACKETS, Packet::Removed(peers.local.id)).await;
            }
        }
        Packet::Removed(by) => peers.deliver(PeerEvent::TurnedAwayBy(by)).await,
        Packet::Request(tag, Request::Cluster) => {
            port.send(from, tag, (member.header().cluster, member.members_known())).await;
        }
        Packet::Request(tag, Request::Absence(cluster, id)) => {
            let roster = &member.view().roster;
            let is_absent = cluster == peers.local.cluster && roster.member(id).is_none();
            let absence = if roster.is_removed(id) { Absence::Removed } else { Absence::Unknown };
            let response = if is_absent { Some(absence) } else { None };
            port.send(from, tag, response).await;
        }
        Packet::Request(tag, Request::LinearizableRead) => {
            let is_served = member.read_barrier().await.is_ok();
            port.send(from, tag, is_served).await;
        }
        Packet::Request(tag, Request::Forwarded(request)) => {
            let response = member.serve_as_leader(&request).await;
            port.send(from, tag, response).await;
        }
        Packet::Request(tag, Request::Call(call)) => {
            let response = member.respond_to_member(&call).await;
            port.send(from, tag, response).await;
        }
        Packet::Request(tag, Request::HashKv(at)) => {
            let hash = member.hash_kv(at, Connection::default()).await.ok();
            port.send(from, tag, hash.map(|hash| (hash.hash, hash.compacted))).await;
        }
        Packet::Request(tag, Request::Snapshot(message, body)) => {
            let is_stored = peers.receive_snapshot(message, &body, tag).await;
            port.send(from, tag, is_stored).await;
        }
    }
}

impl PeerNet for Peers {
    fn send(&self, messages: Vec<Message>) {
        for message in messages {
            if let Some(to) = self.address_of(message.to) {
                let port = self.port.clone();
                spawn(async move { port.send(to, PACKETS, Packet::Raft(message)).await });
            }
        }
    }

    fn add_peer(&self, id: NodeId, urls: Vec<String>) {
        if let Some(address) = urls.iter().find_map(|url| parse_address(url))
            && id != self.local.id
        {
            let mut table = self.table();
            table.removed.remove(&id);
            table.addresses.insert(id, address);
        }
    }

    fn remove_peer(&self, id: NodeId) {
        let mut table = self.table();
        table.removed.insert(id);
        table.addresses.remove(&id);
    }

    fn capabilities(&self, _: NodeId) -> PeerCapabilities {
        PeerCapabilities::KONTIKI
    }

    fn takes_kontiki_snapshots(&self, _: NodeId) -> bool {
        true
    }

    fn send_snapshot(&self, to: NodeId, message: Message, body: PathBuf) {
        let peers = self.clone();
        spawn(async move {
            let ok = match (peers.address_of(to), peers.disk.contents(&body)) {
                (Some(peer), Ok(body)) => peers.port.call(peer, Request::Snapshot(message, body)).await,
                (None, _) | (_, Err(_)) => None,
            };
            peers.deliver(PeerEvent::SnapshotSent { to, ok: ok.unwrap_or(false) }).await;
        });
    }

    fn active_since(&self, id: NodeId) -> Option<Instant> {
        let pings = self.table().pings.get(&id).copied()?;
        if now().since(pings.latest) > SILENCE_MS_MAX {
            return None;
        }
        Some(pings.first)
    }

    /// Always returns false: datagrams give no "connection refused", so this transport can't detect that a peer's
    /// process has exited.
    fn is_gone(&self, _: NodeId) -> bool {
        false
    }

    /// Does nothing, because the members of an `embed::sim` cluster have no option for a leader priority.
    fn set_leader_priority(&self, _: i64) {}

    /// Does nothing, because the disks of an `embed::sim` cluster have no size.
    fn set_headroom(&self, _: Headroom) {}

    fn refused_snapshot_bytes(&self) -> Option<u64> {
        None
    }

    fn short_of_space(&self) -> BTreeMap<NodeId, Headroom> {
        BTreeMap::new()
    }

    async fn ask(&self, id: NodeId, request: LeaderRequest) -> Option<Result<LeaderResponse, Refusal>> {
        self.port.call(self.address_of(id)?, Request::Forwarded(request)).await
    }

    async fn hash_kv(&self, id: NodeId, at: Revision) -> Option<(u32, Revision)> {
        self.port.call(self.address_of(id)?, Request::HashKv(at)).await?
    }

    // This peer port does not authenticate users, and no member of this cluster runs etcd.

    async fn ask_with_token(
        &self,
        id: NodeId,
        request: LeaderRequest,
        _: Option<&str>,
    ) -> Option<Result<LeaderResponse, Refusal>> {
        self.ask(id, request).await
    }

    async fn check_promotion(&self, _: NodeId, _: NodeId) -> Option<Result<(), Refusal>> {
        None
    }

    async fn server_version(&self, _: NodeId) -> Option<String> {
        None
    }

    // No simulated member loses its disk, so all members have the same history id.

    fn set_origin(&self, _: u64) {}

    fn foreign_peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn foreign_removers(&self) -> Vec<NodeId> {
        Vec::new()
    }
}

/// Returns the simulated time in milliseconds, or 0 outside a simulation, because destructors may call this after the
/// simulation has ended.
pub(super) fn now() -> Instant {
    match TimeHandle::try_current() {
        Some(time) => Instant(time.elapsed().as_millis() as u64),
        None => Instant(0),
    }
}

fn parse_address(url: &str) -> Option<SocketAddr> {
    Url::parse(url).ok()?.host_port().parse().ok()
}
