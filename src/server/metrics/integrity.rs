//! Defines the Prometheus metrics of consistency checks, the scrubber and self-repair, which etcd has no equivalent of.
//! They are added to a member's `Metrics` separately, with `add_integrity`.

use prometheus::{IntCounter, IntGauge, IntGaugeVec};

use super::{Builder, Metrics, families};

families! {
    /// Metrics of data integrity: when the member's stored data were last verified, whether they are damaged, and how
    /// often the member has repaired itself.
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
    /// Registers and returns the metrics of consistency checks and self-repair. Must be called at most once.
    pub(crate) fn add_integrity(&self) -> IntegrityMetrics {
        IntegrityMetrics::new(&Builder(&self.registry))
    }
}
