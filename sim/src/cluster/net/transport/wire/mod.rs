//! The network of the madsim driver: the production listeners, HTTP clients and peer transport, over simulated TCP.
//!
//! ```text
//!   client ── HTTP/2 ──▶ client port ─▶ member ── HTTP/1.1, and HTTP/2 for the relay ──▶ peer port ─▶ member
//! ```
//!
//! The methods that return an `Option` return `None` in a run with the event-loop driver.

mod clients;
mod events;

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, MutexGuard},
    time::Duration,
};

use futures_util::FutureExt as _;
use kontiki::{
    internals::{Endpoint, wire::Networking},
    runtime::{Local, PeerEvent, Runtime},
    server::{
        Handle, Running,
        net::{Listener, Socket, Tls},
        peer::HttpPeers,
    },
    types::Index,
};
use tokio::sync::mpsc;

use super::tcp::stream::TcpStream;
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros, parse_peer_url},
    },
    cluster::{
        net::{
            Net, Serving, SimPeers,
            bandwidth::{Downlink, TURN_BYTES},
        },
        table_files,
    },
    drivers::host::{Host, Process},
};

const CLIENT_PORT: u16 = 2379;

/// The segment size in bytes on links without a narrow bandwidth limit. It is large, to reduce the number of simulated
/// events.
const FAST_SEGMENT_BYTES: usize = 32 << 10;

/// The state of the madsim driver's network apart from its connections: each process's networking stack, the open
/// ports, bandwidth, and the Raft messages in flight.
#[derive(Default)]
pub(super) struct Wire {
    processes: BTreeMap<Address, Networking>,
    /// The accept queue of each open port.
    listeners: BTreeMap<(Address, u16), mpsc::UnboundedSender<Socket>>,
    downlinks: BTreeMap<Address, Downlink>,
    in_flight: events::InFlight,
}

impl<H: Host> Net<H> {
    fn wire(&self) -> MutexGuard<'_, Wire> {
        lock(&self.shared().wire)
    }

    fn networking(&self, address: Address) -> Option<Networking> {
        lock(&self.transports.get()?.wire).processes.get(&address).cloned()
    }

    /// Returns the production HTTP peer transport of the process at `address`, if it has one.
    pub(super) fn http_peers(&self, address: Address) -> Option<HttpPeers> {
        Some(self.networking(address)?.peers)
    }

    /// Returns a connector that opens simulated TCP connections from the machine at `from`, or `None` with the
    /// event-loop driver.
    pub(crate) fn dialer(&self, from: Address) -> Option<Arc<Tls>> {
        if self.host.has_wire() { Some(self.dialer_with_certificate(from, None)) } else { None }
    }

    fn dialer_with_certificate(&self, from: Address, common_name: Option<String>) -> Arc<Tls> {
        let net = self.clone();
        let dial =
            move |to: &str| net.clone().connect(from, format!("http://{to}"), common_name.clone()).boxed();
        Arc::new(Tls::dialling_with(Box::new(dial)))
    }

    async fn connect(self, from: Address, url: String, common_name: Option<String>) -> io::Result<Socket> {
        let (to, port) = parse_peer_url(&url).ok_or(io::ErrorKind::HostUnreachable)?;
        if port != CLIENT_PORT {
            self.resolve_peer(from, to).await?;
        }
        self.handshake(from, to).await;
        let queue = match self.wire().listeners.get(&(to, port)) {
            Some(queue) if !queue.is_closed() => queue.clone(),
            _ => return Err(io::ErrorKind::ConnectionRefused.into()),
        };
        let [client, server] = self.establish(from, to);
        self.probe.count(if port == CLIENT_PORT {
            "wire: client connection"
        } else {
            "wire: peer connection"
        });
        drop(queue.send(Box::new(TcpStream::new(server, common_name))));
        Ok(Box::new(TcpStream::new(client, None)))
    }

    fn listen(&self, address: Address, ports: impl IntoIterator<Item = u16>) -> Listener {
        let (queue, accepted) = mpsc::unbounded_channel();
        self.wire().listeners.extend(ports.into_iter().map(|port| ((address, port), queue.clone())));
        Listener::new(accepted)
    }

    /// Returns the segment size for connections to `to`: the number of bytes that one of them sends before the others
    /// get a turn.
    pub(super) fn segment_bytes(&self, to: Address) -> usize {
        if self.is_narrow(to) { TURN_BYTES } else { FAST_SEGMENT_BYTES }
    }

    /// Queues `bytes` bytes on the link into the machine at `to`, and returns the time at which they will have been
    /// transmitted.
    pub(super) fn reserve_bandwidth(&self, to: Address, bytes: usize) -> Micros {
        if let Some(transmitted_at) = self.reserve_narrow_link(to, bytes) {
            return transmitted_at;
        }
        let mut wire = self.wire();
        let downlink =
            wire.downlinks.entry(to).or_insert_with(|| Downlink::new(self.rng.log_between(1 << 20, 1 << 30)));
        downlink.reserve(self.host.now(), bytes)
    }

    /// Starts the production HTTP peer transport for a member process. Returns `None` with the event-loop driver.
    pub(crate) fn open_http_peers(
        &self,
        peers: &SimPeers<H>,
        process: Process,
        local: &Local,
        inbox: &mpsc::Sender<PeerEvent>,
    ) -> Option<HttpPeers> {
        let dialer = self.dialer(peers.me)?;
        let (events, received) = mpsc::channel(inbox.max_capacity());
        self.host.spawn(process, Box::pin(events::forward(peers.clone(), received, inbox.clone())));
        let election = Duration::from_micros(self.shared().election);
        let networking =
            Networking::open(local, election, dialer, peers.clock.clone(), peers.disk.clone(), events);
        self.wire().processes.insert(peers.me, networking.clone());
        Some(networking.peers)
    }

    /// Makes the member at `address` send and accept snapshots as table files. It must be called from that member's
    /// process.
    pub(crate) fn use_http_table_files(&self, address: Address, home: PathBuf) {
        let Some(networking) = self.networking(address) else { return };
        networking.use_table_files(home, table_files::simulate_hard_link, table_files::check);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_secs(1)).await;
                networking.tend_transfers(Index(0));
            }
        });
    }

    /// Opens the client port and the peer port of the member at `address`. It must be called from that member's
    /// process, and returns `None` with the event-loop driver.
    pub(crate) fn serve_ports<R: Runtime>(
        &self,
        address: Address,
        member: &Handle<R>,
        relays: bool,
    ) -> Option<Serving<R>> {
        let networking = self.networking(address)?;
        let (process, peer_ports) =
            self.lock().endpoints.get(&address).map(|end| (end.process, end.ports.clone()))?;
        let endpoint =
            Endpoint::new(member.clone(), self.recording_links(address, networking.relay_links(member)));
        let listeners = [self.listen(address, [CLIENT_PORT]), self.listen(address, peer_ports)];
        let ports = networking.serve(member, endpoint, relays, listeners);
        let stop = Box::new(|running: Running<R>| ports.close(running).boxed());
        Some(Serving { api: clients::api(self.clone(), address, process), stop })
    }

    /// Closes the ports of the process at `address`, which has exited. Returns whether that process used the production
    /// HTTP stack.
    pub(super) fn close_ports(&self, address: Address) -> bool {
        if !self.host.has_wire() {
            return false;
        }
        let mut wire = self.wire();
        wire.listeners.retain(|(at, _), _| *at != address);
        wire.processes.remove(&address).is_some()
    }
}
