//! Owns the listener tasks of a running member, and shuts the listeners and the member down in the right order.

use std::{pin::pin, sync::Arc, time::Duration};

use axum::Router;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    files::Connections,
    http::PortService,
    limits::peer_options,
    listen::{self, Port},
    peers::PeerPort,
};
use crate::{
    runtime::Runtime,
    server::{
        api::{GrpcRouter, LocalMember as _},
        net::tasks::JoinSet,
        peer::HttpPeers,
        relay::{Relay, connections},
        running::Running,
        settings::{Config, Extensions},
    },
};

/// How long a stopping server waits for in-flight requests to finish.
const GRACE: Duration = Duration::from_secs(5);
/// How long a graceful stop waits before it closes the watches. It is shorter than `GRACE`, because a call that is
/// waiting for a lock needs the remaining time to delete its key.
const WATCH_GRACE: Duration = Duration::from_secs(2);

/// The request handler of a member's client port, which serves both gRPC and the HTTP endpoints.
pub(super) type ClientService = PortService<GrpcRouter>;

/// The running listeners of a member. Dropping this value closes all their connections immediately.
pub(crate) struct Listeners {
    /// The tasks that serve the client and metrics ports, and other tasks that exit once [`Self::stopped`] completes.
    pub tasks: JoinSet<()>,
    stop: watch::Sender<bool>,
    /// The tasks that serve the peer ports.
    peer_tasks: JoinSet<()>,
    /// Set to `true` when the peer ports must close.
    close_peers: watch::Sender<bool>,
    grpc: GrpcRouter,
}

impl Listeners {
    /// Creates an empty set of listeners. `stop` is set to `true` when a graceful stop begins.
    pub fn new(grpc: GrpcRouter, stop: watch::Sender<bool>) -> Self {
        Self {
            tasks: JoinSet::new(),
            stop,
            peer_tasks: JoinSet::new(),
            close_peers: watch::Sender::new(false),
            grpc,
        }
    }

    /// Completes when a graceful stop begins.
    pub fn stopped(&self) -> impl Future<Output = ()> + use<> {
        listen::stop_future(&self.stop)
    }

    /// Spawns the task that serves a peer port.
    pub fn serve_peers(&mut self, port: Port, service: PeerPort<ClientService>, connections: Connections) {
        let mut close_peers = self.close_peers.subscribe();
        let closes = async move { drop(close_peers.wait_for(|close| *close).await) };
        self.peer_tasks.spawn(listen::serve_peers(port, service, peer_options(connections), GRACE, closes));
    }

    /// Shuts down the listeners and the member. If `is_graceful` is true, the stop was requested, and the member keeps
    /// running until in-flight requests finish or the grace period ends. Otherwise the member stops at once.
    pub async fn close<R: Runtime>(mut self, running: Running<R>, is_graceful: bool) {
        self.stop.send_replace(true);
        let deadline = Instant::now() + GRACE;
        if !is_graceful {
            // No request that waits for Raft can succeed any more. Stopping the member fails them, so their clients try
            // another member.
            self.close_peers.send_replace(true);
            let closed = async {
                drain(&mut self.tasks, &self.grpc, deadline).await;
                drain(&mut self.peer_tasks, &self.grpc, deadline).await;
            };
            tokio::join!(closed, running.stop());
            return;
        }

        let member = running.handle.clone();
        let term_at_stop = member.header().term;
        let mut closed = pin!(async {
            drain(&mut self.tasks, &self.grpc, deadline).await;
            // The member may have been elected while its clients finished.
            if member.header().term != term_at_stop {
                member.transfer_leadership().await;
            }
            // The peer ports close last, because the clients' writes and reads need the Raft streams on them.
            self.close_peers.send_replace(true);
            drain(&mut self.peer_tasks, &self.grpc, deadline).await;
        });
        if timeout(WATCH_GRACE, &mut closed).await.is_err() {
            member.end_watches();
            closed.await;
        }
        running.stop().await;
    }
}

/// Waits until the ports that `tasks` serve have closed, their calls have finished, and those that waited for locks
/// have deleted their keys, or until `deadline`.
async fn drain(tasks: &mut JoinSet<()>, grpc: &GrpcRouter, deadline: Instant) {
    let finished = async {
        while tasks.join_next().await.is_some() {}
        grpc.claims_ended().await;
    };
    let _ = timeout(deadline.saturating_duration_since(Instant::now()), finished).await;
}

/// Builds the service of a peer port. It serves the member-to-member `routes`, and passes gRPC calls that other members
/// relay to `clients`, the service of the client port. `peers` authenticates the relayed calls.
pub(crate) fn peer_service<R: Runtime>(
    config: &Config,
    extensions: &Extensions,
    routes: Router,
    clients: &ClientService,
    relay: &Arc<Relay<R>>,
    peers: HttpPeers,
) -> PeerPort<ClientService> {
    let is_enabled = !extensions.disable_relay;
    let admit = Arc::new(move |request: &mut _| {
        let is_grpc = super::http::is_grpc(request);
        connections::admit(|key| is_enabled && peers.is_own_relay_key(key), is_grpc, request)
    });
    PeerPort::new(config, extensions, routes.merge(relay.peer_routes()), clients, admit)
}
