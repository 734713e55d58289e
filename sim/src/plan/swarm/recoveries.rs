//! Generates the scenarios for exhaustive power-loss testing. Each is a short run with one procedure, such as a
//! snapshot install, that has a bounded number of disk operations. `run::power_losses` repeats the run with a power
//! loss at each of them.

use super::{MS, SECOND, dense};
use crate::{
    base::rng::Rng,
    plan::{
        ClusterSettings, Fault, Plan, Scenario, ScenarioOption, Timed, Who,
        workload::{Feature, contending_clients},
    },
};

/// The maximum number of steps of all clients together. The clients finish before the procedure under test begins.
const STEPS_MAX: u64 = 24;

/// Draws a scenario for power-loss testing. `turn % 4` selects its procedure: a snapshot install, a repair, a forced
/// start, or a takeover and a restore. `usual` supplies the cluster settings that are not overridden.
pub(super) fn scenario(rng: &Rng, seed: u64, turn: u64, usual: ClusterSettings) -> Scenario {
    let knobs = ClusterSettings {
        auth: false,
        quota_bytes: 0,
        snapshot_entries: 5,
        catchup_entries: 1,
        segment_bytes: 2_048,
        wals_max: 1,
        lag: (0, 0),
        keeper: (10, 200),
        tuning: usual.tuning,
        ..dense::settings(rng, usual.clone())
    };
    let begin = knobs.first_leader_by();
    let who = Who::Follower;
    let written = begin + 300 * MS;
    // With these writes, the log outgrows what the leader keeps for a follower, and what the WAL keeps.
    let burst = Fault::Rush { who: Who::Leader, pause: 8 * MS, span: 250 * MS, looks: false, leases: false };
    let with_burst = |at, what| vec![Timed { at: begin, what: burst.clone() }, Timed { at, what }];
    let (faults, options): (_, &[ScenarioOption]) = match turn % 4 {
        0 => {
            let forms: [&[ScenarioOption]; 4] = [
                &[],
                &[ScenarioOption::EtcdSnapshots],
                &[ScenarioOption::Transport],
                &[ScenarioOption::Transport, ScenarioOption::TableFiles],
            ];
            (with_burst(begin, Fault::Crash { who, power: true, down: written - begin }), *rng.pick(&forms))
        }
        1 if rng.chance(750_000) => (with_burst(written, Fault::LoseTables { who, down: MS }), &[]),
        // An even `file` selects the WAL's last segment.
        1 => {
            (with_burst(written, Fault::Rot { who, file: 0, offset: rng.below(512), mask: 1, down: MS }), &[])
        }
        2 => (Vec::new(), &[ScenarioOption::ForceNewCluster]),
        _ => (with_burst(written, Fault::Backup { who, pause: 0 }), &[ScenarioOption::Takeovers]),
    };

    let clients = contending_clients(rng, &knobs, written, Feature::Keys, STEPS_MAX);
    let plan = Plan { seed, knobs, faults, clients, calm_from: written + 3 * SECOND };
    let always = [
        ScenarioOption::EveryPowerLoss,
        ScenarioOption::Dense,
        ScenarioOption::EarlyEnd,
        ScenarioOption::Audits,
    ];
    Scenario::new(plan, options.iter().copied().chain(always))
}
