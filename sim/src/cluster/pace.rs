//! Models how long a member's disk and worker threads take for their jobs, and whether the disk is full. The nemesis
//! changes these values to inject slow, stalled and full disks, and the simulated runtime and backend obey them.

use std::sync::{Arc, Mutex, MutexGuard};

use super::{threads::Work, volume::Volume};
use crate::{
    base::{lock::lock, units::Micros},
    plan::ClusterSettings,
};

/// The latencies of one member's disk and worker threads, and whether its disk is full. Clones share the values.
#[derive(Clone, Debug)]
pub struct Pace(Arc<Mutex<PaceState>>);

#[derive(Clone, Debug)]
struct PaceState {
    /// The minimum and maximum duration of a WAL write with its fsync.
    sync: (Micros, Micros),
    /// The minimum and maximum duration of a job of the maintenance worker. A slower fsync raises these bounds.
    keeper: (Micros, Micros),
    /// The minimum and maximum duration of a job of the apply worker or the watch worker, which work only in memory.
    lag: (Micros, Micros),
    /// The disk is stalled until this time: no job of the log worker or the maintenance worker completes earlier.
    stalled_until: Micros,
    /// The apply worker is stalled until this time: it applies no entry earlier.
    applies_from: Micros,
    /// Whether the next flush of the backend fails because the disk is full.
    full: bool,
    /// The space on the disk, if the disk has a size.
    volume: Option<Volume>,
}

impl Pace {
    /// Creates the latencies of a healthy member from the run's cluster settings.
    pub fn new(knobs: &ClusterSettings) -> Self {
        let ClusterSettings { sync, keeper, lag, .. } = *knobs;
        Self(Arc::new(Mutex::new(PaceState {
            sync,
            keeper,
            lag,
            stalled_until: 0,
            applies_from: 0,
            full: false,
            volume: None,
        })))
    }

    /// Returns the timing of the next job of the worker `work`, as (minimum duration, maximum duration, earliest
    /// completion time). Returns `None` if its jobs take no time.
    pub fn of(&self, work: Work) -> Option<(Micros, Micros, Micros)> {
        let PaceState { sync, keeper, lag, stalled_until, applies_from, .. } = *self.lock();
        match work {
            Work::Log => Some((sync.0, sync.1, stalled_until)),
            Work::Keep => Some((keeper.0.max(sync.0), keeper.1.max(sync.1), stalled_until)),
            Work::Apply if applies_from > 0 => Some((lag.0, lag.1, applies_from)),
            Work::Apply | Work::Watch if lag.1 > 0 => Some((lag.0, lag.1, 0)),
            Work::Apply | Work::Watch | Work::Other => None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, PaceState> {
        lock(&self.0)
    }

    /// Sets the minimum and maximum duration of a WAL write with its fsync.
    pub fn set_sync(&self, sync: (Micros, Micros)) {
        self.lock().sync = sync;
    }

    /// Sets whether the next flush of the backend fails because the disk is full.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Returns whether the disk is full for the current flush, and clears the flag, so that only one flush fails.
    pub fn is_full(&self) -> bool {
        std::mem::take(&mut self.lock().full)
    }

    pub(super) fn set_volume(&self, volume: Volume) {
        self.lock().volume = Some(volume);
    }

    /// Returns the space on the disk, or `None` if the disk has no size.
    pub(super) fn volume(&self) -> Option<Volume> {
        self.lock().volume.clone()
    }

    /// Stalls the member's apply worker until the time `until`.
    pub(crate) fn stall_apply_worker(&self, until: Micros) {
        self.lock().applies_from = until;
    }

    /// Stalls the member's disk: no job of the log worker or the maintenance worker completes before `until`.
    pub fn stall(&self, until: Micros) {
        self.lock().stalled_until = until;
    }
}
