//! The production I/O of `kontiki managed`, a server with managed membership. It sends and answers probes over the peer
//! port, serves the ports of a process that waits to start, and hooks the `Manager` into the server.

use std::{
    collections::BTreeMap,
    env, io,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, Stdio},
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use axum::{Router, extract::DefaultBodyLimit, response::Response, routing::post};
use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use hyper::{HeaderMap, StatusCode};
use rustix::{fs::Mode, process::umask};

use super::{ClientRequest, Manager, Start, Transport, files::Files, request::Requests, wire};
use crate::{
    error::Fault,
    membership::managed::{List, LogReport, Probe, Report, Urls},
    server::{
        backup::store,
        member::{Handle, StopReason},
        net::{
            Secure, Tls,
            responses::{go_error, response_with},
        },
        peer,
        ports::{
            files::Connections,
            limits::peer_options,
            listen,
            open::{self, Sockets},
        },
        process::{
            client_ports::ClientPorts,
            production::Production,
            report_status,
            restart::Restart,
            serve::{Served, exit_on_signal_if_pid_1, serve_with},
            server::Hooks,
        },
        settings::{Config, Extensions, MemberOptions, SetLevel, config::InitialState},
        startup::{Phase, Startup},
    },
    storage::{OsDisk, Paths, SyncOption},
    sync::{Mutex, lock},
};

/// The HTTP path on the peer port at which managed members answer membership probes.
const PATH: &str = "/kontiki/membership";

/// The HTTP path on the peer port at which a managed member reports the last entry of its log.
const LAST_ENTRY_PATH: &str = "/kontiki/membership/last-entry";

/// The maximum size of a membership probe's request body, in bytes.
const PROBE_BYTES_MAX: usize = 4096;

/// The timeout for a membership probe to one of a peer's URLs.
const PROBE_MAX: Duration = Duration::from_secs(5);

/// How often a member that is repairing itself checks for an operator's request to force a new cluster.
const FORCE_POLL: Duration = Duration::from_millis(500);

/// The maximum number of peer URLs for which probe errors are tracked and logged.
const ERRORS_MAX: usize = 64;

/// The HTTP header in which both Kontiki and etcd members send their own peer URLs with peer requests.
const PEER_URLS: &str = "x-peerurls";

type Managed = Arc<Manager<Production, Http>>;

/// Runs a server with managed membership until it stops. If the member has to start over, replaces the process with a
/// new one.
pub(crate) async fn serve(config: Config, extensions: Extensions, set_level: SetLevel) -> Served {
    // Check the backup settings first: a member that can't start must not be added to its cluster.
    store::of_member(&config, &extensions)?;
    let starting = exit_on_signal_if_pid_1();
    // The server restricts the umask itself, after it has made its sockets with the operator's.
    let restart = Restart::prepare();
    let operators_umask = umask(Mode::RWXG | Mode::RWXO);
    let prepared = prepare(config).await;
    umask(operators_umask);
    starting.store(false, SeqCst);
    let (config, manager) = prepared?;
    match serve_with(config, extensions, set_level, Some(&manager)).await {
        Err(reason) if manager.starts_over(&reason)? => {
            tracing::info!("starting over");
            Err(Fault::io("starting over", restart.exec()).into())
        }
        served => served,
    }
}

/// Consumes the request file `force-new-cluster` in `data_dir`, if there is one, so that it can't force a new cluster
/// at some later start. Call this before the process exits with an error.
pub(crate) fn refuse_force(data_dir: &Path) {
    // Without a member there is nothing to force.
    let _ = Requests::new(Files { disk: OsDisk, paths: Paths::new(data_dir, None) }).take_at_start();
}

fn own_program() -> io::Result<Command> {
    let mut program = Command::new(env::current_exe()?);
    program.arg0("kontiki");
    Ok(program)
}

/// Creates the manager, and waits until it has decided how the server is to start. Returns the manager, and `config`
/// with its cluster flags set to match that decision.
async fn prepare(mut config: Config) -> Result<(Config, Managed), Fault> {
    if config.discovery.is_configured() {
        return Err(Fault::Refused(
            "managed membership takes its members from --initial-cluster, not from discovery".into(),
        ));
    }
    let options = MemberOptions {
        wal_dir: config.wal_dir.clone(),
        peer_urls: config.advertise_peer.iter().map(ToString::to_string).collect(),
        cluster: config.initial_members().map_err(|error| Fault::Refused(error.to_string()))?,
        token: config.initial_cluster_token.clone(),
        existing: config.initial_state == InitialState::Existing,
        ..MemberOptions::new(&config.name, config.data_dir.clone())
    };
    // The ports come first: if another process has them, it may be using the data directory, too.
    let sockets = Sockets::bind(&config).await?;
    let tls = open::Transport::prepare(&config)?;
    let election = Duration::from_millis(config.election_ms);
    let disk = SyncOption::new(OsDisk, true);
    let runtime = Production::new(election, false, Arc::clone(&tls.peers), disk);
    let manager = Manager::new(
        runtime,
        Http { tls: Arc::clone(&tls.peers), name: config.name.clone(), errors: Mutex::default() },
        &options,
    );

    let start = match manager.prepare()? {
        Some(start) => {
            let is_requested =
                config.force_new_cluster || start == Start::Restart { force_new_cluster: true };
            let force_new_cluster =
                serve_probes_until(&config, sockets, tls, &manager, manager.wait_for_restart(is_requested))
                    .await?;
            Start::Restart { force_new_cluster }
        }
        None => {
            if options.cluster.contains_key(&config.name) {
                config.initial_state = InitialState::Existing;
                config.initial_roster().map_err(|error| Fault::Refused(error.to_string()))?;
            }
            serve_probes_until(&config, sockets, tls, &manager, manager.wait_for_cluster()).await
        }
    };

    config.initial_state = InitialState::Existing;
    match start {
        Start::Restart { force_new_cluster } => config.force_new_cluster = force_new_cluster,
        Start::Join(list) => {
            config.initial_cluster = format_initial_cluster(&list);
            config.force_new_cluster = false;
        }
        Start::Bootstrap(list) => {
            config.initial_cluster = format_initial_cluster(&list);
            config.force_new_cluster = false;
            config.initial_state = InitialState::New;
        }
    }
    Ok((config, manager))
}

/// Formats `list` as a value of `--initial-cluster`.
fn format_initial_cluster(list: &List) -> String {
    let pairs = list.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    pairs.collect::<Vec<_>>().join(",")
}

/// Answers membership probes on the peer port and health checks on the metrics port until `wait` completes, and returns
/// its output.
async fn serve_probes_until<T>(
    config: &Config,
    mut sockets: Sockets,
    tls: open::Transport,
    manager: &Managed,
    wait: impl Future<Output = T>,
) -> T {
    manager.startup.enter(Phase::Waiting);
    let _status = report_status(&manager.startup);
    let connections = Connections::prepare();
    // Clients are refused at once, and try another member.
    sockets.clients.clear();
    sockets.clients_http.clear();
    let mut ports =
        ClientPorts::listen(config, false, &mut sockets, &tls.clients, connections, &manager.startup);
    let waiting = Arc::clone(manager);
    let peers = routes(manager).fallback(async move |headers: HeaderMap| {
        if let Some(urls) = headers.get(PEER_URLS).and_then(|urls| urls.to_str().ok()) {
            waiting.note_caller(urls.split(',').take(wire::URLS_MAX).map(Into::into).collect());
        }
        go_error(StatusCode::SERVICE_UNAVAILABLE, "this member has not started yet")
    });
    let secure = Arc::new(Secure::new(tls.peers, "peer", !config.peer_tls.skip_client_san));
    for bound in sockets.peers {
        let mut stopped = ports.stop.subscribe();
        let stopped = async move { drop(stopped.changed().await) };
        ports.tasks.spawn(listen::serve(
            bound.into_port(&secure, false),
            peers.clone(),
            peer_options(connections),
            stopped,
        ));
    }
    let start = wait.await;
    drop(ports.stop);
    ports.tasks.join_all().await;
    start
}

fn routes(manager: &Managed) -> Router {
    let for_log = Arc::clone(manager);
    let manager = Arc::clone(manager);
    let last_entry = post(async move || {
        response_with(StatusCode::OK, "application/json", wire::encode_last_entry(for_log.last_entry()))
    });
    let report = post(async move |body: Bytes| report(&manager, &body));
    Router::new()
        .route(PATH, report.layer(DefaultBodyLimit::max(PROBE_BYTES_MAX)))
        .route(LAST_ENTRY_PATH, last_entry)
}

fn report(manager: &Managed, body: &[u8]) -> Response {
    let Some(probe) = wire::decode_probe(body) else {
        return go_error(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };
    match manager.report(&probe) {
        Some(report) => response_with(StatusCode::OK, "application/json", wire::encode_report(report)),
        None => go_error(StatusCode::SERVICE_UNAVAILABLE, "this member is starting"),
    }
}

impl Hooks for Managed {
    fn startup(&self) -> Startup {
        self.startup.clone()
    }

    /// Returns the probe routes to serve during a repair, and a future that ends the repair when an operator requests a
    /// forced new cluster. A new start then decides on that request immediately, because the cluster might have
    /// recovered if it were left for later.
    fn while_repairing(&self) -> Option<(Router, BoxFuture<'_, StopReason>)> {
        let interrupt = async {
            loop {
                if let Some(request) = self.requests.next_force()
                    && self.requests.defer_to_restart(request)
                {
                    return StopReason::Stopped;
                }
                tokio::time::sleep(FORCE_POLL).await;
            }
        };
        Some((routes(self), interrupt.boxed()))
    }

    fn started(&self, handle: &Handle<Production>) -> Result<Router, Fault> {
        self.attach(handle)?;
        Ok(routes(self))
    }

    fn before_serving(&self) -> BoxFuture<'_, ()> {
        self.settled().boxed()
    }

    fn before_stopping(&self) -> BoxFuture<'_, ()> {
        self.leave().boxed()
    }
}

/// The production `Transport`. It probes peers over their peer ports, and reaches the client API by running
/// `kontiki ctl`, which honours the `ETCDCTL_` variables.
struct Http {
    tls: Arc<Tls>,
    name: String,
    /// The last probe error that was logged for each peer URL, so that it is not logged again.
    errors: Mutex<BTreeMap<String, String>>,
}

impl Http {
    /// Logs that a probe of `url` has failed, unless the same error, such as a DNS or certificate failure, was the last
    /// one logged for that URL.
    fn log_error(&self, url: &str, error: &io::Error) {
        let mut errors = lock(&self.errors);
        let error = error.to_string();
        let has_capacity = errors.len() < ERRORS_MAX || errors.contains_key(url);
        if !has_capacity {
            return;
        }
        let previous = errors.insert(url.into(), error.clone());
        if previous.as_ref() != Some(&error) {
            tracing::info!(url, error, "failed to probe a peer");
        }
    }

    async fn probe_url(&self, url: &str, body: Bytes) -> Option<Report> {
        match peer::post_to(&self.tls, url, PATH, body, PROBE_MAX).await {
            Ok((StatusCode::OK, body)) => wire::decode_report(&body),
            // The peer runs without managed membership, so only its member list is available.
            Ok((StatusCode::NOT_FOUND, _)) => {
                let view = peer::cluster_members(&self.tls, &[url.to_owned()], PROBE_MAX).await.ok()?;
                Some(Report::unmanaged(view.cluster, view.members))
            }
            Ok(_) => None,
            Err(error) => {
                self.log_error(url, &error);
                None
            }
        }
    }
}

impl Transport for Http {
    async fn probe(&self, urls: Urls, probe: Probe) -> Option<Report> {
        let body = Bytes::from(wire::encode_probe(probe));
        for url in urls {
            if let Some(report) = self.probe_url(&url, body.clone()).await {
                return Some(report);
            }
        }
        None
    }

    async fn last_entry(&self, urls: Urls) -> Option<LogReport> {
        for url in urls {
            if let Ok((StatusCode::OK, body)) =
                peer::post_to(&self.tls, &url, LAST_ENTRY_PATH, Bytes::new(), PROBE_MAX).await
            {
                return wire::decode_last_entry(&body);
            }
        }
        None
    }

    async fn request(&self, endpoints: Vec<String>, request: ClientRequest) -> Result<(), String> {
        let mut ctl = own_program().map_err(|error| error.to_string())?;
        if env::var_os("ETCDCTL_ENDPOINTS").is_none_or(|given| given.is_empty()) {
            ctl.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        }
        ctl.args(["ctl", "member"]).stdin(Stdio::null());
        match request {
            ClientRequest::Remove(id) => ctl.args(["remove", &id.to_string()]),
            ClientRequest::AddLearner(urls) => {
                ctl.args(["add", "--learner", &format!("--peer-urls={}", urls.join(",")), "--", &self.name])
            }
        };
        let output = tokio::process::Command::from(ctl)
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|error| error.to_string())?;
        if output.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let reason = stderr.lines().last().unwrap_or("no reason given");
        Err(reason.to_owned())
    }
}
