//! The worker threads of a simulated member, which can be preempted in the middle of a job.
//!
//! A worker's job is ordinary blocking code. Here it runs on a fiber, so that it can be suspended wherever it calls
//! into the simulator, and resume after other tasks have run:
//!
//! ```text
//!   worker's task   go_on ──────┐        ┌── sleeps ──▶ go_on ─┐          ┌─▶ next jobs
//!   the job                     └─ write ┘                     └─ publish ┘
//! ```
//!
//! A job is never suspended while it holds a lock that another task needs: there is only one real thread, which would
//! deadlock. It is suspended at the pause points of `drivers/holds.rs`, and at the preemption points in
//! [`crate::cluster::backend`] and [`crate::cluster::seams`].

use std::{
    cell::Cell,
    sync::{Arc, Mutex, OnceLock},
};

use crate::{
    base::{
        fiber::{Fiber, Turn, give_up_turn},
        lock::lock,
        rng::Rng,
        units::Micros,
    },
    drivers::holds,
};

/// The minimum and maximum duration of a preemption during a slow operation, such as replacing the backend.
const LONG: (Micros, Micros) = (1_000, 500_000);

/// The role of one of a member's worker threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The log worker, which writes the WAL.
    Log,
    /// The apply worker, which applies committed entries to the backend.
    Apply,
    /// The maintenance worker, which flushes the backend and makes snapshots and backups.
    Keep,
    /// The watch worker, which sends events to watchers.
    Watch,
    /// Any other worker thread. The simulator adds no latency to its jobs.
    Other,
}

thread_local! {
    static CURRENT_WORKER: Cell<Option<Work>> = const { Cell::new(None) };
}

/// Returns whether the calling code runs on a simulated worker thread with the role `work`.
pub(super) fn is_at(work: Work) -> bool {
    CURRENT_WORKER.get() == Some(work)
}

/// A simulated worker thread. It runs batches of jobs one after another on a fiber, so that it can be preempted in the
/// middle of a batch.
pub struct Thread<T> {
    work: Work,
    jobs: Arc<Mutex<Vec<T>>>,
    fiber: Fiber,
}

impl<T: Send + 'static> Thread<T> {
    /// Creates a worker thread with the role `work`, which calls `act` for each batch of jobs.
    pub fn new(work: Work, mut act: impl FnMut(Vec<T>) + Send + 'static) -> Self {
        let jobs = Arc::new(Mutex::new(Vec::new()));
        let given = jobs.clone();
        let name = match work {
            Work::Log => "log worker",
            Work::Apply => "applier",
            Work::Keep => "keeper",
            Work::Watch => "watch worker",
            Work::Other => "worker",
        };
        let fiber = Fiber::new(holds::context(name), move || {
            loop {
                let batch = std::mem::take(&mut *lock(&given));
                act(batch);
                give_up_turn(Turn::Done);
            }
        });
        Self { work, jobs, fiber }
    }

    /// Sets whether the thread is exempt from the pauses that `drivers::holds` injects.
    pub(super) fn set_exempt_from_pauses(&mut self, spared: bool) {
        self.fiber.spare(spared);
    }

    /// Sets the batch of jobs that the thread processes next.
    pub fn give(&mut self, batch: Vec<T>) {
        *lock(&self.jobs) = batch;
    }

    /// Runs the thread until it finishes its batch or is preempted. Returns the duration of the preemption, or `None`
    /// if the batch is finished.
    pub fn go_on(&mut self) -> Option<Micros> {
        /// A guard that clears `CURRENT_WORKER` when the thread stops running, even if its job panics.
        struct Over;
        impl Drop for Over {
            fn drop(&mut self) {
                CURRENT_WORKER.set(None);
            }
        }
        CURRENT_WORKER.set(Some(self.work));
        let _over = Over;
        match self.fiber.resume() {
            Turn::Stopped(span) => Some(span),
            Turn::Pending(_) | Turn::Done => None,
        }
    }
}

/// Decides at random when a member's worker threads are preempted, and for how long. Clones share the random number
/// generator.
#[derive(Clone, Debug)]
pub struct Stops {
    rng: Rng,
    /// The chance of a preemption at each preemption point, in parts per million.
    chance: u32,
    /// The maximum duration of an ordinary preemption, in microseconds.
    span_max: Micros,
    ended: Arc<OnceLock<()>>,
}

impl Stops {
    /// Creates a policy that preempts a thread at `chance` in a million of the preemption points, for up to `span_max`
    /// microseconds each.
    pub fn new(rng: Rng, chance: u32, span_max: Micros) -> Self {
        Self { rng, chance, span_max, ended: Arc::default() }
    }

    /// Returns this policy changed to preempt threads only until `ended` is set.
    pub(crate) fn until(self, ended: Arc<OnceLock<()>>) -> Self {
        Self { ended, ..self }
    }

    /// Returns the longest possible preemption of a thread, in microseconds, if ordinary preemptions last up to
    /// `span_max`.
    pub(crate) fn longest_preemption(span_max: Micros) -> Micros {
        span_max.max(LONG.1)
    }

    fn may_stop(&self, work: Work) -> bool {
        is_at(work) && self.ended.get().is_none()
    }

    /// Marks a preemption point: if the caller runs on the worker thread with the role `work`, it may be suspended
    /// here.
    pub fn here(&self, work: Work) {
        if self.may_stop(work) && self.rng.chance(self.chance) {
            give_up_turn(Turn::Stopped(self.rng.log_between(1, self.span_max)));
        }
    }

    /// Marks a preemption point in a slow operation of the worker thread with the role `work`. Unless preemption is
    /// off, the thread is suspended here half of the time, for up to half a second.
    pub fn long(&self, work: Work) {
        if self.may_stop(work) && self.chance > 0 && self.rng.chance(500_000) {
            give_up_turn(Turn::Stopped(self.rng.log_between(LONG.0, LONG.1)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preempted_job_resumes_where_it_stopped() {
        let stops = Stops::new(Rng::of(1, "stops"), 1_000_000, 9);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let note = seen.clone();
        let own = stops.clone();
        let mut thread = Thread::new(Work::Apply, move |jobs: Vec<u32>| {
            for job in jobs {
                lock(&note).push(job);
                own.here(Work::Apply);
                own.here(Work::Keep);
            }
        });
        thread.give(vec![1, 2]);
        assert!(thread.go_on().is_some());
        assert_eq!(*lock(&seen), [1]);
        assert!(thread.go_on().is_some());
        assert_eq!(thread.go_on(), None);
        thread.give(vec![3]);
        assert!(thread.go_on().is_some());
        // The thread is dropped in the middle of a job. Outside a thread, a preemption point has no effect.
        drop(thread);
        stops.here(Work::Apply);
        assert_eq!(*lock(&seen), [1, 2, 3]);
    }

    #[test]
    fn pooled_stack_keeps_no_reference_of_its_dropped_thread() {
        let held = Arc::new(());
        for jobs in [0, 1, 0, 2] {
            let own = held.clone();
            let mut thread =
                Thread::new(Work::Other, move |_: Vec<()>| assert_eq!(Arc::strong_count(&own), 2));
            (0..jobs).for_each(|_| assert_eq!(thread.go_on(), None));
            drop(thread);
            assert_eq!(Arc::strong_count(&held), 1);
        }
    }
}
