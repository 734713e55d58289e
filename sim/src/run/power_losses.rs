//! Exhaustive power-loss testing, for runs with `ScenarioOption::EveryPowerLoss`. It injects a power loss at every disk
//! operation of a repair, a snapshot install or a forced start, instead of relying on random faults to hit each one.
//!
//! Each of these procedures begins with a member's restart. A run is deterministic, so repeating it recreates the disk
//! and all other state at a given operation. The member then recovers among its peers, under all oracles. Takeovers and
//! restores need no peers, so they are tested on copies of the disk, in the first run only.

use std::sync::Arc;

use super::Verdict;
use crate::{
    cluster::simulated::PlannedLoss,
    plan::{Scenario, ScenarioOption},
};

/// Calls `run` once without a power loss, and then once for each disk operation of each restart with a power loss in
/// it, until a run fails. Returns the last verdict, with the event counts and times of all runs added up.
pub(super) fn enumerate(
    scenario: &Scenario,
    run: impl Fn(&Scenario, Option<Arc<PlannedLoss>>) -> Verdict,
) -> Verdict {
    let mut last = run(scenario, None);
    let mut loss = PlannedLoss::new(0, 0);
    let options = scenario
        .extras
        .iter()
        .copied()
        .filter(|option| ![ScenarioOption::EveryPowerLoss, ScenarioOption::Takeovers].contains(option))
        .chain([ScenarioOption::Aftershocks]);
    let repeated = Scenario::new(scenario.plan.clone(), options);

    while last.is_clean() {
        let earlier = std::mem::replace(&mut last, run(&repeated, Some(loss.clone())));
        last.hash = last.hash.wrapping_add(earlier.hash.rotate_left(1));
        last.simulated += earlier.simulated;
        last.took = (last.took.0 + earlier.took.0, last.took.1 + earlier.took.1);
        for (name, count) in earlier.counts {
            *last.counts.entry(name).or_default() += count;
        }
        if loss.has_struck() {
            *last.counts.entry("power lost in a restart".into()).or_default() += 1;
        }

        let suffix =
            format!(" (with a power loss in operation {} of restart {})", loss.operation, loss.restart);
        for violation in &mut last.violations {
            violation.push_str(&suffix);
        }

        loss = match (loss.was_armed(), loss.has_struck()) {
            (true, true) => PlannedLoss::new(loss.restart, loss.operation + 1),
            (true, false) => PlannedLoss::new(loss.restart + 1, 0),
            (false, _) => break,
        };
    }
    last
}
