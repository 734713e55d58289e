//! The server's options, with etcd's names, defaults and error messages.
//!
//! `cli::server` fills a [`Config`] from flags and environment variables, and a program that embeds the server fills
//! one directly. Both call [`Config::check`] before they start anything. The options that describe a new cluster are
//! validated only if the member has no data yet ([`Config::initial_roster`]). A member that has data ignores them, as
//! in etcd.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    time::Duration,
};

use thiserror::Error;

use super::{
    Limits,
    discovery::{Discovery, DiscoveryError},
    gates::{GateError, Gates},
    logging::{Logging, LoggingError},
    tls::{self, TlsError, TlsFiles, TlsRules},
    tracing::{Tracing, TracingError},
};
use crate::{
    auth::password::{COST_MAX, COST_MIN},
    go,
    membership::{
        BootstrapError,
        urls::{Url, UrlError},
    },
    node::Retention,
    storage::Paths,
    wire::accept::PAYLOAD_BYTES_MAX,
};

/// The etcd version that Kontiki reports to its peers. Clients see it, too, with `--reported-version=3.5`.
pub const COMPAT_VERSION: &str = "3.5.33";
/// Kontiki's own version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The backend quota in bytes above which the server logs a warning at startup, as etcd does.
const QUOTA_WARNED: i64 = 8 << 30;
const REQUEST_BYTES_WARNED: u64 = 10 << 20;
const ELECTION_MS_MAX: u64 = 50_000;
/// The warning that is logged at startup if `--unsafe-no-fsync` is set.
const NO_FSYNC: &str = "--unsafe-no-fsync: the WAL is not synced. If the machine fails, acknowledged writes \
    are lost, and this member may not start again. Use it for tests only";
pub(super) const NAME_DEFAULT: &str = "default";
/// The default of `--initial-cluster`, as written in etcd's help and sample configuration file.
pub(crate) const INITIAL_CLUSTER_DEFAULT: &str = "default=http://localhost:2380";

/// Whether a member without data bootstraps a new cluster or joins an existing one (`--initial-cluster-state`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InitialState {
    /// The member is one of the initial members of a new cluster.
    #[default]
    New,
    /// The member joins a running cluster, to which it was added with `member add`.
    Existing,
}

/// The options for HTTP/2 keepalive pings on client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// The minimum interval between a client's pings. The server closes the connection of a client that pings more
    /// often.
    pub min_time: Duration,
    /// How long a client connection may be idle before the server pings it. If this or `timeout` is zero, both take
    /// their defaults.
    pub interval: Duration,
    /// How long the server waits for the response to its ping before it closes the connection.
    pub timeout: Duration,
}

/// The options of a server. [`Config::default`] has etcd's defaults.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The name of this member.
    pub name: String,
    /// The data directory. If it is empty, [`Config::check`] sets it to `<name>.etcd`.
    pub data_dir: PathBuf,
    /// The directory of the WAL. `None` means `<data_dir>/member/wal`.
    pub wal_dir: Option<PathBuf>,

    /// The number of entries applied between two checkpoints (`--snapshot-count`). A checkpoint flushes the backend so
    /// that older WAL segments can be removed.
    pub snapshot_count: u64,
    /// How many applied entries stay in memory, for followers that are behind.
    pub snapshot_catchup_entries: u64,
    /// The number of `.snap` files to keep (`--max-snapshots`), or 0 to keep all.
    pub snapshots_max: u64,
    /// The number of WAL segments to keep (`--max-wals`), or 0 to keep all.
    pub wals_max: u64,
    /// The interval between a leader's heartbeats in milliseconds (`--heartbeat-interval`). It is also the length of a
    /// Raft tick.
    pub heartbeat_ms: u64,
    /// The election timeout in milliseconds (`--election-timeout`). A member that has not heard from a leader for this
    /// long starts an election.
    pub election_ms: u64,
    /// Whether Raft's pre-vote is enabled (`--pre-vote`): a member checks that it could win before it starts an
    /// election in a new term.
    pub pre_vote: bool,
    /// Whether the leader rejects membership changes that could cause a loss of quorum (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// The maximum number of learners in the cluster. All members must be configured with the same value.
    pub learners_max: usize,
    /// Whether the WAL is written without fsync (`--unsafe-no-fsync`). A crash of the machine can then lose
    /// acknowledged writes.
    pub unsafe_no_fsync: bool,
    /// Whether this member forms a new single-member cluster from its existing data (`--force-new-cluster`).
    pub force_new_cluster: bool,
    /// Whether a data directory that etcd wrote is converted in place to Kontiki's format at startup
    /// (`--take-over-etcd`).
    pub take_over_etcd: bool,

    /// The URLs on which the server listens for peers (`--listen-peer-urls`).
    pub listen_peer: Vec<Url>,
    /// The URLs on which the server listens for clients (`--listen-client-urls`).
    pub listen_client: Vec<Url>,
    /// The URLs on which the server listens for HTTP-only (non-gRPC) clients (`--listen-client-http-urls`). If there
    /// are any, `listen_client` serves only gRPC.
    pub listen_client_http: Vec<Url>,
    /// Additional URLs on which the server serves only its metrics and health endpoints (`--listen-metrics-urls`).
    pub listen_metrics: Vec<Url>,
    /// The URLs advertised to peers.
    pub advertise_peer: Vec<Url>,
    /// The URLs advertised to clients.
    pub advertise_client: Vec<Url>,
    /// The TLS certificates and options for client connections.
    pub client_tls: TlsFiles,
    /// The TLS certificates and options for peer connections.
    pub peer_tls: TlsFiles,
    /// The TLS options that apply to both client and peer connections, such as versions and cipher suites.
    pub tls: TlsRules,
    /// Whether the listeners set `SO_REUSEPORT`.
    pub reuse_port: bool,

    /// The initial members of the cluster, as `name=url,…` (`--initial-cluster`). If it is empty and no discovery is
    /// configured, [`Config::check`] sets it to this member alone.
    pub initial_cluster: String,
    /// Whether this member bootstraps a new cluster or joins an existing one (`--initial-cluster-state`).
    pub initial_state: InitialState,
    /// A string that is hashed into the ids of a new cluster and its members, so that clusters with the same URLs get
    /// different ids (`--initial-cluster-token`).
    pub initial_cluster_token: String,
    /// The options for discovering the initial members, if `initial_cluster` does not list them.
    pub discovery: Discovery,

    /// The maximum size of the backend in bytes (`--quota-backend-bytes`). As in etcd, 0 means 2 GiB, and a negative
    /// number means no limit.
    pub quota_backend_bytes: i64,
    /// The maximum size of an encoded request in bytes (`--max-request-bytes`).
    pub request_bytes_max: u64,
    /// The maximum number of operations in each list (compare, success or failure) of a transaction (`--max-txn-ops`).
    pub txn_ops_max: usize,
    /// The maximum number of concurrent HTTP/2 streams on one client connection (`--max-concurrent-streams`), or 0 for
    /// the default.
    pub concurrent_streams_max: u32,
    /// The options for HTTP/2 keepalive pings on client connections.
    pub keepalive: Keepalive,
    /// The mode of automatic compaction: `periodic` if `auto_compaction_retention` is a time, or `revision` if it is a
    /// number of revisions.
    pub auto_compaction_mode: String,
    /// How much history automatic compaction retains: a number of hours or a duration in `periodic` mode, or a number
    /// of revisions in `revision` mode. `0` disables automatic compaction.
    pub auto_compaction_retention: String,
    /// The maximum number of revisions that a compaction removes in one batch.
    pub compaction_batch: usize,
    /// The pause between two batches of a compaction.
    pub compaction_sleep: Duration,
    /// The interval between progress notifications to idle watchers that have requested them.
    pub watch_progress_interval: Duration,
    /// The state of etcd's feature gates (`--feature-gates`).
    pub gates: Gates,
    /// Whether the process locks its memory, so that none of it is swapped out.
    pub memory_lock: bool,

    /// The `Host` headers that HTTP requests may have. `*` or an empty set allows all.
    pub host_whitelist: Vec<String>,
    /// The origins from which browsers may send cross-origin (CORS) requests. `*` allows all.
    pub cors: Vec<String>,
    /// Whether the gRPC gateway, which offers the v3 API as JSON over HTTP, is served.
    pub enable_grpc_gateway: bool,
    /// Whether the metrics include a latency histogram for each gRPC method (`--metrics=extensive`).
    pub extensive_metrics: bool,
    /// Whether the client URLs serve profiles of the process under `/debug/pprof/` (`--enable-pprof`).
    pub enable_pprof: bool,
    /// The options for exporting traces of requests to an OpenTelemetry collector.
    pub tracing: Tracing,
    /// The bcrypt cost factor with which new passwords are hashed (`--bcrypt-cost`).
    pub bcrypt_cost: u64,
    /// The kind of auth token that users are issued (`--auth-token`): `simple`, `jwt,` followed by its options, or
    /// empty for no tokens.
    pub auth_token: String,
    /// How long a simple auth token remains valid after its last use (`--auth-token-ttl`).
    pub auth_token_ttl: Duration,
    /// The server logs a warning for each entry that takes longer than this to apply.
    pub warn_apply: Duration,
    /// The server logs a warning for each unary request that takes longer than this.
    pub warn_unary: Duration,
    /// The level, format and outputs of the server's diagnostic log.
    pub logging: Logging,

    /// The names of the flags that the operator set explicitly, without the leading `--`. Some defaults and checks
    /// depend on whether a flag was set.
    pub given: BTreeSet<&'static str>,
}

impl Default for Config {
    fn default() -> Self {
        let peer_urls = Url::parse_list("http://localhost:2380").expect("invalid default URL");
        let client_urls = Url::parse_list("http://localhost:2379").expect("invalid default URL");
        Self {
            name: NAME_DEFAULT.into(),
            data_dir: PathBuf::new(),
            wal_dir: None,
            snapshot_count: 100_000,
            snapshot_catchup_entries: 5_000,
            snapshots_max: 5,
            wals_max: 5,
            heartbeat_ms: 100,
            election_ms: 1_000,
            pre_vote: true,
            strict_reconfig_check: true,
            learners_max: 1,
            unsafe_no_fsync: false,
            force_new_cluster: false,
            take_over_etcd: false,
            listen_peer: peer_urls.clone(),
            listen_client: client_urls.clone(),
            listen_client_http: Vec::new(),
            listen_metrics: Vec::new(),
            advertise_peer: peer_urls,
            advertise_client: client_urls,
            client_tls: TlsFiles::default(),
            peer_tls: TlsFiles::default(),
            tls: TlsRules::default(),
            reuse_port: false,
            initial_cluster: String::new(),
            initial_state: InitialState::New,
            initial_cluster_token: "etcd-cluster".into(),
            discovery: Discovery::default(),
            quota_backend_bytes: 0,
            request_bytes_max: 1_572_864,
            txn_ops_max: 128,
            concurrent_streams_max: u32::MAX,
            keepalive: Keepalive {
                min_time: Duration::from_secs(5),
                interval: Duration::from_secs(7_200),
                timeout: Duration::from_secs(20),
            },
            auto_compaction_mode: "periodic".into(),
            auto_compaction_retention: "0".into(),
            compaction_batch: 1_000,
            compaction_sleep: Duration::from_millis(10),
            watch_progress_interval: Duration::from_secs(600),
            gates: Gates::default(),
            memory_lock: false,
            host_whitelist: vec!["*".into()],
            cors: vec!["*".into()],
            enable_grpc_gateway: true,
            extensive_metrics: false,
            enable_pprof: false,
            tracing: Tracing::default(),
            bcrypt_cost: 10,
            auth_token: "simple".into(),
            auth_token_ttl: Duration::from_secs(300),
            warn_apply: Duration::from_millis(100),
            warn_unary: Duration::from_millis(300),
            logging: Logging::default(),
            given: BTreeSet::new(),
        }
    }
}

/// The reason why a [`Config`] is invalid. The messages match etcd's.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum ConfigError {
    #[error(transparent)]
    Logging(#[from] LoggingError),
    #[error("expected IP in URL for binding ({0})")]
    BindHost(Url),
    #[error("--{flag} {url:?} must be \"host:port\" (unexpected empty host ({url}))", url = url.to_string())]
    AdvertiseHost { flag: &'static str, url: Url },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("--heartbeat-interval must be >0 (set to {0}ms)")]
    Heartbeat(u64),
    #[error("--election-timeout must be >0 (set to {0}ms)")]
    Election(u64),
    #[error(
        "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
    )]
    ElectionTooShort { election: u64, heartbeat: u64 },
    #[error("--election-timeout[{0}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms")]
    ElectionTooLong(u64),
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    AdvertiseMissing,
    #[error("unknown auto-compaction-mode {0:?}")]
    AutoCompactionMode(String),
    #[error("error parsing CompactionRetention: time: invalid duration {0:?}")]
    AutoCompactionRetention(String),
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error(transparent)]
    Tracing(#[from] TracingError),
    #[error("error setting up initial cluster: {0}")]
    InitialCluster(UrlError),
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    LocalName(String),
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(String),
    #[error(
        "--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={advertised} ({why})"
    )]
    NotAdvertised { missing: String, advertised: String, why: String },
    #[error("--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={cluster}")]
    NotInCluster { missing: String, cluster: String },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
}

impl Config {
    /// Advertises the address `host` for peers or clients if the member listens for them on `0.0.0.0` and has no
    /// explicit advertise URLs, as etcd does. Other machines could not reach it at the default, `localhost`. Returns
    /// whether any URL was replaced. Call this before [`Config::check`].
    pub fn advertise_host(&mut self, host: Ipv4Addr) -> bool {
        let mut is_replaced = false;
        if !self.given.contains("initial-advertise-peer-urls")
            && let Some(url) = url_at_host(&self.listen_peer, host)
        {
            self.advertise_peer = vec![url];
            is_replaced = true;
        }
        if !self.given.contains("advertise-client-urls")
            && let Some(url) = url_at_host(&self.listen_client, host)
        {
            self.advertise_client = vec![url];
            is_replaced = true;
        }
        is_replaced
    }

    /// Validates the options. Also fills in those that are derived from others, and those for which zero means the
    /// default.
    pub fn check(&mut self) -> Result<(), ConfigError> {
        self.fill_unset();
        self.logging.check()?;
        let listen = [&self.listen_peer, &self.listen_client, &self.listen_client_http, &self.listen_metrics];
        for url in listen.into_iter().flatten() {
            check_bind(url)?;
        }
        check_advertised("initial-advertise-peer-urls", &self.advertise_peer)?;
        let advertise_client =
            self.given.contains("advertise-client-urls") || !self.given.contains("listen-client-urls");
        if advertise_client {
            check_advertised("advertise-client-urls", &self.advertise_client)?;
        }
        self.discovery.check(!self.initial_cluster.is_empty())?;
        self.check_timing()?;
        if !advertise_client {
            return Err(ConfigError::AdvertiseMissing);
        }
        self.auto_compaction()?;
        self.gates.check()?;
        self.tracing.check()?;
        tls::check(&self.tls_config())?;

        if !self.peer_tls.is_given() {
            // Only a listener with TLS reads the revocation list, so the file need not exist.
            self.peer_tls.crl.clear();
        }
        if self.data_dir.as_os_str().is_empty() {
            self.data_dir = format!("{}.etcd", self.name).into();
        }
        self.wal_dir = Paths::separate_log(&self.data_dir, self.wal_dir.take());
        if !self.discovery.is_configured() {
            self.fill_initial_cluster();
        } else if !self.discovery.srv.is_empty() && self.peer_tls.trusted_ca.is_empty() {
            // As in etcd, with SRV discovery the peers' certificates must be valid for the discovery domain.
            self.peer_tls.server_name.clone_from(&self.discovery.srv);
        }
        Ok(())
    }

    fn check_timing(&self) -> Result<(), ConfigError> {
        let heartbeat = self.heartbeat_ms;
        let election = self.election_ms;
        if heartbeat == 0 {
            return Err(ConfigError::Heartbeat(heartbeat));
        }
        if election == 0 {
            return Err(ConfigError::Election(election));
        }
        if heartbeat.saturating_mul(5) > election {
            return Err(ConfigError::ElectionTooShort { election, heartbeat });
        }
        if election > ELECTION_MS_MAX {
            return Err(ConfigError::ElectionTooLong(election));
        }
        Ok(())
    }

    fn tls_config(&self) -> tls::TlsConfig<'_> {
        tls::TlsConfig {
            client_tls: &self.client_tls,
            peer_tls: &self.peer_tls,
            tls: &self.tls,
            listen_peer: &self.listen_peer,
            listen_client: &self.listen_client,
            listen_client_http: &self.listen_client_http,
            listen_metrics: &self.listen_metrics,
        }
    }

    /// Parses the auto-compaction mode and retention into a retention policy. In revision mode, a duration is read as
    /// its number of nanoseconds, as etcd does.
    pub fn auto_compaction(&self) -> Result<Retention, ConfigError> {
        let text = self.auto_compaction_retention.as_str();

        let number = match text.parse::<i64>() {
            Ok(number) if number >= 0 => Some(number),
            Err(_) if text.is_empty() => Some(0),
            Ok(_) | Err(_) => None,
        };

        match self.auto_compaction_mode.as_str() {
            // Without a mode, etcd 3.5 treats any number as zero, which disables automatic compaction.
            "" if number.is_some() => Ok(Retention::All),
            "periodic" | "" => {
                let period = match number {
                    Some(hours) => Duration::from_secs(hours.unsigned_abs().saturating_mul(3_600)),
                    None => Duration::from_nanos(parse_retention_nanoseconds(text)?.max(0).unsigned_abs()),
                };
                Ok(if period.is_zero() { Retention::All } else { Retention::Period(period) })
            }
            "revision" => {
                let revisions = match number {
                    Some(revisions) => revisions,
                    None => parse_retention_nanoseconds(text)?,
                };
                Ok(if revisions <= 0 { Retention::All } else { Retention::Revisions(revisions) })
            }
            other => Err(ConfigError::AutoCompactionMode(other.into())),
        }
    }

    /// Returns the effective backend quota in bytes: the default if `quota_backend_bytes` is 0, and `u64::MAX` if it is
    /// negative.
    pub fn quota_bytes(&self) -> u64 {
        match self.quota_backend_bytes {
            0 => Limits::default().quota_bytes_max,
            bytes => u64::try_from(bytes).unwrap_or(u64::MAX),
        }
    }

    /// Returns the election timeout in Raft ticks, each of which is one heartbeat interval.
    pub fn election_ticks(&self) -> u64 {
        self.election_ms / self.heartbeat_ms
    }

    /// Returns the warnings to log at startup about options that are valid, but probably a mistake.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = tls::warnings(&self.tls_config());
        if self.quota_backend_bytes > QUOTA_WARNED {
            let quota = self.quota_backend_bytes;
            warnings
                .push(format!("quota of {quota} bytes exceeds the recommended maximum of {QUOTA_WARNED}"));
        }
        if self.request_bytes_max > REQUEST_BYTES_WARNED {
            let bytes = self.request_bytes_max;
            warnings
                .push(format!("max request size of {bytes} exceeds the recommended {REQUEST_BYTES_WARNED}"));
        }
        if self.request_bytes_max > PAYLOAD_BYTES_MAX as u64 {
            warnings.push(format!(
                "requests above {PAYLOAD_BYTES_MAX} bytes are rejected: that is the size limit of a WAL entry"
            ));
        }
        if !(u64::from(COST_MIN)..=u64::from(COST_MAX)).contains(&self.bcrypt_cost) {
            warnings.push(format!(
                "--bcrypt-cost={} is out of range ({COST_MIN} to {COST_MAX}); using the default",
                self.bcrypt_cost
            ));
        }
        if self.auto_compaction_mode.is_empty()
            && self.auto_compaction_retention.parse().is_ok_and(|n: u64| n > 0)
        {
            warnings.push("--auto-compaction-retention is ignored: --auto-compaction-mode is empty".into());
        }
        if self.unsafe_no_fsync {
            warnings.push(NO_FSYNC.into());
        }
        warnings
    }
}

/// Returns the first of the `listen` URLs with `host` in place of `0.0.0.0`, or `None` if it has another host.
fn url_at_host(listen: &[Url], host: Ipv4Addr) -> Option<Url> {
    let first = listen.first()?;
    if first.host() != "0.0.0.0" {
        return None;
    }
    let text = first.to_string().replacen("0.0.0.0", &host.to_string(), 1);
    Url::parse(&text).ok()
}

/// Parses a value of `--auto-compaction-retention` as a Go duration.
fn parse_retention_nanoseconds(text: &str) -> Result<i64, ConfigError> {
    go::parse_nanoseconds(text).map_err(|_| ConfigError::AutoCompactionRetention(text.into()))
}

/// Rejects a listen URL with a host name other than `localhost`, as etcd does, because a name may resolve to a
/// different address on another machine.
fn check_bind(url: &Url) -> Result<(), ConfigError> {
    let host = url.host();
    if url.scheme().is_unix() || host == "localhost" || host.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    Err(ConfigError::BindHost(url.clone()))
}

fn check_advertised(flag: &'static str, urls: &[Url]) -> Result<(), ConfigError> {
    match urls.iter().find(|url| !url.scheme().is_unix() && url.host().is_empty()) {
        Some(url) => Err(ConfigError::AdvertiseHost { flag, url: url.clone() }),
        None => Ok(()),
    }
}
