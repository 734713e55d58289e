//! Tests the `/metrics` page of real members. It must have the metrics and labels that etcd's dashboard and alert rules
//! (`contrib/mixin` in etcd's repository) query, and their values must follow the member's activity.

use std::collections::BTreeSet;

use kontiki::wire::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
    kv_client::KvClient, request_op, watch_client::WatchClient, watch_request::RequestUnion,
};
use kontiki::wire::v3electionpb::{LeaderRequest, election_client::ElectionClient};
use support::{cluster::Cluster, wait::eventually};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tokio_stream::StreamExt;
use tonic::Streaming;

use super::{Server, fetch, put, text};

/// The metrics that etcd's alert rules and dashboard panels query, with the labels that they select or group by.
const DASHBOARD_METRICS: [&str; 23] = [
    "etcd_disk_backend_commit_duration_seconds_bucket{le}",
    "etcd_disk_wal_fsync_duration_seconds_bucket{le}",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total{From}",
    "etcd_network_peer_round_trip_time_seconds_bucket{To,le}",
    "etcd_network_peer_sent_bytes_total{To}",
    "etcd_network_peer_sent_failures_total{To}",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total{grpc_code,grpc_method,grpc_service,grpc_type}",
    "grpc_server_handling_seconds_bucket{grpc_method,grpc_service,grpc_type,le}",
    "grpc_server_started_total{grpc_method,grpc_service,grpc_type}",
    "grpc_server_started_total{grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}",
    "grpc_server_started_total{grpc_service=\"etcdserverpb.Lease\",grpc_type=\"bidi_stream\"}",
    "process_resident_memory_bytes",
];

/// Returns true if `line`, a sample such as `name{label="value",…} number`, has the metric name and all labels of the
/// pattern `asked`. A label without a value in the pattern matches any value.
fn is(line: &str, asked: &str) -> bool {
    let parts = |text: &str| -> (String, BTreeSet<String>) {
        let (name, labels) = text.split_once('{').unwrap_or((text, ""));
        let labels = labels.trim_end_matches('}').split(',').filter(|label| !label.is_empty());
        (name.to_owned(), labels.map(str::to_owned).collect())
    };
    let Some((series, _)) = line.rsplit_once(' ') else { return false };
    let ((name, labels), (asked, wanted)) = (parts(series), parts(asked));
    name == asked
        && wanted.iter().all(|want| {
            labels.iter().any(|label| label == want || label.split('=').next() == Some(want.as_str()))
        })
}

/// Waits until, for each pattern in `asked`, the `/metrics` page on `port` has a line for which `is(line, pattern)` is
/// true.
async fn wait_for(port: u16, asked: &[&str], is: fn(&str, &str) -> bool) {
    eventually("metrics are missing", async || {
        let page = fetch(port, "GET /metrics", "").await;
        let has = |asked: &str| text(&page).lines().any(|line| is(line, asked));
        let missing: Vec<_> = asked.iter().filter(|asked| !has(asked)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("{missing:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_used_by_etcds_dashboard_and_alerts_are_exported() {
    let pair = Cluster::new(2, |_, member| member.line("--metrics extensive")).start().await;
    let mut client = KvClient::new(pair[0].channel());
    client.put(put("k")).await.expect("a put");
    client.range(RangeRequest { key: "k".into(), ..Default::default() }).await.expect("a range");
    wait_for(pair[0].port(), &DASHBOARD_METRICS, is).await;
}

/// The request and watch latency series that etcd 3.7 exports once each kind of operation has happened.
const LATENCY_SERIES: [&str; 9] = [
    r#"etcd_server_request_duration_seconds_count{success="true",type="Put"}"#,
    r#"etcd_server_request_duration_seconds_count{success="true",type="Range"}"#,
    r#"etcd_server_request_duration_seconds_count{success="false",type="Range"}"#,
    r#"etcd_server_request_duration_seconds_count{success="true",type="ReadonlyTxn"}"#,
    r#"etcd_server_request_duration_seconds_bucket{success="true",type="Put",le="8.192"}"#,
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds_count",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds_count",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds_count",
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds_count",
];

#[tokio::test(flavor = "multi_thread")]
async fn request_and_watch_latencies_are_exported() {
    let server = Server::start_with(&["--watch-progress-notify-interval", "100ms"]).await;
    let create = WatchCreateRequest { key: "k".into(), progress_notify: true, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    let watched = WatchClient::new(server.channel()).watch(requests).await.expect("a watch");
    let mut frames = watched.into_inner();
    frames.message().await.expect("it is created");

    let mut client = KvClient::new(server.channel());
    client.put(put("k")).await.expect("a put");
    let range = RangeRequest { key: "k".into(), ..Default::default() };
    client.range(range.clone()).await.expect("a range");
    client.range(RangeRequest { revision: 99, ..range.clone() }).await.expect_err("it is yet to come");
    let read = RequestOp { request: Some(request_op::Request::RequestRange(range)) };
    client.txn(TxnRequest { success: vec![read], ..Default::default() }).await.expect("a transaction");
    wait_for(server.port(), &LATENCY_SERIES, is_counted).await;
}

fn is_counted(line: &str, series: &str) -> bool {
    line.rsplit_once(' ').is_some_and(|(found, value)| found == series && value != "0")
}

#[tokio::test(flavor = "multi_thread")]
async fn storage_election_rpc_and_failure_metrics_are_updated() {
    let server = Server::start_with(&["--snapshot-count=2", "--max-request-bytes=1000"]).await;
    for line in ["put k 1", "put k 2", "compaction 3 --physical", "lock name true"] {
        server.ctl().line(line).succeed().await;
    }
    server.ctl().line("member promote 1").run().await.result().expect_err("there is no such member");
    let leader = LeaderRequest { name: "name".into() };
    ElectionClient::new(server.channel()).leader(leader).await.expect_err("there is no leader");
    let mut frames = watch(&server, vec![b'k'; 1 << 20]).await;
    frames.message().await.expect_err("the request is too large");
    let counted = [
        "etcd_disk_wal_write_duration_seconds_count",
        "etcd_debugging_snap_save_marshalling_duration_seconds_count",
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds_count",
        r#"etcd_server_learner_promote_failures{Reason="etcdserver: member not found"}"#,
        r#"etcd_network_server_stream_failures_total{API="watch",Type="receive"}"#,
        r#"grpc_server_started_total{grpc_method="Leader",grpc_service="v3electionpb.Election",grpc_type="unary"}"#,
    ];
    wait_for(server.port(), &counted, is_counted).await;
}

async fn watch(server: &Server, key: Vec<u8>) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: key.into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // End the request stream; otherwise dropping the responses would not reset the HTTP/2 stream.
    WatchClient::new(server.channel()).watch(tokio_stream::once(create)).await.expect("a stream").into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_events_gauge_returns_to_zero_when_a_slow_client_disconnects() {
    const PENDING: [&str; 1] = ["etcd_debugging_mvcc_pending_events_total"];
    let server = Server::start().await;
    let mut frames = watch(&server, b"k".into()).await;
    frames.message().await.expect("it is created");
    // Write more than fits into the HTTP/2 flow-control windows.
    let mut client = KvClient::new(server.channel());
    for _ in 0..10 {
        client.put(PutRequest { value: vec![0; 1 << 20].into(), ..put("k") }).await.expect("a put");
    }
    wait_for(server.port(), &PENDING, is_counted).await;
    drop(frames);
    wait_for(server.port(), &PENDING, |line, gauge| line == format!("{gauge} 0")).await;
}

/// A client may disconnect before its watch stream has been opened, and the stream must not leak.
#[tokio::test(flavor = "multi_thread")]
async fn disconnected_clients_leak_no_watch_streams() {
    let server = Server::start().await;
    let body = r#"{"create_request":{"key":"Zm9v"}}"#;
    let request =
        format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    for _ in 0..500 {
        let mut client = TcpStream::connect(("127.0.0.1", server.port())).await.expect("it listens");
        client.write_all(request.as_bytes()).await.expect("it reads");
    }
    let stays = WatchClient::new(server.channel()).watch(tokio_stream::pending()).await;
    let _stays = stays.expect("a stream");
    let one = ["etcd_debugging_mvcc_watch_stream_total 1"];
    wait_for(server.port(), &one, |line, asked| line == asked).await;
}

/// Each label value creates a time series that Prometheus has to store, so clients must not be able to add arbitrary
/// values.
#[tokio::test]
async fn client_api_version_label_has_bounded_cardinality() {
    let server = Server::start().await;
    let mut client = KvClient::new(server.channel());
    let odd = ["odd".to_owned(), "1234.5678".to_owned()];
    for version in odd.clone().into_iter().chain((0..200).map(|minor| format!("9.{minor}"))) {
        let mut request = tonic::Request::new(RangeRequest { key: "k".into(), ..Default::default() });
        request.metadata_mut().insert("client-api-version", version.parse().expect("plain text"));
        client.range(request).await.expect("a range");
    }
    let page = fetch(server.port(), "GET /metrics", "").await;
    let is_label = |version: &str| text(&page).contains(&format!("client_api_version=\"{version}\""));
    assert!(is_label("9.0") && !is_label("9.199") && !odd.iter().any(|version| is_label(version)));
}
