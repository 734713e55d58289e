//! Defines the Prometheus metrics of the v2 API, under etcd's names. A member registers them only if it serves that
//! API.

use prometheus::{HistogramVec, IntCounter, IntCounterVec, IntGauge};

use super::{Builder, Metrics, catch_up, doubling_buckets, families};
use crate::v2::{Action, Stats};

families! {
    /// Metrics of the HTTP requests to `/v2/keys`, and of the v2 store's operations and watchers.
    V2Metrics {
        received: IntCounterVec = counters(
            "etcd_http_received_total", "Valid and permitted v2 requests, waits excluded.", &["method"]);
        failed: IntCounterVec = counters(
            "etcd_http_failed_total", "Valid and permitted v2 requests that failed.", &["method", "code"]);
        seconds: HistogramVec = histograms(
            "etcd_http_successful_duration_seconds", "Latency of successful v2 requests, waits excluded.", &["method"],
            doubling_buckets(0.0005, 13));
        reads: IntCounterVec = counters(
            "etcd_debugging_store_reads_total", "Reads of the v2 store; recursive ones count as get.", &["action"]);
        writes: IntCounterVec =
            counters("etcd_debugging_store_writes_total", "Writes to the v2 store.", &["action"]);
        expires: IntCounter = counter("etcd_debugging_store_expires_total", "v2 keys that expired.");
        watch_requests: IntCounter = counter("etcd_debugging_store_watch_requests_total", "v2 waits requested.");
        watchers: IntGauge = gauge("etcd_debugging_store_watchers", "Active v2 watchers.");
    }
}

impl Metrics {
    /// Registers and returns the metrics of the v2 API. Must be called at most once.
    pub(crate) fn add_v2(&self) -> V2Metrics {
        V2Metrics::new(&Builder(&self.registry))
    }
}

impl V2Metrics {
    /// Updates the metrics from the v2 store's `stats`. As in etcd, the counts of reads and writes include failed
    /// operations.
    pub fn update(&self, stats: &Stats) {
        for (family, action, count) in [
            (&self.reads, Action::Get, stats.gets_success + stats.gets_fail),
            (&self.writes, Action::Set, stats.sets_success + stats.sets_fail),
            (&self.writes, Action::Create, stats.create_success + stats.create_fail),
            (&self.writes, Action::Update, stats.update_success + stats.update_fail),
            (&self.writes, Action::Delete, stats.delete_success + stats.delete_fail),
            (
                &self.writes,
                Action::CompareAndSwap,
                stats.compare_and_swap_success + stats.compare_and_swap_fail,
            ),
            (
                &self.writes,
                Action::CompareAndDelete,
                stats.compare_and_delete_success + stats.compare_and_delete_fail,
            ),
        ] {
            catch_up(&family.with_label_values(&[action.name()]), count);
        }
        catch_up(&self.expires, stats.expire_count);
        self.watchers.set(i64::try_from(stats.watchers).unwrap_or(i64::MAX));
    }
}
