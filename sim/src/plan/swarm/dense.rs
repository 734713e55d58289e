//! Dense worlds: runs of the apply worker, the readers, the cache, the watch hub and the handlers, in which consensus costs little.
//!
//! Most bugs of MVCC, watches, leases and authorization need no election. So links and disks are perfect and fast, ticks are rare,
//! and no fault hits the leader of three. What remains is a script for the log: when a replica gets its entries and in which
//! batches, whether it needs a snapshot, and when it restarts. Clients crowd on a few keys meanwhile, and each queue and cache may
//! hold as little as one item.

use kontiki::server::settings::Tuning;

use super::{MS, SECOND, slow_rows, tiny};
use crate::{
    base::{rng::Rng, units::Micros},
    plan::{
        ClusterSettings, Extra, Fault, Plan, Scenario, Timed, Who,
        link::Link,
        workload::{Feature, crowd, observer},
    },
};

/// How many steps all clients together take at most.
const STEPS_MAX: u64 = 120;

/// The scenario options that concern the state machine and the API, each with its chance in a million.
const OPTIONS: [(Extra, u32); 13] = [
    (Extra::Holds, 600_000),
    (Extra::Priorities, 300_000),
    (Extra::Knobs, 700_000),
    (Extra::Audits, 600_000),
    (Extra::Rude, 400_000),
    (Extra::Retries, 200_000),
    (Extra::Revisits, 300_000),
    (Extra::EveryOption, 400_000),
    (Extra::WholeApi, 150_000),
    (Extra::Quotas, 100_000),
    (Extra::Bank, 50_000),
    (Extra::EtcdSnapshots, 100_000),
    (Extra::V2, 50_000),
];

/// The options that choose a scripted check for the end of a run. Without any, it is that of a failover.
const CHECKS: [(Extra, u32); 6] = [
    (Extra::Divergence, 250_000),
    (Extra::UnsafeRequests, 150_000),
    (Extra::RoutineRequests, 200_000),
    (Extra::DamagedLeader, 100_000),
    (Extra::Relay, 600_000),
    (Extra::VariedFaults, 900_000),
];

const FEATURES: [Feature; 10] = [
    Feature::Keys,
    Feature::History,
    Feature::History,
    Feature::Watches,
    Feature::Watches,
    Feature::Leases,
    Feature::Turns,
    Feature::Auth,
    Feature::Shared,
    Feature::Shared,
];

/// `usual` has the settings that a dense world does not choose itself. Unless it is `scripted`, it has no faults.
pub(super) fn world(rng: &Rng, seed: u64, usual: ClusterSettings, scripted: bool) -> Scenario {
    let feature = *rng.pick(&FEATURES);
    let auth = feature == Feature::Auth || feature == Feature::Shared && rng.chance(700_000);
    let knobs =
        ClusterSettings { auth, certified: u32::from(auth && rng.chance(300_000)), ..settings(rng, usual) };
    // Leases last a second at least, and have to expire while clients still use them.
    let busy = match feature {
        Feature::Leases | Feature::Turns | Feature::Shared => rng.between(SECOND, 3 * SECOND),
        Feature::Keys | Feature::History | Feature::Watches | Feature::Auth => rng.between(100 * MS, SECOND),
    };
    let begin = knobs.first_leader_by();
    let mut clients = crowd(rng, &knobs, begin + busy, feature, STEPS_MAX);
    if !auth
        && matches!(feature, Feature::History | Feature::Watches | Feature::Shared)
        && rng.chance(600_000)
    {
        // Whatever happens to a replica's log then happens under open watches, busy ones and idle ones.
        clients.extend((1..=knobs.members).map(|member| observer(member, begin, busy)));
    }
    let events = if scripted { rng.below(2 + u64::from(knobs.members)) } else { 0 };
    let mut faults: Vec<_> =
        (0..events).map(|_| Timed { at: begin + rng.below(busy), what: event(rng, &knobs, busy) }).collect();
    faults.sort_by_key(|fault| fault.at);
    let mut plan = Plan { seed, knobs, faults, clients, calm_from: begin + busy };
    tiny::set_up_users_first(&mut plan, Micros::MAX);
    let mut options = draw(rng, &OPTIONS);
    // The scripted checks need a healthy cluster, and this is the cheapest one.
    let has_check = scripted && rng.chance(if plan.knobs.members < 3 { 50_000 } else { 250_000 });
    options.extend(ending(rng, has_check));
    if has_check && rng.chance(150_000) {
        slow_rows(rng, &mut plan.knobs);
    } else if scripted && rng.chance(30_000) {
        // Backups overlap with each other, and with the clients' writes.
        let (start, pause) = (plan.calm_from - busy, rng.between(busy / 16, busy / 2));
        let backup =
            |pause| Timed { at: start + rng.below(busy), what: Fault::Backup { who: Who::Leader, pause } };
        plan.faults.extend([pause, pause, 1].map(backup));
        plan.faults.sort_by_key(|fault| fault.at);
        plan.knobs.tuning.backup_piece_bytes_max = 4_096;
    }
    Scenario::new(plan, options.into_iter().chain([Extra::EarlyEnd]))
}

/// Draws each of the `options` with its chance.
pub(super) fn draw(rng: &Rng, options: &[(Extra, u32)]) -> Vec<Extra> {
    options.iter().filter(|(_, chance)| rng.chance(*chance)).map(|(option, _)| *option).collect()
}

/// The options that decide how a short run ends: with a scripted check, or at once.
pub(super) fn ending(rng: &Rng, has_check: bool) -> Vec<Extra> {
    if has_check { draw(rng, &CHECKS) } else { vec![Extra::Dense] }
}

/// Cheap consensus, a short log, and small limits.
pub(super) fn settings(rng: &Rng, usual: ClusterSettings) -> ClusterSettings {
    let small =
        |limit: usize, most: u64| if rng.chance(500_000) { rng.log_between(1, most) as usize } else { limit };
    let production = Tuning::default();
    let tuning = Tuning {
        values_bytes_max: small(production.values_bytes_max, 512),
        unread_bytes_max: small(production.unread_bytes_max, 512),
        chunk_keys_max: small(production.chunk_keys_max, 3),
        chunk_bytes_max: small(production.chunk_bytes_max, 256),
        committed_bytes_max: small(production.committed_bytes_max, 1_024),
        run_entries_max: small(production.run_entries_max, 8),
        history_revisions_max: small(production.history_revisions_max, 8),
        history_bytes_max: small(production.history_bytes_max, 1_024),
        stream_bytes_max: small(production.stream_bytes_max, 4_096),
        frames_max: small(production.frames_max, 8),
        fragment_bytes_max: small(production.fragment_bytes_max, 512),
        snapshot_frame_bytes_max: small(production.snapshot_frame_bytes_max, 4_096),
        ..production
    };
    let sync = (10, 200);
    ClusterSettings {
        tick_ms: 250,
        election_ticks: 4,
        pre_vote: true,
        drift_ppm: 0,
        link: Link { delay: (10, 200), ..Link::default() },
        sync,
        keeper: (sync.0, rng.log_between(sync.1, 100 * MS)),
        lag: (0, *rng.pick(&[0, 0, MS, 20 * MS])),
        snapshot_entries: rng.log_between(5, if usual.members < 3 { 200 } else { 20 }),
        catchup_entries: rng.log_between(1, 8),
        compaction_batch: rng.log_between(1, 8) as usize,
        compaction_pause_ms: *rng.pick(&[0, 1, 10]),
        watch_progress_ms: rng.log_between(250, 5_000),
        watch_queue_max: small(256, 8),
        segment_bytes: rng.log_between(4 << 10, 32 << 10),
        lease_checkpoint_ms: rng.log_between(300, 3_000),
        token_ttl: usual.token_ttl.min(2),
        patience: rng.log_between(100 * MS, 2 * SECOND),
        quota_bytes: if rng.chance(30_000) { rng.log_between(2_000, 8_000) } else { 0 },
        tuning,
        ..usual
    }
}

/// One event of the log's script, in a fault phase that is `busy` for so long.
fn event(rng: &Rng, knobs: &ClusterSettings, busy: Micros) -> Fault {
    let who = if knobs.members < 3 { Who::Leader } else { Who::Follower };
    let span = rng.between(busy / 16, busy / 2);
    match rng.below(if knobs.members < 3 { 2 } else { 6 }) {
        // The replica restarts, and replays its log.
        0 => Fault::Crash { who, power: rng.chance(500_000), down: rng.log_between(MS, span) },
        // Its disk stalls, so it applies nothing, and then all at once.
        1 => Fault::Stall { who, span },
        // It serves from an old state, and then gets its entries in a burst or spread out.
        2 | 3 => {
            let spread = *rng.pick(&[0, span / 4]);
            Fault::Hold { who, inbound: true, outbound: false, span, bulk: false, spread }
        }
        // It misses its entries, and gets them again or, from a short log, a snapshot.
        _ => Fault::Isolate { who, inbound: true, outbound: false, span },
    }
}
