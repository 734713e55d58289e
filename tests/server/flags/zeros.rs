//! Tests what zero, negative and empty values mean in flags, environment variables and the configuration file. Some
//! tests call the parser, and others check that real processes work with such values.

use std::time::Duration;

use kontiki::{
    cli::server::{Start, Stop},
    node::Retention,
    server::settings::Config,
    wire::etcdserverpb::{
        self as pb, kv_client::KvClient, lease_client::LeaseClient, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
};
use support::{
    ports::{address_of, free_url},
    process::Program,
    server::{Member, Server},
    wait::within,
};
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};

use super::{config, file::run_file, run};

/// Flag names, each with the zero, negative or empty values that select the flag's default.
const DEFAULTS: [(&str, &[&str]); 23] = [
    ("snapshot-count", &["0"]),
    ("snapshot-catchup-entries", &["0"]),
    ("experimental-snapshot-catchup-entries", &["0"]),
    ("compaction-batch-limit", &["0", "-1"]),
    ("experimental-compaction-batch-limit", &["0", "-1"]),
    ("compaction-sleep-interval", &["0", "0s", "-1s"]),
    ("watch-progress-notify-interval", &["0", "0s", "-1s"]),
    ("experimental-watch-progress-notify-interval", &["0", "0s", "-1s"]),
    ("warning-unary-request-duration", &["0", "0s"]),
    ("grpc-keepalive-interval", &["0", "0s", "-1s"]),
    ("grpc-keepalive-timeout", &["0", "0s", "-1s"]),
    ("discovery-dial-timeout", &["0", "0s", "-1s"]),
    ("data-dir", &[""]),
    ("wal-dir", &[""]),
    ("listen-peer-urls", &[""]),
    ("advertise-client-urls", &[""]),
    ("initial-advertise-peer-urls", &[""]),
    ("cors", &[""]),
    ("metrics", &[""]),
    ("log-level", &[""]),
    ("log-format", &[""]),
    ("log-outputs", &[""]),
    ("distributed-tracing-address", &[""]),
];

/// Returns the parsed `Config` without its record of which flags were given, so that configs compare by value alone.
/// Panics, naming `what`, if parsing failed.
fn options(what: &str, parsed: Result<Start, Stop>) -> Config {
    let config = parsed.unwrap_or_else(|stop| panic!("{what}: {stop:?}")).config;
    Config { given: Default::default(), ..config }
}

#[test]
fn zero_or_empty_value_selects_the_default_for_listed_flags() {
    let default = config("");
    for (flag, value) in
        DEFAULTS.iter().flat_map(|(flag, values)| values.iter().map(move |value| (flag, value)))
    {
        let variable = format!("ETCD_{}={value}", flag.to_uppercase().replace('-', "_"));
        for line in [format!("--{flag}={value}"), variable] {
            assert_eq!(options(&line, run(&line)), default, "{line}");
        }
        let text = format!("{flag}: {}", if value.is_empty() { "''" } else { *value });
        assert_eq!(options(&text, run_file(&text)), default, "{text}");
    }
}

#[test]
fn some_zero_or_empty_values_select_the_default_only_in_a_config_file() {
    let default = config("");
    for (text, flag) in [
        ("self-signed-cert-validity: 0", "--self-signed-cert-validity=0"),
        ("host-whitelist: ''", "--host-whitelist="),
        ("initial-cluster-state: ''", "--initial-cluster-state="),
        ("proxy: ''", "--proxy="),
        ("heartbeat-interval:", "--heartbeat-interval="),
    ] {
        assert_eq!(options(text, run_file(text)), default, "{text}");
        assert!(run(flag).is_err() || options(flag, run(flag)) != default, "{flag}");
    }
    assert_eq!(options("an empty list", run_file("log-outputs: []")), default);
    let text = "discovery-srv: example.test\ninitial-cluster: default=http://localhost:2380";
    assert_eq!(run_file(text).unwrap().config.initial_cluster, "");
}

#[test]
fn some_zero_or_empty_values_have_a_special_meaning() {
    let zeros = config(
        "--max-wals=0 --max-txn-ops=0 --max-request-bytes=0 --max-learners=0 --warning-apply-duration=0",
    );
    assert_eq!(
        (zeros.wals_max, zeros.txn_ops_max, zeros.request_bytes_max, zeros.learners_max),
        (0, 0, 0, 0)
    );
    assert_eq!(zeros.warn_apply, Duration::ZERO);
    for line in
        ["--auto-compaction-retention=", "--auto-compaction-retention=-1h", "--auto-compaction-retention=0s"]
    {
        assert_eq!(config(line).auto_compaction(), Ok(Retention::All), "{line}");
    }
    let no_mode = config("--auto-compaction-mode= --auto-compaction-retention=1");
    assert_eq!((no_mode.auto_compaction(), no_mode.warnings().len()), (Ok(Retention::All), 1));
    let keepalive = config("--grpc-keepalive-interval=1m --grpc-keepalive-timeout=0").keepalive;
    assert_eq!(keepalive, Config::default().keepalive);
    assert_eq!(config("--grpc-keepalive-interval=1ns").keepalive.interval, Duration::from_secs(1));
    let Err(Stop::Refuse(notes)) = run("ETCD_CONFIG_FILE=/nowhere.yml --config-file=") else {
        panic!("it starts")
    };
    assert!(notes[0].line("").contains("open /nowhere.yml"), "{notes:?}");
}

/// Asserts that the server behind `channel` works: watches a key, puts it with a lease, revokes the lease, and expects
/// both events.
async fn assert_serves(channel: Channel) {
    let create = pb::WatchCreateRequest { key: "k".into(), progress_notify: true, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    let mut watch = WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    let mut leases = LeaseClient::new(channel.clone());
    let id = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
    let put = pb::PutRequest { key: "k".into(), lease: id, ..Default::default() };
    KvClient::new(channel).put(put).await.unwrap();
    assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1, "the put");
    leases.lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
    assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1, "the deletion");
}

#[tokio::test]
async fn member_proxy_and_ctl_work_with_numeric_flags_set_to_zero() {
    let zeros = |flags: &str| flags.split_whitespace().map(|flag| format!("--{flag}=0")).collect::<Vec<_>>();
    let connections =
        "max-concurrent-streams grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout";
    let others = "snapshot-count snapshot-catchup-entries max-snapshots max-wals max-learners quota-backend-bytes \
                  max-txn-ops bcrypt-cost auth-token-ttl compaction-batch-limit compaction-sleep-interval \
                  watch-progress-notify-interval warning-apply-duration warning-unary-request-duration \
                  backend-batch-interval backend-batch-limit raft-read-timeout raft-write-timeout";
    let empty = "--log-level= --log-format= --log-outputs= --metrics= --cors= --initial-cluster-token= \
                 --auto-compaction-mode= --auto-compaction-retention= --tls-min-version= --cipher-suites=";
    let server = Member::new().flags(zeros(connections)).flags(zeros(others)).line(empty).start().await;
    within("the member serves", assert_serves(server.channel())).await;

    let url = free_url("http");
    let proxy = Program::kontiki()
        .args(["grpc-proxy", "start", "--endpoints", server.url(), "--listen-addr", address_of(&url)])
        .args(zeros(connections))
        .args(zeros("max-send-bytes max-recv-bytes dial-keepalive-time dial-keepalive-timeout resolver-ttl"))
        .spawn();
    proxy.logged("started gRPC proxy").await;
    within("the proxy serves", assert_serves(Endpoint::from_shared(url).unwrap().connect_lazy())).await;

    let ctl = server
        .ctl()
        .args(zeros("dial-timeout keepalive-time keepalive-timeout max-request-bytes max-recv-bytes"));
    assert_eq!(ctl.line("--user= --password= --discovery-srv= put k v").succeed().await.trim(), "OK");
}

#[tokio::test]
async fn zero_max_request_bytes_allows_reads_but_rejects_writes() {
    let server = Server::start_with(&["--max-request-bytes=0"]).await;
    server.ctl().line("get k").succeed().await;
    assert!(server.ctl().line("put k v").run().await.err.contains("etcdserver: request is too large"));
}

#[tokio::test]
async fn empty_auth_token_flag_makes_logins_fail() {
    let server = Server::start_with(&["--auth-token=", "--bcrypt-cost=4"]).await;
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        server.ctl().line(line).succeed().await;
    }
    let refused = server.ctl().line("--user=root:secret get k").run().await;
    assert!(refused.err.contains("authentication failed"), "{refused:?}");
}

#[tokio::test]
async fn proxy_rejects_a_self_signed_cert_validity_of_zero() {
    let dir = tempfile::tempdir().unwrap();
    let url = free_url("http");
    let proxy = Program::kontiki().line("grpc-proxy start --auto-tls --self-signed-cert-validity=0");
    let proxy = proxy.args(["--endpoints", &free_url("http"), "--listen-addr", address_of(&url)]);
    let done = proxy.current_dir(dir.path()).run().await;
    assert!(done.code == Some(1) && done.err.contains("selfSignedCertValidity is invalid"), "{done:?}");
}
