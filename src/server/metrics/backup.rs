//! Defines the Prometheus metrics of the continuous backup (`kontiki_backup_*`), which etcd has no equivalent of. They
//! are added to a member's `Metrics` separately, with `add_backup`.

use prometheus::{IntCounter, IntGauge};

use super::{Builder, Metrics, families};

families! {
    /// Metrics of the continuous backup: how far its archive lags behind the cluster, and what this member has
    /// uploaded.
    BackupMetrics {
        age: IntGauge = gauge(
            "kontiki_backup_age_seconds",
            "For how long a write may have been missing from what can be restored; 0 if none is. It also rises while this \
             member can't reach the quorum or the store.");
        last_success: IntGauge = gauge(
            "kontiki_backup_last_success_timestamp_seconds",
            "The time up to which the backup is known to be complete; 0 until this member has seen it.");
        last_snapshot: IntGauge = gauge(
            "kontiki_backup_last_snapshot_timestamp_seconds", "When the newest verified full snapshot was taken.");
        revision: IntGauge = gauge("kontiki_backup_revision", "The newest revision that the backup can restore.");
        uploader: IntGauge = gauge("kontiki_backup_is_uploader", "Whether this member writes the backup: 1 or 0.");
        backlog: IntGauge = gauge("kontiki_backup_backlog_bytes", "Entries that are kept in memory for the backup.");
        uploaded: IntCounter = counter("kontiki_backup_uploaded_bytes_total", "Bytes written to the backup's store.");
        failures: IntCounter =
            counter("kontiki_backup_failures_total", "Uploads, listings and removals that failed, and damaged objects.");
        gaps: IntCounter = counter(
            "kontiki_backup_gaps_total",
            "How often history was lost: entries were gone before their upload, or objects vanished or were damaged.");
    }
}

impl Metrics {
    /// Registers and returns the metrics of the continuous backup. Must be called at most once.
    pub(crate) fn add_backup(&self) -> BackupMetrics {
        BackupMetrics::new(&Builder(&self.registry))
    }
}
