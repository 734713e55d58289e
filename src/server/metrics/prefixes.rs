//! Defines the Prometheus metrics of the largest key prefixes and of per-prefix quotas, which etcd has no equivalent
//! of. They are added to a member's `Metrics` separately, with `add_prefixes`.

use prometheus::{Gauge, IntCounter, IntGaugeVec};

use super::{Builder, Metrics, families};

families! {
    /// Metrics of the keys and bytes stored under key prefixes, and of per-prefix quotas. The figures for a prefix
    /// include all longer prefixes that begin with it.
    PrefixMetrics {
        keys: IntGaugeVec = gauges("kontiki_prefix_keys", "The keys under each of the largest prefixes.", &["prefix"]);
        bytes: IntGaugeVec = gauges(
            "kontiki_prefix_bytes", "The live and history bytes under each of the largest prefixes.", &["prefix", "part"]);
        quota_limits: IntGaugeVec = gauges(
            "kontiki_prefix_quota_limit", "The bytes and keys that a prefix with a quota may have.", &["prefix", "resource"]);
        quota_used: IntGaugeVec = gauges(
            "kontiki_prefix_quota_used", "The bytes and keys that count against those limits.", &["prefix", "resource"]);
        quota_ratio: Gauge = float_gauge(
            "kontiki_quota_max_used_ratio", "The largest used part of any quota by prefix, also where prefixes are not shown.");
        quota_refusals: IntCounter = counter("kontiki_quota_refusals_total", "Writes refused for the quota of a prefix.");
    }
}

impl Metrics {
    /// Registers and returns the metrics of the largest key prefixes and of per-prefix quotas. Must be called at most
    /// once.
    pub(crate) fn add_prefixes(&self) -> PrefixMetrics {
        PrefixMetrics::new(&Builder(&self.registry))
    }
}
