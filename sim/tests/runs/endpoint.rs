//! The scripted checks that an endpoint is one server. Release 0.4 fails each of these seeds.

use sim::{
    plan::{Scenario, swarm::Swarm},
    run,
};

fn passes(scenario: &Scenario, rule: &str) {
    let (verdict, seed) = (run::storm_scenario(scenario, false), scenario.plan.seed);
    assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
    assert!(verdict.counts.contains_key(rule), "seed {seed} no longer ends with the check of {rule}");
}

#[test]
fn a_healthy_cluster_with_default_timeouts_passes_each_check() {
    let seeds: [(&str, &[u64]); 6] = [
        ("endpoint/write-order", &[13, 72, 118, 126, 216]),
        ("endpoint/abandoned-write", &[170, 204, 214]),
        ("endpoint/reflection", &[19, 29, 51, 181]),
        ("endpoint/catch-up", &[55, 198]),
        ("endpoint/closed-watch", &[17]),
        ("endpoint/paused-leader", &[23]),
    ];
    let mut scenario: Scenario =
        serde_json::from_str(include_str!("../fixtures/healthy.json")).expect("a plan");
    for (rule, seeds) in seeds {
        for seed in seeds.iter().copied() {
            scenario.plan.seed = seed;
            passes(&scenario, rule);
        }
    }
}

#[test]
fn a_lock_outlives_its_token() {
    passes(&Swarm::default().tiny(28), "endpoint/lock-outlives-token");
}
