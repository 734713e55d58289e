//! Lets threads share a core without waiting for each other: a thread that finds the core locked leaves its report to
//! the thread that has it.
//!
//! ```text
//!   report ─▶ reports ─▶ turn: core free? ── yes ─▶ handles all reports, then looks again
//!                                   └────── no ──▶ done: whoever has the core looks again when it is through
//! ```
//!
//! Invariant: when all threads are through, no report is left. `tests/loom.rs` tries every order in which threads can
//! overtake each other.

use super::sync::{Mutex, MutexGuard, PoisonError, TryLockError};

/// A core, and the reports that it has not handled yet.
pub(crate) struct Handover<C, T> {
    core: Mutex<C>,
    /// In order of arrival. The thread that locks the core takes them.
    reports: Mutex<Vec<T>>,
}

impl<C, T> Handover<C, T> {
    pub fn new(core: C) -> Self {
        Self { core: Mutex::new(core), reports: Mutex::new(Vec::new()) }
    }

    /// Adds a report. The caller then calls [`Handover::turn`], or wakes a thread that does.
    pub fn report(&self, report: T) {
        self.reports().push(report);
    }

    /// Takes the reports. For the thread that has the core.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut *self.reports())
    }

    /// Waits for the core. After it is unlocked, the caller must call [`Handover::turn`]: others may have left reports.
    pub fn lock(&self) -> Result<MutexGuard<'_, C>, PoisonError<MutexGuard<'_, C>>> {
        self.core.lock()
    }

    /// Has `round` handle the reports. If another thread has the core, that thread handles them.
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
