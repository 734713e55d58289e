//! Assembles the production listeners, peer links and HTTP/2 client for the simulator's madsim driver, which runs them
//! over simulated sockets. `server/process` assembles the same parts in production.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, TryStreamExt as _};
use http_body_util::StreamBody;
use tokio::sync::{mpsc, watch};
use tonic::{Status, body::Body};

use super::endpoint::Endpoint;
pub use crate::server::net::simulated::SimulatedSocket;
use crate::{
    membership::urls::Url,
    raft::LogId,
    runtime::{Clock, Local, PeerEvent, Runtime},
    server::{
        Handle, Running,
        api::{Api, Destination},
        metrics::Metrics,
        net::{Listener, Secure, Tls, http2::client::Client},
        peer::{self, HttpPeers},
        ports::{
            files::Connections,
            gate::Gate,
            http::{Access, Endpoints, client_router},
            limits::client_options,
            listen::{self, Port},
            listeners::{Listeners, peer_service},
            slots::Slots,
        },
        relay::{connections, link::RelayLinks},
        settings::{Config, Extensions, config::COMPAT_VERSION},
        startup::{Phase, Startup},
    },
    storage::MemDisk,
    types::Index,
};

/// The maximum numbers of client and peer connections of a simulated member. They are fixed, so that a run does not
/// depend on the open-file limit of the simulator's process.
const CONNECTIONS: Connections = Connections { clients_max: 4_096, peers_max: 512 };

/// The network state that a simulated member's peer links and listeners share: the peer transport, the TLS dialer and
/// the metrics.
#[derive(Clone)]
pub struct Networking {
    pub peers: HttpPeers,
    dialer: Arc<Tls>,
    metrics: Arc<Metrics>,
}

impl Networking {
    /// Starts a simulated member's HTTP transport to its peers, which sends incoming messages and other peer events to
    /// `events`.
    pub fn open(
        member: &Local,
        election: Duration,
        dialer: Arc<Tls>,
        clock: impl Clock,
        disk: MemDisk,
        events: mpsc::Sender<PeerEvent>,
    ) -> Self {
        let metrics = Arc::new(Metrics::new(member.id, COMPAT_VERSION, false));
        let local = peer::Local::of(member, election, dialer.clone(), clock);
        Self { peers: HttpPeers::on_disk(local, disk, events, metrics.clone()), dialer, metrics }
    }

    pub fn use_table_files(
        &self,
        home: PathBuf,
        link: fn(&MemDisk, &Path, &Path) -> io::Result<()>,
        check: fn(&MemDisk, &Path, LogId) -> Result<(), String>,
    ) {
        self.peers.use_table_files(home, link, check);
    }

    pub fn tend_transfers(&self, applied: Index) {
        self.peers.tend_transfers(applied);
    }

    pub fn relay_links<R: Runtime>(&self, member: &Handle<R>) -> Box<dyn RelayLinks> {
        let peers = self.peers.clone();
        let dialer = self.dialer.clone();
        connections::links(member.settings(), peers, &self.metrics, dialer, CONNECTIONS.peers_max)
    }

    /// Starts to serve `member` on a client listener and a peer listener. `relays` is the value of `--enable-relay`,
    /// and all other flags have their defaults.
    pub fn serve<R: Runtime>(
        &self,
        member: &Handle<R>,
        Endpoint { router, relay }: Endpoint<R>,
        relays: bool,
        [clients, peers]: [Listener; 2],
    ) -> Ports {
        let config = Config::default();
        let extensions = Extensions { disable_relay: !relays, ..Extensions::default() };
        let mut listeners = Listeners::new(router.clone(), watch::Sender::new(false));
        let endpoints = Endpoints {
            service: Arc::new(member.clone()),
            metrics: self.metrics.clone(),
            access: Access::default(),
            gateway: None,
            profiles: false,
            set_level: None,
            metrics_only: false,
        };
        let service = client_router(router, Arc::new(endpoints));

        let routes = peer::peer_router(&self.peers, Arc::new(member.clone()));
        listeners.serve_peers(
            Port { listener: peers, secure: None, plain: true, names_are_users: false },
            peer_service(&config, &extensions, routes, &service, &relay, self.peers.clone()),
            CONNECTIONS,
        );

        let port =
            Port { listener: clients, secure: Some(Arc::new(Secure)), plain: true, names_are_users: true };
        let options = client_options(&config, CONNECTIONS);
        // Requests are admitted from the start, so that simulated clients also reach a member that has not caught up.
        let startup = Startup::default();
        let gate = Gate::for_clients(&startup);
        gate.connect(service);
        startup.enter(Phase::Serving);
        let slots = Slots::unshared(options.connections_max);
        listeners.tasks.spawn(listen::serve_clients(
            port,
            slots,
            startup,
            gate,
            options,
            listeners.stopped(),
        ));
        if relays {
            listeners.tasks.spawn(relay.monitor_until(listeners.stopped()));
        }
        Ports(listeners)
    }
}

/// The running client and peer listeners of a simulated member.
pub struct Ports(Listeners);

impl Ports {
    /// Gracefully shuts down the listeners and the member `running`, as SIGTERM does in production.
    pub async fn close<R: Runtime>(self, running: Running<R>) {
        self.0.close(running, true).await;
    }
}

/// A simulated client's HTTP/2 connection to a member. Clones share the connection.
#[derive(Clone)]
pub struct Http2Connection(Client);

impl Http2Connection {
    /// Connects to `url`, and buffers up to `window_bytes` of unread responses. The HTTP/2 ping timeout is longer than
    /// any simulation, so the connection relies on TCP keepalive, as etcd's client does by default.
    pub async fn open(dialer: &Arc<Tls>, url: &Url, window_bytes: u32) -> io::Result<Self> {
        Client::open(dialer, url, window_bytes, Duration::from_hours(24)).await.map(Self)
    }

    pub async fn is_open(&self) -> bool {
        self.0.is_open().await
    }

    /// Sends a request. If its HTTP/2 stream breaks, the call or the response body fails with the status that `broken`
    /// returns.
    pub async fn send(
        self,
        request: http::Request<Body>,
        broken: fn() -> Status,
    ) -> Result<http::Response<Body>, Status> {
        let response = self.0.send(request).await.map_err(|_| broken())?;
        Ok(response.map(|frames| match frames {
            Some(frames) => Body::new(StreamBody::new(frames.map_err(move |_| broken()))),
            None => Body::empty(),
        }))
    }
}

/// Returns an `Api` for a remote member. Each call encodes its gRPC request, and passes it to `send`.
pub fn remote_api<M, F>(send: impl Fn(http::Request<Body>) -> F + Send + Sync + 'static) -> Api<M>
where
    F: Future<Output = Result<http::Response<Body>, Status>> + Send + 'static,
{
    Api(Destination::Port(Arc::new(move |request| send(request).boxed())))
}
