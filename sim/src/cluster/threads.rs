//! Threads of a simulated member, which others overtake in the middle of a job.
//!
//! A worker's job is plain code that blocks. Here it runs on a stack of its own, so that it can stop wherever it calls
//! the simulator, and go on when others have run:
//!
//! ```text
//!   worker's task   go_on ──────┐        ┌── sleeps ──▶ go_on ─┐          ┌─▶ next jobs
//!   the job                     └─ write ┘                     └─ publish ┘
//! ```
//!
//! A job never stops while it holds a lock that somebody else waits for: there is one real thread, which would wait
//! for ever. It stops at the points of `drivers/holds.rs`, and at the slow places that [`crate::cluster::backend`] and
//! [`crate::cluster::seams`] name.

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

/// How long something takes that takes long.
const LONG: (Micros, Micros) = (1_000, 500_000);

/// What a thread does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Writes the log.
    Log,
    /// Applies committed entries.
    Apply,
    /// Flushes, and makes snapshots and backups.
    Keep,
    /// Tells watches.
    Watch,
    /// Something else.
    Other,
}

thread_local! {
    static AT_WORK: Cell<Option<Work>> = const { Cell::new(None) };
}

/// Whether the code that runs now is that of a thread with this work.
pub(super) fn is_at(work: Work) -> bool {
    AT_WORK.get() == Some(work)
}

/// A thread that does one batch of jobs after the other.
pub struct Thread<T> {
    work: Work,
    jobs: Arc<Mutex<Vec<T>>>,
    fiber: Fiber,
}

impl<T: Send + 'static> Thread<T> {
    /// A thread that hands its jobs to `act`.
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

    /// Says whether it is spared long holds for now.
    pub(super) fn spare(&mut self, spared: bool) {
        self.fiber.spare(spared);
    }

    /// Gives it its next jobs.
    pub fn give(&mut self, batch: Vec<T>) {
        *lock(&self.jobs) = batch;
    }

    /// Lets it work until it is done, or stops: then for how long.
    pub fn go_on(&mut self) -> Option<Micros> {
        /// A job that panics is over, too.
        struct Over;
        impl Drop for Over {
            fn drop(&mut self) {
                AT_WORK.set(None);
            }
        }
        AT_WORK.set(Some(self.work));
        let _over = Over;
        match self.fiber.resume() {
            Turn::Stopped(span) => Some(span),
            Turn::Pending(_) | Turn::Done => None,
        }
    }
}

/// When a member's threads are overtaken. Clones are the same.
#[derive(Clone, Debug)]
pub struct Stops {
    rng: Rng,
    /// How often, in a million.
    chance: u32,
    /// For how long at most.
    span_max: Micros,
    ended: Arc<OnceLock<()>>,
}

impl Stops {
    /// Threads that are overtaken at so many in a million of the places where they may be.
    pub fn new(rng: Rng, chance: u32, span_max: Micros) -> Self {
        Self { rng, chance, span_max, ended: Arc::default() }
    }

    /// Preempts threads only until `ended` is set.
    pub(crate) fn until(self, ended: Arc<OnceLock<()>>) -> Self {
        Self { ended, ..self }
    }

    /// The longest time for which a thread is preempted, given the setting `span_max`.
    pub(crate) fn longest(span_max: Micros) -> Micros {
        span_max.max(LONG.1)
    }

    fn may_stop(&self, work: Work) -> bool {
        is_at(work) && self.ended.get().is_none()
    }

    /// The thread may be overtaken here, if this is its work.
    pub fn here(&self, work: Work) {
        if self.may_stop(work) && self.rng.chance(self.chance) {
            give_up_turn(Turn::Stopped(self.rng.log_between(1, self.span_max)));
        }
    }

    /// The thread is at something that takes long, if this is its work: it is overtaken more often, and for longer.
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
    fn a_job_is_overtaken_and_goes_on() {
        let stops = Stops::new(Rng::of(1, "stops"), 1_000_000, 9);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let (note, own) = (seen.clone(), stops.clone());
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
        // It is dropped in the middle, and outside nothing stops.
        drop(thread);
        stops.here(Work::Apply);
        assert_eq!(*lock(&seen), [1, 2, 3]);
    }

    #[test]
    fn a_spare_stack_holds_nothing_of_its_thread() {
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
