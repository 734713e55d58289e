//! The metrics of the memory budget. etcd has none like them.

use prometheus::{IntGauge, IntGaugeVec};

use super::{Builder, Metrics, families};

families! {
    /// The budget, its shares, and how much of them is used.
    MemoryMetrics {
        budget: IntGauge = gauge("kontiki_memory_budget_bytes", "The memory budget.");
        shares: IntGaugeVec =
            gauges("kontiki_memory_share_bytes", "The share of the memory budget that each part may take.", &["part"]);
        used: IntGaugeVec = gauges(
            "kontiki_memory_used_bytes", "The memory that each part takes; table_indexes is outside the budget.", &["part"]);
    }
}

impl Metrics {
    /// Registers the families of the memory budget. Must be called at most once.
    pub(crate) fn add_memory(&self) -> MemoryMetrics {
        MemoryMetrics::new(&Builder(&self.registry))
    }
}
