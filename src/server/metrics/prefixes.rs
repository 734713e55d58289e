//! The metrics of the largest prefixes. etcd has none like them.

use prometheus::IntGaugeVec;

use super::{Builder, Metrics, families};

families! {
    /// What the keys with a prefix take. A prefix includes the longer ones that begin with it.
    PrefixMetrics {
        keys: IntGaugeVec = gauges("kontiki_prefix_keys", "The keys under each of the largest prefixes.", &["prefix"]);
        bytes: IntGaugeVec = gauges(
            "kontiki_prefix_bytes", "The live and history bytes under each of the largest prefixes.", &["prefix", "part"]);
    }
}

impl Metrics {
    /// Registers the families of the largest prefixes. Must be called at most once.
    pub(crate) fn add_prefixes(&self) -> PrefixMetrics {
        PrefixMetrics::new(&Builder(&self.registry))
    }
}
