//! The continuous backup in runs that are made for it. Its oracles judge them, as they judge two of nine standard seeds.
#![cfg(madsim)]

use std::collections::BTreeMap;

use sim::{
    plan::{Fault, Timed, Who, swarm::Swarm},
    run,
};

/// What happened in some seeds that have an archive, with `fault` every three seconds. The WAL keeps all its segments,
/// but checkpoints cover most of them.
fn total(members: u32, seeds: &[u64], fault: &Fault) -> BTreeMap<String, u64> {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for &seed in seeds {
        let mut plan = Swarm { members, fair_weather: true, steps_max: 150, ..Swarm::default() }.plan(seed);
        plan.calm_from = 20_000_000;
        (plan.knobs.snapshot_entries, plan.knobs.wals_max) = (10, 0);
        plan.faults = (1..6).map(|n| Timed { at: n * 3_000_000, what: fault.clone() }).collect();
        let verdict = run::storm(&plan, false);
        // The simulator's hook for panics keeps their texts.
        println!("seed {seed}: {:?} {:?}", verdict.violations, verdict.counts);
        assert!(verdict.is_clean(), "seed {seed}");
        verdict.counts.into_iter().for_each(|(what, count)| *all.entry(what).or_default() += count);
    }
    all
}

#[track_caller]
fn assert_reached(all: &BTreeMap<String, u64>, wanted: &[&str]) {
    for what in wanted {
        assert!(all.contains_key(&format!("archive: {what}")), "never {what}: {all:?}");
    }
}

#[test]
fn the_backup_outlives_its_leaders_and_all_disks() {
    let all =
        total(3, &[4, 13, 22, 40, 58], &Fault::Crash { who: Who::Leader, power: true, down: 1_500_000 });
    assert_reached(
        &all,
        &["caught up", "restore judged", "object expired", "store full", "answer lost", "all disks lost"],
    );
}

#[test]
fn a_lone_member_goes_on_from_its_wal() {
    let all = total(1, &[4, 13, 22, 31, 40, 49], &Fault::CrashAll { power: true, down: 200_000 });
    assert_reached(&all, &["caught up", "restore judged"]);
    assert!(!all.contains_key("archive: gap excused, the log was gone"), "{all:?}");
}
