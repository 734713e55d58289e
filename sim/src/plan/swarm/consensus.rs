//! Generates consensus scenarios: short runs that stress Raft, membership, the WAL and recovery under a light client
//! load.
//!
//! They complement the scenarios of `dense`. A few plain reads and writes keep the log growing, and the CPU time goes
//! into a few kinds of faults that repeat every one or two election timeouts. The log is so short that checkpoints and
//! snapshots are about as frequent.

use super::{MS, SECOND, dense, draw_subset, draw_thread_settings, faults, tuning, upkeep};
use crate::{
    base::{rng::Rng, units::Address},
    plan::{
        ClusterSettings, Fault, Plan, Scenario, ScenarioOption, Timed, Who,
        link::Link,
        workload::{Feature, contending_clients},
    },
};

/// The maximum number of planned steps of all clients together, not counting the steady background load.
const STEPS_MAX: u64 = 24;

/// The scenario options that concern consensus and storage, each with its chance in a million.
const OPTIONS: [(ScenarioOption, u32); 14] = [
    (ScenarioOption::Holds, 500_000),
    (ScenarioOption::Priorities, 300_000),
    (ScenarioOption::Knobs, 400_000),
    (ScenarioOption::Audits, 300_000),
    (ScenarioOption::SmallLimits, 250_000),
    (ScenarioOption::Transport, 250_000),
    (ScenarioOption::TableFiles, 500_000),
    (ScenarioOption::EtcdSnapshots, 100_000),
    (ScenarioOption::Relay, 300_000),
    (ScenarioOption::Aftershocks, 300_000),
    (ScenarioOption::VariedFaults, 900_000),
    (ScenarioOption::Revisits, 300_000),
    (ScenarioOption::SlowReaders, 200_000),
    (ScenarioOption::UnsafeRequests, 150_000),
];

/// Draws a consensus scenario. `usual` supplies the cluster settings that this kind of scenario does not override. If
/// `has_faults` is false, only the client load runs.
pub(super) fn scenario(rng: &Rng, seed: u64, usual: ClusterSettings, has_faults: bool) -> Scenario {
    let knobs = settings(rng, usual);
    let begin = knobs.first_leader_by();
    let calm_from = rng.between(3 * SECOND, 8 * SECOND);
    let span = calm_from - begin;
    let who = Who::At(rng.between(1, knobs.members.into()) as Address);
    let load = Fault::Rush { who, pause: span / 50, span, looks: true, leases: rng.chance(200_000) };
    let mut faults = vec![Timed { at: begin, what: load }];
    if has_faults {
        faults.extend(faults::draw_concentrated(rng, &knobs, calm_from));
        let maintenance = upkeep::work(rng, &knobs, calm_from);
        faults.extend(draw_subset(rng, maintenance, 300_000));
        faults.sort_by_key(|fault| fault.at);
    }
    let clients = contending_clients(rng, &knobs, calm_from, Feature::Keys, STEPS_MAX);
    let plan = Plan { seed, knobs, faults, clients, calm_from };

    let mut options = dense::draw(rng, if has_faults { &OPTIONS } else { &[] });
    if !has_faults || rng.chance(700_000) {
        options.push(ScenarioOption::Dense);
    }
    let scenario = Scenario::new(plan, options.into_iter().chain([ScenarioOption::EarlyEnd]));
    if has_faults { scenario.with_drawn_checks() } else { scenario }
}

/// Returns `usual` adapted to a consensus scenario: an election timeout of few ticks, and a short log with frequent
/// checkpoints.
fn settings(rng: &Rng, usual: ClusterSettings) -> ClusterSettings {
    let tick_ms = 100;
    let (low, high) = usual.link.delay;
    let mut knobs = ClusterSettings {
        tick_ms,
        election_ticks: 5,
        link: Link { delay: (low, (high * tick_ms / usual.tick_ms).clamp(low, 50 * MS)), ..usual.link },
        auth: false,
        snapshot_entries: rng.log_between(3, 30),
        catchup_entries: rng.log_between(1, 8),
        segment_bytes: rng.log_between(2_048, 8_192),
        compaction_pause_ms: 0,
        watch_progress_ms: 5_000,
        patience: rng.log_between(300 * MS, 3 * SECOND),
        tuning: tuning::tuning(rng),
        ..usual
    };
    draw_thread_settings(rng, &mut knobs);
    ClusterSettings { read: 0, ..knobs }
}
