//! Chooses the executor's next task by random priorities that seldom change (PCT: Burckhardt et al., ASPLOS 2010).
//!
//! A uniform draw lets every ready task run soon, so a long chain of steps hardly ever finishes before a single step of
//! another task. With priorities, that happens in every second run.

use std::collections::BTreeMap;

use crate::base::rng::{Rng, mix};

/// A queue of ready tasks, identified by their numbers, which yields them in the order of randomly assigned priorities.
pub(super) struct Priorities<T> {
    rng: Rng,
    /// The random value that is hashed with a task's number to give its priority. Redrawing it reshuffles all
    /// priorities.
    salt: u64,
    /// The chance at each step, in parts per million, that the task which runs is demoted below all others.
    changes: u32,
    /// The demoted tasks by number, each with the step at which it was demoted. The most recently demoted has the
    /// lowest priority.
    demoted: BTreeMap<u64, u64>,
    steps: u64,
    last: Option<u64>,
    ready: Vec<(u64, T)>,
}

/// Once this many tasks have been demoted, all priorities are redrawn, because a run is far longer than the programs
/// that PCT was designed for.
const DEMOTIONS_MAX: usize = 16;

impl<T> Priorities<T> {
    pub fn new(rng: Rng) -> Self {
        let salt = rng.bits();
        let changes = rng.log_between(1_000, 100_000) as u32;
        Self { rng, salt, changes, demoted: BTreeMap::new(), steps: 0, last: None, ready: Vec::new() }
    }

    /// Adds a ready task. If it is the task that has just run, it woke itself in order to yield, and is demoted below
    /// all others.
    pub fn add(&mut self, number: u64, task: T) {
        if self.last == Some(number) {
            self.demoted.insert(number, self.steps);
        }
        self.ready.push((number, task));
    }

    /// Removes and returns the ready task with the highest priority.
    pub fn next(&mut self) -> Option<T> {
        // `None` sorts first, so a task that was never demoted precedes all demoted ones.
        let first = self
            .ready
            .iter()
            .enumerate()
            .min_by_key(|(_, (number, _))| (self.demoted.get(number), mix(self.salt ^ number)));
        let Some((position, _)) = first else {
            self.last = None;
            if self.demoted.len() >= DEMOTIONS_MAX {
                self.demoted.clear();
                self.salt = self.rng.bits();
            }
            return None;
        };
        let (number, task) = self.ready.swap_remove(position);
        self.steps += 1;
        self.last = Some(number);
        if self.rng.chance(self.changes) {
            self.demoted.insert(number, self.steps);
        }
        Some(task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_chain_overtakes_a_single_step_in_many_runs() {
        let overtakes = |seed: &u64| {
            let mut ready = Priorities::new(Rng::of(*seed, "order"));
            (0..2).for_each(|task| ready.add(task, task));
            // Tasks 1 and 2 wake each other. A uniform draw would leave task 0 waiting in only one run in a million.
            (0..20).all(|_| {
                ready.next().filter(|task| *task != 0).inspect(|task| ready.add(3 - task, 3 - task)).is_some()
            })
        };
        assert!((0..100).filter(overtakes).count() >= 10);
    }

    #[test]
    fn a_task_that_wakes_itself_lets_the_others_go_first() {
        let mut ready = Priorities::new(Rng::of(1, "order"));
        (0..2).for_each(|task| ready.add(task, task));
        let first = ready.next().expect("two are ready");
        ready.add(first, first);
        assert_eq!(ready.next(), Some(1 - first));
    }
}
