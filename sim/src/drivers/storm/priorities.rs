//! Which ready task runs next, by priorities that seldom change (PCT: Burckhardt et al., ASPLOS 2010).
//!
//! A uniform draw lets every ready task run soon, so a long chain of steps hardly ever finishes before one step of another
//! task. Under priorities it does so in every second run.

use std::collections::BTreeMap;

use crate::base::rng::{Rng, mix};

/// The tasks that are ready, known by their numbers.
pub(super) struct Priorities<T> {
    rng: Rng,
    /// Decides all tasks' priorities, until it is drawn anew.
    salt: u64,
    /// At how many in a million steps the task that runs falls below all others.
    changes: u32,
    /// Those that fell, and when: the last one is the lowest.
    fallen: BTreeMap<u64, u64>,
    steps: u64,
    last: Option<u64>,
    ready: Vec<(u64, T)>,
}

/// After so many falls all priorities are drawn anew: a run is far longer than the programs that PCT was made for.
const FALLS_MAX: usize = 16;

impl<T> Priorities<T> {
    pub fn new(rng: Rng) -> Self {
        let (salt, changes) = (rng.bits(), rng.log_between(1_000, 100_000) as u32);
        Self { rng, salt, changes, fallen: BTreeMap::new(), steps: 0, last: None, ready: Vec::new() }
    }

    /// A task is ready. If it has just run, it has woken itself to let others go first.
    pub fn add(&mut self, number: u64, task: T) {
        if self.last == Some(number) {
            self.fallen.insert(number, self.steps);
        }
        self.ready.push((number, task));
    }

    /// Takes the task that runs next.
    pub fn next(&mut self) -> Option<T> {
        let rank = |number: u64| (self.fallen.get(&number), mix(self.salt ^ number));
        let first = (0..self.ready.len()).min_by_key(|at| rank(self.ready[*at].0));
        let Some((number, task)) = first.map(|at| self.ready.swap_remove(at)) else {
            self.last = None;
            if self.fallen.len() >= FALLS_MAX {
                self.fallen.clear();
                self.salt = self.rng.bits();
            }
            return None;
        };
        (self.steps, self.last) = (self.steps + 1, Some(number));
        if self.rng.chance(self.changes) {
            self.fallen.insert(number, self.steps);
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
            // Tasks 1 and 2 wake each other. A uniform draw would leave task 0 waiting in one run of a million.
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
