//! Tests simulations in which members communicate through the production peer transport. The runs must reach each of
//! several connection faults, have no violations, and be deterministic.

use std::collections::BTreeSet;

use sim::{
    plan::{Scenario, ScenarioOption, swarm::Swarm},
    run,
};

/// The maximum number of seeds within which the runs must reach all events in [`REACHED`].
const SEEDS_MAX: u64 = 100;

const REACHED: [&str; 6] = [
    "connection reset",
    "connection half open",
    "writer held back by a full window",
    "message dropped by a full queue",
    "snapshot transferred",
    "link judged after the faults",
];

fn scenario(seed: u64) -> Scenario {
    Scenario::new(Swarm { members: 3, ..Swarm::default() }.plan(seed), [ScenarioOption::Transport])
}

#[test]
fn transport_runs_reach_each_fault_without_violations() {
    let mut missing = BTreeSet::from(REACHED);
    for seed in 0..SEEDS_MAX {
        let verdict = run::scenario_on_event_loop(&scenario(seed), false);
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
        missing.retain(|what| !verdict.counts.contains_key(*what));
        if missing.is_empty() {
            return assert_eq!(
                run::scenario_on_event_loop(&scenario(seed), true).hash,
                verdict.hash,
                "seed {seed}"
            );
        }
    }
    panic!("never reached: {missing:?}");
}
