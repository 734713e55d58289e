//! Implements the server's `PeerNet` trait on the simulated network. Depending on the run, a member's messages travel
//! one by one over simulated links, or through the production peer transport.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::MutexGuard,
};

use kontiki::{
    error::Refusal,
    raft::Message,
    runtime::{
        Clock, Headroom, LeaderRequest, LeaderResponse, PeerCapabilities, PeerEvent, PeerNet, SnapshotForm,
    },
    server::peer::HttpPeers,
    storage::{Disk, DiskFile, MemDisk, OpenMode},
    types::{Instant, NodeId, Revision},
    wire,
};

use super::{KnownPeers, Net, Peers, transport::Links};
use crate::{
    base::{
        lock::lock,
        units::{Address, parse_peer_url},
    },
    cluster::{clock::SimClock, observer::Observer, probe::Event},
    drivers::host::Host,
};

/// One member's interface to its peers on the simulated network. It implements `PeerNet`.
#[derive(Clone)]
pub struct SimPeers<H: Host> {
    pub(super) net: Net<H>,
    pub(super) me: Address,
    pub(super) id: NodeId,
    pub(super) disk: MemDisk,
    pub(super) clock: SimClock<H>,
    pub(super) peers: Peers,
    pub(super) observer: Option<Observer>,
    pub(super) carrier: Carrier<H>,
}

/// The mechanism that carries a member's Raft messages in this run.
#[derive(Clone)]
pub(super) enum Carrier<H: Host> {
    /// The simulated network carries each message separately, without connections.
    Messages,
    /// The production peer transport without HTTP, with the event-loop driver.
    Transport(Links<H>),
    /// The production peer transport with its HTTP clients, with the madsim driver.
    Http(HttpPeers),
}

impl<H: Host> SimPeers<H> {
    fn known_peers(&self) -> MutexGuard<'_, KnownPeers> {
        lock(&self.peers)
    }

    fn http(&self) -> Option<&HttpPeers> {
        if let Carrier::Http(http) = &self.carrier { Some(http) } else { None }
    }

    /// Makes the member send and accept snapshots as table files. Has no effect unless the run uses the production peer
    /// transport.
    pub(in crate::cluster) fn use_table_files(&self, home: PathBuf) {
        match &self.carrier {
            Carrier::Messages => {}
            Carrier::Transport(links) => links.use_table_files(),
            Carrier::Http(_) => self.net.use_http_table_files(self.me, home),
        }
    }

    /// Returns the address of the peer `id`, or `None` if the peer is unknown or no longer listens on the port that
    /// this member knows.
    fn address(&self, id: NodeId) -> Option<Address> {
        let (address, port) = self.known_peers().locations.get(&id).copied()?;
        if self.net.is_listening(address, port) { Some(address) } else { None }
    }

    /// Returns the address to which Raft messages for the peer `id` go. If this member's URL for the peer is outdated,
    /// they still arrive over the stream that the peer has dialled.
    fn raft_address(&self, id: NodeId) -> Option<Address> {
        if let Some(address) = self.address(id) {
            return Some(address);
        }
        let (address, _) = self.known_peers().locations.get(&id).copied()?;
        if self.net.has_correct_address(address, self.me) { Some(address) } else { None }
    }

    /// Returns the contents of a file on the member's disk, or `None` if it can't be read.
    fn read_file(&self, path: &Path) -> Option<Vec<u8>> {
        let file = self.disk.open(path, OpenMode::Read).ok()?;
        let mut contents = vec![0; file.len().ok()? as usize];
        file.read_at(0, &mut contents).ok()?;
        Some(contents)
    }
}

impl<H: Host> PeerNet for SimPeers<H> {
    fn send(&self, messages: Vec<Message>) {
        if let Some(observer) = &self.observer {
            observer.sent(&messages);
        }
        if let Carrier::Http(http) = &self.carrier {
            let announced = messages.into_iter().map(|message| self.net.announce_on_wire(self, message));
            http.send(announced.collect());
            return;
        }
        if let Carrier::Transport(links) = &self.carrier {
            links.send(messages);
            return;
        }
        for message in messages {
            if let Some(to) = self.raft_address(message.to) {
                let bytes = wire::raft::encode_message(&message);
                self.net.send(self.me, to, &message, bytes);
            } else if self.known_peers().locations.contains_key(&message.to) {
                self.net.notify(self.me, PeerEvent::Unreachable(message.to));
            }
        }
    }

    fn add_peer(&self, id: NodeId, urls: Vec<String>) {
        if let Some(location) = urls.iter().find_map(|url| parse_peer_url(url)) {
            let mut known = self.known_peers();
            known.removed.remove(&id);
            known.locations.insert(id, location);
        }
        match &self.carrier {
            Carrier::Messages => {}
            Carrier::Transport(links) => links.add_peer(id, &urls),
            Carrier::Http(http) => http.add_peer(id, urls),
        }
    }

    fn remove_peer(&self, id: NodeId) {
        match &self.carrier {
            Carrier::Messages => {}
            Carrier::Transport(links) => links.remove_peer(id),
            Carrier::Http(http) => http.remove_peer(id),
        }
        let mut known = self.known_peers();
        known.removed.insert(id);
        known.locations.remove(&id);
    }

    fn capabilities(&self, id: NodeId) -> PeerCapabilities {
        let mut capabilities = match self.http() {
            Some(http) => http.capabilities(id),
            None => PeerCapabilities::KONTIKI,
        };
        if let Carrier::Transport(links) = &self.carrier
            && links.sends_table_files_to(id)
        {
            capabilities.snapshots = SnapshotForm::TableFiles;
        }
        let inner = self.net.lock();
        capabilities.leader_priority = inner.leader_priorities.get(&id).copied().unwrap_or(0);
        if inner.etcd_snapshots {
            capabilities.snapshots = SnapshotForm::EtcdDatabase;
        }
        capabilities
    }

    fn takes_kontiki_snapshots(&self, id: NodeId) -> bool {
        self.capabilities(id).snapshots != SnapshotForm::EtcdDatabase
    }

    fn send_snapshot(&self, to: NodeId, message: Message, body: PathBuf) {
        if let Some(observer) = &self.observer {
            observer.sent(std::slice::from_ref(&message));
        }
        if let Carrier::Http(http) = &self.carrier {
            http.send_snapshot(to, self.net.announce_on_wire(self, message), body);
            return;
        }
        if let Carrier::Transport(links) = &self.carrier {
            links.send_snapshot(to, message, body);
            return;
        }
        let Some(address) = self.address(to) else {
            self.net.notify(self.me, PeerEvent::SnapshotSent { to, ok: false });
            return;
        };
        self.net.send_snapshot(self.me, address, message, self.read_file(&body));
    }

    fn active_since(&self, id: NodeId) -> Option<Instant> {
        if let Carrier::Http(http) = &self.carrier {
            return http.active_since(id);
        }
        if let Carrier::Transport(links) = &self.carrier {
            return links.active_since(id);
        }
        let peer = self.address(id)?;
        let inner = self.net.lock();
        let endpoint = inner.endpoints.get(&peer).filter(|endpoint| endpoint.id == id)?;
        let mut since = endpoint.attached_at;
        for ends in [(self.me, peer), (peer, self.me)] {
            if inner.links.get(&ends).unwrap_or(&inner.usual).cut {
                return None;
            }
            since = since.max(inner.healed_at.get(&ends).copied().unwrap_or(0));
        }
        Some(self.clock.at(since).min(self.clock.now()))
    }

    fn is_gone(&self, id: NodeId) -> bool {
        let is_gone = match &self.carrier {
            Carrier::Http(http) => http.is_gone(id),
            Carrier::Transport(links) => links.is_gone(id),
            Carrier::Messages => self.address(id).is_some_and(|peer| self.net.is_refused(self.me, peer)),
        };
        if is_gone && let Some(observer) = &self.observer {
            observer.finds_gone(self.id, id);
        }
        is_gone
    }

    fn set_leader_priority(&self, priority: i64) {
        self.net.set_leader_priority(self.id, priority);
    }

    fn set_headroom(&self, headroom: Headroom) {
        self.net
            .probe
            .event(|| Event::Fault { member: self.me, text: format!("its headroom is {headroom:?}") });
        if headroom == Headroom::Low {
            self.net.probe.count("space: member low");
        }
        match &self.carrier {
            Carrier::Messages => self.net.set_headroom(self.id, headroom),
            Carrier::Transport(links) => links.set_headroom(headroom),
            Carrier::Http(http) => http.set_headroom(headroom),
        }
    }

    fn refused_snapshot_bytes(&self) -> Option<u64> {
        match &self.carrier {
            // This carrier copies a snapshot without a check of the free space.
            Carrier::Messages => None,
            Carrier::Transport(links) => links.refused_snapshot_bytes(),
            Carrier::Http(http) => http.refused_snapshot_bytes(),
        }
    }

    fn short_of_space(&self) -> BTreeMap<NodeId, Headroom> {
        match &self.carrier {
            Carrier::Messages => {
                let mut peers = self.net.lock().short_of_space.clone();
                peers.remove(&self.id);
                peers
            }
            Carrier::Transport(links) => links.short_of_space(),
            Carrier::Http(http) => http.short_of_space(),
        }
    }

    fn set_origin(&self, origin: u64) {
        match &self.carrier {
            Carrier::Messages => {}
            Carrier::Transport(links) => links.set_origin(origin),
            Carrier::Http(http) => http.set_origin(origin),
        }
    }

    fn foreign_peers(&self) -> Vec<NodeId> {
        match &self.carrier {
            Carrier::Messages => Vec::new(),
            Carrier::Transport(links) => links.foreign_peers(),
            Carrier::Http(http) => http.foreign_peers(),
        }
    }

    fn foreign_removers(&self) -> Vec<NodeId> {
        match &self.carrier {
            Carrier::Messages => Vec::new(),
            Carrier::Transport(links) => links.foreign_removers(),
            Carrier::Http(http) => http.foreign_removers(),
        }
    }

    async fn hash_kv(&self, id: NodeId, at: Revision) -> Option<(u32, Revision)> {
        if let Carrier::Http(http) = &self.carrier {
            return http.hash_kv(id, at).await;
        }
        self.net.hash_kv(self.me, self.address(id)?, at).await
    }

    async fn ask_with_token(
        &self,
        id: NodeId,
        request: LeaderRequest,
        token: Option<&str>,
    ) -> Option<Result<LeaderResponse, Refusal>> {
        match self.http() {
            Some(http) => http.ask_with_token(id, request, token).await,
            None => self.net.forward(self.me, self.address(id)?, request).await,
        }
    }

    /// Asks the leader whether `learner` is ready to be promoted. Only the HTTP transport implements this, since it is
    /// needed only when a client that authenticates by certificate requests the promotion on a follower.
    async fn check_promotion(&self, leader: NodeId, learner: NodeId) -> Option<Result<(), Refusal>> {
        self.http()?.check_promotion(leader, learner).await
    }

    /// Requests the server version of the peer `id`. Only the HTTP transport implements this, since only members that
    /// run etcd get this request.
    async fn server_version(&self, id: NodeId) -> Option<String> {
        self.http()?.server_version(id).await
    }

    async fn ask(&self, id: NodeId, request: LeaderRequest) -> Option<Result<LeaderResponse, Refusal>> {
        self.ask_with_token(id, request, None).await
    }
}
