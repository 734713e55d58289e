//! Regression tests that replay the plans in `tests/fixtures/pinned`, each of which once exposed a bug. A plan must run
//! without a violation, and must still reach the events that characterize the bug's situation.
#![allow(clippy::disallowed_methods, reason = "reads the fixtures")]

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, de::DeserializeOwned};
use sim::{
    managed,
    plan::Scenario,
    run::{self, Verdict},
};

fn fixtures(folder: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(folder)
}

fn read<P: DeserializeOwned>(path: &Path) -> P {
    let text = std::fs::read_to_string(path).expect("a plan");
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The contents of a pinned plan's file, as `sim shrink --reaching` writes it: a scenario, and the events that its run
/// must reach.
#[derive(Deserialize)]
struct Pinned {
    #[serde(default)]
    reaches: Vec<String>,
    #[serde(flatten)]
    scenario: Scenario,
}

/// How many other seeds are tried for a plan that has lost its situation.
const OTHER_SEEDS: u64 = 100;

/// Says how to mend a plan that has lost its situation. Any change of the server's timing can cause that, and the same
/// steps and faults often reach it again with another seed.
fn advise(mut scenario: Scenario, reaches: &[String], run: fn(&Scenario, bool) -> Verdict) -> String {
    for _ in 0..OTHER_SEEDS {
        scenario.plan.seed += 1;
        let seed = scenario.plan.seed;
        let verdict = run(&scenario, false);
        if !verdict.is_clean() {
            return format!("With the seed {seed} it fails: {:?}", verdict.violations);
        }
        if reaches.iter().all(|event| verdict.reaches(event)) {
            return format!("Set its seed to {seed}");
        }
    }
    "Find it anew with `sim run --reaching`".into()
}

/// Runs each pinned plan in the fixture directory `folder`. Fails with a list of all plans that have a violation or
/// don't reach their events.
fn stay_clean(folder: &str, run: fn(&Scenario, bool) -> Verdict) {
    let files = std::fs::read_dir(fixtures(folder))
        .expect("the fixtures")
        .map(|file| file.expect("a fixture").path());
    let plans: Vec<PathBuf> = files.filter(|path| path.extension() == Some(OsStr::new("json"))).collect();
    assert!(!plans.is_empty(), "there are no plans in {folder}");
    let judge = |path: &PathBuf| {
        let Pinned { reaches, scenario } = read(path);
        let name = path.display();
        let verdict = run(&scenario, false);
        if !verdict.is_clean() {
            return Some(format!("{name}: {:?}", verdict.violations));
        }
        if reaches.is_empty() {
            return Some(format!("{name} must list the events that it reaches"));
        }
        let missed: Vec<&String> = reaches.iter().filter(|event| !verdict.reaches(event)).collect();
        if missed.is_empty() {
            return None;
        }
        Some(format!("{name} no longer reaches {missed:?}. {}", advise(scenario, &reaches, run)))
    };
    let failures: Vec<String> = plans.iter().filter_map(judge).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn pinned_plans_reach_their_situations_and_stay_clean() {
    stay_clean("pinned", run::scenario_on_event_loop);
}

#[test]
fn pinned_plans_on_madsim_reach_their_situations_and_stay_clean() {
    stay_clean("pinned/whole", run::scenario_on_madsim);
}

/// A disaster simulation generates its faults while it runs, so its pinned file holds little more than a seed and the
/// events to reach.
#[test]
fn pinned_disasters_reach_their_situations_and_stay_clean() {
    stay_clean("pinned/disasters", run::scenario_on_event_loop);
}

#[test]
fn a_damaged_leader_lets_a_lagging_follower_catch_up() {
    let mut scenario: Scenario = read(&fixtures("pinned/damaged-leader.json"));
    for (seed, situation) in
        [(5, "damaged leader: followers lag"), (6, "damaged leader: it has the highest priority")]
    {
        scenario.plan.seed = seed;
        let verdict = run::scenario_on_event_loop(&scenario, false);
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
        assert!(verdict.counts.contains_key(situation), "seed {seed} lacks the situation: {situation}");
    }
}

/// Runs a pinned plan of managed membership with `timings` consecutive seeds, starting at the plan's own. Each run must
/// have no violation, and must reach the event `episode`.
fn managed_stays_clean(file: &str, timings: u64, episode: &str) {
    let mut plan: managed::Plan = read(&fixtures("pinned/managed").join(file));
    for _ in 0..timings {
        let outcome = managed::run_plan(&plan);
        assert!(outcome.violations.is_empty(), "seed {}: {:?}", plan.seed, outcome.violations);
        assert!(outcome.counts.contains_key(episode), "seed {} lacks the episode: {episode}", plan.seed);
        plan.seed += 1;
    }
}

#[test]
fn a_pod_that_loses_its_volume_joins_although_it_lists_only_itself() {
    managed_stays_clean("first-pod-loses-its-volume.json", 1, "all on a list lose their volumes");
}

#[test]
fn a_pod_without_data_notices_members_whose_probes_are_held_up() {
    managed_stays_clean("volume-is-lost-after-a-partition.json", 1, "waiting pod dialed by a member");
}

#[test]
fn a_member_that_restarts_right_after_a_long_join_is_not_removed() {
    managed_stays_clean("restart-right-after-a-long-join.json", 1, "learner cut off");
}

#[test]
fn pods_that_are_scaled_away_together_all_leave() {
    managed_stays_clean("shrink-from-five-to-one.json", 12, "shrink in two steps");
}
