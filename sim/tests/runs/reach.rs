//! Tests that the simulated clients cover the whole API: each method, request field and enum value is sent and
//! answered. The tests run seeds until everything is covered, so they don't depend on the plan that a particular seed
//! generates.
#![allow(clippy::disallowed_methods, reason = "runs the command")]

use std::{collections::BTreeSet, process::Command};

use sim::{
    plan::{Scenario, ScenarioOption, swarm::Swarm},
    run,
};

/// The maximum number of seeds to run before missing API coverage fails a test. It is many times the number that is
/// usually needed.
const SEEDS_MAX: u64 = 1_000;

const BATCH: u64 = 10;

/// For each interface in the `--reach` report, the minimum number of methods or options that the report must track.
const KINDS: [(&str, u64); 5] = [
    ("methods", 49),
    ("proxy_options", 100),
    ("v2_options", 81),
    ("metadata_options", 7),
    ("quota_options", 5),
];

/// Runs `seeds` on a single member without faults, and returns the API coverage report of `sim run --reach` as JSON.
fn reach(seeds: &str, arguments: &[&str]) -> serde_json::Value {
    let mut sim = Command::new(env!("CARGO_BIN_EXE_sim"));
    sim.args([
        "run",
        "--reach",
        "--json",
        "--fair-weather",
        "--members",
        "1",
        "--stormy",
        "4",
        "--steps",
        "400",
    ]);
    let done = sim.args(["--seeds", seeds]).args(arguments).output().expect("the simulator runs");
    let mut said: serde_json::Value = serde_json::from_slice(&done.stdout).expect("nothing but JSON");
    assert!(done.status.success(), "{:#}", said["failed"]);
    said["reach"].take()
}

#[test]
fn each_method_field_and_enum_value_is_sent_and_answered() {
    let mut missing: Option<BTreeSet<String>> = None;
    for first in (0..SEEDS_MAX).step_by(BATCH as usize) {
        // Only runs that don't end early have clients of the v2 API.
        let worlds = if (first / BATCH).is_multiple_of(2) { "tiny" } else { "large" };
        let report = reach(&format!("{first}..{}", first + BATCH), &["--worlds", worlds]);
        for (kind, least) in KINDS {
            assert!(report[kind]["of"].as_u64() >= Some(least), "{kind}: {report:#}");
        }
        let gaps = ["never_sent", "never_answered"].map(|gap| report[gap].as_array().expect("a list"));
        let gaps: BTreeSet<String> = gaps.into_iter().flatten().map(ToString::to_string).collect();
        let missing = missing.get_or_insert_with(|| gaps.clone());
        missing.retain(|item| gaps.contains(item));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no client sends these, or no member answers them: {missing:#?}");
}

#[test]
fn api_coverage_includes_runs_in_child_processes() {
    let report = reach("0..2", &["--driver", "whole", "--jobs", "2"]);
    let sent = report["methods"]["sent"].as_u64().expect("a number");
    assert!((3..49).contains(&sent), "{report:#}");
}

#[test]
fn streams_alarms_and_the_loss_of_a_leader_are_checked() {
    let mut missing = BTreeSet::from([
        "range streamed in parts",
        "backup streamed",
        "leader observed",
        "hashes of backends compared",
        "alarms raised by an operator",
        "member cut off from its peers alone",
    ]);
    let swarm = Swarm { members: 2, steps_max: 16, stormy: 4_000_000, fair_weather: true };
    for seed in 0..SEEDS_MAX {
        let mut plan = swarm.plan(seed);
        plan.knobs.tuning.chunk_keys_max = 1;
        let verdict = run::scenario_on_event_loop(&Scenario::new(plan, [ScenarioOption::WholeApi]), false);
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
        missing.retain(|event| !verdict.counts.contains_key(*event));
        if missing.is_empty() {
            return;
        }
    }
    panic!("never: {missing:?}");
}
