//! A Kontiki cluster that runs in the madsim simulator, for deterministic tests of an application.
//!
//! The members run the real server code on simulated disks. Clients and peers reach them over madsim's network, so its
//! latency, packet loss and clogged links apply, and the same seed reproduces the same run. There is no TLS, JSON
//! gateway or HTTP endpoint.

mod peers;
mod runtime;
mod wake_order;

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use madsim::{
    net::NetSim,
    runtime::{Handle as Simulation, NodeHandle},
    task::NodeId,
};
use tonic::transport::{Endpoint, Server};

use self::{peers::PeerPort, runtime::Simulated, wake_order::WakeOrder};
use super::client::Client;
pub use crate::server::settings::MemberOptions;
use crate::{
    runtime::Entropy as _,
    server::{
        Exit, Handle, Running,
        api::{Api, LocalMember as _},
        member::StopReason,
        startup::Startup,
    },
    storage::{MemBackend, MemDisk},
    sync::{Mutex, MutexGuard, lock},
    types,
    wire::{etcdserverpb as pb, v3electionpb, v3lockpb},
};

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

/// The interval at which [`Cluster::leader`] checks whether the members agree on a leader.
const POLL: Duration = Duration::from_millis(10);

/// A cluster of simulated members, numbered from 0. Member `n` is a madsim node with the fixed address
/// `10.79.0.(n + 1)`, so a simulation can contain only one cluster.
///
/// All methods panic outside a madsim runtime, or if a member number is out of range. A fatal error that would stop a
/// real member also panics, and so fails the test.
pub struct Cluster {
    members: Vec<Slot>,
}

/// The state of one simulated member that survives its crashes and restarts: its madsim node, address, options and
/// storage.
struct Slot {
    node: NodeId,
    ip: IpAddr,
    options: MemberOptions,
    disk: MemDisk,
    backend: Mutex<MemBackend>,
    /// The member's handle while it serves clients. `None` while the member is starting or down.
    serving: Arc<Mutex<Option<Handle<Simulated>>>>,
}

/// One member's view of who the leader is.
#[derive(Clone, Copy)]
struct LeaderView {
    /// The id of the member that has this view.
    id: types::NodeId,
    /// The id of the leader, if the member knows of one.
    leader: Option<types::NodeId>,
}

fn ip_of(member: u8) -> IpAddr {
    IpAddr::from([10, 79, 0, member + 1])
}

fn name_of(member: u8) -> String {
    format!("kontiki-{member}")
}

fn urls(ip: IpAddr, port: u16) -> Vec<String> {
    vec![format!("http://{ip}:{port}")]
}

impl Cluster {
    /// Starts a new cluster of `size` members with etcd's defaults. Does not wait for a leader: [`Self::leader`] does.
    pub fn start(size: u8) -> Self {
        Self::start_with(size, |_| {})
    }

    /// Starts a cluster like [`Self::start`], but first calls `configure` on each member's options, for example to
    /// change limits and timeouts.
    pub fn start_with(size: u8, configure: impl Fn(&mut MemberOptions)) -> Self {
        assert!(size > 0, "a cluster needs a member");
        let mut members = Vec::new();
        for member in 0..size {
            let ip = ip_of(member);
            let name = name_of(member);
            let mut options = MemberOptions {
                cluster: (0..size).map(|peer| (name_of(peer), urls(ip_of(peer), PEER_PORT))).collect(),
                peer_urls: urls(ip, PEER_PORT),
                client_urls: urls(ip, CLIENT_PORT),
                // The simulated disk keeps a whole segment in memory.
                segment_bytes: 1 << 20,
                ..MemberOptions::new(&name, "/data".into())
            };
            configure(&mut options);

            let node = Simulation::current().create_node().name(name).ip(ip).build();
            let slot = Slot {
                node: node.id(),
                ip,
                options,
                disk: MemDisk::default(),
                backend: Mutex::default(),
                serving: Arc::default(),
            };
            slot.boot(&node);
            members.push(slot);
        }
        Self { members }
    }

    /// Returns the URL at which `member` serves etcd's gRPC API, for use with madsim's version of tonic.
    pub fn url(&self, member: usize) -> String {
        format!("http://{}:{CLIENT_PORT}", self.members[member].ip)
    }

    /// Returns a client of `member`. Use it inside a madsim node that has an IP address. A call over a clogged
    /// (blocked) link waits forever, so set a timeout.
    pub fn client(&self, member: usize) -> Client {
        Endpoint::from_shared(self.url(member)).expect("invalid client URL").connect_lazy().into()
    }

    /// Returns the madsim node of `member`, so that you can inject your own faults, for example with
    /// `NetSim::clog_link` or `Handle::pause`.
    pub fn node(&self, member: usize) -> NodeId {
        self.members[member].node
    }

    /// Waits until a majority of the members serves clients and agrees on a leader, and returns the leader's member
    /// number. Right after a partition or a crash this is still the old leader, unless that leader has crashed.
    pub async fn leader(&self) -> usize {
        loop {
            if let Some(leader) = self.agreed_leader() {
                return leader;
            }
            madsim::time::sleep(POLL).await;
        }
    }

    /// Returns the number of the member that a majority, including that member, currently considers the leader.
    fn agreed_leader(&self) -> Option<usize> {
        let views: Vec<_> = self.members.iter().map(Slot::leader_view).collect();
        for (member, view) in views.iter().enumerate() {
            let Some(LeaderView { id, leader }) = *view else { continue };
            let supporters = views.iter().flatten().filter(|other| other.leader == Some(id)).count();
            if leader == Some(id) && 2 * supporters > views.len() {
                return Some(member);
            }
        }
        None
    }

    /// Cuts the links in both directions between the members in `side` and all other members. Clients still reach every
    /// member.
    pub fn partition(&self, side: &[usize]) {
        let net = NetSim::current();
        for &inside in side {
            for outside in (0..self.members.len()).filter(|member| !side.contains(member)) {
                net.clog_link(self.node(inside), self.node(outside));
                net.clog_link(self.node(outside), self.node(inside));
            }
        }
    }

    /// Restores all links between members.
    pub fn heal(&self) {
        let net = NetSim::current();
        for from in &self.members {
            for to in &self.members {
                net.unclog_link(from.node, to.node);
            }
        }
    }

    /// Crashes `member` as in a power failure. The simulation's seed decides how much of its unsynced data survives.
    pub fn crash(&self, member: usize) {
        let slot = &self.members[member];
        Simulation::current().kill(slot.node);
        lock(&slot.serving).take();
        slot.disk.crash(random_below);
        let mut backend = lock(&slot.backend);
        let surviving_batches = random_below(backend.unflushed() as u64 + 1);
        *backend = backend.crash(surviving_batches as usize);
    }

    /// Restarts `member` from the data on its disk. If the member is still running, it is crashed first.
    pub fn restart(&self, member: usize) {
        self.crash(member);
        let slot = &self.members[member];
        let simulation = Simulation::current();
        simulation.restart(slot.node);
        slot.boot(&simulation.get_node(slot.node).expect("madsim has lost a node"));
    }
}

/// Returns a number in `0..bound` that the simulation's seed determines.
fn random_below(bound: u64) -> u64 {
    runtime::Seeded.next_u64() % bound
}

impl Slot {
    /// Returns `None` if the member does not serve clients.
    fn leader_view(&self) -> Option<LeaderView> {
        let serving = lock(&self.serving);
        let handle = serving.as_ref()?;
        Some(LeaderView { id: handle.header().member, leader: handle.status().leader })
    }

    /// Starts the member on `node`, from the data on its disk.
    fn boot(&self, node: &NodeHandle) {
        let ip = self.ip;
        let options = self.options.clone();
        let serving = Arc::clone(&self.serving);
        let disk = self.disk.clone();
        let backend = lock(&self.backend).clone();
        let run_member = move |order: WakeOrder| async move {
            let name = options.name.clone();
            let port = PeerPort::bind(SocketAddr::new(ip, PEER_PORT)).await;
            let runtime = Simulated::new(disk, backend, port, order.clone());
            let started = Running::start(runtime, options.into(), Startup::default())
                .await
                .map_err(StopReason::into_fault);
            let mut running = started.unwrap_or_else(|fault| panic!("{name} failed to start: {fault}"));

            let handle = running.handle.clone();
            let clients = async {
                handle.ready().await;
                *lock(&serving) = Some(handle.clone());
                serve_clients(SocketAddr::new(ip, CLIENT_PORT), Api::new(handle.clone()), &order).await;
            };
            tokio::select! {
                biased;
                exit = running.exit() => if let Exit::Fault(fault) = exit { panic!("{name} stopped: {fault}") },
                () = peers::serve(handle.clone()) => {}
                () = clients => {}
            }
            lock(&serving).take();
            // The member has stopped, and a real one would now exit. Killing its node simulates that: it ends the tasks
            // that the member has spawned.
            Simulation::current().kill(madsim::plugin::node());
        };
        node.spawn(async move {
            let order = WakeOrder::start();
            order.clone().run(run_member(order)).await;
        });
    }
}

async fn serve_clients(address: SocketAddr, api: Api<Handle<Simulated>>, order: &WakeOrder) {
    let server = Server::builder()
        .add_service(order.service(pb::kv_server::KvServer::new(api.clone())))
        .add_service(order.service(pb::watch_server::WatchServer::new(api.clone())))
        .add_service(order.service(pb::lease_server::LeaseServer::new(api.clone())))
        .add_service(order.service(pb::cluster_server::ClusterServer::new(api.clone())))
        .add_service(order.service(pb::maintenance_server::MaintenanceServer::new(api.clone())))
        .add_service(order.service(pb::auth_server::AuthServer::new(api.clone())))
        .add_service(order.service(v3lockpb::lock_server::LockServer::new(api.clone())))
        .add_service(order.service(v3electionpb::election_server::ElectionServer::new(api)));
    server.serve(address).await.expect("failed to listen for clients");
}
