//! Contract test for `/metrics`. After the same requests, Kontiki must expose the metric families of etcd 3.5.1 with
//! the same types and labels, and with the same values where the requests determine them.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::wire::etcdserverpb::{
    LeaseGrantRequest, WatchCreateRequest, WatchRequest, watch_client::WatchClient,
    watch_request::RequestUnion,
};
use support::{http, wait::eventually};
use tokio_stream::StreamExt;

use super::{
    call::{self, Rpc},
    kv::{compact, delete, get, p, put, range, then},
    server::{Answers, Server},
};

/// The prefixes of etcd's metrics that are not compared, because they belong to the Go runtime, bbolt, the v2 store or
/// etcd's proxy.
const LEFT_OUT: [&str; 6] = [
    "go_",
    "promhttp_",
    "etcd_server_go_version",
    "etcd_grpc_proxy_",
    "etcd_debugging_store_",
    "etcd_debugging_disk_backend_commit_",
];

/// The metrics whose values the test's requests determine, so they must equal etcd's.
const EQUAL: [&str; 24] = [
    "etcd_cluster_version",
    "etcd_debugging_auth_revision",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_ttl_total_count",
    "etcd_debugging_lease_ttl_total_sum",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_disk_defrag_inflight",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_put_total",
    "etcd_mvcc_txn_total",
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_is_learner",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_pending",
];

/// The metrics that must become greater than 0 after the test's requests, possibly with a delay.
const POSITIVE: [&str; 18] = [
    "etcd_debugging_lease_renewed_total",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_range_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_server_lease_expired_total",
    "etcd_disk_backend_commit_duration_seconds_count",
    "etcd_disk_backend_defrag_duration_seconds_count",
    "etcd_disk_backend_snapshot_duration_seconds_count",
    "etcd_disk_wal_fsync_duration_seconds_count",
    "etcd_disk_wal_fsync_duration_seconds_sum",
    "etcd_disk_wal_write_bytes_total",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_hash_rev_duration_seconds_count",
    "etcd_mvcc_range_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_quota_backend_bytes",
];

/// A parsed response of `/metrics`.
struct Page {
    /// The Prometheus type of each metric family, by family name.
    types: BTreeMap<String, String>,
    /// The value of each sample, by its name with labels.
    values: BTreeMap<String, f64>,
}

impl Page {
    async fn of(server: &Server) -> Self {
        let answer = http::request(&server.client_url, "GET /metrics", &[]).await.expect("a response");
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        assert!(head.contains("text/plain; version=0.0.4; charset=utf-8"), "{head}");
        let mut page = Self { types: BTreeMap::new(), values: BTreeMap::new() };
        for line in body.lines() {
            if let Some(family) = line.strip_prefix("# TYPE ") {
                let (name, kind) = family.split_once(' ').expect("a type");
                page.types.insert(name.to_owned(), kind.to_owned());
            } else if let Some((sample, value)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#')) {
                page.values.insert(sample.to_owned(), value.parse().expect("a number"));
            }
        }
        page
    }

    /// Returns the value of the first sample of the metric `name`, ignoring labels.
    fn value(&self, name: &str) -> Option<f64> {
        let named = |sample: &&String| sample.split('{').next() == Some(name);
        self.values.keys().find(named).map(|sample| self.values[sample])
    }

    /// Returns the label names that occur with each metric name.
    fn labels(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut labels = BTreeMap::<_, BTreeSet<_>>::new();
        for sample in self.values.keys() {
            let (name, rest) = sample.split_once('{').unwrap_or((sample, ""));
            let named = rest.split(',').filter_map(|label| Some(label.split_once("=\"")?.0));
            labels.entry(name).or_default().extend(named);
        }
        labels
    }

    /// Returns the lines that are compared with etcd's: each family's type, each metric's label names, and the values
    /// of the metrics in `EQUAL`.
    fn facts(&self) -> Vec<String> {
        let types = self.types.iter().map(|(family, kind)| format!("{family} is a {kind}"));
        let labels = self.labels().into_iter().map(|(sample, labels)| format!("{sample} has {labels:?}"));
        let values = EQUAL.map(|name| format!("{name} = {:?}", self.value(name)));
        types.chain(labels).chain(values).filter(|fact| shown(fact)).collect()
    }
}

fn shown(family: &str) -> bool {
    !LEFT_OUT.iter().any(|prefix| family.starts_with(prefix))
}

/// Creates a watch on the key `w`, waits for its confirmation, and returns the response stream.
async fn watch(server: &Server) -> tonic::Streaming<kontiki::wire::etcdserverpb::WatchResponse> {
    let create = WatchCreateRequest { key: "w".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut client = WatchClient::new(server.channel.clone());
    let mut frames = client.watch(requests).await.expect("watched").into_inner();
    assert!(frames.message().await.expect("a frame").expect("a frame").created);
    frames
}

async fn metrics_after_requests(server: &mut Server) -> Vec<String> {
    let mut frames = watch(server).await;
    let grant = |id, ttl| Rpc::Grant(LeaseGrantRequest { id, ttl });
    for rpc in [
        put("a", "1"),
        put("a", "2"),
        put("b", "1"),
        put("w", "seen"),
        then(vec![p("c", "33"), p("d", "44")]),
        then(vec![p("e", "5")]),
        Rpc::Range(range("a", "z")),
        get("a"),
        delete("a", "c"),
        delete("none", ""),
        put("a", "again"),
        grant(7, 100),
        grant(8, 2),
        Rpc::Grant(LeaseGrantRequest { id: 9, ttl: 50 }),
        Rpc::KeepAlive(vec![7, 7]),
        Rpc::Revoke(9),
        Rpc::Put(kontiki::wire::etcdserverpb::PutRequest { lease: 8, ..super::kv::put_of("short", "lived") }),
        Rpc::Expired("short"),
        compact(5, true),
        Rpc::HashKv(0),
        Rpc::Snapshot,
        Rpc::Defragment,
    ] {
        let answer = call::run(server, &rpc).await;
        assert!(answer.starts_with("OK"), "{rpc:?}: {answer}");
    }
    let frame = frames.message().await.expect("a frame").expect("a frame");
    assert_eq!(frame.events.len(), 1);
    eventually("a metric counts nothing", async || {
        let page = Page::of(server).await;
        let zero = POSITIVE.iter().find(|name| page.value(name).is_none_or(|n| n <= 0.0));
        zero.map_or_else(|| Ok(page.facts()), Err)
    })
    .await
}

#[tokio::test]
async fn metrics() {
    let Answers { mut etcd, ours } = Answers::to("metrics", metrics_after_requests).await;
    // Kontiki may have more metrics: the `etcd-3.5.1` of `tools/build-etcd` lacks `etcd_disk_defrag_inflight`.
    etcd.retain(|fact| !ours.contains(fact) && fact != "etcd_disk_defrag_inflight = None");
    assert!(etcd.is_empty(), "only with etcd: {etcd:#?}");
}
