//! The `Handle` methods with which the problem list reads the state of a member's disk.

use std::time::Duration;

use super::{context::Handle, disk::status::Measured};
use crate::{
    runtime::{Clock as _, Headroom, PeerNet as _, Runtime},
    types::Instant,
};

/// The state of a member's disks.
pub(crate) struct DiskVitals {
    /// The last measurement of the free space, or `None` before the first.
    pub space: Option<Measured>,
    pub is_low: bool,
    pub is_full: bool,
    /// Whether this member refuses writes that add data, because no quorum has space for them.
    pub refuses_writes: bool,
    /// The free space in bytes that a snapshot needs which this member has refused, and still waits for.
    pub refused_snapshot_bytes: Option<u64>,
    /// For how long the log worker has been waiting for the disk.
    pub waiting_for: Duration,
}

impl<R: Runtime> Handle<R> {
    pub(crate) fn disk_vitals(&self) -> DiskVitals {
        let shared = &self.shared;
        let waiting_ms = match shared.stats.log_busy_since.get() {
            0 => 0,
            since => shared.runtime.clock().now().since(Instant(since)),
        };
        DiskVitals {
            space: shared.disk.measured(),
            is_low: shared.disk.headroom() == Headroom::Low,
            is_full: shared.disk.is_full(),
            refuses_writes: self.quorum_headroom() == Headroom::Low,
            refused_snapshot_bytes: shared.peers.refused_snapshot_bytes(),
            waiting_for: Duration::from_millis(waiting_ms),
        }
    }
}
