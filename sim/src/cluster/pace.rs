//! How fast a member's disk and workers are, and whether there is room on the disk.

use std::sync::{Arc, Mutex, MutexGuard};

use super::threads::Work;
use crate::{
    base::{lock::lock, units::Micros},
    plan::ClusterSettings,
};

/// How fast a member's disk and workers are. Clones are the same one.
#[derive(Clone, Debug)]
pub struct Pace(Arc<Mutex<PaceState>>);

#[derive(Clone, Debug)]
struct PaceState {
    /// What a write with its sync takes, from and to.
    sync: (Micros, Micros),
    /// What a job of the keeper takes at least, from and to.
    keeper: (Micros, Micros),
    /// How long those take who only work in memory.
    lag: (Micros, Micros),
    /// Nothing comes back before this.
    stalled_until: Micros,
    /// No entry is applied before this.
    applies_from: Micros,
    /// The next flush of the tables fails.
    full: bool,
}

impl Pace {
    /// A disk and workers as fast as a run's knobs say.
    pub fn new(knobs: &ClusterSettings) -> Self {
        let ClusterSettings { sync, keeper, lag, .. } = *knobs;
        Self(Arc::new(Mutex::new(PaceState {
            sync,
            keeper,
            lag,
            stalled_until: 0,
            applies_from: 0,
            full: false,
        })))
    }

    /// How long a worker takes for what lies before it, from and to, and the moment before which nothing comes of it;
    /// none if it takes no time.
    pub fn of(&self, work: Work) -> Option<(Micros, Micros, Micros)> {
        let PaceState { sync, keeper, lag, stalled_until, applies_from, full: _ } = self.lock().clone();
        match work {
            Work::Log => Some((sync.0, sync.1, stalled_until)),
            Work::Keep => Some((keeper.0.max(sync.0), keeper.1.max(sync.1), stalled_until)),
            Work::Apply if applies_from > 0 => Some((lag.0, lag.1, applies_from)),
            Work::Apply | Work::Watch => (lag.1 > 0).then_some((lag.0, lag.1, 0)),
            Work::Other => None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, PaceState> {
        lock(&self.0)
    }

    /// Syncs take so long from now on, from and to.
    pub fn set_sync(&self, sync: (Micros, Micros)) {
        self.lock().sync = sync;
    }

    /// There is no room for the next flush of the tables, or there is again.
    pub fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    /// Whether there is no room for this flush.
    pub fn is_full(&self) -> bool {
        std::mem::take(&mut self.lock().full)
    }

    /// Holds the apply worker until a point in time.
    pub(crate) fn stall_applier(&self, until: Micros) {
        self.lock().applies_from = until;
    }

    /// Nothing comes back from the disk before a moment.
    pub fn stall(&self, until: Micros) {
        self.lock().stalled_until = until;
    }
}
