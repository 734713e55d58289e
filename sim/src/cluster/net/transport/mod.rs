//! Runs the production peer transport over simulated connections, in the runs that have `ScenarioOption::Transport`.
//! The transport oracle (`Ledger`) follows each message from its sender to its receiver.
//!
//! ```text
//!   member ─▶ Links ─▶ kontiki's Transport ─▶ Site ─▶ exchange ─▶ tcp ─▶ the links and their faults
//!               │                              │         │
//!               └──────────── ledger ◀─────────┴─────────┘     patrol: periodic liveness checks
//! ```
//!
//! Each process draws its own queue limits, and additional peer URLs that lead nowhere or to another cluster. Requests
//! to the leader and calls for self-repair bypass the transport.
//!
//! With the madsim driver, `wire` replaces everything between a member and `tcp`.

mod exchange;
mod names;
mod patrol;
mod site;
mod tcp;
#[cfg_attr(not(madsim), path = "no_wire.rs")]
mod wire;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering::Relaxed},
    time::Duration,
};

use kontiki::{
    raft::{Body, Message, Payload},
    runtime::{Headroom, Local, PeerEvent, PeerNet as _, SnapshotForm},
    server::{
        settings::config::COMPAT_VERSION,
        transport::{Limits, Options, Transport},
    },
    types::{Index, Instant, NodeId},
};
use site::{SimEnvironment, Site};
use tokio::sync::mpsc;

use super::{Net, SimPeers};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros, address_of, peer_url_at},
    },
    check::transport::{Ledger, Snapshots},
    cluster::{limits::maybe_lower, observer::Observer, table_files},
    drivers::{
        holds,
        host::{Host, Process},
    },
};

/// A port on which no member listens. Peer URLs with this port test how the transport handles refused connections.
const CLOSED_PORT: u16 = 1;

/// A callback that fails the run with the given violation. If a member is given too, the violation is tolerated when a
/// fault was injected into that member's disk.
pub(crate) type OnViolation = Box<dyn Fn(String, Option<Address>) + Send + Sync>;

/// The network's state in a run that uses the production peer transport: each process's transport, the open
/// connections, and the transport oracles.
pub(super) struct Transports<H: Host> {
    rng: Rng,
    election: Micros,
    on_violation: OnViolation,
    links: Mutex<BTreeMap<Address, Links<H>>>,
    connections: Mutex<tcp::Connections>,
    ledger: Mutex<Ledger>,
    snapshots: Mutex<Snapshots>,
    names: Mutex<names::Names>,
    #[cfg(madsim)]
    wire: Mutex<wire::Wire>,
}

/// The production peer transport of one member process, wrapped so that the transport oracle sees what the member gives
/// it.
#[derive(Clone)]
pub(super) struct Links<H: Host> {
    transport: Arc<Transport<SimEnvironment<H>>>,
    /// The ports of the URLs that the transport is given for each peer, in order. `None` stands for the peer's real
    /// URLs; the others are deliberately wrong.
    ports: &'static [Option<u16>],
}

impl<H: Host> Net<H> {
    /// Makes all members that start from now on use the production peer transport. `election` is the election timeout.
    pub(crate) fn use_transport(&self, rng: Rng, election: Micros, on_violation: OnViolation) {
        self.transports.get_or_init(|| Transports {
            rng,
            election,
            on_violation,
            links: Mutex::default(),
            connections: Mutex::default(),
            ledger: Mutex::default(),
            snapshots: Mutex::default(),
            names: Mutex::default(),
            #[cfg(madsim)]
            wire: Mutex::default(),
        });
    }

    fn shared(&self) -> &Transports<H> {
        self.transports.get().expect("the run uses the transport")
    }

    fn connections(&self) -> MutexGuard<'_, tcp::Connections> {
        lock(&self.shared().connections)
    }

    fn links_at(&self, address: Address) -> Option<Links<H>> {
        lock(&self.shared().links).get(&address).cloned()
    }

    /// Returns whether both Raft streams from the member at `from` to the member at `to` are established. Always `true`
    /// in a run without the production peer transport.
    fn has_streams(&self, from: Address, to: Address) -> bool {
        if let Some(reader) = self.http_peers(to) {
            let writer = self.lock().endpoints.get(&from).map(|end| end.id);
            return writer.is_some_and(|id| reader.active_since(id).is_some());
        }
        let Some(transports) = self.transports.get() else { return true };
        let Some(writer) = self.links_at(from) else { return false };
        let Some(reader) = self.links_at(to) else { return false };
        lock(&transports.ledger).link(writer.site().process.0, reader.site().process.0).is_some()
    }

    /// Returns the first pair of `members`, as (from, to), that lacks one of its Raft streams.
    pub(crate) fn missing_stream(&self, members: &[Address]) -> Option<(Address, Address)> {
        for from in members {
            for to in members {
                if from != to && !self.has_streams(*from, *to) {
                    return Some((*from, *to));
                }
            }
        }
        None
    }

    /// Returns whether the latest proposal that contains `value` was dropped by a full send queue in the transport of
    /// the member at `address`.
    pub(crate) fn has_dropped(&self, address: Address, value: &[u8]) -> bool {
        if self.transports.get().is_none() {
            return false;
        }
        let Some(links) = self.links_at(address) else { return false };
        links.site().observations().dropped.iter().any(|payload| match payload {
            Payload::Command(command) => command.windows(value.len()).any(|part| part == value),
            Payload::Empty | Payload::Change(_) => false,
        })
    }

    fn is_liveness_phase(&self) -> bool {
        self.lock().calm_from.is_some()
    }

    /// Shuts down the peer transport at `address`, if there is one, and closes its connections. If the machine has
    /// `vanished`, they may stay half open.
    pub(super) fn close_links(&self, address: Address, vanished: bool) {
        self.forget_lookups(address);
        if let Some(links) = self.transports.get().and_then(|all| lock(&all.links).remove(&address)) {
            links.site().alive.store(false, Relaxed);
            self.close_connections(address, vanished);
        } else if self.close_ports(address) {
            self.close_connections(address, vanished);
        }
    }
}

/// Draws the limits of a transport's queues and writes. Each is small with a probability of one half, and otherwise the
/// default.
fn draw_limits(rng: &Rng) -> Limits {
    let mut limits = Limits::default();
    maybe_lower(rng, &mut limits.stream_queue_max, 16, 64);
    maybe_lower(rng, &mut limits.post_queue_max, 4, 32);
    maybe_lower(rng, &mut limits.queue_bytes_max, 512, 16 << 10);
    maybe_lower(rng, &mut limits.write_bytes_max, 1, 1 << 10);
    maybe_lower(rng, &mut limits.chunk_bytes, 128, 8 << 10);
    limits
}

impl<H: Host> Links<H> {
    /// Starts the production peer transport for a member process. Returns `None` if the run does not use that
    /// transport.
    pub fn open(
        peers: &SimPeers<H>,
        process: Process,
        local: &Local,
        inbox: mpsc::Sender<PeerEvent>,
    ) -> Option<Self> {
        let net = &peers.net;
        let all = net.transports.get()?;
        let rng = &all.rng;
        let options = Options {
            id: local.id,
            cluster: local.cluster,
            peer_urls: local.peer_urls.clone(),
            server_version: COMPAT_VERSION.to_owned(),
            dial_timeout: Duration::from_micros(1_000_000 + all.election),
            link_timeout: Duration::from_secs(5),
            snapshot_dir: local.snap_dir.clone(),
            limits: draw_limits(rng),
        };
        lock(&all.ledger).open(process.0, local.id, options.limits);
        let window =
            if rng.chance(500_000) { rng.log_between(64, 16 << 10) as usize } else { tcp::WINDOW_MAX };
        let site = Arc::new(Site::new(peers, process, local, window));
        let narrow = if rng.chance(150_000) { Some(rng.between(1, 4) as usize) } else { None };
        let events = forward(&site, inbox, narrow, peers.observer.clone());
        let ports: &[_] = match rng.below(8) {
            0 => &[Some(CLOSED_PORT), None],
            1 => &[None, Some(exchange::FOREIGN_PORT)],
            2 => &[Some(exchange::FOREIGN_PORT), Some(CLOSED_PORT), None],
            _ => &[None],
        };
        let links = Self { transport: Transport::new(SimEnvironment(site), options, events), ports };
        lock(&all.links).insert(peers.me, links.clone());
        net.host.spawn(process, Box::pin(patrol::run(links.clone())));
        Some(links)
    }

    fn site(&self) -> &Arc<Site<H>> {
        &self.transport.env.0
    }

    pub fn send(&self, messages: Vec<Message>) {
        let site = self.site();
        if !site.is_alive() {
            return;
        }
        let mut batch = Vec::with_capacity(messages.len());
        for message in messages {
            let Some(to) = site.address_of(message.to) else {
                // The number 0 stands for a message to an unknown member, which is not in the trace.
                batch.push((0, message));
                continue;
            };
            let number = site.net.announce(site.address, to, &message);
            let message = site.net.lock().falsify_hash(site.address, to, message);
            batch.push((number, message));
        }

        let messages = batch.iter().map(|(_, message)| message.clone()).collect();
        site.ledger().begin_batch(site.process.0, batch);
        self.transport.send(messages);
        if let Some(lost) = site.judge(Ledger::end_batch) {
            site.record_lost(lost);
        }
    }

    pub fn add_peer(&self, id: NodeId, urls: &[String]) {
        let site = self.site();
        let Some(address) = urls.iter().find_map(|url| address_of(url)) else { return };
        if !site.is_alive() {
            return;
        }
        site.ledger().add_peer(site.process.0, id);
        site.note_urls(id, Some(urls));

        let mut dialled_urls = Vec::new();
        for port in self.ports {
            match port {
                Some(wrong_port) => dialled_urls.push(peer_url_at(address, *wrong_port)),
                None => dialled_urls.extend_from_slice(urls),
            }
        }
        self.transport.add_peer(id, dialled_urls);
    }

    pub fn remove_peer(&self, id: NodeId) {
        let site = self.site();
        site.ledger().remove_peer(site.process.0, id);
        site.note_urls(id, None);
        self.transport.remove_peer(id);
    }

    pub fn send_snapshot(&self, to: NodeId, message: Message, body: PathBuf) {
        let site = self.site();
        let net = &site.net;
        let number = match site.address_of(to) {
            Some(address) => net.announce(site.address, address, &message),
            None => 0,
        };
        let Body::Snapshot(snapshot) = &message.body else { panic!("{message:?} is no snapshot") };
        let dir = kontiki::internals::outgoing_snapshot(&self.backend_dir(), to, snapshot.meta.last.index);
        let checksum = holds::noted(|| {
            [&body, &dir].into_iter().find_map(|body| table_files::checksum(&site.disk, body).ok())
        });
        lock(&net.shared().snapshots).begin(
            site.process.0,
            net.host.now(),
            number,
            message.clone(),
            checksum,
        );
        self.transport.send_snapshot(to, message, body);
    }

    fn backend_dir(&self) -> PathBuf {
        table_files::backend_dir(&self.site().snap_dir)
    }

    pub fn use_table_files(&self) {
        self.transport.use_table_files(
            self.backend_dir(),
            table_files::simulate_hard_link,
            table_files::check,
        );
        let links = self.clone();
        self.site().spawn(async move {
            loop {
                links.site().clock.timer(Duration::from_secs(1)).await;
                links.transport.tend_transfers(Index(0));
            }
        });
    }

    pub fn sends_table_files_to(&self, id: NodeId) -> bool {
        self.transport.snapshot_form(id) == SnapshotForm::TableFiles
    }

    pub fn set_headroom(&self, headroom: Headroom) {
        self.transport.set_headroom(headroom);
    }

    pub fn refused_snapshot_bytes(&self) -> Option<u64> {
        self.transport.refused_snapshot_bytes()
    }

    pub fn short_of_space(&self) -> BTreeMap<NodeId, Headroom> {
        self.transport.short_of_space()
    }

    pub fn set_origin(&self, origin: u64) {
        self.transport.set_origin(origin);
    }

    pub fn foreign_peers(&self) -> Vec<NodeId> {
        self.transport.foreign_peers()
    }

    pub fn foreign_removers(&self) -> Vec<NodeId> {
        self.transport.foreign_removers()
    }

    pub fn is_gone(&self, id: NodeId) -> bool {
        self.transport.is_gone(id)
    }

    pub fn active_since(&self, id: NodeId) -> Option<Instant> {
        self.transport.active_since(id)
    }
}

/// Inserts a queue between the transport and the member's inbox, so that the oracles see each event that the transport
/// emits, and returns the queue's sender. With `narrow`, the queue holds only that many events and sometimes stalls, so
/// that the transport finds it full.
fn forward<H: Host>(
    site: &Arc<Site<H>>,
    inbox: mpsc::Sender<PeerEvent>,
    narrow: Option<usize>,
    observer: Option<Observer>,
) -> mpsc::Sender<PeerEvent> {
    let (events, mut queue) = mpsc::channel(narrow.unwrap_or(inbox.max_capacity()));
    let own = site.clone();
    let forward = async move {
        while let Some(event) = queue.recv().await {
            if let PeerEvent::SnapshotSent { to, ok } = event {
                own.on_snapshot_reported(to, ok);
            }
            if let Some(observer) = &observer {
                observer.received_event(own.id, &event);
            }
            drop(inbox.send(event).await);
            if narrow.is_some() && own.net.rng.chance(20_000) && !own.net.is_liveness_phase() {
                own.net.host.sleep(own.net.rng.log_between(100, 200_000)).await;
            }
        }
    };
    site.net.host.spawn(site.process, Box::pin(forward));
    events
}
