//! Tests the continuous backup with simulations that focus on it: plans with repeated crashes, and backup scenarios
//! with several clusters. The `archive` oracles check these runs, as they do the standard seeds that have a backup.

use std::collections::BTreeMap;

use sim::{
    check::Exemption,
    plan::{Fault, Scenario, Timed, Who, swarm::Swarm},
    run,
};

/// Runs `seeds`, which must be ones with a continuous backup, with `fault` injected every three seconds. Returns the
/// summed event counts. The WAL keeps all its segments, although checkpoints cover most of them.
fn total(members: u32, seeds: &[u64], fault: &Fault) -> BTreeMap<String, u64> {
    run_all(seeds.iter().map(|&seed| {
        let mut plan = Swarm { members, fair_weather: true, steps_max: 150, ..Swarm::default() }.plan(seed);
        plan.calm_from = 20_000_000;
        plan.knobs.snapshot_entries = 10;
        plan.knobs.wals_max = 0;
        plan.faults = (1..6).map(|n| Timed { at: n * 3_000_000, what: fault.clone() }).collect();
        Scenario::drawn(plan)
    }))
}

fn backup_scenarios(seeds: impl IntoIterator<Item = u64>) -> BTreeMap<String, u64> {
    run_all(seeds.into_iter().map(|seed| Swarm::default().backup_scenario(seed)))
}

/// Runs the scenarios, asserts that none has a violation, and returns the sum of their event counts.
fn run_all(scenarios: impl IntoIterator<Item = Scenario>) -> BTreeMap<String, u64> {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for scenario in scenarios {
        let seed = scenario.plan.seed;
        let verdict = run::scenario_on_event_loop(&scenario, false);
        // Print the details here, because the simulator's panic hook captures the message of a failed assertion.
        println!("seed {seed}: {:?} {:?}", verdict.violations, verdict.counts);
        assert!(verdict.is_clean(), "seed {seed}");
        verdict.counts.into_iter().for_each(|(what, count)| *all.entry(what).or_default() += count);
    }
    all
}

/// Asserts that the runs had each of the `wanted` events, or judged each such rule.
#[track_caller]
fn assert_reached(all: &BTreeMap<String, u64>, wanted: &[&str]) {
    for what in wanted {
        let is_counted = |area| all.contains_key(&format!("{area}: {what}"));
        assert!(is_counted("archive") || is_counted("life") || is_counted("judged"), "never {what}: {all:?}");
    }
}

#[test]
fn the_backup_outlives_its_leaders_and_all_disks() {
    let all =
        total(3, &[4, 13, 22, 40, 58], &Fault::Crash { who: Who::Leader, power: true, down: 1_500_000 });
    assert_reached(
        &all,
        &["caught up", "archive/restore", "object expired", "store full", "answer lost", "all disks lost"],
    );
}

#[test]
fn encrypted_backup_is_restored_after_its_keys_have_rotated() {
    // These seeds encrypt, and the restarts move the next key to the top of the key file.
    let seeds = [7, 34, 61, 88, 115];
    let all = total(3, &seeds, &Fault::Crash { who: Who::Leader, power: true, down: 1_500_000 });
    assert_reached(&all, &["caught up", "archive/restore", "object expired"]);
    assert!(all["archive: key switched"] >= 2 * seeds.len() as u64, "{all:?}");
}

#[test]
fn single_member_resumes_the_backup_from_its_wal() {
    let all = total(1, &[4, 13, 22, 31, 40, 49], &Fault::CrashAll { power: true, down: 200_000 });
    assert_reached(&all, &["caught up", "archive/restore"]);
    assert!(!all.contains_key(Exemption::ArchiveLogGone.key()), "{all:?}");
}

#[test]
fn backup_scenarios_reach_each_episode_and_each_check() {
    let all = backup_scenarios(0..24);
    for wanted in [
        &["disaster", "revision bumped", "twins bootstrapped", "twins restored"][..],
        &["cluster restored to the end", "cluster restored to a revision", "cluster restored to a time"],
        &["drill beside a busy cluster", "drill beside an idle cluster", "drill beside a stopped cluster"],
        &["old data directories put back", "new cluster forced"],
        &["outage", "restart", "power loss", "member cut off", "burst"],
        &["clock set forward", "clock set back", "full store freed by retention"],
        &["clock wrong since a start", "clock set in an outage", "copy runs beside the original"],
        &["archive vanished", "object damaged", "object deleted", "harm reported"],
        &["timeline chosen by the command", "choice left to the operator", "restored from an ancestor"],
        &["time judged", "archive/parent", "archive/health"],
    ] {
        assert_reached(&all, wanted);
    }
}

#[test]
fn a_snapshot_that_is_dated_too_early_does_not_shorten_the_retention() {
    assert_reached(&backup_scenarios([75, 379]), &["clock set back", "object expired"]);
}

#[test]
fn wrong_clock_does_not_move_a_restore_time_across_a_branch() {
    assert_reached(
        &backup_scenarios([27, 438, 178, 393, 546]),
        &["clock set forward", "clock set back", "restored from an ancestor"],
    );
}

#[test]
fn follower_that_can_only_receive_leaves_uploads_to_the_leader() {
    assert_reached(&run_all([Scenario::drawn(Swarm::default().plan(169))]), &["time judged"]);
}

#[test]
fn a_timeline_that_outlives_its_archive_is_listed_again() {
    assert_reached(&backup_scenarios([544]), &["archive vanished"]);
}

#[test]
fn a_snapshot_between_two_steps_of_a_clock_has_no_certain_time() {
    assert_reached(&backup_scenarios([248, 342, 933]), &["clock set back"]);
}

#[test]
fn corrected_clock_or_late_snapshot_leaves_later_times_certain() {
    assert_reached(&backup_scenarios([632, 739, 978]), &["object expired", "member cut off"]);
}

#[test]
fn a_power_loss_does_not_bring_back_a_step_of_a_clock_that_was_recorded() {
    assert_reached(&backup_scenarios([1_820_342]), &["clock set forward", "archive vanished", "power loss"]);
}

#[test]
fn cluster_copy_is_detected_even_if_only_its_election_differs() {
    assert_reached(&backup_scenarios([459]), &["copies have written to one timeline"]);
}

#[test]
fn backup_age_covers_a_gap_until_the_next_snapshot() {
    assert!(backup_scenarios([866]).contains_key(Exemption::ArchiveLogGone.key()));
}

#[test]
fn a_cluster_that_stops_notices_a_copy_that_is_a_snapshot_ahead() {
    assert_eq!(backup_scenarios([5_114_173])["life: copy runs beside the original"], 1);
}
