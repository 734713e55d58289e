//! Generates the [`Task`]s of a scenario. Some need a member that is cut off or down for many seconds. They come with
//! that fault, and extend the fault phase.

use super::{MS, SECOND};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    plan::{Fault, Peers, Scenario, ScenarioOption, Task, Timed, Who},
};

/// Adds the tasks that the scenario's seed draws.
pub(super) fn add(scenario: &mut Scenario, has_faults: bool) {
    let rng = Rng::of(scenario.plan.seed, "tasks");
    let knobs = scenario.plan.knobs.clone();
    let begin = knobs.first_leader_by().min(scenario.plan.calm_from);
    let any_member = Who::At(rng.between(1, knobs.members.into()) as Address);
    let any_time = rng.between(begin, scenario.plan.calm_from);
    if rng.chance(60_000) {
        schedule(scenario, any_time, Task::CloseWatch { who: any_member });
    }
    if rng.chance(60_000) {
        let timeout = rng.between(4 * knobs.write_time(), 4 * knobs.write_time() + knobs.election_timeout());
        schedule(scenario, begin, Task::AbandonLock { who: any_member, timeout });
    }
    if rng.chance(80_000) {
        // The holder leaves while the waiter joins the queue, reads it or begins to watch, or some time later.
        let held_for = rng.below(*rng.pick(&[3 * knobs.write_time(), knobs.election_timeout()]));
        let at = rng.between(begin, scenario.plan.calm_from);
        let is_election = rng.chance(500_000);
        schedule(scenario, at, Task::AwaitLock { who: any_member, held_for, is_election });
    }
    if knobs.auth && knobs.token_ttl > 0 && rng.chance(200_000) {
        outlive_tokens(&rng, scenario, any_member, begin);
    }
    if has_faults {
        add_faults(&rng, scenario, begin, any_time);
    }
    scenario.tasks.sort_by_key(|task| task.at);
}

/// Adds the tasks that are faults, or that come with one. The cluster has a leader from `begin` on.
fn add_faults(rng: &Rng, scenario: &mut Scenario, begin: Micros, any_time: Micros) {
    let knobs = scenario.plan.knobs.clone();
    if rng.chance(55_000) {
        // A member takes a tick for late only after an election timeout, by a clock that may be slow.
        let span = 2 * knobs.election_timeout() + rng.between(SECOND, 2 * SECOND);
        schedule(scenario, any_time, Task::PauseAll { span });
        extend_fault_phase(scenario, any_time + span + knobs.election_timeout());
    }
    let outlasts_checkpoints = scenario.plan.calm_from >= begin + 3 * SECOND;
    if knobs.has_frequent_lease_checkpoints() && outlasts_checkpoints && rng.chance(600_000) {
        age_a_lease(rng, scenario, begin);
    }
    if can_list_spare_url(scenario) && rng.chance(400_000) {
        let down = rng.between(knobs.election_timeout(), 3 * knobs.election_timeout());
        schedule(scenario, any_time, Task::ListSparePeerUrl { who: Who::Follower, down });
        extend_fault_phase(scenario, any_time + down + knobs.election_timeout());
    }
    if knobs.members >= 2 && rng.chance(60_000) {
        schedule(scenario, any_time, Task::ForwardUnknownOperation);
    }
    if knobs.members >= 3 && knobs.pre_vote && rng.chance(140_000) {
        degrade_an_endpoint(rng, scenario, any_time);
    } else if knobs.strict_reconfig_check && rng.chance(40_000) {
        endanger_the_quorum(scenario);
    }
}

fn schedule(scenario: &mut Scenario, at: Micros, task: Task) {
    scenario.tasks.push(Timed { at, what: task });
}

/// Returns whether members would use a second peer URL, and no other operator relies on a member's URLs.
fn can_list_spare_url(scenario: &Scenario) -> bool {
    let plan = &scenario.plan;
    let moves_a_member =
        plan.faults.iter().any(|fault| matches!(fault.what.inner_fault(), Fault::Move { .. }));
    scenario.extras.contains(&ScenarioOption::Transport)
        && plan.knobs.members >= 3
        && !plan.changes_members()
        && !moves_a_member
}

fn extend_fault_phase(scenario: &mut Scenario, end: Micros) {
    scenario.plan.calm_from = scenario.plan.calm_from.max(end);
}

/// Schedules a client that lets its token expire, and one that waits for a lock for longer than its token lasts.
fn outlive_tokens(rng: &Rng, scenario: &mut Scenario, who: Who, begin: Micros) {
    let ttl = scenario.plan.knobs.token_ttl * SECOND;
    // By then, most plans have enabled authentication.
    let at = rng.between(begin.max(scenario.plan.calm_from / 2), scenario.plan.calm_from);
    schedule(scenario, at, Task::UseToken { who, span: 3 * ttl });
    schedule(scenario, at, Task::AwaitLock { who, held_for: 2 * ttl, is_election: rng.chance(500_000) });
    extend_fault_phase(scenario, at + 3 * ttl);
}

/// Schedules a lease that is never renewed, and a change of the leader late in its life. Half of the leases last into
/// the liveness phase, in which their checkpoints are due.
fn age_a_lease(rng: &Rng, scenario: &mut Scenario, begin: Micros) {
    let plan = &mut scenario.plan;
    let at = plan.calm_from;
    let to = rng.between(1, plan.knobs.members.into()) as Address;
    let crash = Fault::Crash { who: Who::Leader, power: rng.chance(500_000), down: MS };
    let change = if plan.knobs.members > 1 && rng.chance(600_000) { Fault::MoveLeader { to } } else { crash };
    plan.faults.push(Timed { at, what: change });
    plan.calm_from += 3 * plan.knobs.election_timeout();
    let after_faults = *rng.pick(&[0, 20 * SECOND]);
    let span = plan.calm_from + after_faults - begin;
    schedule(scenario, begin, Task::AgeLease { span });
}

/// Schedules clients that stay at one member, and failures of that member's links which make it relay or redirect.
fn degrade_an_endpoint(rng: &Rng, scenario: &mut Scenario, begin: Micros) {
    let knobs = scenario.plan.knobs.clone();
    let election = knobs.election_timeout();
    let who = Who::At(rng.between(1, knobs.members.into()) as Address);
    let mut end = begin;
    let mut at = begin + rng.below(election);
    for _ in 0..rng.between(1, 3) {
        let to = *rng.pick(&[Peers::Leader, Peers::Leader, Peers::Leader, Peers::Followers, Peers::All]);
        // A member waits for a lost write for about 5 s.
        let span = rng.between(2 * election, 4 * election + rng.pick(&[0, 6 * SECOND]));
        schedule(scenario, at, Task::FailLinks { who, to, holds: rng.chance(600_000), span });
        end = end.max(at + span);
        at += rng.below(span + election);
    }
    end += election;
    for _ in 0..rng.between(1, 2) {
        let is_go_client = rng.chance(400_000);
        schedule(scenario, begin, Task::StayAtEndpoint { who, span: end - begin, is_go_client });
    }
    if rng.chance(200_000) {
        let timeout = rng.between(election, 4 * election);
        schedule(scenario, begin, Task::AbandonLock { who, timeout });
    }
    if rng.chance(400_000) {
        schedule(scenario, begin, Task::ResetRelayConnections { who, span: end - begin });
    }
    if rng.chance(900_000) {
        scenario.extras.insert(ScenarioOption::Relay);
    }
    extend_fault_phase(scenario, end);
}

/// After the plan's other faults, keeps so many members down that a bare quorum is left. Once the others must have
/// noticed that, an operator requests changes that would lose the quorum.
fn endanger_the_quorum(scenario: &mut Scenario) {
    let plan = &mut scenario.plan;
    let stopped = (plan.knobs.members - 1) / 2;
    let noticed_after = if stopped == 0 { 0 } else { plan.knobs.absence_noticed_within() + 10 * MS };
    let begin = plan.calm_from;
    let down = noticed_after + SECOND;
    for member in 1..=stopped {
        plan.faults
            .push(Timed { at: begin, what: Fault::Crash { who: Who::At(member), power: false, down } });
    }
    plan.calm_from += down;
    let who = Who::At(plan.knobs.members);
    schedule(scenario, begin + noticed_after, Task::EndangerQuorum { who });
}
