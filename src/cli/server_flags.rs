//! The tables of the server's flags. Each entry has the flag's name, default and help text, and a function that stores
//! its value in `Settings`. The command line, the environment, the configuration file and `--help` all use these
//! tables.

pub mod backup;
mod checks;
mod discovery;
pub mod ignored;
mod older;
mod tls;
mod v2;

use std::time::Duration as Time;

use super::{
    flags::{Flag, Value},
    words::path,
};
use crate::server::settings::{Config, Extensions, ReportedVersion, config::InitialState};

/// The values that the server's flags set: the main `Config`, and the additional settings in `Extensions`.
#[derive(Debug, Default, PartialEq)]
pub struct Settings {
    pub config: Config,
    pub extensions: Extensions,
}

type F = Flag<Settings>;

const fn flag(name: &'static str, value: Value<Settings>, help: &'static str) -> F {
    Flag { name, value, default: "", help }
}

fn limit(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

/// Converts a flag's signed value into a count, treating a negative value as zero.
fn count(value: i64) -> usize {
    usize::try_from(value).unwrap_or(0)
}

/// Returns `None` for an empty value, which leaves an optional setting unset.
fn non_empty(value: &str) -> Option<&str> {
    if value.is_empty() { None } else { Some(value) }
}

/// All server flags that have an effect, grouped under their section titles in `--help`.
pub static SECTIONS: &[(&str, &[F])] = &[
    ("Member", MEMBER),
    ("Clustering", CLUSTERING),
    ("Discovery", discovery::DISCOVERY),
    ("Serving", SERVING),
    ("Backup", backup::BACKUP),
    ("TLS", tls::TLS),
    ("Logging and metrics", MISC),
    ("Tracing", TRACING),
    ("Features, compaction and warnings", FEATURES),
    ("Checks and repairs", checks::CHECKS),
    ("v2 API", v2::V2),
    ("Older names", older::OLDER),
];

static MEMBER: &[F] = &[
    flag("name", Value::Text(|s, v| v.clone_into(&mut s.config.name)), "human-readable name of this member")
        .by_default("default"),
    flag(
        "data-dir",
        Value::Text(|s, v| s.config.data_dir = path(v)),
        "path to the data directory; NAME.etcd by default",
    ),
    flag(
        "wal-dir",
        Value::Text(|s, v| s.config.wal_dir = non_empty(v).map(path)),
        "path to a dedicated WAL directory; inside the data directory by default",
    ),
    flag(
        "snapshot-count",
        Value::Uint(|s, v| s.config.snapshot_count = v),
        "number of applied entries that triggers a snapshot to disk",
    )
    .by_default("100000"),
    flag(
        "snapshot-catchup-entries",
        Value::Uint(|s, v| s.config.snapshot_catchup_entries = v),
        "number of Raft entries kept in memory for slow followers to catch up",
    )
    .by_default("5000"),
    flag(
        "max-snapshots",
        Value::Uint(|s, v| s.config.snapshots_max = v),
        "maximum number of snapshot files to retain; 0 for no limit",
    )
    .by_default("5"),
    flag(
        "max-wals",
        Value::Uint(|s, v| s.config.wals_max = v),
        "maximum number of WAL files to retain; 0 for no limit",
    )
    .by_default("5"),
    flag(
        "heartbeat-interval",
        Value::Uint(|s, v| s.config.heartbeat_ms = v),
        "heartbeat interval in milliseconds",
    )
    .by_default("100"),
    flag(
        "election-timeout",
        Value::Uint(|s, v| s.config.election_ms = v),
        "election timeout in milliseconds",
    )
    .by_default("1000"),
    flag(
        "leader-priority",
        Value::Int(|s, v| s.extensions.leader_priority = v),
        "leadership moves to the healthy voter with the highest priority; give -1 to a small or distant member",
    )
    .by_default("0"),
    flag(
        "enable-relay",
        Value::Bool(|s, v| s.extensions.disable_relay = !v),
        "relay client requests to a healthy member while this one lags or is cut off from the leader, and serve those of others",
    )
    .by_default("true"),
    flag("pre-vote",
        Value::Bool(|s, v| s.config.pre_vote = v),
        "enable Raft pre-vote, so that a rejoining member does not disrupt the leader",
    )
    .by_default("true"),
    flag("listen-peer-urls", Value::Urls(|s, v| s.config.listen_peer = v), "URLs to listen on for peers")
        .by_default("http://localhost:2380"),
    flag(
        "listen-client-urls",
        Value::Urls(|s, v| s.config.listen_client = v),
        "URLs to listen on for clients",
    )
    .by_default("http://localhost:2379"),
    flag(
        "listen-client-http-urls",
        Value::Urls(|s, v| s.config.listen_client_http = v),
        "URLs to listen on for HTTP-only (non-gRPC) clients",
    ),
    flag(
        "listen-metrics-urls",
        Value::Urls(|s, v| s.config.listen_metrics = v),
        "additional URLs that serve metrics and health",
    ),
    flag(
        "unsafe-no-fsync",
        Value::Bool(|s, v| s.config.unsafe_no_fsync = v),
        "disable fsync of the WAL; a crash can lose acknowledged writes",
    ),
    flag(
        "force-new-cluster",
        Value::Bool(|s, v| s.config.force_new_cluster = v),
        "force a new one-member cluster from this member's data",
    ),
    flag(
        "take-over-etcd",
        Value::Bool(|s, v| s.config.take_over_etcd = v),
        "convert an etcd data directory in place, keeping etcd's files in DATA-DIR/etcd.old",
    ),
];

static CLUSTERING: &[F] = &[
    flag(
        "initial-advertise-peer-urls",
        Value::Urls(|s, v| s.config.advertise_peer = v),
        "URLs at which other members reach this one",
    )
    .by_default("http://localhost:2380"),
    flag(
        "advertise-client-urls",
        Value::Urls(|s, v| s.config.advertise_client = v),
        "URLs at which clients reach this member",
    )
    .by_default("http://localhost:2379"),
    flag(
        "initial-cluster",
        Value::Text(|s, v| v.clone_into(&mut s.config.initial_cluster)),
        "initial members for bootstrap: NAME=PEER-URL,...; only this member by default",
    ),
    flag(
        "initial-cluster-state",
        Value::Choice(&["new", "existing"], |s, v| {
            s.config.initial_state = if v == "new" { InitialState::New } else { InitialState::Existing };
        }),
        "new to bootstrap a cluster, existing to join a running one",
    )
    .by_default("new"),
    flag(
        "initial-cluster-token",
        Value::Text(|s, v| v.clone_into(&mut s.config.initial_cluster_token)),
        "unique token per cluster, so that clusters with the same URLs get different IDs",
    )
    .by_default("etcd-cluster"),
    flag(
        "strict-reconfig-check",
        Value::Bool(|s, v| s.config.strict_reconfig_check = v),
        "reject membership changes that could cause quorum loss",
    )
    .by_default("true"),
    flag(
        "max-learners",
        Value::Int(|s, v| s.config.learners_max = count(v)),
        "maximum number of learners in the cluster",
    )
    .by_default("1"),
    flag(
        "auto-compaction-mode",
        Value::Text(|s, v| v.clone_into(&mut s.config.auto_compaction_mode)),
        "how to interpret --auto-compaction-retention: periodic or revision",
    )
    .by_default("periodic"),
    flag(
        "auto-compaction-retention",
        Value::Text(|s, v| v.clone_into(&mut s.config.auto_compaction_retention)),
        "history to retain: hours, a duration or a number of revisions; 0 disables auto compaction",
    )
    .by_default("0"),
];

static SERVING: &[F] = &[
    flag(
        "quota-backend-bytes",
        Value::Int(|s, v| s.config.quota_backend_bytes = v),
        "backend size quota in bytes; 0 for 2 GiB, negative for no limit",
    )
    .by_default("0"),
    flag(
        "memory-budget-bytes",
        Value::Uint(|s, v| s.extensions.memory_budget_bytes = v),
        "memory for caches, the log's tail, requests and responses; 0 for 1 GiB, or half of the cgroup's limit if \
         that is less",
    )
    .by_default("0"),
    flag(
        "max-txn-ops",
        Value::Uint(|s, v| s.config.txn_ops_max = limit(v)),
        "maximum number of operations in each list of a transaction",
    )
    .by_default("128"),
    flag(
        "max-request-bytes",
        Value::Uint(|s, v| s.config.request_bytes_max = v),
        "maximum client request size in bytes",
    )
    .by_default("1572864"),
    flag(
        "max-concurrent-streams",
        Value::Uint(|s, v| s.config.concurrent_streams_max = u32::try_from(v).unwrap_or(u32::MAX)),
        "maximum concurrent streams per client connection; 0 for the default",
    )
    .by_default("4294967295"),
    flag(
        "grpc-keepalive-min-time",
        Value::Duration(|s, v| s.config.keepalive.min_time = v),
        "minimum interval between client pings; clients that ping more often are disconnected",
    )
    .by_default("5s"),
    flag(
        "grpc-keepalive-interval",
        Value::Duration(|s, v| s.config.keepalive.interval = v),
        "interval of keepalive pings to idle clients; 0 here or as the timeout resets both",
    )
    .by_default("2h"),
    flag(
        "grpc-keepalive-timeout",
        Value::Duration(|s, v| s.config.keepalive.timeout = v),
        "timeout for a keepalive ping to a client",
    )
    .by_default("20s"),
    flag("socket-reuse-port", Value::Bool(|s, v| s.config.reuse_port = v), "set SO_REUSEPORT on listeners"),
    flag(
        "host-whitelist",
        // An empty value allows only the empty host name, so in effect no host.
        Value::List(|s, v| s.config.host_whitelist = if v.is_empty() { vec![String::new()] } else { v }),
        "allowed Host headers; * allows all",
    )
    .by_default("*"),
    flag(
        "cors",
        Value::Origins(|s, v| s.config.cors = v),
        "allowed CORS origins; * allows all, and none with the console or client certificates",
    )
    .by_default("*"),
    flag(
        "enable-grpc-gateway",
        Value::Bool(|s, v| s.config.enable_grpc_gateway = v),
        "enable the gRPC gateway, which serves the API as JSON",
    )
    .by_default("true"),
    flag(
        "reported-version",
        Value::Choice(&["3.7", "3.5"], |s, v| {
            s.extensions.reported_version = if v == "3.5" { ReportedVersion::V3_5 } else { ReportedVersion::V3_7 };
        }),
        "the version of etcd that clients see: 3.7 or 3.5. Peers see 3.5 either way",
    )
    .by_default("3.7"),
    flag(
        "enable-console",
        Value::Bool(|s, v| s.extensions.enable_console = v),
        "serve the web console at /console on the client URLs",
    ),
    flag(
        "bcrypt-cost",
        Value::Uint(|s, v| s.config.bcrypt_cost = v),
        "bcrypt cost for hashing new passwords",
    )
    .by_default("10"),
    flag(
        "auth-token",
        Value::Text(|s, v| v.clone_into(&mut s.config.auth_token)),
        "auth token type: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=NAME,ttl=DURATION; empty for no tokens",
    )
    .by_default("simple"),
    flag(
        "auth-token-ttl",
        Value::Uint(|s, v| s.config.auth_token_ttl = Time::from_secs(v)),
        "seconds until an unused auth token expires",
    )
    .by_default("300"),
];

static MISC: &[F] = &[
    flag(
        "metrics",
        Value::Text(|s, v| s.config.extensive_metrics = v == "extensive"),
        "metrics detail: basic or extensive",
    )
    .by_default("basic"),
    flag(
        "metrics-prefixes",
        Value::Int(|s, v| s.extensions.metrics_prefixes = usize::try_from(v).ok()),
        "how many of the largest key prefixes the metrics name, at most 500; -1 for 20, and for none with auth or client certificates",
    )
    .by_default("-1"),
    flag(
        "enable-pprof",
        Value::Bool(|s, v| s.config.enable_pprof = v),
        "serve profiles for `go tool pprof` under /debug/pprof/",
    ),
    flag(
        "logger",
        Value::Text(|s, v| v.clone_into(&mut s.config.logging.logger)),
        "logger; only zap is supported",
    )
    .by_default("zap"),
    flag(
        "log-level",
        Value::Text(|s, v| v.clone_into(&mut s.config.logging.level)),
        "log level: debug, info, warn, error, panic or fatal",
    )
    .by_default("info"),
    flag(
        "log-outputs",
        Value::List(|s, v| s.config.logging.outputs = v),
        "log targets: default, stderr, stdout, systemd/journal or file paths",
    )
    .by_default("default"),
    flag(
        "enable-log-rotation",
        Value::Bool(|s, v| s.config.logging.rotated = v),
        "enable rotation of the log file",
    ),
    flag(
        "log-rotation-config-json",
        Value::Text(|s, v| v.clone_into(&mut s.config.logging.rotation)),
        "log rotation settings as JSON: maximum file size, age and number of backups",
    )
    .by_default(r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#),
    flag(
        "log-format",
        Value::Text(|s, v| v.clone_into(&mut s.config.logging.format)),
        "log format: json or console",
    )
    .by_default("json"),
];

static TRACING: &[F] = &[
    flag(
        "enable-distributed-tracing",
        Value::Bool(|s, v| s.config.tracing.enabled = v),
        "export request traces to an OpenTelemetry collector",
    ),
    flag(
        "distributed-tracing-address",
        Value::Text(|s, v| v.clone_into(&mut s.config.tracing.address)),
        "gRPC address of the OpenTelemetry collector",
    )
    .by_default("localhost:4317"),
    flag(
        "distributed-tracing-service-name",
        Value::Text(|s, v| v.clone_into(&mut s.config.tracing.service)),
        "service name in traces; use the same for all members",
    )
    .by_default("etcd"),
    flag(
        "distributed-tracing-instance-id",
        Value::Text(|s, v| v.clone_into(&mut s.config.tracing.instance)),
        "instance ID of this member in traces",
    ),
    flag(
        "distributed-tracing-sampling-rate",
        Value::Int(|s, v| s.config.tracing.samples = v),
        "requests sampled per million, in addition to those that clients trace",
    )
    .by_default("0"),
];

static FEATURES: &[F] = &[
    flag(
        "feature-gates",
        Value::Ruled(|s, v| s.config.gates.set(v).map_err(|error| error.to_string())),
        "etcd feature gates: NAME=true|false,...",
    ),
    flag(
        "memory-mlock",
        Value::Bool(|s, v| s.config.memory_lock = v),
        "lock the server's memory (mlock) to prevent swapping",
    ),
    flag(
        "compaction-batch-limit",
        Value::Int(|s, v| s.config.compaction_batch = count(v)),
        "maximum number of revisions deleted per compaction batch",
    )
    .by_default("1000"),
    flag(
        "compaction-sleep-interval",
        Value::Duration(|s, v| s.config.compaction_sleep = v),
        "pause between compaction batches",
    )
    .by_default("10ms"),
    flag(
        "watch-progress-notify-interval",
        Value::Duration(|s, v| s.config.watch_progress_interval = v),
        "interval of progress notifications to idle watches that requested them",
    )
    .by_default("10m"),
    flag(
        "warning-apply-duration",
        Value::Duration(|s, v| s.config.warn_apply = v),
        "log a warning if applying an entry takes longer than this",
    )
    .by_default("100ms"),
    flag(
        "warning-unary-request-duration",
        Value::Duration(|s, v| s.config.warn_unary = v),
        "log a warning if a unary request takes longer than this",
    )
    .by_default("300ms"),
];

#[cfg(test)]
mod tests {
    use super::{SECTIONS, Settings};

    #[test]
    fn defaults_in_the_help_match_the_real_defaults() {
        for flag in SECTIONS.iter().flat_map(|(_, flags)| *flags) {
            if flag.name == "snap-db-interval" || super::backup::needs_a_value(flag) {
                assert_eq!(flag.default_text(), "", "no value stands for its default");
                continue;
            }
            let mut settings = Settings::default();
            let set = flag.value.set(&mut settings, flag.default_text());
            // The gates record that their flag was given, whatever its value, so they are compared separately.
            let gates = std::mem::take(&mut settings.config.gates);
            assert!(gates.all().eq(settings.config.gates.all()), "--{}", flag.name);
            assert_eq!((set, settings), (Ok(()), Settings::default()), "--{}", flag.name);
        }
    }
}
