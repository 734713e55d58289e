//! The server's flags: etcd's names, and where their values go.
//!
//! A flag of etcd that has no effect here is either taken, and the log says so once at the start, or refused, if
//! an operator relies on its effect. It is never taken and silently left undone.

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
    &[MEMBER, CLUSTERING, DISCOVERY, SERVING, TLS, MISC, TRACING, EXPERIMENTAL, UNSUPPORTED, IGNORED];

static MEMBER: &[F] = &[
    flag("name", Value::Text(|c, v| v.clone_into(&mut c.name)), "the name of this member")
        .by_default("default"),
    flag("data-dir", Value::Text(|c, v| c.data_dir = path(v)), "the data directory; NAME.etcd by default"),
    flag(
        "wal-dir",
        Value::Text(|c, v| c.wal_dir = (!v.is_empty()).then(|| path(v))),
        "the directory of the log, if it is not in the data directory",
    ),
    flag("snapshot-count", Value::Uint(|c, v| c.snapshot_count = v), "entries between two checkpoints")
        .by_default("100000"),
    flag("experimental-snapshot-catchup-entries", Value::Uint(|c, v| c.snapshot_catchup_entries = v), "")
        .by_default("5000"),
    flag(
        "snapshot-catchup-entries",
        Value::Uint(|c, v| c.snapshot_catchup_entries = v),
        "entries kept in memory for members that are behind",
    )
    .by_default("5000"),
    flag("max-snapshots", Value::Uint(|c, v| c.snapshots_max = v), "snapshot files that are kept; 0 for all")
        .by_default("5"),
    flag("max-wals", Value::Uint(|c, v| c.wals_max = v), "segments of the log that are kept; 0 for all")
        .by_default("5"),
    flag("heartbeat-interval", Value::Uint(|c, v| c.heartbeat_ms = v), "milliseconds between heartbeats")
        .by_default("100"),
    flag(
        "election-timeout",
        Value::Uint(|c, v| c.election_ms = v),
        "milliseconds without a leader until an election starts",
    )
    .by_default("1000"),
    flag("pre-vote", Value::Bool(|c, v| c.pre_vote = v), "start an election only if it can be won")
        .by_default("true"),
    flag("listen-peer-urls", Value::Urls(|c, v| c.listen_peer = v), "URLs to listen on for peers")
        .by_default("http://localhost:2380"),
    flag("listen-client-urls", Value::Urls(|c, v| c.listen_client = v), "URLs to listen on for clients")
        .by_default("http://localhost:2379"),
    flag(
        "listen-client-http-urls",
        Value::Urls(|c, v| c.listen_client_http = v),
        "URLs to listen on for clients that use HTTP without gRPC",
    ),
    flag(
        "listen-metrics-urls",
        Value::Urls(|c, v| c.listen_metrics = v),
        "further URLs that serve metrics and health",
    ),
    flag(
        "unsafe-no-fsync",
        Value::Bool(|c, v| c.unsafe_no_fsync = v),
        "do not sync the log: a crash loses acknowledged writes",
    ),
    flag(
        "force-new-cluster",
        Value::Bool(|c, v| c.force_new_cluster = v),
        "make a new cluster of this member alone, with its data",
    ),
    flag(
        "take-over-etcd",
        Value::Bool(|c, v| c.take_over_etcd = v),
        "if the data directory is etcd's, make it Kontiki's, and keep etcd's files in DATA-DIR/etcd.old",
    ),
];

static CLUSTERING: &[F] = &[
    flag(
        "initial-advertise-peer-urls",
        Value::Urls(|c, v| c.advertise_peer = v),
        "URLs that peers are told to connect to",
    )
    .by_default("http://localhost:2380"),
    flag(
        "advertise-client-urls",
        Value::Urls(|c, v| c.advertise_client = v),
        "URLs that clients are told to connect to",
    )
    .by_default("http://localhost:2379"),
    flag(
        "initial-cluster",
        Value::Text(|c, v| v.clone_into(&mut c.initial_cluster)),
        "the members of a new cluster: NAME=PEER-URL,...; this member alone by default",
    ),
    flag(
        "initial-cluster-state",
        Value::Choice(&["new", "existing"], |c, v| {
            c.initial_state = if v == "new" { InitialState::New } else { InitialState::Existing };
        }),
        "new for a new cluster, existing to join a running one",
    )
    .by_default("new"),
    flag(
        "initial-cluster-token",
        Value::Text(|c, v| v.clone_into(&mut c.initial_cluster_token)),
        "another token for each cluster; clusters with the same URLs then differ",
    )
    .by_default("etcd-cluster"),
    flag(
        "strict-reconfig-check",
        Value::Bool(|c, v| c.strict_reconfig_check = v),
        "refuse changes of the members that could cost the quorum",
    )
    .by_default("true"),
    flag(
        "max-learners",
        Value::Int(|c, v| c.learners_max = usize::try_from(v).unwrap_or(0)),
        "how many learners the cluster may have",
    )
    .by_default("1"),
    flag(
        "auto-compaction-mode",
        Value::Text(|c, v| v.clone_into(&mut c.auto_compaction_mode)),
        "periodic or revision: what --auto-compaction-retention counts",
    )
    .by_default("periodic"),
    flag(
        "auto-compaction-retention",
        Value::Text(|c, v| v.clone_into(&mut c.auto_compaction_retention)),
        "what is kept: hours, a duration, or a number of revisions; 0 keeps all",
    )
    .by_default("0"),
];

static SERVING: &[F] = &[
    flag(
        "quota-backend-bytes",
        Value::Int(|c, v| c.quota_backend_bytes = v),
        "bytes that the store may take; 0 for 2 GiB, negative for no limit",
    )
    .by_default("0"),
    flag(
        "max-txn-ops",
        Value::Uint(|c, v| c.txn_ops_max = limit(v)),
        "how many operations one list of a transaction may have",
    )
    .by_default("128"),
    flag("max-request-bytes", Value::Uint(|c, v| c.request_bytes_max = v), "the largest request in bytes")
        .by_default("1572864"),
    flag(
        "max-concurrent-streams",
        Value::Uint(|c, v| c.concurrent_streams_max = u32::try_from(v).unwrap_or(u32::MAX)),
        "how many streams a client may have on one connection",
    )
    .by_default("4294967295"),
    flag(
        "grpc-keepalive-min-time",
        Value::Duration(|c, v| c.keepalive.min_time = v),
        "clients that ping more often are disconnected",
    )
    .by_default("5s"),
    flag(
        "grpc-keepalive-interval",
        Value::Duration(|c, v| c.keepalive.interval = v),
        "how often the server pings an idle client; 0 for never",
    )
    .by_default("2h"),
    flag(
        "grpc-keepalive-timeout",
        Value::Duration(|c, v| c.keepalive.timeout = v),
        "how long the server waits for the answer to a ping",
    )
    .by_default("20s"),
    flag("socket-reuse-port", Value::Bool(|c, v| c.reuse_port = v), "set SO_REUSEPORT"),
    flag(
        "host-whitelist",
        // An empty value allows the empty name alone, and so nobody.
        Value::List(|c, v| c.host_whitelist = if v.is_empty() { vec![String::new()] } else { v }),
        "allowed Host headers; * allows all",
    )
    .by_default("*"),
    flag("cors", Value::Origins(|c, v| c.cors = v), "allowed origins; * allows all").by_default("*"),
    flag("enable-grpc-gateway", Value::Bool(|c, v| c.enable_grpc_gateway = v), "serve the API as JSON, too")
        .by_default("true"),
    flag("bcrypt-cost", Value::Uint(|c, v| c.bcrypt_cost = v), "cost of bcrypt for new passwords")
        .by_default("10"),
    flag(
        "auth-token",
        Value::Text(|c, v| v.clone_into(&mut c.auth_token)),
        "kind of tokens: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=NAME,ttl=DURATION",
    )
    .by_default("simple"),
    flag(
        "auth-token-ttl",
        Value::Uint(|c, v| c.auth_token_ttl = Time::from_secs(v)),
        "seconds until an unused token expires",
    )
    .by_default("300"),
];

static TLS: &[F] = &[
    flag(
        "cert-file",
        Value::Text(|c, v| v.clone_into(&mut c.client_tls.cert)),
        "the server's certificate for clients",
    ),
    flag("key-file", Value::Text(|c, v| v.clone_into(&mut c.client_tls.key)), "its key"),
    flag(
        "client-cert-file",
        Value::Text(|c, v| v.clone_into(&mut c.client_tls.client_cert)),
        "checked and not used: this server opens no connection to clients",
    ),
    flag("client-key-file", Value::Text(|c, v| v.clone_into(&mut c.client_tls.client_key)), "its key"),
    flag(
        "client-cert-auth",
        Value::Bool(|c, v| c.client_tls.client_cert_auth = v),
        "clients need a certificate; its common name is the user",
    ),
    flag(
        "trusted-ca-file",
        Value::Text(|c, v| v.clone_into(&mut c.client_tls.trusted_ca)),
        "CAs that sign clients' certificates; clients then need one",
    ),
    flag(
        "client-crl-file",
        Value::Text(|c, v| v.clone_into(&mut c.client_tls.crl)),
        "revocation list for clients' certificates",
    ),
    flag(
        "client-cert-allowed-hostname",
        Value::List(|c, v| c.client_tls.allowed_hosts = v),
        "a client's certificate must name one of these hosts",
    ),
    flag("auto-tls", Value::Bool(|c, v| c.client_tls.auto = v), "make a self-signed certificate for clients"),
    flag(
        "peer-cert-file",
        Value::Text(|c, v| v.clone_into(&mut c.peer_tls.cert)),
        "the server's certificate for peers",
    ),
    flag("peer-key-file", Value::Text(|c, v| v.clone_into(&mut c.peer_tls.key)), "its key"),
    flag(
        "peer-client-cert-file",
        Value::Text(|c, v| v.clone_into(&mut c.peer_tls.client_cert)),
        "the certificate for connections to peers, if it is another one",
    ),
    flag("peer-client-key-file", Value::Text(|c, v| v.clone_into(&mut c.peer_tls.client_key)), "its key"),
    flag(
        "peer-client-cert-auth",
        Value::Bool(|c, v| c.peer_tls.client_cert_auth = v),
        "peers need a certificate",
    ),
    flag(
        "peer-trusted-ca-file",
        Value::Text(|c, v| v.clone_into(&mut c.peer_tls.trusted_ca)),
        "CAs that sign peers' certificates; peers then need one",
    ),
    flag(
        "peer-crl-file",
        Value::Text(|c, v| v.clone_into(&mut c.peer_tls.crl)),
        "revocation list for peers' certificates",
    ),
    flag(
        "peer-cert-allowed-cn",
        Value::List(|c, v| c.peer_tls.allowed_names = v),
        "a peer's certificate must have one of these common names",
    ),
    flag(
        "peer-cert-allowed-hostname",
        Value::List(|c, v| c.peer_tls.allowed_hosts = v),
        "a peer's certificate must name one of these hosts",
    ),
    flag(
        "experimental-peer-skip-client-san-verification",
        Value::Bool(|c, v| c.peer_tls.skip_client_san = v),
        "",
    ),
    flag(
        "peer-skip-client-san-verification",
        Value::Bool(|c, v| c.peer_tls.skip_client_san = v),
        "accept peers from addresses that their certificates do not name",
    ),
    flag(
        "peer-auto-tls",
        Value::Bool(|c, v| c.peer_tls.auto = v),
        "make a self-signed certificate for peers",
    ),
    flag(
        "self-signed-cert-validity",
        Value::Uint(|c, v| c.tls.self_signed_years = v),
        "years that self-signed certificates are valid",
    )
    .by_default("1"),
    flag(
        "cipher-suites",
        Value::List(|c, v| c.tls.cipher_suites = v),
        "allowed cipher suites of TLS 1.2, by Go's names; all by default",
    ),
    flag("tls-min-version", Value::Text(|c, v| v.clone_into(&mut c.tls.min_version)), "TLS1.2 or TLS1.3")
        .by_default("TLS1.2"),
    flag("tls-max-version", Value::Text(|c, v| v.clone_into(&mut c.tls.max_version)), "TLS1.2 or TLS1.3"),
];

static MISC: &[F] = &[
    flag("metrics", Value::Text(|c, v| c.extensive_metrics = v == "extensive"), "basic or extensive")
        .by_default("basic"),
    flag(
        "enable-pprof",
        Value::Bool(|c, v| c.enable_pprof = v),
        "serve profiles for `go tool pprof` under /debug/pprof/",
    ),
    flag("logger", Value::Text(|c, v| v.clone_into(&mut c.logging.logger)), "only zap").by_default("zap"),
    flag(
        "log-level",
        Value::Text(|c, v| v.clone_into(&mut c.logging.level)),
        "debug, info, warn, error, panic or fatal",
    )
    .by_default("info"),
    flag(
        "log-outputs",
        Value::List(|c, v| c.logging.outputs = v),
        "default, stderr, stdout, systemd/journal or paths of files",
    )
    .by_default("default"),
    flag("enable-log-rotation", Value::Bool(|c, v| c.logging.rotated = v), "rotate the log file"),
    flag(
        "log-rotation-config-json",
        Value::Text(|c, v| v.clone_into(&mut c.logging.rotation)),
        "when the log goes on in a new file, and how long and how many older ones are kept",
    )
    .by_default(r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#),
    flag("log-format", Value::Text(|c, v| v.clone_into(&mut c.logging.format)), "json or console")
        .by_default("json"),
];

static TRACING: &[F] = &[
    flag("experimental-enable-distributed-tracing", Value::Bool(|c, v| c.tracing.enabled = v), ""),
    flag(
        "enable-distributed-tracing",
        Value::Bool(|c, v| c.tracing.enabled = v),
        "tell a collector of OpenTelemetry how long requests take in each stage",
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
        "where it takes traces over gRPC",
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
        "what the cluster is called there; the same for all members",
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
        "what this member is called there",
    ),
    flag("experimental-distributed-tracing-sampling-rate", Value::Int(|c, v| c.tracing.samples = v), "")
        .by_default("0"),
    flag(
        "distributed-tracing-sampling-rate",
        Value::Int(|c, v| c.tracing.samples = v),
        "how many of a million requests are traced, besides those whose clients trace them",
    )
    .by_default("0"),
];

static EXPERIMENTAL: &[F] = &[
    flag(
        "feature-gates",
        Value::Ruled(|c, v| c.gates.set(v).map_err(|error| error.to_string())),
        "NAME=true|false,...: etcd's feature gates",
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
        "lock the server's memory, so that it is not swapped out",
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
        "revisions that a compaction removes in one step",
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
        "the pause of a compaction after each step",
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
        "how often watches without events get the revision, if they asked for it",
    )
    .by_default("10m"),
    flag("experimental-warning-apply-duration", Value::Duration(|c, v| c.warn_apply = v), "")
        .by_default("100ms"),
    flag(
        "warning-apply-duration",
        Value::Duration(|c, v| c.warn_apply = v),
        "entries that take longer to apply are logged",
    )
    .by_default("100ms"),
    flag("experimental-warning-unary-request-duration", Value::Duration(|c, v| c.warn_unary = v), "")
        .by_default("300ms"),
    flag(
        "warning-unary-request-duration",
        Value::Duration(|c, v| c.warn_unary = v),
        "requests that take longer are logged",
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
        "a member that is alone leads at once; in a larger cluster, members wait for the election timeout",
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
