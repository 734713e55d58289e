//! Makes small random changes to a scenario, for the coverage-guided search of `sim explore`. Added faults and steps
//! are drawn for the plan's own cluster settings, so a mutated plan is as valid as a generated one.

use super::faults;
use crate::{
    base::{rng::Rng, units::Micros},
    plan::{Plan, Scenario, ScenarioOption, Step, workload::clients},
};

/// A mutation adds no fault to a plan that has this many. `STEPS_MAX` limits the steps of a client in the same way, so
/// that repeated mutation can't grow a plan without bound.
const FAULTS_MAX: usize = 150;
const STEPS_MAX: usize = 1_000;

/// The maximum number of consecutive client steps that one mutation adds, copies or removes.
const CHUNK_MAX: u64 = 12;

/// The maximum time by which a mutation moves a fault, or by which an added fault follows the start or end of another.
const SHIFT_MAX: Micros = 500_000;

/// Returns `scenario` with one to six random changes to its seed, scenario options, faults or client steps.
pub(crate) fn mutate(rng: &Rng, mut scenario: Scenario) -> Scenario {
    for _ in 0..rng.log_between(1, 6) {
        match rng.below(10) {
            // The same plan with other delays, task orders and injected pauses.
            0 => scenario.plan.seed = rng.bits() >> 16,
            1 => {
                let (option, _) = *rng.pick(&ScenarioOption::chances());
                if !scenario.extras.remove(&option) {
                    scenario.extras.insert(option);
                }
            }
            2..6 => change_faults(rng, &mut scenario.plan),
            _ => change_steps(rng, &mut scenario.plan),
        }
    }
    scenario
}

fn change_faults(rng: &Rng, plan: &mut Plan) {
    let position = rng.below(plan.faults.len() as u64) as usize;
    let shift = rng.log_between(1, SHIFT_MAX);
    let added_at = match plan.faults.get(position) {
        Some(fault) if rng.chance(500_000) => fault.at + shift + fault.what.span(),
        Some(fault) => fault.at + shift,
        None => rng.below(plan.calm_from),
    };

    match rng.below(5) {
        0 if position < plan.faults.len() => {
            plan.faults.remove(position);
        }
        1 if position < plan.faults.len() => {
            let when = &mut plan.faults[position].at;
            *when = if rng.chance(500_000) { *when + shift } else { when.saturating_sub(shift) };
        }
        // Add a copy of one of the plan's faults, or a new fault, right after the start or end of another.
        choice @ 0..5 if plan.faults.len() < FAULTS_MAX => {
            let candidates = if choice == 2 {
                plan.faults.clone()
            } else {
                faults::faults(rng, &plan.knobs, plan.calm_from)
            };
            if !candidates.is_empty() && added_at < plan.calm_from {
                let mut fault = rng.pick(&candidates).clone();
                fault.at = added_at;
                plan.faults.push(fault);
            }
        }
        _ => {}
    }
    plan.faults.sort_by_key(|fault| fault.at);
}

fn change_steps(rng: &Rng, plan: &mut Plan) {
    let client = rng.below(plan.clients.len() as u64) as usize;
    let mut added = match rng.below(4) {
        0 => Vec::new(),
        1 => draw_consecutive_steps(rng, &clients(rng, &plan.knobs, plan.calm_from, 100)),
        _ => draw_consecutive_steps(rng, &plan.clients),
    };
    let Some(steps) = plan.clients.get_mut(client) else { return };
    if rng.chance(500_000) {
        for step in &mut added {
            step.wait = 0;
        }
    }

    let from = rng.below(steps.len() as u64 + 1) as usize;
    let removed =
        if added.is_empty() || rng.chance(500_000) { rng.log_between(1, CHUNK_MAX) as usize } else { 0 };
    steps.splice(from..steps.len().min(from + removed), added);
    steps.truncate(STEPS_MAX);
}

/// Returns a random sequence of at most `CHUNK_MAX` consecutive steps from one of the `clients`.
fn draw_consecutive_steps(rng: &Rng, clients: &[Vec<Step>]) -> Vec<Step> {
    let client = rng.below(clients.len() as u64) as usize;
    let steps = clients.get(client).map(Vec::as_slice).unwrap_or_default();
    let from = rng.below(steps.len() as u64) as usize;
    let count = rng.log_between(1, CHUNK_MAX) as usize;
    steps.iter().skip(from).take(count).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm::Swarm;

    #[test]
    fn mutants_differ_stay_bounded_and_round_trip_through_json() {
        let rng = Rng::of(1, "mutants");
        let mut scenario = Swarm::default().tiny(1);
        let mut changed = 0;
        for _ in 0..500 {
            let mutant = mutate(&rng, scenario.clone());
            changed += u32::from(mutant != scenario);
            scenario = mutant;
        }
        assert!(changed > 400, "{changed}");
        assert!(scenario.plan.faults.len() <= FAULTS_MAX);
        let file = serde_json::to_string(&scenario).expect("it is JSON");
        assert_eq!(serde_json::from_str::<Scenario>(&file).expect("it is read"), scenario);
    }
}
