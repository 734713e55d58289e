//! Lets several threads share a locked value (the core) without waiting for each other: a thread that finds the core
//! locked leaves its report for the lock holder to handle. The driver uses this to share the node with the log and
//! apply workers.
//!
//! ```text
//!   report ─▶ reports ─▶ turn: core free? ── yes ─▶ handles all reports, then checks for more
//!                                   └────── no ──▶ done: the lock holder checks for reports after it unlocks
//! ```
//!
//! Invariant: when all threads have returned, no report is left unhandled. `tests/loom.rs` checks every interleaving of
//! the threads.

use super::sync::{Mutex, MutexGuard, PoisonError, TryLockError};

/// A lock-protected value `C` (the core), with a queue of reports `T` for it. A thread that finds the core locked
/// leaves its report to the lock holder instead of waiting.
pub(crate) struct Handover<C, T> {
    core: Mutex<C>,
    /// The unhandled reports, in order of arrival. The thread that locks the core drains them.
    reports: Mutex<Vec<T>>,
}

impl<C, T> Handover<C, T> {
    pub fn new(core: C) -> Self {
        Self { core: Mutex::new(core), reports: Mutex::new(Vec::new()) }
    }

    /// Queues a report. The caller must then call [`Handover::turn`], or wake a thread that does.
    pub fn report(&self, report: T) {
        self.reports().push(report);
    }

    /// Removes and returns all queued reports. Only the thread that holds the core's lock should call this.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut *self.reports())
    }

    /// Blocks until the core is locked. After unlocking it, the caller must call [`Handover::turn`], because other
    /// threads may have queued reports meanwhile.
    pub fn lock(&self) -> Result<MutexGuard<'_, C>, PoisonError<MutexGuard<'_, C>>> {
        self.core.lock()
    }

    /// Locks the core and calls `round` with the queued reports, until none are left. If another thread holds the lock,
    /// this returns at once, and that thread handles the reports.
    pub fn turn(&self, mut round: impl FnMut(&mut C, Vec<T>)) {
        loop {
            match self.core.try_lock() {
                Ok(mut core) => round(&mut core, self.take()),
                Err(TryLockError::WouldBlock | TryLockError::Poisoned(_)) => return,
            }
            // Check again after unlocking the core: a thread that found it locked has left its reports to this one.
            if self.reports().is_empty() {
                return;
            }
        }
    }

    fn reports(&self) -> MutexGuard<'_, Vec<T>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
