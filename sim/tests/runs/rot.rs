//! Tests simulated clusters under disk corruption: bit rot, misdirected writes and lost backends. A damaged member must
//! repair itself, or report the damage and be replaced, and the cluster must lose no data.

use std::collections::BTreeMap;

use sim::{
    plan::{Fault, Scenario, Timed, Who, swarm::Swarm},
    run,
};

/// Runs three members with small WAL segments, whose only faults are four successive disk faults built by `fault`.
/// Asserts that there is no violation, and returns the event counts.
fn damaged(seed: u64, fault: impl Fn(u64) -> Fault) -> BTreeMap<String, u64> {
    let mut plan =
        Swarm { members: 3, fair_weather: true, steps_max: 200, ..Swarm::default() }.plan(1_000 + seed);
    plan.calm_from = 30_000_000;
    plan.knobs.segment_bytes = 8 << 10;
    plan.knobs.snapshot_entries = 50;
    plan.faults = (0..4).map(|n| Timed { at: 3_000_000 + n * 6_000_000, what: fault(seed + n) }).collect();
    let verdict = run::scenario_on_event_loop(&Scenario::new(plan, []), false);
    assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
    verdict.counts
}

/// The maximum number of seeds to run while waiting for the expected events. Many may be needed, because only one seed
/// in seven disables self-repair.
const SEEDS_MAX: u64 = 60;

/// Runs at least `seeds` seeds with the disk fault `fault`, and more until all `expected` events have occurred. Returns
/// the summed event counts.
fn total(seeds: u64, expected: &[&str], fault: impl Fn(u64) -> Fault + Copy) -> BTreeMap<String, u64> {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for seed in 0..SEEDS_MAX {
        for (what, count) in damaged(seed, fault) {
            *all.entry(what).or_default() += count;
        }
        if seed + 1 >= seeds && expected.iter().all(|what| all.get(*what).is_some_and(|count| *count > 0)) {
            return all;
        }
    }
    panic!("not all of {expected:?} were seen: {all:?}");
}

const DOWN: u64 = 100_000;

fn rot(n: u64, offset: u64) -> Fault {
    Fault::Rot { who: Who::At(1 + (n % 3) as u32), file: n, offset, mask: 1 << (n % 8), down: DOWN }
}

#[test]
fn rot_is_repaired_or_stops_a_member_and_costs_the_cluster_nothing() {
    let repaired = ["damage in the log", "damage behind the log", "member repaired"];
    let stopped = ["member stopped by damage", "damaged member replaced"];
    total(6, &[&repaired[..], &stopped].concat(), |n| rot(n, n * 977));
}

#[test]
fn scrubber_finds_damage_that_startup_misses() {
    let expected = ["wrong row", "unreadable tables", "damage while its member runs", "state hash lost"];
    let all = total(4, &expected, |n| rot(2 * n, ((3 + n % 5) << 16) + n * 977));
    assert!(all["member stopped for a repair"] >= all["wrong row"] + all["unreadable tables"], "{all:?}");
}

#[test]
fn a_misdirected_write_is_noticed_at_both_ends() {
    let all = total(4, &["member repaired"], |n| Fault::Misdirect {
        who: Who::At(1 + (n % 3) as u32),
        from: n * 31,
        to: n * 17 + 1,
        down: DOWN,
    });
    let count = |what| all.get(what).copied().unwrap_or(0);
    let noticed = count("member stopped by damage") + count("member repaired");
    // Some runs end by making a member diverge, which causes a repair too.
    let causes = count("damage in the log") + count("member with another state");
    assert!(noticed > 4 && causes >= noticed, "{all:?}");
}

#[test]
fn lost_backend_is_rebuilt_or_fetched_from_a_peer() {
    let expected = ["damage to the tables", "damage that cost nothing"];
    total(6, &expected, |n| Fault::LoseTables { who: Who::At(1 + (n % 3) as u32), down: DOWN });
}
