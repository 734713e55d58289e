//! Generates the [`Task`]s of a scenario. Some need a member that is cut off or down for many seconds. They come with
//! that fault, and extend the fault phase.

use super::{MS, SECOND};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    plan::{Extra, Fault, Peers, Scenario, Task, Timed, Who},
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
        let timeout = rng.between(4 * knobs.write_time(), 4 * knobs.write_time() + knobs.election());
        schedule(scenario, begin, Task::AbandonLock { who: any_member, timeout });
    }
    if !has_faults {
        return;
    }
    if knobs.members >= 2 && rng.chance(60_000) {
        schedule(scenario, any_time, Task::ForwardUnknownOperation);
    }
    if knobs.members >= 3 && knobs.pre_vote && rng.chance(140_000) {
        degrade_an_endpoint(&rng, scenario, any_time);
    } else if knobs.strict_reconfig_check && rng.chance(40_000) {
        endanger_the_quorum(scenario);
    }
    scenario.tasks.sort_by_key(|task| task.at);
}

fn schedule(scenario: &mut Scenario, at: Micros, task: Task) {
    scenario.tasks.push(Timed { at, what: task });
}

/// Schedules clients that stay at one member, and failures of that member's links which make it relay or redirect.
fn degrade_an_endpoint(rng: &Rng, scenario: &mut Scenario, begin: Micros) {
    let knobs = scenario.plan.knobs.clone();
    let election = knobs.election();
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
    if rng.chance(900_000) {
        scenario.extras.insert(Extra::Relay);
    }
    scenario.plan.calm_from = scenario.plan.calm_from.max(end);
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
