//! The member's Prometheus metrics, under etcd's names, so that existing dashboards and alerts keep working.
//!
//! Incrementing a counter costs one atomic addition. The fields are handles into the registry, and the counter for a
//! label is looked up once and kept (`with_label_values` is for rare events). Values that change constantly and are
//! cheap to read, such as indexes and sizes, are set only at a scrape, by closures registered with
//! [`Metrics::on_scrape`].
//!
//! ```text
//! let metrics = Metrics::new(id, "3.5.21", false);
//! metrics.disk.wal_fsync.observe(0.0007);
//! metrics.raft.has_leader.set(1);
//! let page = metrics.render();
//! ```
//!
//! Metrics that are specific to Go or bbolt (`go_*`, rebalance, spill) are omitted.

#[cfg(not(fuzzing))]
mod backup;
mod grpc;
#[cfg(not(fuzzing))]
mod integrity;
#[cfg(not(fuzzing))]
mod memory;
#[cfg(not(fuzzing))]
mod prefixes;
#[cfg(not(fuzzing))]
mod problems;
mod process;
mod proxy;
#[cfg(not(fuzzing))]
mod relay;
#[cfg(not(fuzzing))]
mod snap_db;
#[cfg(not(fuzzing))]
mod v2;

pub use grpc::{Counted, GrpcMetrics};
#[cfg(not(fuzzing))]
pub(crate) use prefixes::PrefixMetrics;
#[cfg(not(fuzzing))]
#[allow(unused_imports, reason = "the simulator has no problem list")]
pub(crate) use problems::ProblemMetrics;
use process::Process;
pub(crate) use process::file_descriptor_limit;
use prometheus::{
    Encoder, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, TextEncoder, core::Collector,
};
pub(crate) use proxy::V2ProxyPage;
pub use proxy::{ProxyMetrics, ProxyPage};
#[cfg(not(fuzzing))]
pub(crate) use relay::RelayMetrics;
#[cfg(not(fuzzing))]
pub(crate) use snap_db::SnapDbMetrics;
#[cfg(not(fuzzing))]
pub(crate) use v2::V2Metrics;

use crate::{
    sync::{Mutex, lock},
    types::NodeId,
};

/// The `Content-Type` of a `/metrics` response, in Prometheus' text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Creates metric families and adds them to a Prometheus registry. It panics on an invalid or duplicate name, but all
/// names are constants that the tests register.
pub(crate) struct Builder<'a>(&'a Registry);

impl Builder<'_> {
    fn add<C: Collector + Clone + 'static>(&self, collector: prometheus::Result<C>) -> C {
        let collector = collector.expect("invalid metric name or buckets");
        self.0.register(Box::new(collector.clone())).expect("duplicate metric name");
        collector
    }

    fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.add(IntCounter::new(name, help))
    }

    fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.add(IntGauge::new(name, help))
    }

    fn float_gauge(&self, name: &str, help: &str) -> prometheus::Gauge {
        self.add(prometheus::Gauge::new(name, help))
    }

    fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.add(IntCounterVec::new(Opts::new(name, help), labels))
    }

    fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.add(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    fn histogram(&self, name: &str, help: &str, buckets: Vec<f64>) -> Histogram {
        self.add(Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets)))
    }

    fn histograms(&self, name: &str, help: &str, labels: &[&str], buckets: Vec<f64>) -> HistogramVec {
        self.add(HistogramVec::new(HistogramOpts::new(name, help).buckets(buckets), labels))
    }
}

/// Returns `count` exponential histogram bucket bounds: `start`, and then each twice the previous one.
fn doubling_buckets(start: f64, count: usize) -> Vec<f64> {
    std::iter::successors(Some(start), |bound| Some(bound * 2.0)).take(count).collect()
}

/// Defines a struct with one field per metric family, and a constructor that registers them all. Each metric's help
/// text is also the documentation of its field.
macro_rules! families {
    ($(#[$doc:meta])* $group:ident {
        $($field:ident: $kind:ident = $make:ident($name:literal, $help:literal $(, $more:expr)*);)*
    }) => {
        $(#[$doc])*
        #[derive(Clone)]
        pub struct $group {
            $(#[doc = $help] pub $field: $kind,)*
        }

        impl $group {
            fn new(builder: &Builder<'_>) -> Self {
                Self { $($field: builder.$make($name, $help $(, $more)*),)* }
            }
        }
    };
}
pub(crate) use families;

/// Raises the Prometheus `counter` to the total `count`. Does nothing if the counter is already that high.
pub(crate) fn catch_up(counter: &IntCounter, count: u64) {
    counter.inc_by(count.saturating_sub(counter.get()));
}

/// Converts `value` for an integer gauge, saturating at `i64::MAX`.
pub(crate) fn gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

families! {
    /// Metrics of the member's Raft state: leadership, proposals, read indexes and learner promotions.
    RaftMetrics {
        has_leader: IntGauge = gauge("etcd_server_has_leader", "Whether a leader is known: 1 or 0.");
        is_leader: IntGauge = gauge("etcd_server_is_leader", "Whether this member is the leader: 1 or 0.");
        is_learner: IntGauge = gauge("etcd_server_is_learner", "Whether this member is a learner: 1 or 0.");
        leader_changes: IntCounter =
            counter("etcd_server_leader_changes_seen_total", "Leader changes seen by this member.");
        heartbeat_failures: IntCounter =
            counter("etcd_server_heartbeat_send_failures_total", "Heartbeats that the leader sent too late.");
        proposals_committed: IntGauge = gauge("etcd_server_proposals_committed_total", "The commit index.");
        proposals_applied: IntGauge = gauge("etcd_server_proposals_applied_total", "The applied index.");
        proposals_pending: IntGauge = gauge("etcd_server_proposals_pending", "Pending proposals.");
        proposals_failed: IntCounter = counter("etcd_server_proposals_failed_total", "Proposals that failed.");
        slow_read_indexes: IntCounter = counter(
            "etcd_server_slow_read_indexes_total", "Linearizable reads whose read index request timed out.");
        read_indexes_failed: IntCounter = counter(
            "etcd_server_read_indexes_failed_total",
            "Linearizable reads whose read index request failed, timeouts excluded.");
        learner_promote_failures: IntCounterVec = counters(
            "etcd_server_learner_promote_failures", "Failed learner promotions, by reason.", &["Reason"]);
        learner_promote_successes: IntCounter =
            counter("etcd_server_learner_promote_successes", "Learners promoted.");
    }
}

families! {
    /// General server metrics: id and versions, health checks, request and watch latencies, alarms and feature gates.
    ServerMetrics {
        id: IntGaugeVec = gauges("etcd_server_id", "1 for this member's id.", &["server_id"]);
        version: IntGaugeVec = gauges("etcd_server_version", "1 for the server's version.", &["server_version"]);
        cluster_version: IntGaugeVec = gauges(
            "etcd_cluster_version", "1 for the cluster's version, MAJOR.MINOR.", &["cluster_version"]);
        health_success: IntCounter = counter("etcd_server_health_success", "Successful /health checks.");
        health_failures: IntCounter = counter("etcd_server_health_failures", "Failed /health checks.");
        healthcheck: IntGaugeVec = gauges(
            "etcd_server_healthcheck", "The latest result of each livez and readyz check: 1 or 0.",
            &["type", "name"]);
        healthchecks: IntCounterVec = counters(
            "etcd_server_healthchecks_total", "Results of livez and readyz checks, by status.",
            &["type", "name", "status"]);
        quota_bytes: IntGauge = gauge("etcd_server_quota_backend_bytes", "The backend quota in bytes.");
        slow_applies: IntCounter =
            counter("etcd_server_slow_apply_total", "Entries that took longer to apply than the warning threshold.");
        apply_seconds: HistogramVec = histograms(
            "etcd_server_apply_duration_seconds", "Time to apply an entry.", &["version", "op", "success"],
            doubling_buckets(0.0001, 20));
        snapshot_apply_in_progress: IntGauge = gauge(
            "etcd_server_snapshot_apply_in_progress_total", "1 while a received snapshot is being applied.");
        range_seconds: HistogramVec = histograms(
            "etcd_server_range_duration_seconds", "Latency of range requests.", &["success"],
            doubling_buckets(0.0001, 20));
        request_seconds: HistogramVec = histograms(
            "etcd_server_request_duration_seconds",
            "Latency of writes, ranges and read-only transactions, from validation to result.",
            &["type", "success"], doubling_buckets(0.001, 14));
        watch_control_seconds: Histogram = histogram(
            "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
            "Time to send the response to a watch create request.", doubling_buckets(0.001, 14));
        watch_stream_seconds: Histogram = histogram(
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
            "Time to send a batch of watch events or a progress notification.", doubling_buckets(0.001, 14));
        watch_event_seconds: Histogram = histogram(
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
            "Time to send a batch of watch events, per event. Excludes progress notifications.",
            doubling_buckets(0.001, 14));
        watch_progress_seconds: Histogram = histogram(
            "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
            "Time to find the watchers that are due a progress notification.", doubling_buckets(0.001, 14));
        alarms: IntGaugeVec = gauges(
            "etcd_debugging_server_alarms", "1 for each active alarm.", &["server_id", "alarm_type"]);
        feature_enabled: IntGaugeVec = gauges(
            "etcd_server_feature_enabled", "Whether a feature gate is on: 1 or 0.", &["name", "stage"]);
        auth_revision: IntGauge = gauge("etcd_debugging_auth_revision", "The revision of the auth store.");
    }
}

families! {
    /// Metrics of disk I/O for the WAL, the backend and snapshots.
    DiskMetrics {
        wal_fsync: Histogram = histogram(
            "etcd_disk_wal_fsync_duration_seconds", "Latency of WAL fsyncs.", doubling_buckets(0.001, 14));
        wal_write: Histogram = histogram(
            "etcd_disk_wal_write_duration_seconds", "Latency of WAL writes.", doubling_buckets(0.001, 14));
        wal_write_bytes: IntGauge = gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.");
        backend_commit: Histogram = histogram(
            "etcd_disk_backend_commit_duration_seconds", "Latency of backend commits.", doubling_buckets(0.001, 14));
        backend_snapshot: Histogram = histogram(
            "etcd_disk_backend_snapshot_duration_seconds", "Time that a backend snapshot was held open.",
            doubling_buckets(0.01, 17));
        backend_defrag: Histogram = histogram(
            "etcd_disk_backend_defrag_duration_seconds", "Duration of backend defragmentations.",
            doubling_buckets(0.1, 13));
        defrag_inflight: IntGauge = gauge("etcd_disk_defrag_inflight", "1 while defragmenting.");
        snap_fsync: Histogram = histogram(
            "etcd_snap_fsync_duration_seconds", "Latency of snapshot file fsyncs.", doubling_buckets(0.001, 14));
        snap_db_fsync: Histogram = histogram(
            "etcd_snap_db_fsync_duration_seconds", "Latency of fsyncs of received database snapshots.",
            doubling_buckets(0.001, 14));
        snap_db_save: Histogram = histogram(
            "etcd_snap_db_save_total_duration_seconds", "Time to receive and save a database snapshot.",
            doubling_buckets(0.1, 10));
        snap_save: Histogram = histogram(
            "etcd_debugging_snap_save_total_duration_seconds", "Time to write a snapshot file.",
            doubling_buckets(0.001, 14));
        snap_marshal: Histogram = histogram(
            "etcd_debugging_snap_save_marshalling_duration_seconds", "Time to encode a snapshot file.",
            doubling_buckets(0.001, 14));
    }
}

families! {
    /// Metrics of network traffic: peer connections, snapshot transfers and failed client streams.
    NetworkMetrics {
        active_peers: IntGaugeVec = gauges(
            "etcd_network_active_peers", "1 for each peer that is connected.", &["Local", "Remote"]);
        known_peers: IntGaugeVec = gauges(
            "etcd_network_known_peers", "1 for each peer in the cluster configuration.", &["Local", "Remote"]);
        disconnected_peers: IntCounterVec = counters(
            "etcd_network_disconnected_peers_total", "Peer disconnections.", &["Local", "Remote"]);
        peer_sent_bytes: IntCounterVec =
            counters("etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", &["To"]);
        peer_received_bytes: IntCounterVec =
            counters("etcd_network_peer_received_bytes_total", "Bytes received from a peer.", &["From"]);
        peer_sent_failures: IntCounterVec = counters(
            "etcd_network_peer_sent_failures_total", "Messages to a peer that were dropped.", &["To"]);
        peer_received_failures: IntCounterVec = counters(
            "etcd_network_peer_received_failures_total", "Failures to receive from a peer.", &["From"]);
        peer_round_trip: HistogramVec = histograms(
            "etcd_network_peer_round_trip_time_seconds", "Round-trip time to a peer.", &["To"],
            doubling_buckets(0.0001, 16));
        snapshot_sends: IntGaugeVec = gauges(
            "etcd_network_snapshot_send_inflights_total", "Snapshots being sent.", &["To"]);
        snapshot_send_success: IntCounterVec =
            counters("etcd_network_snapshot_send_success", "Snapshots sent.", &["To"]);
        snapshot_send_failures: IntCounterVec =
            counters("etcd_network_snapshot_send_failures", "Snapshots that could not be sent.", &["To"]);
        snapshot_send_seconds: HistogramVec = histograms(
            "etcd_network_snapshot_send_total_duration_seconds", "Time to send a snapshot.", &["To"],
            doubling_buckets(0.1, 10));
        snapshot_receives: IntGaugeVec = gauges(
            "etcd_network_snapshot_receive_inflights_total", "Snapshots being received.", &["From"]);
        snapshot_receive_success: IntCounterVec =
            counters("etcd_network_snapshot_receive_success", "Snapshots received.", &["From"]);
        snapshot_receive_failures: IntCounterVec =
            counters("etcd_network_snapshot_receive_failures", "Snapshots that could not be received.", &["From"]);
        snapshot_receive_seconds: HistogramVec = histograms(
            "etcd_network_snapshot_receive_total_duration_seconds", "Time to receive a snapshot.", &["From"],
            doubling_buckets(0.1, 10));
        stream_failures: IntCounterVec = counters(
            "etcd_network_server_stream_failures_total", "Client streams that ended at a message that could not be received.", &["Type", "API"]);
    }
}

families! {
    /// Metrics of the MVCC key-value store: operations, size, compaction and watchers.
    MvccMetrics {
        range: IntCounter = counter("etcd_mvcc_range_total", "Range operations.");
        put: IntCounter = counter("etcd_mvcc_put_total", "Put operations.");
        delete: IntCounter = counter("etcd_mvcc_delete_total", "Delete operations.");
        txn: IntCounter = counter("etcd_mvcc_txn_total", "Transactions of more than one operation.");
        range_debugging: IntCounter =
            counter("etcd_debugging_mvcc_range_total", "Range operations; the older name of etcd_mvcc_range_total.");
        db_size: IntGauge =
            gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the backend database in bytes.");
        db_size_in_use: IntGauge =
            gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of the backend database that are in use.");
        open_reads: IntGauge = gauge("etcd_mvcc_db_open_read_transactions", "Reads in progress that hold a revision.");
        hash_seconds: Histogram =
            histogram("etcd_mvcc_hash_duration_seconds", "Latency of Hash requests.", doubling_buckets(0.01, 15));
        hash_rev_seconds: Histogram =
            histogram("etcd_mvcc_hash_rev_duration_seconds", "Latency of HashKV requests.", doubling_buckets(0.01, 15));
        keys: IntGauge = gauge("etcd_debugging_mvcc_keys_total", "Keys in the store.");
        current_revision: IntGauge = gauge("etcd_debugging_mvcc_current_revision", "The current revision.");
        compact_revision: IntGauge = gauge("etcd_debugging_mvcc_compact_revision", "The compacted revision.");
        put_bytes: IntGauge = gauge(
            "etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of keys and values that were put.");
        compaction_keys: IntCounter = counter(
            "etcd_debugging_mvcc_db_compaction_keys_total", "Key revisions removed by compaction.");
        compaction_last: IntGauge = gauge(
            "etcd_debugging_mvcc_db_compaction_last", "Unix time in seconds at which the last compaction finished.");
        compaction_pause_ms: Histogram = histogram(
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", "Duration of one compaction batch.",
            doubling_buckets(1.0, 13));
        compaction_total_ms: Histogram = histogram(
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", "Duration of a whole compaction.",
            doubling_buckets(100.0, 14));
        index_compaction_pause_ms: Histogram = histogram(
            "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
            "Time that one compaction batch spent in the key index.", doubling_buckets(0.5, 14));
        events: IntCounter = counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.");
        pending_events: IntGauge = gauge("etcd_debugging_mvcc_pending_events_total", "Events not yet sent.");
        watch_streams: IntGauge = gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.");
        watchers: IntGauge = gauge("etcd_debugging_mvcc_watcher_total", "Active watchers.");
        slow_watchers: IntGauge = gauge("etcd_debugging_mvcc_slow_watcher_total", "Slow (unsynced) watchers.");
    }
}

families! {
    /// Metrics of lease grants, renewals, revocations and expiries.
    LeaseMetrics {
        granted: IntCounter = counter("etcd_debugging_lease_granted_total", "Leases granted.");
        renewed: IntCounter = counter("etcd_debugging_lease_renewed_total", "Lease renewals handled by the leader.");
        revoked: IntCounter = counter("etcd_debugging_lease_revoked_total", "Leases revoked.");
        expired: IntCounter = counter("etcd_debugging_server_lease_expired_total", "Leases that expired.");
        ttl: Histogram =
            histogram("etcd_debugging_lease_ttl_total", "TTLs of granted leases in seconds.",
                doubling_buckets(1.0, 24));
    }
}

/// All Prometheus metrics of a member, with the registry that renders them for `/metrics`.
pub struct Metrics {
    registry: Registry,
    /// Metrics of the member's Raft state: leadership, proposals, read indexes and learner promotions.
    pub raft: RaftMetrics,
    /// General server metrics: id and versions, health checks, request and watch latencies, alarms and feature gates.
    pub server: ServerMetrics,
    /// Metrics of disk I/O for the WAL, the backend and snapshots.
    pub disk: DiskMetrics,
    /// Metrics of network traffic: peer connections, snapshot transfers and failed client streams.
    pub network: NetworkMetrics,
    /// Metrics of the MVCC key-value store: operations, size, compaction and watchers.
    pub mvcc: MvccMetrics,
    /// Metrics of lease grants, renewals, revocations and expiries.
    pub lease: LeaseMetrics,
    /// Metrics of gRPC calls, by method and status code.
    pub grpc: GrpcMetrics,
    process: Process,
    hooks: Mutex<Vec<Box<dyn Fn() + Send>>>,
}

impl Metrics {
    /// Creates and registers the metrics of a member. `extensive` is etcd's `--metrics=extensive`, which adds a latency
    /// histogram for each gRPC method.
    pub fn new(id: NodeId, server_version: &str, extensive: bool) -> Self {
        let registry = Registry::new();
        let builder = Builder(&registry);
        let server = ServerMetrics::new(&builder);
        server.id.with_label_values(&[&id.to_string()]).set(1);
        server.version.with_label_values(&[server_version]).set(1);
        // etcd counts a member among its peers.
        let network = NetworkMetrics::new(&builder);
        network.known_peers.with_label_values(&[&id.to_string(), &id.to_string()]).set(1);
        Self {
            raft: RaftMetrics::new(&builder),
            server,
            disk: DiskMetrics::new(&builder),
            grpc: GrpcMetrics::new(&builder, extensive, Some(&network.stream_failures)),
            network,
            mvcc: MvccMetrics::new(&builder),
            lease: LeaseMetrics::new(&builder),
            process: Process::new(&builder),
            hooks: Mutex::new(Vec::new()),
            registry,
        }
    }

    /// Sets the label of the metric `etcd_cluster_version` to the major and minor number of `version`, such as `3.5`
    /// for `3.5.0`.
    pub fn set_cluster_version(&self, version: &str) {
        let short = match version.match_indices('.').nth(1) {
            Some((end, _)) => &version[..end],
            None => version,
        };
        self.server.cluster_version.reset();
        self.server.cluster_version.with_label_values(&[short]).set(1);
    }

    /// Registers `hook` to run before each scrape of the metrics, so that it can update gauges. The hook must not
    /// block.
    pub fn on_scrape(&self, hook: impl Fn() + Send + 'static) {
        lock(&self.hooks).push(Box::new(hook));
    }

    /// Runs the scrape hooks, and renders all metrics in Prometheus' text format 0.0.4, sorted by name. A metric family
    /// with labels is omitted until it has a value.
    pub fn render(&self) -> Vec<u8> {
        self.process.refresh();
        // The lock is held until rendering is done, because some hooks clear a metric family before they refill it.
        let hooks = lock(&self.hooks);
        for hook in hooks.iter() {
            hook();
        }
        page(&self.registry)
    }
}

fn page(registry: &Registry) -> Vec<u8> {
    let mut page = Vec::with_capacity(128 * 1024);
    if let Err(error) = TextEncoder::new().encode(&registry.gather(), &mut page) {
        tracing::warn!(%error, "failed to encode metrics");
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name prefixes of metrics that a default etcd server exports, and that a Kontiki member omits by default.
    const LEFT_OUT: [&str; 6] = [
        "go_",
        "promhttp_",
        "etcd_server_go_version",
        "etcd_grpc_proxy_",
        "etcd_debugging_store_",
        "etcd_debugging_disk_backend_commit_",
    ];

    fn page(metrics: &Metrics) -> String {
        String::from_utf8(metrics.render()).expect("metrics are text")
    }

    #[test]
    fn first_scrape_has_the_metric_families_of_etcd() {
        let metrics = Metrics::new(NodeId(0x7ea7), "3.5.1", false);
        metrics.set_cluster_version("3.5.0");
        let page = page(&metrics);
        // Families without labels, and those that are filled from the start, as etcd 3.5.1 shows them.
        for line in [
            "# TYPE etcd_server_has_leader gauge",
            "# TYPE etcd_disk_wal_fsync_duration_seconds histogram",
            "# TYPE etcd_disk_wal_write_bytes_total gauge",
            "# TYPE etcd_mvcc_put_total counter",
            "# TYPE process_cpu_seconds_total counter",
            "# TYPE os_fd_used gauge",
            "etcd_server_id{server_id=\"7ea7\"} 1",
            "etcd_server_version{server_version=\"3.5.1\"} 1",
            "etcd_cluster_version{cluster_version=\"3.5\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"} 0",
            "etcd_debugging_lease_ttl_total_bucket{le=\"8388608\"} 0",
            "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 0",
        ] {
            assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
        }
        assert!(!page.contains("etcd_network_active_peers"), "a vector without a child is absent");
        for prefix in LEFT_OUT {
            assert!(!page.contains(&format!("# TYPE {prefix}")), "{prefix}");
        }
    }

    #[test]
    fn a_new_cluster_version_replaces_the_old() {
        let metrics = Metrics::new(NodeId(1), "3.5.1", false);
        metrics.set_cluster_version("3.4.0");
        metrics.set_cluster_version("3.5.0");
        let page = page(&metrics);
        assert!(page.contains("cluster_version=\"3.5\"") && !page.contains("cluster_version=\"3.4\""));
    }

    #[test]
    fn hooks_run_before_each_scrape() {
        let metrics = Metrics::new(NodeId(1), "3.5.1", false);
        let keys = metrics.mvcc.keys.clone();
        metrics.on_scrape(move || keys.set(42));
        assert!(page(&metrics).contains("etcd_debugging_mvcc_keys_total 42"));
    }
}
