//! Tiny worlds: two or three keys, one or two of all else that has a name, and all clients on one feature.
//!
//! A race needs two requests for the same thing at the same time. In a large world that is luck; here it is the rule, and
//! a run costs a tenth.

use crate::{
    base::{rng::Rng, units::Micros},
    plan::{
        Action, AuthStep, ClusterSettings, Extra, Plan, Scenario,
        workload::{Feature, crowd},
    },
};

/// How many steps all clients together take at most.
const STEPS_MAX: u64 = 240;

/// A tiny world without faults. Its fault phase lasts `stormy` at most.
pub(super) fn world(rng: &Rng, seed: u64, mut knobs: ClusterSettings, stormy: Micros) -> Scenario {
    let feature = *rng.pick(&Feature::ALL);
    knobs.auth = feature == Feature::Auth;
    shrink_limits(rng, &mut knobs);
    knobs.certified = u32::from(knobs.auth && rng.chance(300_000));
    let election = knobs.election();
    // Leases last a second at least, and have to end while clients still use them.
    let busy = match feature {
        Feature::Leases | Feature::Turns => rng.between(2_000_000, 4_000_000),
        _ => rng.between(600_000, 2_500_000),
    };
    let calm_from = (2 * election + busy).min(stormy);
    let clients = crowd(rng, &knobs, calm_from, feature, STEPS_MAX);
    let mut scenario = Scenario::drawn(Plan { seed, knobs, faults: Vec::new(), clients, calm_from });
    for (extra, share) in [(Extra::Holds, 700_000), (Extra::EarlyEnd, 950_000)] {
        scenario.extras.extend(rng.chance(share).then_some(extra));
    }
    scenario
}

/// Lets the last client turn authorization on before faults and the other clients begin: in so short a run they would
/// often keep it off to the end.
pub(super) fn set_up_users_first(plan: &mut Plan, stormy: Micros) {
    let knobs = &plan.knobs;
    let Some((admin, others)) = plan.clients.split_last_mut().filter(|_| knobs.auth) else { return };
    let setup = admin.iter().take_while(|step| !matches!(step.action, Action::Auth(AuthStep::Enable)));
    let commit = 3 * knobs.link.delay.1 + knobs.sync.1;
    let elected = knobs.first_leader_by();
    let done = elected + setup.skip(1).map(|step| step.wait + commit).sum::<Micros>();
    let done = done.min(stormy - plan.calm_from);
    admin[0].wait = elected;
    others.iter_mut().for_each(|steps| steps[0].wait += done);
    plan.faults.iter_mut().for_each(|fault| fault.at += done);
    plan.calm_from += done;
}

/// Limits that three keys and a hundred entries reach, and times that fit into a few seconds.
fn shrink_limits(rng: &Rng, knobs: &mut ClusterSettings) {
    let tick_ms = *rng.pick(&[20, 50, 50]);
    let (low, high) = knobs.link.delay;
    knobs.link.delay = (low, (high * tick_ms / knobs.tick_ms).max(low));
    (knobs.tick_ms, knobs.election_ticks) = (tick_ms, rng.between(5, 8));
    knobs.patience = rng.log_between(200_000, 4_000_000);
    knobs.token_ttl = knobs.token_ttl.min(2);
    knobs.lease_checkpoint_ms = rng.log_between(300, 3_000);
    knobs.compaction_pause_ms = *rng.pick(&[0, 1, 10, 100]);
    let often = || rng.chance(600_000);
    if often() {
        (knobs.snapshot_entries, knobs.catchup_entries) = (rng.log_between(5, 30), rng.log_between(1, 8));
        knobs.segment_bytes = rng.log_between(2_048, 8_192);
    }
    if often() {
        knobs.compaction_batch = rng.between(1, 3) as usize;
    }
    if often() {
        knobs.watch_progress_ms = rng.log_between(50, 800);
    }
    if often() {
        knobs.tuning.chunk_keys_max = rng.between(1, 2) as usize;
    }
    if often() {
        (knobs.tuning.values_bytes_max, knobs.tuning.unread_bytes_max) = (1, 1);
    }
    if rng.chance(100_000) {
        knobs.retention_ms = 1_000;
    }
    if rng.chance(if knobs.auth { 150_000 } else { 50_000 }) {
        knobs.quota_bytes = rng.log_between(2_000, 8_000);
    }
}
