//! Defines the Prometheus metrics of the memory budget (`kontiki_memory_*`), which etcd has no equivalent of. They are
//! added to a member's `Metrics` separately, with `add_memory`.

use prometheus::{IntGauge, IntGaugeVec};

use super::{Builder, Metrics, families};

families! {
    /// Metrics of the member's memory budget: its total size, and each component's share and usage.
    MemoryMetrics {
        budget: IntGauge = gauge("kontiki_memory_budget_bytes", "The memory budget.");
        shares: IntGaugeVec =
            gauges("kontiki_memory_share_bytes", "The share of the memory budget that each part may take.", &["part"]);
        used: IntGaugeVec = gauges(
            "kontiki_memory_used_bytes", "The memory that each part takes; table_indexes is outside the budget.", &["part"]);
    }
}

impl Metrics {
    /// Registers and returns the metrics of the memory budget. Must be called at most once.
    pub(crate) fn add_memory(&self) -> MemoryMetrics {
        MemoryMetrics::new(&Builder(&self.registry))
    }
}
