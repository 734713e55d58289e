//! One run of a coverage-guided search. `sim explore` and the short searches of `--worlds explored` both consist of
//! these.

use std::time::Duration;

use super::own_thread::on_own_thread;
use crate::{
    plan::Scenario,
    run::{Verdict, on_event_loop_with_history},
    tools::explore::{Corpus, cost, features},
};

/// One finished run of an exploration: its scenario, its verdict, and the coverage features that it reached.
pub(super) struct Trial<'a> {
    scenario: &'a Scenario,
    pub verdict: Verdict,
    reached: Vec<u64>,
}

impl<'a> Trial<'a> {
    pub fn of(scenario: &'a Scenario) -> anyhow::Result<Self> {
        let own = scenario.clone();
        let verdict = on_own_thread(scenario.plan.seed, move || on_event_loop_with_history(&own))?;
        Ok(Self { scenario, reached: Vec::from_iter(features(&verdict)), verdict })
    }

    pub fn cpu(&self) -> Duration {
        let (run_time, oracle_time) = self.verdict.took;
        run_time + oracle_time
    }

    /// Offers this run's plan to `corpus`. Returns whether it was kept, because it reached new features.
    pub fn add_to(self, corpus: &mut Corpus) -> bool {
        corpus.add(self.scenario, self.reached, cost(&self.verdict))
    }
}
