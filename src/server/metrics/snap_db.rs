//! Defines the Prometheus metrics of the backup file that a member keeps at `member/snap/db`, the path of etcd's
//! database. They are added to a member's `Metrics` separately, with `add_snap_db`.

use prometheus::{IntCounter, IntGauge};

use super::{Builder, Metrics, families};

families! {
    /// Metrics of the backup file `member/snap/db`: when it was last up to date, whether it is an empty placeholder,
    /// and how often writing it has failed.
    SnapDbMetrics {
        last_success: IntGauge = gauge(
            "kontiki_snap_db_last_success_timestamp_seconds",
            "When member/snap/db was last known to have this member's state; 0 if never since the start.");
        placeholder: IntGauge = gauge("kontiki_snap_db_placeholder", "1 while member/snap/db is a placeholder without data.");
        failures: IntCounter = counter("kontiki_snap_db_failures_total", "Failed attempts to write member/snap/db.");
    }
}

impl Metrics {
    /// Registers and returns the metrics of the backup file `member/snap/db`. Must be called at most once.
    pub(crate) fn add_snap_db(&self) -> SnapDbMetrics {
        SnapDbMetrics::new(&Builder(&self.registry))
    }
}
