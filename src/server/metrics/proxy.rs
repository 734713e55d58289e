//! The Prometheus metrics of the gRPC proxy and the v2 proxy, under etcd's names. Each proxy has a registry of its own,
//! which also contains the process metrics.

use prometheus::{HistogramVec, IntCounter, IntCounterVec, IntGauge, Registry};

use super::{Builder, GrpcMetrics, doubling_buckets, families, page, process::Process};

families! {
    /// Metrics of the gRPC proxy's range cache, and of the client watches that it coalesces into shared upstream
    /// watches.
    ProxyMetrics {
        watchers_coalescing: IntGauge = gauge(
            "etcd_grpc_proxy_watchers_coalescing_total", "Watchers coalesced into a shared upstream watch.");
        events_coalescing: IntCounter = counter(
            "etcd_grpc_proxy_events_coalescing_total", "Upstream watch responses copied to coalesced watchers.");
        cache_keys: IntGauge = gauge("etcd_grpc_proxy_cache_keys_total", "Range responses in the cache.");
        cache_hits: IntGauge = gauge("etcd_grpc_proxy_cache_hits_total", "Range requests served from the cache.");
        cache_misses: IntGauge = gauge(
            "etcd_grpc_proxy_cache_misses_total", "Serializable range requests that missed the cache.");
    }
}

/// All Prometheus metrics of a gRPC proxy, with the registry that renders them for `/metrics`.
pub struct ProxyPage {
    registry: Registry,
    /// Metrics of the proxy's range cache and coalesced watches.
    pub proxy: ProxyMetrics,
    /// Metrics of the gRPC calls that the proxy serves, by method and status code.
    pub grpc: GrpcMetrics,
    process: Process,
}

impl Default for ProxyPage {
    fn default() -> Self {
        let registry = Registry::new();
        let builder = Builder(&registry);
        Self {
            proxy: ProxyMetrics::new(&builder),
            grpc: GrpcMetrics::new(&builder, false, None),
            process: Process::new(&builder),
            registry,
        }
    }
}

impl ProxyPage {
    /// Renders the gRPC proxy's metrics in Prometheus' text format.
    pub fn render(&self) -> Vec<u8> {
        self.process.refresh();
        page(&self.registry)
    }
}

families! {
    /// Metrics of the HTTP requests that a v2 proxy forwards to members.
    V2ProxyMetrics {
        requests: IntCounterVec = counters("etcd_proxy_requests_total", "Requests received, by method.", &["method"]);
        handled: IntCounterVec = counters(
            "etcd_proxy_handled_total", "Requests that a member responded to, by method and status.",
            &["method", "code"]);
        dropped: IntCounterVec = counters(
            "etcd_proxy_dropped_total", "Failures to forward a request, by method and cause.",
            &["method", "proxying_error"]);
        duration: HistogramVec = histograms(
            "etcd_proxy_handling_duration_seconds", "Time until the head of a member's response has arrived.",
            &["method"], doubling_buckets(0.0005, 13));
    }
}

/// All Prometheus metrics of a v2 proxy, with the registry that renders them for `/metrics`.
pub(crate) struct V2ProxyPage {
    registry: Registry,
    pub proxy: V2ProxyMetrics,
    process: Process,
}

impl Default for V2ProxyPage {
    fn default() -> Self {
        let registry = Registry::new();
        let builder = Builder(&registry);
        Self { proxy: V2ProxyMetrics::new(&builder), process: Process::new(&builder), registry }
    }
}

impl V2ProxyPage {
    pub(crate) fn render(&self) -> Vec<u8> {
        self.process.refresh();
        page(&self.registry)
    }
}
