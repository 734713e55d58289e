//! Regressions: plans that once failed. Each has to stay clean, and to reach the events that make its situation.
#![allow(clippy::disallowed_methods, reason = "reads the fixtures")]

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, de::DeserializeOwned};
use sim::{
    managed,
    plan::{Extra, Scenario, swarm::Swarm},
    run::{self, Verdict},
};

fn fixtures(folder: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(folder)
}

fn read<P: DeserializeOwned>(path: &Path) -> P {
    let text = std::fs::read_to_string(path).expect("a plan");
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// A file as `sim shrink --reaching` writes it.
#[derive(Deserialize)]
struct Pinned {
    #[serde(default)]
    reaches: Vec<String>,
    #[serde(flatten)]
    scenario: Scenario,
}

/// Runs each plan of a folder, and reports all that fail.
fn stay_clean(folder: &str, run: fn(&Scenario, bool) -> Verdict) {
    let files = std::fs::read_dir(fixtures(folder))
        .expect("the fixtures")
        .map(|file| file.expect("a fixture").path());
    let plans: Vec<PathBuf> = files.filter(|path| path.extension() == Some(OsStr::new("json"))).collect();
    assert!(!plans.is_empty(), "there are no plans in {folder}");
    let judge = |path: &PathBuf| {
        let (Pinned { reaches, scenario }, name) = (read(path), path.display());
        let verdict = run(&scenario, false);
        if !verdict.is_clean() {
            return Some(format!("{name}: {:?}", verdict.violations));
        }
        (reaches.is_empty() || !reaches.iter().all(|event| verdict.reaches(event))).then(|| {
            format!(
                "{name} must reach its situation, {reaches:?}. It has {:?} {:?}",
                verdict.counts, verdict.outcomes
            )
        })
    };
    let failures: Vec<String> = plans.iter().filter_map(judge).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn pinned_plans_reach_their_situations_and_stay_clean() {
    stay_clean("pinned", run::storm_scenario);
}

#[test]
fn pinned_plans_on_madsim_reach_their_situations_and_stay_clean() {
    stay_clean("pinned/whole", run::whole_scenario);
}

/// These have failed. Their plans are too large to keep.
#[test]
fn pinned_large_worlds_stay_clean() {
    for (seed, what) in [
        (830_760, "a member is replaced after it has raised CORRUPT"),
        (831_160, "a new member gets a removed one's id"),
        (900_144, "the target of a leadership transfer needs a snapshot"),
        (1_106_744, "a member is killed before the end of its repair is durable"),
        (1_316_384, "the heartbeats of a transfer's target wait in the inbox before the request"),
        (1_900_188, "a member forgets an unsynced term, and repairs its WAL by a checkpoint"),
        (1_714_175, "a snapshot in etcd's form comes between the first two v2 writes, which fail"),
        (2_006_123, "a peer that lags lists a new member's predecessor as unstarted"),
        (3_928_144, "a deposed leader's snapshot arrives while retention removes the deltas after it"),
        (2_316_224, "without pre-vote and on slow disks, a voter with an old log ends each term"),
        (2_604_040, "a member's clock is set back between its third repair and its fourth"),
        (4_108_408, "a disk is to rot while the other of two voters replays its log"),
        (4_904_072, "progress notifications are frequent while tasks lag"),
        (5_610_008, "a member removes itself, and asks a peer that has just restarted for the list"),
        (5_810_448, "a member is lost for good while the operator restarts all to lift their quota"),
        (6_202_008, "a new member with an empty log is removed while it is down"),
        (6_700_488, "rows are slow, and a hundred watches catch up after a restart"),
        (15_532_008, "clients of slow disks write faster than appends of one entry replicate"),
    ] {
        let verdict = run::storm_scenario(&Scenario::drawn(Swarm::default().plan(seed)), false);
        assert!(verdict.is_clean(), "{what}: {:?}", verdict.violations);
    }
}

#[test]
fn pinned_tiny_worlds_stay_clean() {
    for (seed, what) in [
        (15_300_141, "a new member catches up through a send queue that is shorter than the window"),
        (38, "the next chunk of a range is read ahead for a reader that never comes back"),
        (5_620_055, "stalled readers hold the memory that a long read needs"),
        (5_622_514, "a follower that is cut off for good uploads a delta before the leader"),
    ] {
        let verdict = run::storm_scenario(&Swarm::default().tiny(seed), false);
        assert!(verdict.is_clean(), "{what}: {:?}", verdict.violations);
    }
}

/// A disaster draws its faults as it runs, so its seed is all its plan. These have failed.
#[test]
fn pinned_disasters_stay_clean() {
    let plain = [300_013, 300_038, 300_551];
    for seed in plain.into_iter().chain([
        50, 59, 61, 62, 91, 96, 102, 1_308_223, 4_002_207, 6_004_447, 6_528_287, 7_000_218, 13_000_023,
    ]) {
        let mut scenario = Swarm::default().disaster(seed);
        if plain.contains(&seed) {
            scenario.extras.remove(&Extra::Overwrites);
        }
        let verdict = run::storm_scenario(&scenario, false);
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
    }
}

#[test]
fn a_damaged_leader_lets_a_lagging_follower_catch_up() {
    let mut scenario: Scenario = read(&fixtures("pinned/damaged-leader.json"));
    for (seed, situation) in
        [(5, "damaged leader: followers lag"), (6, "damaged leader: it has the highest priority")]
    {
        scenario.plan.seed = seed;
        let verdict = run::storm_scenario(&scenario, false);
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
        assert!(verdict.counts.contains_key(situation), "seed {seed} lacks the situation: {situation}");
    }
}

/// Runs a plan of managed membership with several timings, from its own on. Each has to reach `episode`.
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
fn pods_that_are_scaled_away_together_all_leave() {
    managed_stays_clean("shrink-from-five-to-one.json", 12, "shrink in two steps");
}
