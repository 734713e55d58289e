//! Runs the server: opens the ports, starts the member, and stops both at a signal or a fault.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::Router;
use futures_util::future::BoxFuture;
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::JoinSet,
};
use tower::Service;

use super::{
    Production,
    files::Connections,
    http::{self, Access, Endpoints},
    listen::{self, Port, STREAMS_MAX, ServeOptions},
    notify::notify,
    open::{Sockets, Transport},
    peers::PeerPort,
    takeover,
};
use crate::{
    error::Fault,
    go,
    membership::urls::Url,
    runtime::Runtime as _,
    server::{
        api::{Grpc, PerConnection, Spans},
        discovery, gateway,
        member::{Exit, Handle, Running, jwt, start},
        net::{Secure, Tls},
        peer,
        settings::{
            Bcrypt, Config, Limits, MemberOptions, SetLevel,
            config::{COMPAT_VERSION, InitialState, VERSION},
        },
    },
    storage::{Disk, OsDisk, Paths, SyncOption, wal},
};

/// After a signal, the server waits this long for requests that are under way.
const GRACE: Duration = Duration::from_secs(5);
/// Then it may take this long to flush its tables and save its index, which makes the next start fast.
const CLOSE_MAX: Duration = Duration::from_secs(30);

/// Serves until a signal comes, the member is removed, or a fault stops it.
pub async fn serve(config: Config, set_level: SetLevel) -> Ended {
    serve_with(config, set_level, None).await
}

/// What managed membership adds to a server.
pub(super) trait Hooks: Send + Sync {
    /// The member has started. Returns the routes to add to the peer port.
    fn started(&self, handle: &Handle<Production>) -> Result<Router, Fault>;
    /// Awaited after the member is ready, before it serves clients.
    fn before_serving(&self) -> BoxFuture<'_, ()>;
    /// Awaited after a signal, while the member still serves.
    fn before_stopping(&self) -> BoxFuture<'_, ()>;
}

/// As [`serve`], with hooks.
pub(super) async fn serve_with(config: Config, set_level: SetLevel, hooks: Option<&dyn Hooks>) -> Ended {
    let starting = end_first_process_at_signals();
    match Server::start(config, set_level, hooks).await {
        Ok(server) => {
            let signals = signals();
            starting.store(false, SeqCst);
            server.run(signals, hooks).await
        }
        Err(fault) => Ended::Exit(Exit::Fault(fault)),
    }
}

/// A start may take long, and a signal ends it at once. The kernel sees to that, but not for the first process of a
/// container. That one ends itself with 0, until the returned flag is cleared.
pub(super) fn end_first_process_at_signals() -> Arc<AtomicBool> {
    let starting = Arc::new(AtomicBool::new(true));
    if std::process::id() == 1 {
        for signal in [SIGTERM, SIGINT] {
            // This fails only for signals that can't be caught.
            let _ = flag::register_conditional_shutdown(signal, 0, starting.clone());
        }
    }
    starting
}

/// What stopped the server.
#[derive(Debug)]
pub enum Ended {
    /// The member stopped by itself.
    Exit(Exit),
    /// A signal, by its number.
    Signal(i32),
}

struct Server {
    running: Running<Production>,
    listeners: JoinSet<()>,
    stop: watch::Sender<bool>,
    /// Starts to serve clients, once the member is ready.
    clients: Option<ServeClients>,
    /// Traces of requests.
    spans: Option<Arc<Spans>>,
}

type ServeClients = Box<dyn FnOnce(&mut Server) + Send>;

impl Server {
    async fn start(
        mut config: Config,
        set_level: SetLevel,
        hooks: Option<&dyn Hooks>,
    ) -> Result<Self, Fault> {
        tell_settings(&config);
        let connections = Connections::prepare();
        // Open the ports first. If one is in use, the server stops before it has written anything.
        let sockets = Sockets::bind(&config).await?;
        // As with etcd, the modes of unix sockets and of the log's file follow the operator's umask. Both exist by now.
        OsDisk::restrict_umask();
        let tls = Transport::prepare(&config)?;
        let runtime = production(&config, &tls);
        settle_members(&mut config, &runtime.disk(), &tls.peers).await?;
        let config = &config;
        let options = options(config)?;
        takeover::at_start(config, &tls.peers).await?;
        let spans = start_tracing(config)?;
        let running = start(runtime.clone(), options).await?;
        let (stop, stopped) = watch::channel(false);
        let listeners = JoinSet::new();
        let mut server = Self { running, listeners, stop, clients: None, spans: spans.clone() };
        let handle = server.running.handle.clone();
        handle.watch_storage()?;
        start_metrics(&handle, config);
        tell_addresses(config);

        let grpc = Grpc::with_spans(handle.clone(), spans);
        let gateway = config
            .enable_grpc_gateway
            .then(|| gateway::router(handle.clone(), grpc.clone(), handle.metrics()));
        let endpoints = |metrics_only: bool| {
            Arc::new(Endpoints {
                service: Arc::new(handle.clone()),
                metrics: handle.metrics(),
                access: Access { cors: config.cors.clone(), hosts: config.host_whitelist.clone() },
                gateway: gateway.clone().filter(|_| !metrics_only),
                profiles: config.enable_pprof,
                set_level: Some(Arc::clone(&set_level)),
                metrics_only,
            })
        };
        let all = match config.listen_client_http.is_empty() {
            true => http::client_router(grpc, endpoints(false)),
            false => http::grpc_router(grpc, endpoints(false)),
        };
        let peers = PeerPort::new(config, peer_routes(&handle, hooks)?, &all);
        let secure = Arc::new(Secure::new(tls.peers, "peer", !config.peer_tls.skip_client_san));
        for bound in sockets.peers {
            server.listen(bound.port(&secure, false), peers.clone(), peer_options(connections), &stopped);
        }

        let options = client_options(config, connections);
        let secure = Arc::new(Secure::new(Arc::clone(&tls.clients), "client", true));
        for bound in sockets.metrics {
            let metrics = http::http_router::<Router>(endpoints(true));
            server.listen(bound.port(&secure, false), metrics, options, &stopped);
        }
        // As in etcd, clients that connect too early wait in the queue of the listener.
        let http_only = http::http_router::<Router>(endpoints(false));
        let secure = Arc::new(Secure::new(tls.clients, "client", false));
        let names_are_users = config.client_tls.client_cert_auth;
        server.clients = Some(Box::new(move |server| {
            for bound in sockets.clients {
                bound.tell_clients();
                server.listen(bound.port(&secure, names_are_users), all.clone(), options, &stopped);
            }
            for bound in sockets.clients_http {
                bound.tell_clients();
                server.listen(bound.port(&secure, names_are_users), http_only.clone(), options, &stopped);
            }
        }));
        Ok(server)
    }

    fn listen<S, B>(&mut self, port: Port, service: S, options: ServeOptions, stopped: &watch::Receiver<bool>)
    where
        S: Service<axum::http::Request<hyper::body::Incoming>, Response = axum::http::Response<B>>
            + PerConnection
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
        S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
        B: hyper::body::Body<Data = bytes::Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.listeners.spawn(listen::serve(port, service, options, until(stopped.clone())));
    }

    async fn run(mut self, signals: impl Future<Output = i32>, hooks: Option<&dyn Hooks>) -> Ended {
        let handle = self.running.handle.clone();
        let ready = async || {
            handle.ready().await;
            if let Some(hooks) = hooks {
                hooks.before_serving().await;
            }
        };
        // One listener for all rounds of the loop. With one for each, a signal between two rounds would be lost.
        let mut signals = pin!(signals);
        let ended = loop {
            tokio::select! {
                biased;
                exit = self.running.exit() => break Ended::Exit(exit),
                signal = &mut signals => break Ended::Signal(signal),
                () = ready(), if self.clients.is_some() => {
                    if let Some(start) = self.clients.take() {
                        start(&mut self);
                    }
                    tracing::info!("ready to serve client requests");
                    notify("READY=1");
                }
            }
        };
        notify("STOPPING=1");
        if matches!(ended, Ended::Exit(Exit::Fault(_))) {
            // Stop at once: after a fault, nothing that this member says to peers and clients can be trusted.
            return ended;
        }
        if matches!(ended, Ended::Signal(_)) {
            if let Some(hooks) = hooks {
                hooks.before_stopping().await;
            }
            self.running.handle.hand_over().await;
        }
        self.stop.send_replace(true);
        let closed = async { while self.listeners.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(GRACE, closed).await;
        if let Some(spans) = self.spans.take() {
            // It blocks. If it panics, some traces are missing.
            let _ = tokio::task::spawn_blocking(move || spans.stop()).await;
        }
        let handle = self.running.handle.clone();
        self.running.stop().await;
        if matches!(ended, Ended::Signal(_)) {
            let _ = tokio::time::timeout(CLOSE_MAX, handle.close()).await;
        }
        tracing::info!("this member has stopped");
        ended
    }
}

fn production(config: &Config, tls: &Transport) -> Production {
    let election = Duration::from_millis(config.election_ms);
    let disk = SyncOption::new(OsDisk, !config.unsafe_no_fsync);
    Production::new(election, config.extensive_metrics, Arc::clone(&tls.peers), disk)
}

fn start_tracing(config: &Config) -> Result<Option<Arc<Spans>>, Fault> {
    let spans = config.tracing.enabled.then(|| Spans::start(&config.tracing)).transpose();
    spans.map_err(|e| Fault::Refused(format!("--distributed-tracing-address: {e}")))
}

fn peer_routes(handle: &Handle<Production>, hooks: Option<&dyn Hooks>) -> Result<Router, Fault> {
    let routes = peer::peer_router(handle.peers(), Arc::new(handle.clone()));
    Ok(routes.merge(hooks.map_or(Ok(Router::new()), |hooks| hooks.started(handle))?))
}

fn start_metrics(handle: &Handle<Production>, config: &Config) {
    handle.feed_metrics();
    for (name, stage, on) in config.gates.all() {
        handle.metrics().server.feature_enabled.with_label_values(&[name, stage]).set(on.into());
    }
}

/// Finds and checks the first members before anything is written. Once there is a log, the flags about them no longer
/// count.
async fn settle_members(config: &mut Config, disk: &impl Disk, tls: &Arc<Tls>) -> Result<(), Fault> {
    let paths = Paths::new(&config.data_dir, config.wal_dir.as_deref());
    let only_founded = disk.exists(&paths.founding).unwrap_or(false);
    if only_founded || !wal::exists(disk, &paths.wal)? {
        discovery::find_members(config, only_founded).await?;
        config.initial_roster().map_err(|e| Fault::Refused(e.to_string()))?;
        if config.initial_state == InitialState::Existing {
            takeover::check_others(config, tls).await?;
        }
    } else if config.discovery.is_asked() {
        tracing::warn!("discovery token is ignored since cluster already initialized; valid logs are found");
    }
    tracing::info!(
        data_dir = %paths.data.display(), wal_dir = %paths.wal.display(), "opening the data directory"
    );
    Ok(())
}

async fn until(mut stopped: watch::Receiver<bool>) {
    // If the sender is gone, the server has stopped, too.
    let _ = stopped.wait_for(|stop| *stop).await;
}

/// Waits for the first signal that asks the server to stop. Signals count from this call on.
pub fn signals() -> impl Future<Output = i32> {
    let heard = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
    async move {
        let (Ok(mut terminate), Ok(mut interrupt)) = heard else {
            return std::future::pending().await;
        };
        let (number, name) = tokio::select! {
            biased;
            _ = terminate.recv() => (SignalKind::terminate().as_raw_value(), "terminated"),
            _ = interrupt.recv() => (SignalKind::interrupt().as_raw_value(), "interrupt"),
        };
        tracing::info!(signal = name, "received signal; shutting down");
        number
    }
}

pub(super) fn peer_options(connections: Connections) -> ServeOptions {
    ServeOptions {
        write_timeout: Some(Duration::from_secs(5)),
        grace: Duration::from_millis(100),
        connections_max: connections.peers_max,
        ..ServeOptions::default()
    }
}

/// etcd's rule if the flag is not given.
const PING_TIME_MIN: Duration = Duration::from_secs(300);

fn client_options(config: &Config, connections: Connections) -> ServeOptions {
    let ports = config.listen_client.len() + config.listen_client_http.len() + config.listen_metrics.len();
    let ping_time_min = config.keepalive.min_time;
    ServeOptions {
        // The default of the flag.
        concurrent_streams_max: match config.concurrent_streams_max {
            u32::MAX => STREAMS_MAX,
            streams => streams,
        },
        ping_time_min: Some(if ping_time_min.is_zero() { PING_TIME_MIN } else { ping_time_min }),
        connections_max: connections.clients_max / ports.max(1),
        keepalive_interval: (!config.keepalive.interval.is_zero()).then_some(config.keepalive.interval),
        keepalive_timeout: config.keepalive.timeout,
        ..ServeOptions::default()
    }
}

/// Logs the versions, and the settings that are in force.
fn tell_settings(config: &Config) {
    let duration = |millis| go::format_duration(Duration::from_millis(millis));
    tracing::info!(
        version = VERSION,
        etcd_version = COMPAT_VERSION,
        name = config.name,
        heartbeat_interval = duration(config.heartbeat_ms),
        election_timeout = duration(config.election_ms),
        pre_vote = config.pre_vote,
        snapshot_count = config.snapshot_count,
        snapshot_catchup_entries = config.snapshot_catchup_entries,
        max_wals = config.wals_max,
        max_snapshots = config.snapshots_max,
        max_learners = config.learners_max,
        quota_backend_bytes = config.quota_bytes(),
        max_request_bytes = config.request_bytes_max,
        auto_compaction_mode = config.auto_compaction_mode,
        auto_compaction_retention = config.auto_compaction_retention,
        // Snapshot files list the members in the form of the v2 store, as those of etcd do. Nothing reads it here.
        v2_deprecation = "write-only",
        "starting Kontiki"
    );
}

/// Logs all addresses in one line.
fn tell_addresses(config: &Config) {
    tracing::info!(
        listen_peer_urls = texts(&config.listen_peer).join(","),
        advertise_peer_urls = texts(&config.advertise_peer).join(","),
        listen_client_urls = texts(&config.listen_client).join(","),
        advertise_client_urls = texts(&config.advertise_client).join(","),
        "serving peer traffic; client traffic follows when the member is ready"
    );
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

/// Turns the flags into the options of the member.
fn options(config: &Config) -> Result<MemberOptions, Fault> {
    let cluster = match config.initial_members() {
        Ok(members) => members,
        // A member that has data does not need them.
        Err(_) if wal::exists(&OsDisk, &Paths::new(&config.data_dir, config.wal_dir.as_deref()).wal)? => {
            BTreeMap::new()
        }
        Err(error) => return Err(Fault::Refused(error.to_string())),
    };
    let limits = Limits {
        request_bytes_max: config.request_bytes_max as usize,
        txn_ops_max: config.txn_ops_max,
        quota_bytes_max: config.quota_bytes(),
        lease_ttl_min: crate::lease::ttl_min(config.election_ms),
        leaderless_max: Duration::from_millis(3 * config.election_ms),
        slow_request: config.warn_unary,
        ..Limits::default()
    };
    let defaults = MemberOptions::new(&config.name, config.data_dir.clone());
    Ok(MemberOptions {
        wal_dir: config.wal_dir.clone(),
        peer_urls: texts(&config.advertise_peer),
        client_urls: texts(&config.advertise_client),
        cluster,
        cluster_given: ["initial-cluster", "initial-cluster-token"]
            .iter()
            .any(|flag| config.given.contains(flag)),
        own_names: !config.discovery.srv.is_empty(),
        token: config.initial_cluster_token.clone(),
        existing: config.initial_state == InitialState::Existing,
        force_new_cluster: config.force_new_cluster,
        tick_ms: config.heartbeat_ms,
        election_ticks: config.election_ticks(),
        pre_vote: config.pre_vote,
        snapshot_entries: config.snapshot_count,
        catchup_entries: config.snapshot_catchup_entries,
        limits,
        strict_reconfig_check: config.strict_reconfig_check,
        learners_max: config.learners_max,
        retention: config.auto_compaction().map_err(|e| Fault::Refused(e.to_string()))?,
        watch_progress: config.watch_progress_interval,
        compaction_batch: config.compaction_batch,
        compaction_pause: config.compaction_sleep,
        wals_max: config.wals_max as usize,
        snapshots_max: config.snapshots_max as usize,
        token_signer: jwt::of_flag(&config.auth_token)?,
        token_ttl: config.auth_token_ttl,
        slow_apply: config.warn_apply,
        readers: std::thread::available_parallelism().map_or(1, |processors| (processors.get() / 2).max(1)),
        password_hasher: Arc::new(Bcrypt(u32::try_from(config.bcrypt_cost).unwrap_or(u32::MAX))),
        ..defaults
    })
}
