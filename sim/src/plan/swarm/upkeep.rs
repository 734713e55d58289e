//! What operators do while clients work and things go wrong: their draws are their own, so that all else of a seed stays
//! as it is without them.

use super::{MS, SECOND, faults};
use crate::{
    base::{rng::Rng, units::Micros},
    plan::{ClusterSettings, Fault, Flags, Timed},
};

/// What operators do to members.
const KINDS: [u64; 4] = [0, 0, 1, 2];

/// Some clusters have a quota, or keep little history.
pub fn knobs(rng: &Rng, knobs: &mut ClusterSettings) {
    if rng.chance(120_000) {
        knobs.quota_bytes = rng.log_between(2_000, 300_000);
    }
    if rng.chance(150_000) {
        knobs.retention_ms = rng.log_between(1_000, 10_000);
    }
}

/// Backups, moves and restarts with other flags, by time.
pub fn work(rng: &Rng, knobs: &ClusterSettings, calm_from: Micros) -> Vec<Timed<Fault>> {
    let mut work = Vec::new();
    if !rng.chance(350_000) {
        return work;
    }
    // A short fault phase has its share, too.
    let pause = rng.log_between(2 * SECOND, 15 * SECOND).min(calm_from / 2).max(MS);
    let kinds: Vec<u64> = (0..rng.between(1, 3)).map(|_| *rng.pick(&KINDS)).collect();
    let mut at = SECOND.min(calm_from / 4);
    loop {
        at += rng.between(pause / 4, pause * 2);
        if at >= calm_from {
            return work;
        }
        let who = faults::who(rng, knobs);
        let down = rng.log_between(10 * MS, 3 * SECOND).min(calm_from / 3);
        match rng.pick(&kinds) {
            0 => {
                // Some take long, and others begin meanwhile.
                let pause = rng.log_between(1, 200 * MS);
                let more = (0..rng.below(3))
                    .map(|n| Timed { at: at + (n + 1) * pause, what: Fault::Backup { who, pause: 1 } });
                work.push(Timed { at, what: Fault::Backup { who, pause } });
                work.extend(more.filter(|more| more.at < calm_from));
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
