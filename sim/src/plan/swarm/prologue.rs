//! Generates the [`Prologue`] of a scenario. Each of its parts is drawn separately: users, leases, history, quotas,
//! the members' pasts, and the cluster's age.

use super::{MS, SECOND};
use crate::{
    base::{rng::Rng, units::Micros},
    plan::{
        Action, Age, AuthStep, ClusterSettings, Counters, Fault, Plan, Prologue, PrologueStep, PutStep,
        RangeStep, Rev, Scenario, Span, Timed, Who,
    },
};

const ROOT: u8 = 0;

const EIO: i32 = 5;

/// The users that own the keys 0 and 1, one each. Each has the role with its own number. The plan's users have lower
/// numbers.
const OWNERS: [u8; 2] = [4, 5];

/// The number of the first key that only the prologue writes.
const FIRST_OWN_KEY: u8 = 30;

/// The maximum number of writes that a member misses in one step.
const MISSED_WRITES_MAX: u64 = 48;

/// The values at which a counter outgrows an `i32`, a `u32` or the integers of an `f64`.
const BOUNDARIES: [u64; 3] = [1 << 31, 1 << 32, 1 << 53];

/// Gives most scenarios a prologue, and postpones all else by the time that it should take.
pub(super) fn add(scenario: &mut Scenario, has_faults: bool) {
    let plan = &mut scenario.plan;
    let rng = Rng::of(plan.seed, "prologue");
    if !rng.chance(600_000) {
        return;
    }
    let mut steps = Vec::new();
    if plan.knobs.auth {
        steps.extend(take_user_setup(plan));
    }
    if rng.chance(700_000) {
        steps.extend(draw_writes(&rng));
    }
    if rng.chance(150_000) {
        steps.extend([PrologueStep::ChangeQuota, PrologueStep::ChangeQuota]);
    }
    // A lease comes before the members' pasts if their recoveries are to find it, and else after them, so that it
    // lasts into the fault phase.
    let leases_at = if rng.chance(500_000) { steps.len() } else { usize::MAX };
    if has_faults {
        steps.extend((0..rng.below(3)).map(|_| draw_divergent_past(&rng, &plan.knobs)));
    }
    if rng.chance(600_000) {
        let position = leases_at.min(steps.len());
        let remaining = estimate_duration(&steps[position..], &plan.knobs) + plan.calm_from;
        steps.splice(position..position, draw_leases(&rng, remaining));
    }

    let delay = plan.knobs.election_timeout() + estimate_duration(&steps, &plan.knobs);
    plan.postpone(delay);
    for task in &mut scenario.tasks {
        task.at += delay;
    }
    if has_faults && rng.chance(40_000) {
        let join = Fault::Join { learner: rng.chance(700_000), promote: true };
        plan.faults.insert(0, Timed { at: delay, what: join });
    }
    scenario.prologue = Prologue { age: draw_age(&rng, plan), steps };
}

/// Estimates the time that `steps` take.
fn estimate_duration(steps: &[PrologueStep], knobs: &ClusterSettings) -> Micros {
    steps
        .iter()
        .map(|step| match step {
            PrologueStep::Request { .. } | PrologueStep::ChangeQuota => knobs.write_time(),
            PrologueStep::Fault { fault, .. } => fault.span() + knobs.election_timeout(),
            PrologueStep::RollBack { .. } => 3 * knobs.election_timeout(),
        })
        .sum()
}

fn by_root(action: Action) -> PrologueStep {
    PrologueStep::Request { user: ROOT, action }
}

fn put(key: u8, size: u32, lease: Option<u8>) -> Action {
    Action::Put(PutStep { key, size, lease, prev_kv: false, ignore_value: false, ignore_lease: false })
}

/// Takes the setup of users and roles from the plan's administrator, and adds the [`OWNERS`]. Each of those then reads
/// its key, for which it gets a token.
fn take_user_setup(plan: &mut Plan) -> Vec<PrologueStep> {
    let Some(admin) = plan.clients.last_mut() else { return Vec::new() };
    let Some(enable) = admin.iter().position(|step| step.action == Action::Auth(AuthStep::Enable)) else {
        return Vec::new();
    };
    // The administrator's first step makes it root.
    let mut setup: Vec<Action> = admin.drain(1..=enable).map(|step| step.action).collect();
    let enable = setup.pop();
    for (owner, key) in OWNERS.into_iter().zip(0..) {
        let auth_steps = [
            AuthStep::RoleAdd { role: owner },
            AuthStep::Permit { role: owner, span: Span::Key(key), access: 2 },
            AuthStep::UserAdd { user: owner },
            AuthStep::GrantRole { user: owner, role: owner },
        ];
        setup.extend(auth_steps.map(Action::Auth));
    }
    let mut steps: Vec<PrologueStep> = setup.into_iter().chain(enable).map(by_root).collect();
    for (owner, key) in OWNERS.into_iter().zip(0..) {
        let read = RangeStep {
            span: Span::Key(key),
            rev: Rev::Now,
            limit: 0,
            sort: (0, 0),
            serializable: false,
            keys_only: false,
            count_only: false,
            bounds: [None; 4],
        };
        steps.push(PrologueStep::Request { user: owner, action: Action::Range(read) });
    }
    steps
}

/// Draws writes of the keys that the plan's clients use and of further keys, with a compaction among them.
fn draw_writes(rng: &Rng) -> Vec<PrologueStep> {
    let size = *rng.pick(&[0, 0, 100, 1_000]);
    let own_keys = rng.log_between(1, 12) as u8;
    let mut actions: Vec<Action> =
        (0..own_keys).map(|number| put(FIRST_OWN_KEY + number, size, None)).collect();

    let writes = rng.between(4, 12);
    let compacted_after = rng.below(writes);
    for number in 0..writes {
        let key = rng.below(3) as u8;
        if rng.chance(250_000) {
            actions.push(Action::Delete { span: Span::Key(key), prev_kv: false });
        } else {
            actions.push(put(key, size, None));
        }
        if number == compacted_after {
            actions.push(Action::Compact {
                rev: Rev::Back(rng.below(3) as i64),
                physical: false,
                hash: false,
            });
        }
    }
    actions.into_iter().map(by_root).collect()
}

/// Draws the leases of the plan's first two slots. The first gets the keys of both [`OWNERS`], which only root can
/// attach to one lease. They last for most of the time `remaining`.
fn draw_leases(rng: &Rng, remaining: Micros) -> Vec<PrologueStep> {
    let draw_ttl = || 1 + (rng.between(remaining / 2, remaining) / SECOND) as i64;
    let mut actions =
        vec![Action::Grant { lease: 0, ttl: draw_ttl() }, put(0, 0, Some(0)), put(1, 0, Some(0))];
    if rng.chance(500_000) {
        let key = *rng.pick(&[0, 1, 2, FIRST_OWN_KEY]);
        actions.extend([Action::Grant { lease: 1, ttl: draw_ttl() }, put(key, 0, Some(1))]);
    }
    actions.into_iter().map(by_root).collect()
}

/// Draws a step after which one member has another past than its peers.
fn draw_divergent_past(rng: &Rng, knobs: &ClusterSettings) -> PrologueStep {
    let needs_snapshot = knobs.snapshot_entries + knobs.catchup_entries + 2;
    let writes = rng.between(needs_snapshot / 2, 2 * needs_snapshot).min(MISSED_WRITES_MAX) as u32;
    let span = (u64::from(writes) * knobs.write_time() / 2).max(10 * MS);
    let power = rng.chance(500_000);
    if knobs.members < 3 {
        return PrologueStep::Fault { fault: Fault::Crash { who: Who::Leader, power, down: MS }, writes: 2 };
    }

    let fault = match rng.below(10) {
        0 => return PrologueStep::RollBack { writes },
        // The old leader keeps uncommitted entries of its term.
        1 => isolate(Who::Leader, 3 * knobs.election_timeout() + span),
        2 => Fault::MoveLeader { to: rng.between(1, knobs.members.into()) as u32 },
        3..=5 => isolate(Who::Follower, span),
        6 | 7 => Fault::DiskError {
            who: Who::Follower,
            operation: rng.below(writes.into()),
            errno: EIO,
            down: span,
        },
        _ => Fault::Crash { who: Who::Follower, power, down: span },
    };
    PrologueStep::Fault { fault, writes }
}

/// Returns the fault that cuts all links of `who` for `span`.
fn isolate(who: Who, span: Micros) -> Fault {
    Fault::Isolate { who, inbound: true, outbound: true, span }
}

/// Draws a number that is less than `distance` below one of the [`BOUNDARIES`].
fn near_boundary(rng: &Rng, distance: u64) -> u64 {
    rng.pick(&BOUNDARIES) - rng.below(distance)
}

/// Draws counters and clocks that are about to cross a boundary, or are merely large.
fn draw_age(rng: &Rng, plan: &Plan) -> Age {
    let mut age = Age::default();
    if rng.chance(300_000) {
        let ten_years_ms = 10 * 365 * 24 * 3_600_000;
        // Each clock has up to 1,000 s of its own.
        let uptime_ms = *rng.pick(&[(1 << 31) - 500_000, (1 << 32) - 500_000, ten_years_ms]);
        age.uptime = uptime_ms * MS;
    }
    // A new member shows revision 1 until it has caught up, and the oracles know no state before the first.
    if rng.chance(250_000) && !plan.changes_members() {
        // Members ignore a term that is 2^32 ahead of their own, which 136 years of elections would not reach.
        let term = rng.pick(&[1 << 16, 1 << 31]) - rng.below(4);
        age.counters =
            Some(Counters { term, index: near_boundary(rng, 100), revision: near_boundary(rng, 60) });
    }
    age
}
