//! Generates dense scenarios: very short runs that stress the apply worker, the readers, the cache, the watch hub and
//! the request handlers, and spend little time on consensus.
//!
//! Most bugs in MVCC, watches, leases and authorization need no election. So links and disks are fast and reliable,
//! Raft ticks are rare, and no fault hits the leader of a three-member cluster. The faults only decide when and in
//! which batches a replica gets its entries, whether it needs a snapshot, and when it restarts. Meanwhile clients
//! contend for a few keys, and each queue and cache may hold as little as one item.

use kontiki::server::settings::Tuning;

use super::{MS, SECOND, slow_down_rows, tiny};
use crate::{
    base::{rng::Rng, units::Micros},
    plan::{
        ClusterSettings, Fault, Plan, Scenario, ScenarioOption, Timed, Who,
        link::Link,
        workload::{Feature, contending_clients, observer_steps},
    },
};

/// The maximum number of steps of all clients together in a dense scenario.
const STEPS_MAX: u64 = 120;

/// The scenario options that concern the state machine and the API, each with its chance in a million.
const OPTIONS: [(ScenarioOption, u32); 18] = [
    (ScenarioOption::Holds, 600_000),
    (ScenarioOption::Priorities, 300_000),
    (ScenarioOption::Knobs, 700_000),
    (ScenarioOption::Audits, 600_000),
    (ScenarioOption::Rude, 400_000),
    (ScenarioOption::Retries, 200_000),
    (ScenarioOption::Revisits, 300_000),
    (ScenarioOption::EveryOption, 400_000),
    (ScenarioOption::WholeApi, 150_000),
    (ScenarioOption::Quotas, 100_000),
    (ScenarioOption::Bank, 50_000),
    (ScenarioOption::EtcdSnapshots, 100_000),
    (ScenarioOption::V2, 50_000),
    (ScenarioOption::SlowReaders, 400_000),
    (ScenarioOption::UnsafeRequests, 50_000),
    (ScenarioOption::Relay, 150_000),
    (ScenarioOption::Proxy, 80_000),
    (ScenarioOption::VariedFaults, 900_000),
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

/// Draws a dense scenario. `usual` supplies the cluster settings that this kind of scenario does not override. If
/// `has_faults` is false, it has no faults and no final checks.
pub(super) fn scenario(rng: &Rng, seed: u64, usual: ClusterSettings, has_faults: bool) -> Scenario {
    let feature = *rng.pick(&FEATURES);
    let auth = feature == Feature::Auth || (feature == Feature::Shared && rng.chance(700_000));
    let certified = u32::from(auth && rng.chance(300_000));
    let knobs = ClusterSettings { auth, certified, ..settings(rng, usual) };

    // Leases last at least a second, and have to expire while clients still use them.
    let busy = match feature {
        Feature::Leases | Feature::Turns | Feature::Shared => rng.between(SECOND, 3 * SECOND),
        Feature::Keys | Feature::History | Feature::Watches | Feature::Auth => rng.between(100 * MS, SECOND),
    };
    let begin = knobs.first_leader_by();
    let mut clients = contending_clients(rng, &knobs, begin + busy, feature, STEPS_MAX);
    if !auth
        && matches!(feature, Feature::History | Feature::Watches | Feature::Shared)
        && rng.chance(600_000)
    {
        // Every fault then hits a replica that has open watches, both busy and idle.
        clients.extend((1..=knobs.members).map(|member| observer_steps(member, begin, busy)));
    }

    let events = if has_faults { rng.below(2 + u64::from(knobs.members)) } else { 0 };
    let mut faults: Vec<_> = (0..events)
        .map(|_| Timed { at: begin + rng.below(busy), what: draw_fault(rng, &knobs, busy) })
        .collect();
    faults.sort_by_key(|fault| fault.at);
    let mut plan = Plan { seed, knobs, faults, clients, calm_from: begin + busy };
    tiny::set_up_users_first(&mut plan, Micros::MAX);

    let mut options = draw(rng, &OPTIONS);
    if !has_faults || rng.chance(850_000) {
        options.push(ScenarioOption::Dense);
    }
    if has_faults && rng.chance(25_000) {
        slow_down_rows(rng, &mut plan.knobs);
    } else if has_faults && rng.chance(if feature == Feature::Leases { 200_000 } else { 40_000 }) {
        // Backups overlap with each other, and with the clients' writes.
        let start = plan.calm_from - busy;
        let pause = rng.between(busy / 16, busy / 2);
        for pause in [pause, pause, 1] {
            let at = start + rng.below(busy);
            plan.faults.push(Timed { at, what: Fault::Backup { who: Who::Leader, pause } });
        }
        plan.faults.sort_by_key(|fault| fault.at);
        plan.knobs.tuning.backup_piece_bytes_max = 4_096;
    }
    let scenario = Scenario::new(plan, options.into_iter().chain([ScenarioOption::EarlyEnd]));
    if has_faults { scenario.with_drawn_checks() } else { scenario }
}

/// Returns a random subset of `options`, in which each option is included with its chance in a million.
pub(super) fn draw(rng: &Rng, options: &[(ScenarioOption, u32)]) -> Vec<ScenarioOption> {
    options.iter().filter(|(_, chance)| rng.chance(*chance)).map(|(option, _)| *option).collect()
}

/// Returns `usual` adapted to a dense scenario: fast links and disks, rare Raft ticks, a short log, and small queue and
/// cache limits.
pub(super) fn settings(rng: &Rng, usual: ClusterSettings) -> ClusterSettings {
    let maybe_shrink =
        |limit: usize, most: u64| if rng.chance(500_000) { rng.log_between(1, most) as usize } else { limit };
    let production = Tuning::default();
    let tuning = Tuning {
        values_bytes_max: maybe_shrink(production.values_bytes_max, 512),
        unread_bytes_max: maybe_shrink(production.unread_bytes_max, 512),
        chunk_keys_max: maybe_shrink(production.chunk_keys_max, 3),
        chunk_bytes_max: maybe_shrink(production.chunk_bytes_max, 256),
        committed_bytes_max: maybe_shrink(production.committed_bytes_max, 1_024),
        run_entries_max: maybe_shrink(production.run_entries_max, 8),
        history_revisions_max: maybe_shrink(production.history_revisions_max, 8),
        history_bytes_max: maybe_shrink(production.history_bytes_max, 1_024),
        stream_bytes_max: maybe_shrink(production.stream_bytes_max, 4_096),
        frames_max: maybe_shrink(production.frames_max, 8),
        fragment_bytes_max: maybe_shrink(production.fragment_bytes_max, 512),
        snapshot_frame_bytes_max: maybe_shrink(production.snapshot_frame_bytes_max, 4_096),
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
        watch_queue_max: maybe_shrink(256, 8),
        segment_bytes: rng.log_between(4 << 10, 32 << 10),
        lease_checkpoint_ms: rng.log_between(300, 3_000),
        token_ttl: usual.token_ttl.min(2),
        patience: rng.log_between(100 * MS, 2 * SECOND),
        quota_bytes: if rng.chance(30_000) { rng.log_between(2_000, 8_000) } else { 0 },
        tuning,
        ..usual
    }
}

/// Draws one fault for a dense scenario whose fault phase lasts `busy`: a restart, a stalled disk, or delayed or lost
/// inbound messages. It targets a follower, unless there are fewer than three members.
fn draw_fault(rng: &Rng, knobs: &ClusterSettings, busy: Micros) -> Fault {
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
        // It misses entries, and later gets them resent, or a snapshot if the log is short.
        _ => Fault::Isolate { who, inbound: true, outbound: false, span },
    }
}
