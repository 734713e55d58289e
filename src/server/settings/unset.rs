//! Fills in the defaults of those [`Config`] options for which, as in etcd, zero or an empty value means "use the
//! default". `Config::check` does this before it validates anything.
//!
//! For all other options, zero has a meaning of its own, which is documented on the field.

use std::time::Duration;

use super::Config;

/// The minimum interval between watch progress notifications, as in etcd. A shorter configured interval is raised to
/// it.
const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
/// The minimum interval between the server's keepalive pings, as in grpc-go. A shorter configured interval is raised to
/// it.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(1);

fn fill<T: Default + PartialEq>(value: &mut T, default: T) {
    if *value == T::default() {
        *value = default;
    }
}

impl Config {
    /// Sets the default for each option that is zero or empty and for which etcd treats that as unset. Also raises the
    /// keepalive and watch progress intervals to their minimums.
    pub(super) fn fill_unset(&mut self) {
        let default = Self::default();
        fill(&mut self.snapshot_count, default.snapshot_count);
        fill(&mut self.snapshot_catchup_entries, default.snapshot_catchup_entries);
        fill(&mut self.compaction_batch, default.compaction_batch);
        fill(&mut self.compaction_sleep, default.compaction_sleep);
        fill(&mut self.watch_progress_interval, default.watch_progress_interval);
        fill(&mut self.warn_unary, default.warn_unary);
        fill(&mut self.logging.level, default.logging.level);
        fill(&mut self.logging.format, default.logging.format);
        fill(&mut self.logging.outputs, default.logging.outputs);
        fill(&mut self.tracing.address, default.tracing.address);
        // In etcd, zero means no timeout. A dial that times out is retried, so the default has the same effect.
        fill(&mut self.discovery.registry.dial_timeout, default.discovery.registry.dial_timeout);
        let keepalive = &mut self.keepalive;
        // etcd's help says that zero disables the pings, but in fact it leaves gRPC's defaults in force, which equal
        // etcd's.
        if keepalive.interval.is_zero() || keepalive.timeout.is_zero() {
            keepalive.interval = default.keepalive.interval;
            keepalive.timeout = default.keepalive.timeout;
        }
        keepalive.interval = keepalive.interval.max(KEEPALIVE_INTERVAL_MIN);
        self.watch_progress_interval = self.watch_progress_interval.max(WATCH_PROGRESS_MIN);
    }
}
