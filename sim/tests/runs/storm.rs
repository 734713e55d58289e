//! Tests the simulator on the event-loop driver. Each kind of run must pass and be deterministic, and the `sim` command
//! must give the right output and exit codes.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "runs the command")]

use std::process::{Command, Output};

use sim::{plan::swarm::Swarm, run};

/// The number of seeds of the managed-membership simulation that must run without a violation.
const MANAGED_SEEDS: u64 = 60;

/// The number of seeds that are run twice to check determinism.
const TWICE: u64 = 10;

fn sim(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output().expect("the simulator runs")
}

/// Executes `sim run` with `arguments`, asserts that it finds no violation, and returns its summary.
fn summary_of(arguments: &str) -> serde_json::Value {
    let done =
        sim(&["run", "--keep-going", "--json"].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>());
    let said: serde_json::Value = serde_json::from_slice(&done.stdout).expect("nothing but JSON");
    assert_eq!(done.status.code(), Some(0), "{:#}", said["failed"]);
    said
}

/// Returns the event counts of [`summary_of`].
fn events_of(arguments: &str) -> serde_json::Value {
    summary_of(arguments)["happened"].take()
}

#[test]
fn replicas_in_dense_runs_lag_restart_and_get_snapshots() {
    let events = events_of("--worlds dense --members 3 --seeds 0..60");
    for event in
        ["messages held", "kill", "backend replaced by a snapshot", "memory audited", "resources judged"]
    {
        assert!(events[event].is_u64(), "{event}: {events:#}");
    }
}

#[test]
fn dense_runs_call_each_service_and_run_the_final_checks() {
    let events = events_of("--worlds dense --members 3 --with v2,divergence --seeds 0..30");
    for event in ["each service called", "v2 response judged", "member with another state"] {
        assert!(events[event].is_u64(), "{event}: {events:#}");
    }
}

#[test]
fn unsafe_requests_are_refused() {
    let summary = summary_of("--worlds tiny --fair-weather --steps 10 --with unsafe_requests --seeds 0..16");
    let judged = &summary["rules"]["unsafe/refused"];
    assert!(judged["seeds"].as_u64() > Some(4), "{judged:#}");
}

#[test]
fn prologues_build_pasts_that_sweeps_and_slow_readers_use() {
    let events = events_of("--worlds dense --members 3 --with revisits,slow_readers --seeds 0..100");
    for event in [
        "prologue finished",
        "disk rolled back",
        "member repaired",
        "client of a sweep",
        "slow reader outlasted a compaction",
        "slow reader outlasted a snapshot",
        "read before a publication",
        "cached values evicted",
    ] {
        assert!(events[event].is_u64(), "{event}: {events:#}");
    }
}

#[test]
fn v2_clients_are_served_and_checked() {
    let verdict =
        run::on_event_loop(&Swarm { members: 3, fair_weather: true, ..Swarm::default() }.plan(3), false);
    assert!(verdict.is_clean(), "{:?}", verdict.violations);
    assert!(verdict.counts["v2 response judged"] > 100, "{:?}", verdict.counts);
}

#[test]
fn a_seed_is_the_same_run_every_time() {
    for seed in 0..TWICE {
        let plan = Swarm::default().plan(seed);
        // Run another seed concurrently, to expose any state that threads share.
        let beside =
            std::thread::spawn(move || run::on_event_loop(&Swarm::default().plan(seed + 1), false).hash);
        let hashes = [run::on_event_loop(&plan, false).hash, run::on_event_loop(&plan, true).hash];
        assert_eq!(hashes[0], hashes[1], "seed {seed}");
        assert_ne!(beside.join().expect("it ends"), hashes[0]);
    }
}

#[test]
fn managed_membership_is_clean_and_repeatable() {
    let outcomes: Vec<_> = (0..MANAGED_SEEDS).map(sim::managed::run).collect();
    for (seed, outcome) in outcomes.iter().enumerate() {
        assert!(outcome.violations.is_empty(), "seed {seed}:\n{}", outcome.log.join("\n"));
    }
    for reached in [
        "grow",
        "shrink",
        "shrink in two steps",
        "lose a minority of the volumes",
        "lose all volumes but one",
        "data of a removed member moved aside",
        "writes acknowledged",
    ] {
        assert!(outcomes.iter().any(|outcome| outcome.counts.contains_key(reached)), "never: {reached}");
    }
    assert_eq!(sim::managed::run(0), outcomes[0]);
}

#[test]
fn failing_run_exits_with_1_and_prints_debugging_commands() {
    // With such long ticks, no leader is elected before the liveness check, so the run must fail.
    let mut plan = Swarm { members: 3, fair_weather: true, ..Swarm::default() }.plan(0);
    plan.clients.clear();
    plan.calm_from = 1_000_000;
    plan.knobs.tick_ms = 100_000;
    let file = std::env::temp_dir().join(format!("kontiki-dead-{}.json", std::process::id()));
    std::fs::write(&file, serde_json::to_string(&plan).expect("a plan is JSON")).expect("it is written");
    let path = file.to_str().expect("a plain path");
    let done = sim(&["replay", "--quiet", "--plan", path]);
    let said = String::from_utf8_lossy(&done.stdout);
    assert_eq!(done.status.code(), Some(1), "{said}");
    assert!(said.contains("VIOLATION liveness"), "{said}");
    for command in ["shrink", "report"] {
        assert!(said.contains(&format!("{command} --plan {path}")), "{said}");
    }
    let _ = std::fs::remove_file(&file);
}

#[test]
fn clean_run_reports_its_coverage() {
    let done = sim(&[
        "run",
        "--json",
        "--coverage",
        "--fair-weather",
        "--steps",
        "50",
        "--seeds",
        "3..",
        "--cpu-seconds",
        "0",
    ]);
    let said: serde_json::Value = serde_json::from_slice(&done.stdout).expect("nothing but JSON");
    assert_eq!(said["runs"], 1, "{said}");
    assert!(said["never_reached"].as_array().is_some_and(|cells| !cells.is_empty()));
}

#[test]
fn invalid_arguments_exit_with_2() {
    assert_eq!(sim(&["replay"]).status.code(), Some(2));
    assert_eq!(sim(&["replay", "--plan", "there/is/none.json"]).status.code(), Some(2));
    assert_eq!(sim(&["run", "--seeds", "9..3"]).status.code(), Some(2));
}
