//! Draws the routine maintenance in a plan: backups, moves to other peer URLs, restarts with other flags, the backend
//! quota and automatic compaction. For full-size plans these draws use a separate random generator, so they don't
//! affect the rest of the plan.

use super::{MS, SECOND, faults};
use crate::{
    base::{rng::Rng, units::Micros},
    plan::{ClusterSettings, Fault, Flags, Timed},
};

/// The kinds of maintenance, repeated by weight: 0 is a backup, 1 a move to another peer URL, and 2 a restart with
/// other flags.
const KINDS: [u64; 4] = [0, 0, 1, 2];

/// In some runs, sets a small backend quota or a short retention period for automatic compaction in `knobs`.
pub fn knobs(rng: &Rng, knobs: &mut ClusterSettings) {
    if rng.chance(120_000) {
        knobs.quota_bytes = rng.log_between(2_000, 300_000);
    }
    if rng.chance(150_000) {
        knobs.retention_ms = rng.log_between(1_000, 10_000);
    }
}

/// Draws the operators' maintenance until `calm_from`, as timed faults: backups, moves to other peer URLs, and restarts
/// with other flags. Most runs get none.
pub fn work(rng: &Rng, knobs: &ClusterSettings, calm_from: Micros) -> Vec<Timed<Fault>> {
    let mut work = Vec::new();
    if !rng.chance(350_000) {
        return work;
    }
    // Scale the pause down, so that a short fault phase gets maintenance too.
    let pause = rng.log_between(2 * SECOND, 15 * SECOND).min(calm_from / 2).max(MS);
    let kinds: Vec<u64> = (0..rng.between(1, 3)).map(|_| *rng.pick(&KINDS)).collect();
    let mut at = SECOND.min(calm_from / 4);
    loop {
        at += rng.between(pause / 4, pause * 2);
        if at >= calm_from {
            return work;
        }
        let who = faults::draw_target(rng, knobs);
        let down = rng.log_between(10 * MS, 3 * SECOND).min(calm_from / 3);
        match rng.pick(&kinds) {
            0 => {
                // Some backups take long, and others begin meanwhile.
                let pause = rng.log_between(1, 200 * MS);
                work.push(Timed { at, what: Fault::Backup { who, pause } });
                for number in 1..=rng.below(3) {
                    let later = at + number * pause;
                    if later < calm_from {
                        work.push(Timed { at: later, what: Fault::Backup { who, pause: 1 } });
                    }
                }
            }
            1 => work.push(Timed { at, what: Fault::Move { who, down } }),
            _ => work.push(Timed { at, what: Fault::Flags { who, down, flags: flags(rng) } }),
        }
    }
}

fn flags(rng: &Rng) -> Flags {
    Flags {
        snapshot_entries: rng.log_between(5, 5_000),
        catchup_entries: rng.log_between(1, 2_000),
        segment_bytes: rng.log_between(2_048, 1 << 20),
        wals_max: rng.between(0, 5) as usize,
        snapshots_max: rng.between(0, 5) as usize,
        compaction_batch: rng.log_between(1, 1_000) as usize,
        watch_queue_max: rng.log_between(16, 256) as usize,
    }
}
