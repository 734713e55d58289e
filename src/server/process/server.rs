//! Assembles a server from a member and its listeners: starts both, and stops them in order. It changes no process-wide
//! state, so both the server process and embedded servers use it.

use std::{pin::pin, sync::Arc, time::Duration};

use axum::Router;
use futures_util::future::BoxFuture;

use super::{
    client_ports::ClientPorts,
    options::{has_member, memory_budget, settings},
    production::Production,
    repairing, startup_log,
    threads::Threads,
    v2, v2_deprecation,
};
use crate::{
    error::Fault,
    membership::urls::Url,
    runtime::Runtime as _,
    server::{
        api::{GrpcRouter, LocalMember as _, Spans, V2Api},
        backup::{snap_db::Refresher, store},
        console, discovery, gateway,
        inspect::{Inspector, Sources, UsageState},
        member::{Handle, StopReason},
        net::{Secure, Tls},
        peer,
        ports::{
            files::Connections,
            http::{self, Access, Endpoints},
            limits::client_options,
            listen,
            listeners::{Listeners, peer_service},
            open::{Sockets, Transport, accept_in_process},
            slots::SlotPool,
        },
        relay::{Relay, connections::links as relay_links},
        running::Running,
        settings::{Config, Extensions, SetLevel, Settings, config::InitialState},
        startup::{Phase, Startup},
        takeover::convert,
    },
    storage::{Disk, OsDisk, Paths, SyncOption, snapshot_file, wal_location},
};

/// How long a stopping server may take, after its listeners have closed, to flush its backend and save its key index,
/// which makes the next start fast.
const CLOSE_MAX: Duration = Duration::from_secs(30);
/// The delay before a stopping server flushes its backend and saves its key index. etcd creates no file when it stops,
/// so test harnesses delete the data directory right after their signal, which fails if files appear meanwhile.
const CLOSE_DELAY: Duration = Duration::from_millis(50);

/// Callbacks at fixed points of a server's start and shutdown. Managed membership and `ctl trial` use them to extend
/// the server.
pub(crate) trait Hooks: Send + Sync {
    /// Returns the tracker of the start-up phase that the server should use. The hooks may already have reported phases
    /// to it.
    fn startup(&self) -> Startup {
        Startup::default()
    }
    /// Returns the routes to serve on the peer port while the member repairs itself, and a future that aborts the start
    /// if it completes. With `None`, the peer port is not served during a repair.
    fn while_repairing(&self) -> Option<(Router, BoxFuture<'_, StopReason>)> {
        None
    }
    /// Called when the member has started. Returns the routes to add to the peer port.
    fn started(&self, handle: &Handle<Production>) -> Result<Router, Fault>;
    /// Returns a future that the server awaits after the member is ready, before it serves clients.
    fn before_serving(&self) -> BoxFuture<'_, ()>;
    /// Returns a future that the server awaits after it was asked to stop, while the member still serves.
    fn before_stopping(&self) -> BoxFuture<'_, ()>;
}

/// The resources that a server gets from the program that runs it, such as its bound sockets and its thread registry.
pub(super) struct Host {
    pub sockets: Sockets,
    pub connections: Connections,
    /// The callback that changes the log level at run time; `None` if the hosting program does not allow that.
    pub set_level: Option<SetLevel>,
    pub startup: Startup,
    pub threads: Arc<Threads>,
    /// The exporter of request traces; `None` unless distributed tracing is enabled.
    pub spans: Option<Arc<Spans>>,
}

impl Host {
    /// Binds the server's ports and starts tracing, or fails if the options need a Cargo feature that this build lacks.
    /// This is the first step of a start, so nothing has been written if it fails.
    pub async fn open(config: &Config, connections: Connections) -> Result<Self, Fault> {
        let spans = start_features(config)?;
        let sockets = Sockets::bind(config).await?;
        Ok(Self {
            sockets,
            connections,
            set_level: None,
            startup: Startup::default(),
            threads: Arc::default(),
            spans,
        })
    }

    /// Starts the client and metrics listeners, so that health probes are answered, and then starts the member. Returns
    /// the running member and those listeners.
    async fn start_member(
        &mut self,
        config: &mut Config,
        extensions: &Extensions,
        tls: &Transport,
        peer_secure: &Arc<Secure>,
        hooks: Option<&dyn Hooks>,
    ) -> Result<(Running<Production>, ClientPorts), StopReason> {
        let sockets = &mut self.sockets;
        let connections = self.connections;
        let startup = &self.startup;
        let has_console = extensions.enable_console;
        let mut ports = ClientPorts::listen(config, has_console, sockets, &tls.clients, connections, startup);
        let starting = async {
            let (runtime, settings) = prepare(config, extensions, tls, self.threads.clone(), startup)
                .await
                .map_err(StopReason::without_restart)?;
            let managed = hooks.and_then(Hooks::while_repairing);
            let running = tokio::select! {
                biased;
                running = Running::start(runtime, settings, startup.clone()) => {
                    running.map_err(StopReason::without_restart)?
                }
                reason = repairing::serve_peers(managed, startup, &sockets.peers, peer_secure, connections) => return Err(reason),
            };
            let v2_stage = extensions.v2.stage(config);
            Ok(v2_deprecation::enforce(running, v2_stage, ports.stop.subscribe()).await?)
        };
        let running = starting.await;
        if running.is_err() {
            // The caller may need the ports, as when it falls back to the v2 proxy.
            ports.tasks.shutdown().await;
        }
        Ok((running?, ports))
    }
}

/// A lifecycle event that a server reports to the program that runs it.
pub(crate) enum Event {
    /// The server has opened its data directory, and listens for clients at these URLs. Only an embedded server reports
    /// this.
    Started(Vec<Url>),
    /// The server is ready, and serves clients from now on.
    Ready,
    /// The server has begun to shut down.
    Stopping,
}

pub(super) struct Server {
    running: Running<Production>,
    listeners: Listeners,
    snap_db: Arc<Refresher<Production>>,
    /// The callback that starts serving clients once the member is ready. `None` after it has been called.
    clients: Option<ServeClients>,
    /// The exporter of request traces; `None` unless distributed tracing is enabled.
    spans: Option<Arc<Spans>>,
}

type ServeClients = Box<dyn FnOnce(&mut Server) + Send>;

impl Server {
    pub async fn start(
        mut config: Config,
        extensions: Extensions,
        mut host: Host,
        hooks: Option<&dyn Hooks>,
    ) -> Result<Self, StopReason> {
        let tls = Transport::prepare(&config)?;
        let secure = Arc::new(Secure::new(tls.peers.clone(), "peer", !config.peer_tls.skip_client_san));
        let (running, ports) = host.start_member(&mut config, &extensions, &tls, &secure, hooks).await?;
        let Host { sockets, connections, set_level, startup, spans, .. } = host;
        let config = &config;
        let stopped = ports.stop.subscribe();
        let handle = running.handle.clone();
        let grpc = GrpcRouter::new(Arc::new(handle.clone()), spans.clone());
        let mut listeners = Listeners::new(grpc.clone(), ports.stop);
        listeners.tasks = ports.tasks;
        let snap_db = start_upkeep(&running, config, &extensions)?;
        let mut server = Self { running, listeners, snap_db, clients: None, spans };
        startup_log::addresses(&handle, config, &extensions);

        let v2_store = v2::store(&extensions.v2, &handle, &grpc);
        let sources = report_sources(&server.running, &grpc, v2_store.clone(), ports.slot_pool);
        let inspector = build_inspector(sources, &tls, config, &extensions, startup.clone());
        server.listeners.tasks.spawn(inspector.clone().monitor_until(server.listeners.stopped()));
        let relay = build_relay(&handle, &tls, config, connections);
        let grpc = grpc.with_own(inspector.clone()).with_interceptor(relay.clone());
        handle.feed_memory_metrics(&grpc.services().budget);

        let endpoints = endpoints_factory(config, &handle, &grpc, set_level);
        let v2 = v2_store.map(|store| v2::routes(config, store, &handle, &grpc, &stopped));
        let console = console::router(config, &extensions, &grpc, handle.metrics(), startup.clone());
        let origins = http::Origins::of(config, extensions.enable_console);
        let router =
            if config.listen_client_http.is_empty() { http::client_router } else { http::grpc_router };
        let client_routes =
            router(grpc.clone(), endpoints(false)).with_v2(v2.clone()).with_console(console.clone(), origins);
        let routes = peer_routes(&handle, hooks)?.merge(inspector.peer_routes());
        let peers = peer_service(config, &extensions, routes, &client_routes, &relay, handle.peers().clone());
        for bound in sockets.peers {
            server.listeners.serve_peers(bound.into_port(&secure, false), peers.clone(), connections);
        }

        ports.clients.connect(client_routes.clone());
        let http_routes = http::http_router(endpoints(false)).with_v2(v2).with_console(console, origins);
        ports.clients_http.connect(http_routes);
        ports.metrics.connect(http::http_router(endpoints(true)));
        let member = handle.clone();
        startup.record_member_running(move || is_stranded(&member));

        let options = client_options(config, connections);
        let monitor = if extensions.disable_relay {
            None
        } else {
            Some(relay.monitor_until(server.listeners.stopped()))
        };
        server.clients = Some(Box::new(move |server| {
            if let Some(monitor) = monitor {
                server.listeners.tasks.spawn(monitor);
            }
            startup.enter(Phase::Serving);
            for log in ports.serving_logs {
                log();
            }
            if let Some(sockets) = sockets.in_process {
                let sockets = accept_in_process(sockets);
                let stopped = server.listeners.stopped();
                let serving = listen::serve_in_process(sockets, client_routes, options, stopped);
                server.listeners.tasks.spawn(serving);
            }
        }));
        Ok(server)
    }

    pub fn handle(&self) -> &Handle<Production> {
        &self.running.handle
    }

    /// Serves until `stop` completes, then shuts the server down and returns the output of `stop`. If the member stops
    /// by itself first, returns the reason as an error.
    pub async fn run<T>(
        mut self,
        stop: impl Future<Output = T>,
        hooks: Option<&dyn Hooks>,
        report: impl Fn(Event),
    ) -> Result<T, StopReason> {
        let handle = self.running.handle.clone();
        let may_serve = self.running.may_serve();
        let mut ready = pin!(async {
            may_serve.await;
            if let Some(hooks) = hooks {
                hooks.before_serving().await;
            }
        });
        // One future for all rounds of the loop. With one for each, a signal between two rounds would be lost.
        let mut stop = pin!(stop);
        let ended = loop {
            tokio::select! {
                biased;
                reason = self.running.stopped() => break Err(reason),
                cause = &mut stop => break Ok(cause),
                () = &mut ready, if self.clients.is_some() => {
                    startup_log::published(&handle);
                    if let Some(start) = self.clients.take() {
                        start(&mut self);
                    }
                    tracing::info!("ready to serve client requests");
                    report(Event::Ready);
                }
            }
        };

        // A service manager would not expect the same process to continue after `STOPPING=1`.
        if !ended.as_ref().is_err_and(StopReason::starts_again) {
            report(Event::Stopping);
        }
        if ended.as_ref().is_err_and(|reason| !reason.is_orderly()) {
            // Stop at once: after a fatal error, nothing that this member sends to peers and clients can be trusted.
            return ended;
        }
        if matches!(ended, Err(StopReason::Removed)) {
            tracing::warn!(
                error = "the member has been permanently removed from the cluster",
                "server error"
            );
            tracing::warn!("data-dir used by this member must be removed");
        }

        tracing::info!("closing etcd server");
        handle.peers().announce_stop();
        if ended.is_ok() {
            if let Some(hooks) = hooks {
                hooks.before_stopping().await;
            }
            self.running.handle.transfer_leadership().await;
        }
        self.close(ended.is_ok()).await;
        tracing::info!("closed etcd server");
        ended
    }

    /// Shuts down the listeners and the member. If the stop `was_requested`, it finishes the requests in flight,
    /// flushes its backend, and refreshes `member/snap/db`.
    async fn close(mut self, was_requested: bool) {
        let handle = self.running.handle.clone();
        self.listeners.close(self.running, was_requested).await;
        if let Some(spans) = self.spans.take() {
            // It blocks. If it panics, some traces are missing.
            let _ = tokio::task::spawn_blocking(move || spans.stop()).await;
        }
        if was_requested {
            tokio::time::sleep(CLOSE_DELAY).await;
            let close = async {
                handle.close().await;
                self.snap_db.close().await;
            };
            let _ = tokio::time::timeout(CLOSE_MAX, close).await;
        }
    }
}

/// Fails if the options need a Cargo feature that this build lacks. Otherwise starts the exporter of request traces if
/// tracing is enabled, and returns it.
fn start_features(config: &Config) -> Result<Option<Arc<Spans>>, Fault> {
    if config.enable_pprof && !cfg!(feature = "profiling") {
        return Err(Fault::Refused(
            "--enable-pprof: this build lacks the Cargo feature \"profiling\"".into(),
        ));
    }
    if !config.tracing.enabled {
        return Ok(None);
    }
    let spans = Spans::start(&config.tracing)
        .map_err(|why| Fault::Refused(format!("--distributed-tracing-address: {why}")))?;
    Ok(Some(spans))
}

/// Prepares the member's start: creates the runtime, finds the initial members, and takes over etcd's data directory if
/// asked to. Returns the runtime and the member's settings.
async fn prepare(
    config: &mut Config,
    extensions: &Extensions,
    tls: &Transport,
    threads: Arc<Threads>,
    startup: &Startup,
) -> Result<(Production, Settings), StopReason> {
    // A member without data has nothing to check, and waits for its peers or for discovery.
    let opening = if has_member(config)? { Phase::Checking } else { Phase::Waiting };
    startup.enter(opening);

    let election = Duration::from_millis(config.election_ms);
    let disk = SyncOption::new(OsDisk, !config.unsafe_no_fsync);
    let memory = memory_budget(extensions);
    let runtime = Production::new(election, config.extensive_metrics, Arc::clone(&tls.peers), disk)
        .with_threads(threads)
        .with_memory(memory)
        .with_reported_version(extensions.reported_version);

    let archive = store::of_member(config, extensions)?;
    find_initial_members(config, &disk, &tls.peers).await?;
    let settings = settings(config, extensions, memory, archive)?;
    convert::if_requested(config, extensions, &tls.peers, runtime.rocks_options(), startup).await?;
    // A takeover has changed the phase to `Converting`.
    startup.enter(opening);
    Ok((runtime, settings))
}

/// Returns whether the member has no leader, but has served clients before and has reapplied its committed log. Such a
/// member knows as much as one that lost its quorum while running. Any other starting member may not know yet that
/// authentication is enabled.
fn is_stranded(handle: &Handle<Production>) -> bool {
    let status = handle.status();
    let view = handle.view();
    let has_served = view.roster.member(handle.id()).is_some_and(|me| !me.client_urls.is_empty());
    // The commit index is 0 until the node has run.
    let has_reapplied = status.committed.0 > 0 && status.committed.0 <= status.applied.0;
    has_served && status.leader.is_none() && has_reapplied
}

fn report_sources(
    running: &Running<Production>,
    grpc: &GrpcRouter,
    v2: Option<Arc<dyn V2Api>>,
    slots: Arc<SlotPool>,
) -> Sources<Production> {
    Sources {
        member: running.checked.clone(),
        backup: running.backup.clone(),
        metrics: running.handle.metrics(),
        usage_stats: grpc.usage_stats(),
        v2,
        connections: Box::new(move || slots.usage()),
    }
}

fn build_inspector(
    sources: Sources<Production>,
    tls: &Transport,
    config: &Config,
    extensions: &Extensions,
    startup: Startup,
) -> Arc<Inspector<Production>> {
    // On all ports: a proxy with a certificate passes the metrics of a client port on.
    let default_prefixes = if config.client_tls.requests_certificates() { Some(0) } else { None };
    let prefixes = extensions.metrics_prefixes.or(default_prefixes);
    let usage = UsageState::start(&sources.member, sources.usage_stats.clone(), &sources.metrics, prefixes);
    let links = sources.member.peers().clone();
    Inspector::new(sources, links, tls.peers.clone(), tls.clients.clone(), usage, startup)
}

fn build_relay(
    handle: &Handle<Production>,
    tls: &Transport,
    config: &Config,
    connections: Connections,
) -> Arc<Relay<Production>> {
    let peers = handle.peers().clone();
    let metrics = handle.metrics();
    let links = relay_links(handle.settings(), peers, &metrics, tls.peers.clone(), connections.peers_max);
    Relay::new(handle.clone(), links, config.client_tls.is_given())
}

/// Returns a function that builds the HTTP endpoints for a port. Its argument is whether that port is a metrics port.
fn endpoints_factory(
    config: &Config,
    handle: &Handle<Production>,
    grpc: &GrpcRouter,
    set_level: Option<SetLevel>,
) -> impl Fn(bool) -> Arc<Endpoints> {
    let gateway =
        if config.enable_grpc_gateway { Some(gateway::routes(grpc.clone(), handle.metrics())) } else { None };
    move |metrics_only: bool| {
        Arc::new(Endpoints {
            service: Arc::new(handle.clone()),
            metrics: handle.metrics(),
            access: Access { cors: config.cors.clone(), hosts: config.host_whitelist.clone() },
            gateway: if metrics_only { None } else { gateway.clone() },
            profiles: config.enable_pprof,
            set_level: set_level.clone(),
            metrics_only,
        })
    }
}

fn peer_routes(handle: &Handle<Production>, hooks: Option<&dyn Hooks>) -> Result<Router, Fault> {
    let routes = peer::peer_router(handle.peers(), Arc::new(handle.clone()));
    let added_routes = match hooks {
        Some(hooks) => hooks.started(handle)?,
        None => Router::new(),
    };
    Ok(routes.merge(added_routes))
}

/// Starts the threads that watch the member's storage and refresh `member/snap/db`, and connects the member's metrics.
/// Returns the refresher of that file.
fn start_upkeep(
    running: &Running<Production>,
    config: &Config,
    extensions: &Extensions,
) -> Result<Arc<Refresher<Production>>, StopReason> {
    let handle = &running.handle;
    let metrics = running.handle.metrics();
    handle.watch_storage()?;
    if let Err(error) = wal_location::store(handle.paths()) {
        tracing::warn!(%error, "failed to record the path of --wal-dir in the data directory");
    }

    let snap_db = Refresher::new(handle, extensions, &metrics);
    let refresher = snap_db.clone();
    handle
        .runtime()
        .threads
        .spawn("snap db", move |mut stop| refresher.run(&mut |pause| stop.sleep(pause)))
        .map_err(|error| Fault::io("start the thread that writes member/snap/db", error))?;

    handle.feed_metrics();
    running.checked.show_in(&metrics);
    if let Some(feed) = &running.backup {
        feed.show_in(&metrics, handle.runtime().clock());
    }
    for (name, stage, on) in config.gates.all() {
        metrics.server.feature_enabled.with_label_values(&[name, stage]).set(on.into());
    }
    Ok(snap_db)
}

/// Discovers and validates the cluster's initial members, before anything is written. The flags about initial members
/// are ignored once the member has a WAL with more than its bootstrap.
async fn find_initial_members(
    config: &mut Config,
    disk: &impl Disk,
    tls: &Arc<Tls>,
) -> Result<(), StopReason> {
    let paths = Paths::new(&config.data_dir, config.wal_dir.as_deref());
    // A restored member has the marker, too, and has its members from the restore.
    let has_snapshot = snapshot_file::list_snapshots(disk, &paths.snap).is_ok_and(|found| !found.is_empty());
    let only_bootstrapped = !has_snapshot && disk.exists(&paths.founding).unwrap_or(false);
    if only_bootstrapped || !has_member(config)? {
        convert::warn_if_empty(config, &paths);
        discovery::discover(config, only_bootstrapped).await.map_err(|failure| match failure {
            discovery::DiscoveryFailure::Full(fault) => StopReason::ClusterFull(fault),
            discovery::DiscoveryFailure::Failed(fault) => fault.into(),
        })?;
        config.initial_roster().map_err(|e| Fault::Refused(e.to_string()))?;
        if config.initial_state == InitialState::Existing {
            convert::check_others(config, tls).await?;
        }
    } else if config.discovery.is_configured() {
        tracing::warn!("discovery token is ignored since cluster already initialized; valid logs are found");
    }
    tracing::info!(
        data_dir = %paths.data.display(), wal_dir = %paths.wal.display(), "opening the data directory"
    );
    Ok(())
}
