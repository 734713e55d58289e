//! Generates tiny scenarios: short runs with two or three keys and one or two leases, locks, users and roles, in which
//! all clients use the same feature.
//!
//! A race needs two requests for the same object at the same time. In a full-size run that happens by luck. Here it
//! happens all the time, and a run costs about a tenth as much.

use crate::{
    base::{rng::Rng, units::Micros},
    plan::{
        Action, AuthStep, ClusterSettings, Plan, Scenario, ScenarioOption,
        workload::{Feature, contending_clients},
    },
};

/// The maximum number of steps of all clients together in a tiny scenario.
const STEPS_MAX: u64 = 240;

/// Draws a tiny scenario with clients but no faults; the caller adds those. Its fault phase lasts at most `stormy`.
pub(super) fn scenario(rng: &Rng, seed: u64, mut knobs: ClusterSettings, stormy: Micros) -> Scenario {
    let feature = *rng.pick(&Feature::ALL);
    knobs.auth = feature == Feature::Auth;
    shrink_limits(rng, &mut knobs);
    knobs.certified = u32::from(knobs.auth && rng.chance(300_000));
    let election = knobs.election_timeout();
    // Leases last at least a second, and have to expire while clients still use them.
    let busy = match feature {
        Feature::Leases | Feature::Turns => rng.between(2_000_000, 4_000_000),
        _ => rng.between(600_000, 2_500_000),
    };
    let calm_from = (2 * election + busy).min(stormy);
    let clients = contending_clients(rng, &knobs, calm_from, feature, STEPS_MAX);
    let mut scenario =
        Scenario::with_drawn_options(Plan { seed, knobs, faults: Vec::new(), clients, calm_from });
    for (option, chance) in [(ScenarioOption::Holds, 700_000), (ScenarioOption::EarlyEnd, 950_000)] {
        if rng.chance(chance) {
            scenario.extras.insert(option);
        }
    }
    scenario.with_drawn_checks()
}

/// Delays the faults and the other clients until the plan's last client, the administrator, should have enabled
/// authentication. In so short a run they would otherwise often prevent that altogether. The fault phase still ends by
/// `stormy`.
pub(super) fn set_up_users_first(plan: &mut Plan, stormy: Micros) {
    let knobs = &plan.knobs;
    if !knobs.auth {
        return;
    }
    let Some((admin, others)) = plan.clients.split_last_mut() else { return };

    // The administrator's first step makes it root, and its wait is replaced below.
    let setup_time: Micros = admin
        .iter()
        .take_while(|step| !matches!(step.action, Action::Auth(AuthStep::Enable)))
        .skip(1)
        .map(|step| step.wait + knobs.write_time())
        .sum();
    let elected = knobs.first_leader_by();
    let delay = (elected + setup_time).min(stormy - plan.calm_from);

    admin[0].wait = elected;
    for steps in others {
        steps[0].wait += delay;
    }
    for fault in &mut plan.faults {
        fault.at += delay;
    }
    plan.calm_from += delay;
}

/// Lowers the limits in `knobs` so that three keys and a hundred entries reach them, and shortens the timeouts to fit a
/// run of a few seconds.
fn shrink_limits(rng: &Rng, knobs: &mut ClusterSettings) {
    let tick_ms = *rng.pick(&[20, 50, 50]);
    let (low, high) = knobs.link.delay;
    knobs.link.delay = (low, (high * tick_ms / knobs.tick_ms).max(low));
    knobs.tick_ms = tick_ms;
    knobs.election_ticks = rng.between(5, 8);
    knobs.patience = rng.log_between(200_000, 4_000_000);
    knobs.token_ttl = knobs.token_ttl.min(2);
    knobs.lease_checkpoint_ms = rng.log_between(300, 3_000);
    knobs.compaction_pause_ms = *rng.pick(&[0, 1, 10, 100]);

    if rng.chance(600_000) {
        knobs.snapshot_entries = rng.log_between(5, 30);
        knobs.catchup_entries = rng.log_between(1, 8);
        knobs.segment_bytes = rng.log_between(2_048, 8_192);
    }
    if rng.chance(600_000) {
        knobs.compaction_batch = rng.between(1, 3) as usize;
    }
    if rng.chance(600_000) {
        knobs.watch_progress_ms = rng.log_between(50, 800);
    }
    if rng.chance(600_000) {
        knobs.tuning.chunk_keys_max = rng.between(1, 2) as usize;
    }
    if rng.chance(600_000) {
        knobs.tuning.values_bytes_max = 1;
        knobs.tuning.unread_bytes_max = 1;
    }
    if rng.chance(100_000) {
        knobs.retention_ms = 1_000;
    }
    if rng.chance(if knobs.auth { 150_000 } else { 50_000 }) {
        knobs.quota_bytes = rng.log_between(2_000, 8_000);
    }
}
