//! Keeps the plans that reach something new, and mutates them, as a fuzzer does.
//!
//! ```text
//!   fresh seed ─────────────┬─▶ run ─▶ features ─▶ any new? ─▶ corpus ─┐
//!                           └──────────────── mutate ◀─────────────────┘
//! ```
//!
//! A run is a function of its plan, so a mutant does what its parent did up to the first change, and goes on from the
//! rare state that the parent had reached.

mod features;

use std::collections::BTreeMap;

pub(crate) use self::features::features;
use crate::{base::rng::Rng, plan::Scenario, run::Verdict};

/// How many plans are kept. Beyond it, the one goes that is the least rare.
const CORPUS_MAX: usize = 2_000;

/// Of so many drawn plans, the most promising is mutated.
const CANDIDATES: usize = 8;

/// How many calls and messages a run had: what a mutant of its plan will cost.
pub(crate) fn cost(verdict: &Verdict) -> u64 {
    (verdict.history.ops.len() + verdict.history.messages.len()) as u64
}

struct Entry {
    scenario: Scenario,
    /// What it was the first to reach.
    found: Vec<u64>,
    cost: u64,
    mutants: u64,
}

/// The plans that have reached something first.
#[derive(Default)]
pub(crate) struct Corpus {
    entries: Vec<Entry>,
    /// How many runs have had each feature.
    seen: BTreeMap<u64, u64>,
}

impl Corpus {
    /// Notes a run. Says whether its plan is kept.
    pub fn add(&mut self, scenario: &Scenario, features: impl IntoIterator<Item = u64>, cost: u64) -> bool {
        let is_new =
            |feature: &u64| *self.seen.entry(*feature).and_modify(|runs| *runs += 1).or_insert(1) == 1;
        let found: Vec<u64> = features.into_iter().filter(is_new).collect();
        if found.is_empty() {
            return false;
        }
        if self.entries.len() == CORPUS_MAX
            && let Some(least) = (0..CORPUS_MAX).max_by_key(|at| self.burden(*at))
        {
            self.entries.swap_remove(least);
        }
        self.entries.push(Entry { scenario: scenario.clone(), found, cost, mutants: 0 });
        true
    }

    /// What speaks against a plan: other runs reach what it found, it costs much, or it has had its turns.
    fn burden(&self, at: usize) -> u64 {
        let entry = &self.entries[at];
        let rarest = entry.found.iter().map(|feature| self.seen[feature]).min().unwrap_or(1);
        (rarest + entry.mutants).saturating_mul(entry.cost.max(1))
    }

    /// A plan to mutate next; none while there is none.
    pub fn pick(&mut self, rng: &Rng) -> Option<Scenario> {
        let kept = self.entries.len();
        let drawn = (0..CANDIDATES.min(kept)).map(|_| rng.below(kept as u64) as usize);
        let best = drawn.min_by_key(|at| self.burden(*at))?;
        self.entries[best].mutants += 1;
        Some(self.entries[best].scenario.clone())
    }

    /// How many plans are kept, and how many features were reached.
    pub fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.seen.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm::Swarm;

    #[test]
    fn what_is_new_is_kept_and_what_stays_rare_is_picked() {
        let (mut corpus, rng) = (Corpus::default(), Rng::of(1, "picks"));
        let (common, rare) = (Swarm::default().tiny(1), Swarm::default().tiny(2));
        assert_eq!(corpus.pick(&rng), None);
        assert!(corpus.add(&common, [1], 10) && corpus.add(&rare, [1, 2], 10));
        assert!((0..1_000).all(|_| !corpus.add(&common, [1], 10)));
        assert_eq!(corpus.size(), (2, 2));
        assert!((0..100).filter(|_| corpus.pick(&rng).as_ref() == Some(&rare)).count() > 60);
    }
}
