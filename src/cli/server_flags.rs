//! The server's flags: etcd's names, and where their values go.
//!
//! A flag of etcd that has no effect here is either taken, and the log says so once at the start, or refused, if
//! an operator relies on its effect. It is never taken and silently left undone.

mod tls;

use std::time::Duration as Time;

use super::{
    discovery_flags::DISCOVERY,
    flags::{
        Flag,
        Shape::{self, Anything, Bool, Duration, Int, Text, Uint},
        Value,
    },
    words::path,
};
use crate::server::settings::{Config, config::InitialState};

type F = Flag<Config>;

const fn flag(name: &'static str, value: Value<Config>, help: &'static str) -> F {
    Flag { name, value, default: "", help }
}

/// One that tunes what this server does not have.
const fn ignored(name: &'static str, shape: Shape) -> F {
    idle(name, shape, "")
}

/// One that is taken and changes nothing, and why.
const fn idle(name: &'static str, shape: Shape, why: &'static str) -> F {
    Flag { name, value: Value::Ignored(shape), default: "", help: why }
}

const fn unsupported(name: &'static str, shape: Shape, harmless: &'static [&'static str]) -> F {
    Flag { name, value: Value::Unsupported(shape, harmless), default: "", help: "" }
}

/// A flag of etcd 3.5 that became a feature gate.
const fn gate(name: &'static str, set: fn(&mut Config, bool)) -> F {
    flag(name, Value::Bool(set), "")
}

fn limit(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

/// etcd's "0 is the default" of a tunable.
fn or_default(value: i64, default: usize) -> usize {
    usize::try_from(value).ok().filter(|value| *value > 0).unwrap_or(default)
}

fn or_time(value: Time, default_ms: u64) -> Time {
    if value.is_zero() { Time::from_millis(default_ms) } else { value }
}

/// etcd tells no stream of its progress more often than ten times a second.
fn progress(value: Time) -> Time {
    or_time(value, 600_000).max(Time::from_millis(100))
}

/// All flags of etcd 3.5 and 3.6, by section.
pub static FLAGS: &[&[F]] =
    &[MEMBER, CLUSTERING, DISCOVERY, SERVING, tls::TLS, MISC, TRACING, EXPERIMENTAL, UNSUPPORTED, IGNORED];

static MEMBER: &[F] = &[
    flag("name", Value::Text(|c, v| v.clone_into(&mut c.name)), "human-readable name of this member")
        .by_default("default"),
    flag(
        "data-dir",
        Value::Text(|c, v| c.data_dir = path(v)),
        "path to the data directory; NAME.etcd by default",
    ),
    flag(
        "wal-dir",
        Value::Text(|c, v| c.wal_dir = (!v.is_empty()).then(|| path(v))),
        "path to a dedicated WAL directory; inside the data directory by default",
    ),
    flag(
        "snapshot-count",
        Value::Uint(|c, v| c.snapshot_count = v),
        "number of applied entries that triggers a snapshot to disk",
    )
    .by_default("100000"),
    flag("experimental-snapshot-catchup-entries", Value::Uint(|c, v| c.snapshot_catchup_entries = v), "")
        .by_default("5000"),
    flag(
        "snapshot-catchup-entries",
        Value::Uint(|c, v| c.snapshot_catchup_entries = v),
        "number of Raft entries kept in memory for slow followers to catch up",
    )
    .by_default("5000"),
    flag(
        "max-snapshots",
        Value::Uint(|c, v| c.snapshots_max = v),
        "maximum number of snapshot files to retain; 0 for no limit",
    )
    .by_default("5"),
    flag(
        "max-wals",
        Value::Uint(|c, v| c.wals_max = v),
        "maximum number of WAL files to retain; 0 for no limit",
    )
    .by_default("5"),
    flag("heartbeat-interval", Value::Uint(|c, v| c.heartbeat_ms = v), "heartbeat interval in milliseconds")
        .by_default("100"),
    flag("election-timeout", Value::Uint(|c, v| c.election_ms = v), "election timeout in milliseconds")
        .by_default("1000"),
    flag(
        "pre-vote",
        Value::Bool(|c, v| c.pre_vote = v),
        "enable Raft pre-vote, so that a rejoining member does not disrupt the leader",
    )
    .by_default("true"),
    flag("listen-peer-urls", Value::Urls(|c, v| c.listen_peer = v), "URLs to listen on for peers")
        .by_default("http://localhost:2380"),
    flag("listen-client-urls", Value::Urls(|c, v| c.listen_client = v), "URLs to listen on for clients")
        .by_default("http://localhost:2379"),
    flag(
        "listen-client-http-urls",
        Value::Urls(|c, v| c.listen_client_http = v),
        "URLs to listen on for HTTP-only (non-gRPC) clients",
    ),
    flag(
        "listen-metrics-urls",
        Value::Urls(|c, v| c.listen_metrics = v),
        "additional URLs that serve metrics and health",
    ),
    flag(
        "unsafe-no-fsync",
        Value::Bool(|c, v| c.unsafe_no_fsync = v),
        "disable fsync of the WAL; a crash can lose acknowledged writes",
    ),
    flag(
        "force-new-cluster",
        Value::Bool(|c, v| c.force_new_cluster = v),
        "force a new one-member cluster from this member's data",
    ),
    flag(
        "take-over-etcd",
        Value::Bool(|c, v| c.take_over_etcd = v),
        "convert an etcd data directory in place, keeping etcd's files in DATA-DIR/etcd.old",
    ),
];

static CLUSTERING: &[F] = &[
    flag(
        "initial-advertise-peer-urls",
        Value::Urls(|c, v| c.advertise_peer = v),
        "URLs at which other members reach this one",
    )
    .by_default("http://localhost:2380"),
    flag(
        "advertise-client-urls",
        Value::Urls(|c, v| c.advertise_client = v),
        "URLs at which clients reach this member",
    )
    .by_default("http://localhost:2379"),
    flag(
        "initial-cluster",
        Value::Text(|c, v| v.clone_into(&mut c.initial_cluster)),
        "initial members for bootstrap: NAME=PEER-URL,...; only this member by default",
    ),
    flag(
        "initial-cluster-state",
        Value::Choice(&["new", "existing"], |c, v| {
            c.initial_state = if v == "new" { InitialState::New } else { InitialState::Existing };
        }),
        "new to bootstrap a cluster, existing to join a running one",
    )
    .by_default("new"),
    flag(
        "initial-cluster-token",
        Value::Text(|c, v| v.clone_into(&mut c.initial_cluster_token)),
        "unique token per cluster, so that clusters with the same URLs get different IDs",
    )
    .by_default("etcd-cluster"),
    flag(
        "strict-reconfig-check",
        Value::Bool(|c, v| c.strict_reconfig_check = v),
        "reject membership changes that could cause quorum loss",
    )
    .by_default("true"),
    flag(
        "max-learners",
        Value::Int(|c, v| c.learners_max = usize::try_from(v).unwrap_or(0)),
        "maximum number of learners in the cluster",
    )
    .by_default("1"),
    flag(
        "auto-compaction-mode",
        Value::Text(|c, v| v.clone_into(&mut c.auto_compaction_mode)),
        "how to interpret --auto-compaction-retention: periodic or revision",
    )
    .by_default("periodic"),
    flag(
        "auto-compaction-retention",
        Value::Text(|c, v| v.clone_into(&mut c.auto_compaction_retention)),
        "history to retain: hours, a duration or a number of revisions; 0 disables auto compaction",
    )
    .by_default("0"),
];

static SERVING: &[F] = &[
    flag(
        "quota-backend-bytes",
        Value::Int(|c, v| c.quota_backend_bytes = v),
        "backend size quota in bytes; 0 for 2 GiB, negative for no limit",
    )
    .by_default("0"),
    flag(
        "max-txn-ops",
        Value::Uint(|c, v| c.txn_ops_max = limit(v)),
        "maximum number of operations in each list of a transaction",
    )
    .by_default("128"),
    flag(
        "max-request-bytes",
        Value::Uint(|c, v| c.request_bytes_max = v),
        "maximum client request size in bytes",
    )
    .by_default("1572864"),
    flag(
        "max-concurrent-streams",
        Value::Uint(|c, v| c.concurrent_streams_max = u32::try_from(v).unwrap_or(u32::MAX)),
        "maximum concurrent streams per client connection",
    )
    .by_default("4294967295"),
    flag(
        "grpc-keepalive-min-time",
        Value::Duration(|c, v| c.keepalive.min_time = v),
        "minimum interval between client pings; clients that ping more often are disconnected",
    )
    .by_default("5s"),
    flag(
        "grpc-keepalive-interval",
        Value::Duration(|c, v| c.keepalive.interval = v),
        "interval of keepalive pings to idle clients; 0 disables them",
    )
    .by_default("2h"),
    flag(
        "grpc-keepalive-timeout",
        Value::Duration(|c, v| c.keepalive.timeout = v),
        "timeout for a keepalive ping to a client",
    )
    .by_default("20s"),
    flag("socket-reuse-port", Value::Bool(|c, v| c.reuse_port = v), "set SO_REUSEPORT on listeners"),
    flag(
        "host-whitelist",
        // An empty value allows the empty name alone, and so nobody.
        Value::List(|c, v| c.host_whitelist = if v.is_empty() { vec![String::new()] } else { v }),
        "allowed Host headers; * allows all",
    )
    .by_default("*"),
    flag("cors", Value::Origins(|c, v| c.cors = v), "allowed CORS origins; * allows all").by_default("*"),
    flag(
        "enable-grpc-gateway",
        Value::Bool(|c, v| c.enable_grpc_gateway = v),
        "enable the gRPC gateway, which serves the API as JSON",
    )
    .by_default("true"),
    flag("bcrypt-cost", Value::Uint(|c, v| c.bcrypt_cost = v), "bcrypt cost for hashing new passwords")
        .by_default("10"),
    flag(
        "auth-token",
        Value::Text(|c, v| v.clone_into(&mut c.auth_token)),
        "auth token type: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=NAME,ttl=DURATION",
    )
    .by_default("simple"),
    flag(
        "auth-token-ttl",
        Value::Uint(|c, v| c.auth_token_ttl = Time::from_secs(v)),
        "seconds until an unused auth token expires",
    )
    .by_default("300"),
];

static MISC: &[F] = &[
    flag(
        "metrics",
        Value::Text(|c, v| c.extensive_metrics = v == "extensive"),
        "metrics detail: basic or extensive",
    )
    .by_default("basic"),
    flag(
        "enable-pprof",
        Value::Bool(|c, v| c.enable_pprof = v),
        "serve profiles for `go tool pprof` under /debug/pprof/",
    ),
    flag("logger", Value::Text(|c, v| v.clone_into(&mut c.logging.logger)), "logger; only zap is supported")
        .by_default("zap"),
    flag(
        "log-level",
        Value::Text(|c, v| v.clone_into(&mut c.logging.level)),
        "log level: debug, info, warn, error, panic or fatal",
    )
    .by_default("info"),
    flag(
        "log-outputs",
        Value::List(|c, v| c.logging.outputs = v),
        "log targets: default, stderr, stdout, systemd/journal or file paths",
    )
    .by_default("default"),
    flag("enable-log-rotation", Value::Bool(|c, v| c.logging.rotated = v), "enable rotation of the log file"),
    flag(
        "log-rotation-config-json",
        Value::Text(|c, v| v.clone_into(&mut c.logging.rotation)),
        "log rotation settings as JSON: maximum file size, age and number of backups",
    )
    .by_default(r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#),
    flag(
        "log-format",
        Value::Text(|c, v| v.clone_into(&mut c.logging.format)),
        "log format: json or console",
    )
    .by_default("json"),
];

static TRACING: &[F] = &[
    flag("experimental-enable-distributed-tracing", Value::Bool(|c, v| c.tracing.enabled = v), ""),
    flag(
        "enable-distributed-tracing",
        Value::Bool(|c, v| c.tracing.enabled = v),
        "export request traces to an OpenTelemetry collector",
    ),
    flag(
        "experimental-distributed-tracing-address",
        Value::Text(|c, v| v.clone_into(&mut c.tracing.address)),
        "",
    )
    .by_default("localhost:4317"),
    flag(
        "distributed-tracing-address",
        Value::Text(|c, v| v.clone_into(&mut c.tracing.address)),
        "gRPC address of the OpenTelemetry collector",
    )
    .by_default("localhost:4317"),
    flag(
        "experimental-distributed-tracing-service-name",
        Value::Text(|c, v| v.clone_into(&mut c.tracing.service)),
        "",
    )
    .by_default("etcd"),
    flag(
        "distributed-tracing-service-name",
        Value::Text(|c, v| v.clone_into(&mut c.tracing.service)),
        "service name in traces; use the same for all members",
    )
    .by_default("etcd"),
    flag(
        "experimental-distributed-tracing-instance-id",
        Value::Text(|c, v| v.clone_into(&mut c.tracing.instance)),
        "",
    ),
    flag(
        "distributed-tracing-instance-id",
        Value::Text(|c, v| v.clone_into(&mut c.tracing.instance)),
        "instance ID of this member in traces",
    ),
    flag("experimental-distributed-tracing-sampling-rate", Value::Int(|c, v| c.tracing.samples = v), "")
        .by_default("0"),
    flag(
        "distributed-tracing-sampling-rate",
        Value::Int(|c, v| c.tracing.samples = v),
        "requests sampled per million, in addition to those that clients trace",
    )
    .by_default("0"),
];

static EXPERIMENTAL: &[F] = &[
    flag(
        "feature-gates",
        Value::Ruled(|c, v| c.gates.set(v).map_err(|error| error.to_string())),
        "etcd feature gates: NAME=true|false,...",
    ),
    gate("experimental-compact-hash-check-enabled", |c, v| {
        c.gates.set_by_flag("experimental-compact-hash-check-enabled", v);
    }),
    gate("experimental-initial-corrupt-check", |c, v| {
        c.gates.set_by_flag("experimental-initial-corrupt-check", v);
    }),
    gate("experimental-enable-lease-checkpoint", |c, v| {
        c.gates.set_by_flag("experimental-enable-lease-checkpoint", v);
    }),
    gate("experimental-enable-lease-checkpoint-persist", |c, v| {
        c.gates.set_by_flag("experimental-enable-lease-checkpoint-persist", v);
    }),
    gate("experimental-stop-grpc-service-on-defrag", |c, v| {
        c.gates.set_by_flag("experimental-stop-grpc-service-on-defrag", v);
    }),
    gate("experimental-txn-mode-write-with-shared-buffer", |c, v| {
        c.gates.set_by_flag("experimental-txn-mode-write-with-shared-buffer", v);
    }),
    flag("experimental-memory-mlock", Value::Bool(|c, v| c.memory_lock = v), ""),
    flag(
        "memory-mlock",
        Value::Bool(|c, v| c.memory_lock = v),
        "lock the server's memory (mlock) to prevent swapping",
    ),
    flag(
        "experimental-compaction-batch-limit",
        Value::Int(|c, v| c.compaction_batch = or_default(v, 1_000)),
        "",
    )
    .by_default("1000"),
    flag(
        "compaction-batch-limit",
        Value::Int(|c, v| c.compaction_batch = or_default(v, 1_000)),
        "maximum number of revisions deleted per compaction batch",
    )
    .by_default("1000"),
    flag(
        "experimental-compaction-sleep-interval",
        Value::Duration(|c, v| c.compaction_sleep = or_time(v, 10)),
        "",
    )
    .by_default("10ms"),
    flag(
        "compaction-sleep-interval",
        Value::Duration(|c, v| c.compaction_sleep = or_time(v, 10)),
        "pause between compaction batches",
    )
    .by_default("10ms"),
    flag(
        "experimental-watch-progress-notify-interval",
        Value::Duration(|c, v| c.watch_progress_interval = progress(v)),
        "",
    )
    .by_default("10m"),
    flag(
        "watch-progress-notify-interval",
        Value::Duration(|c, v| c.watch_progress_interval = progress(v)),
        "interval of progress notifications to idle watches that requested them",
    )
    .by_default("10m"),
    flag("experimental-warning-apply-duration", Value::Duration(|c, v| c.warn_apply = v), "")
        .by_default("100ms"),
    flag(
        "warning-apply-duration",
        Value::Duration(|c, v| c.warn_apply = v),
        "log a warning if applying an entry takes longer than this",
    )
    .by_default("100ms"),
    flag("experimental-warning-unary-request-duration", Value::Duration(|c, v| c.warn_unary = v), "")
        .by_default("300ms"),
    flag(
        "warning-unary-request-duration",
        Value::Duration(|c, v| c.warn_unary = v),
        "log a warning if a unary request takes longer than this",
    )
    .by_default("300ms"),
];

static UNSUPPORTED: &[F] = &[
    unsupported("enable-v2", Bool, &[]),
    unsupported("experimental-enable-v2v3", Text, &[""]),
    unsupported("proxy", Text, &["off"]),
];

/// Why hashes need not be compared now and then.
const COMPARED: &str = "members compare hashes of their data with every heartbeat";

static IGNORED: &[F] = &[
    idle(
        "initial-election-tick-advance",
        Bool,
        "a single-member cluster elects its leader at once; in a larger one, members wait for the election \
         timeout",
    ),
    idle("socket-reuse-address", Bool, "SO_REUSEADDR is always set"),
    idle("corrupt-check-time", Duration, COMPARED),
    idle("experimental-corrupt-check-time", Duration, COMPARED),
    idle("compact-hash-check-time", Duration, COMPARED),
    idle("experimental-compact-hash-check-time", Duration, COMPARED),
    ignored("backend-bbolt-freelist-type", Text),
    ignored("backend-batch-interval", Duration),
    ignored("backend-batch-limit", Int),
    ignored("raft-read-timeout", Duration),
    ignored("raft-write-timeout", Duration),
    flag(
        "v2-deprecation",
        Value::Choice(&["not-yet", "write-only", "write-only-drop-data", "gone"], Config::set_v2_deprecation),
        "",
    )
    .by_default("write-only"),
    ignored("proxy-failure-wait", Uint),
    ignored("proxy-refresh-interval", Uint),
    ignored("proxy-dial-timeout", Uint),
    ignored("proxy-write-timeout", Uint),
    ignored("proxy-read-timeout", Uint),
    ignored("experimental-downgrade-check-time", Duration),
    ignored("downgrade-check-time", Duration),
    ignored("experimental-bootstrap-defrag-threshold-megabytes", Uint),
    ignored("bootstrap-defrag-threshold-megabytes", Uint),
    ignored("test.coverprofile", Anything),
    ignored("test.outputdir", Anything),
    // What even etcd ignores, from its own past.
    ignored("cluster-active-size", Anything),
    ignored("cluster-remove-delay", Anything),
    ignored("cluster-sync-interval", Anything),
    ignored("config", Anything),
    ignored("force", Anything),
    ignored("max-result-buffer", Anything),
    ignored("max-retry-attempts", Anything),
    ignored("peer-heartbeat-interval", Anything),
    ignored("peer-election-timeout", Anything),
    ignored("retry-interval", Anything),
    ignored("snapshot", Anything),
    ignored("v", Anything),
    ignored("vv", Anything),
];

#[cfg(test)]
mod tests {
    use super::{Config, FLAGS, Value};

    #[test]
    fn the_help_tells_the_defaults_that_are() {
        for flag in FLAGS.iter().copied().flatten() {
            if matches!(flag.value, Value::Ignored(_) | Value::Unsupported(..)) || flag.help.is_empty() {
                continue;
            }
            let mut config = Config::default();
            let set = flag.value.set(&mut config, flag.default_text());
            assert_eq!((set, config), (Ok(()), Config::default()), "--{}", flag.name);
        }
    }
}
