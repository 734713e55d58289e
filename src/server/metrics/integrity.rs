//! The metrics of checks and repairs. etcd has none like them.

use prometheus::{IntCounter, IntGauge, IntGaugeVec};

use super::{Builder, Metrics, families};

families! {
    /// When the stored data were last found sound, and how often they were not.
    IntegrityMetrics {
        last_success: IntGaugeVec = gauges(
            "kontiki_check_last_success_timestamp_seconds",
            "When each check of the stored data last succeeded on this member; 0 if not since its start.", &["check"]);
        scrubbed: IntCounter = counter("kontiki_check_read_bytes_total", "Bytes of rows and of the WAL that the scrubber has read.");
        hash_known: IntGauge = gauge(
            "kontiki_check_state_hash_known", "Whether this member has a state hash to compare with each heartbeat.");
        damaged: IntGauge = gauge("kontiki_check_damaged", "Whether this member knows of damage that it has not repaired yet.");
        repairs: IntCounter = counter("kontiki_repairs_total", "How often this member has repaired itself, across restarts.");
        last_repair: IntGauge = gauge("kontiki_repair_last_timestamp_seconds", "When this member last repaired itself; 0 if never.");
    }
}

impl Metrics {
    /// Registers the families of checks and repairs. Must be called at most once.
    pub(crate) fn add_integrity(&self) -> IntegrityMetrics {
        IntegrityMetrics::new(&Builder(&self.registry))
    }
}
