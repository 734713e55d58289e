//! Tests simulations that include the gRPC proxy. They must have no violations, be deterministic, and reach the
//! situations that the proxy's oracle checks, such as cached responses and shared watches.

use std::collections::BTreeSet;

use sim::{
    plan::{Scenario, ScenarioOption, swarm::Swarm},
    run,
};

fn scenario(seed: u64) -> Scenario {
    let swarm = Swarm { members: 3, steps_max: 20, stormy: 8_000_000, ..Swarm::default() };
    Scenario::new(swarm.plan(seed), [ScenarioOption::Proxy, ScenarioOption::EarlyEnd])
}

#[test]
fn clients_are_served_from_caches_and_shared_watches() {
    let mut reached = BTreeSet::new();
    for seed in 0..12 {
        let verdict = run::scenario_on_event_loop(&scenario(seed), false);
        // Print the details here, because the simulator's panic hook captures the message of a failed assertion.
        println!("seed {seed}: {:?} {:?}", verdict.violations, verdict.counts);
        assert!(verdict.is_clean(), "seed {seed}");
        reached.extend(verdict.counts.into_keys());
    }
    let wanted = [
        "response from the cache",
        "response from held keys",
        "response shared by watches",
        "restart",
        "examined",
    ];
    for what in wanted {
        assert!(reached.contains(&format!("proxy: {what}")), "never {what}");
    }
}

#[test]
fn a_run_with_proxies_repeats() {
    let hash = || run::scenario_on_event_loop(&scenario(1), false).hash;
    assert_eq!(hash(), hash());
}
