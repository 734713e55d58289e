//! The corpus for coverage-guided exploration, which `sim explore` uses. Like a fuzzer's corpus, it keeps the plans
//! that reach new coverage features, and picks the ones to mutate.
//!
//! ```text
//!   fresh seed ─────────────┬─▶ run ─▶ features ─▶ any new? ─▶ corpus ─┐
//!                           └──────────────── mutate ◀─────────────────┘
//! ```
//!
//! A run is a pure function of its plan. So a mutated plan behaves like its parent up to the first change, and
//! continues from the rare state that the parent reached.

mod features;

use std::collections::BTreeMap;

pub(crate) use self::features::features;
use crate::{base::rng::Rng, plan::Scenario, run::Verdict};

/// The maximum number of plans in the corpus. When it is full, the least promising plan is evicted.
const CORPUS_MAX: usize = 2_000;

/// The number of plans that are sampled from the corpus to choose the next one to mutate. The most promising of them is
/// chosen.
const CANDIDATES: usize = 8;

/// Estimates the cost of running a mutation of a plan, as the number of client calls and peer messages in the plan's
/// own run.
pub(crate) fn cost(verdict: &Verdict) -> u64 {
    (verdict.history.ops.len() + verdict.history.messages.len()) as u64
}

struct Entry {
    scenario: Scenario,
    /// The coverage features that this plan was the first to reach.
    found: Vec<u64>,
    cost: u64,
    mutants: u64,
}

/// The plans that were the first to reach some coverage feature, and are candidates for mutation.
#[derive(Default)]
pub(crate) struct Corpus {
    entries: Vec<Entry>,
    /// For each coverage feature, the number of runs that have reached it.
    seen: BTreeMap<u64, u64>,
}

impl Corpus {
    /// Counts the coverage features of a finished run, and keeps its plan if any of them is new. Returns whether the
    /// plan was kept.
    pub fn add(&mut self, scenario: &Scenario, features: impl IntoIterator<Item = u64>, cost: u64) -> bool {
        let mut found = Vec::new();
        for feature in features {
            let runs = self.seen.entry(feature).or_default();
            *runs += 1;
            if *runs == 1 {
                found.push(feature);
            }
        }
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

    /// Scores the plan at index `at`; a lower score is more promising. The score grows with the plan's cost, the number
    /// of times it was mutated, and the number of runs that reach its rarest feature.
    fn burden(&self, at: usize) -> u64 {
        let entry = &self.entries[at];
        let rarest = entry.found.iter().map(|feature| self.seen[feature]).min().unwrap_or(1);
        (rarest + entry.mutants).saturating_mul(entry.cost.max(1))
    }

    /// Picks a promising plan to mutate next. Returns `None` if the corpus is empty.
    pub fn pick(&mut self, rng: &Rng) -> Option<Scenario> {
        let count = self.entries.len();
        let drawn = (0..CANDIDATES.min(count)).map(|_| rng.below(count as u64) as usize);
        let best = drawn.min_by_key(|at| self.burden(*at))?;
        self.entries[best].mutants += 1;
        Some(self.entries[best].scenario.clone())
    }

    /// Returns the number of plans in the corpus, and the number of distinct coverage features reached.
    pub fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.seen.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm::Swarm;

    #[test]
    fn corpus_keeps_new_features_and_prefers_rare_ones() {
        let mut corpus = Corpus::default();
        let rng = Rng::of(1, "picks");
        let common = Swarm::default().tiny(1);
        let rare = Swarm::default().tiny(2);
        assert_eq!(corpus.pick(&rng), None);
        assert!(corpus.add(&common, [1], 10) && corpus.add(&rare, [1, 2], 10));
        assert!((0..1_000).all(|_| !corpus.add(&common, [1], 10)));
        assert_eq!(corpus.size(), (2, 2));
        assert!((0..100).filter(|_| corpus.pick(&rng).as_ref() == Some(&rare)).count() > 60);
    }
}
