//! Minimizes a failing plan to the few events that matter, by delta debugging over its faults, clients and steps.
//! `sim shrink` is its command.
//!
//! A plan refers to its targets by role, such as "the leader", so it stays valid when any part is removed. A removal is
//! kept if the run still violates the same rule. The cause is nearly always the same too, but the user has to confirm
//! that.
//!
//! ```text
//!  shorter fault phase ─▶ fewer clients ─▶ fewer faults ─▶ fewer steps ─▶ default settings ─┬─▶ simpler events
//!           ▲                                                                               │
//!           └──────────────────────────── as long as the plan shrinks ◀─────────────────────┘
//! ```
//!
//! The plan's seed never changes, so no other task orders or delays are tried.

mod ddmin;
mod plain;

use crate::{
    base::units::Micros,
    plan::{Age, Plan, Prologue, Scenario, Step},
};

pub use self::ddmin::ddmin;

/// Returns the size of a plan: the number of its faults plus the number of its client steps.
pub fn events(plan: &Plan) -> usize {
    plan.faults.len() + plan.clients.iter().map(Vec::len).sum::<usize>()
}

/// The state of a shrink after each trial run, for a progress display.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress<'a> {
    /// The name of the kind of simplification that is being tried, such as `fewer faults`.
    pub pass: &'a str,
    /// The number of trial runs so far.
    pub runs: u64,
    /// The number of faults in the smallest failing plan so far.
    pub faults: usize,
    /// The number of client steps in the smallest failing plan so far.
    pub steps: usize,
}

/// The state of minimizing one plan, including the smallest failing plan found so far.
pub struct Shrinker<'a> {
    plan: Plan,
    /// Runs a candidate plan, and returns whether it still violates the rule, or `None` if the time budget is spent.
    fails: &'a mut dyn FnMut(&Plan) -> Option<bool>,
    on_progress: &'a mut dyn FnMut(Progress<'_>),
    runs: u64,
    out_of_time: bool,
}

/// Minimizes `plan`, and returns the smallest plan found that still fails. `fails` runs a candidate, and returns `None`
/// once the time budget is spent. `on_progress` receives the progress after each run.
pub fn shrink(
    plan: Plan,
    fails: &mut dyn FnMut(&Plan) -> Option<bool>,
    on_progress: &mut dyn FnMut(Progress<'_>),
) -> Plan {
    let mut shrinker = Shrinker { plan, fails, on_progress, runs: 0, out_of_time: false };
    loop {
        let before = shrinker.plan.clone();
        shrinker.shorten_fault_phase();
        shrinker.minimize_clients();
        shrinker.minimize_faults();
        shrinker.minimize_steps();
        shrinker.simplify_knobs();
        if shrinker.out_of_time || shrinker.plan == before {
            break;
        }
    }
    shrinker.simplify_events();
    shrinker.plan
}

/// Minimizes a scenario. It removes the scenario options, tasks, final checks and parts of the prologue that the
/// failure does not need, shrinks the plan with [`shrink`], and then tries to remove those again.
pub(crate) fn shrink_scenario(
    scenario: Scenario,
    fails: &mut dyn FnMut(&Scenario) -> Option<bool>,
    on_progress: &mut dyn FnMut(Progress<'_>),
) -> Scenario {
    let scenario = minimize_additions(scenario, fails);
    let with_plan = |plan: Plan| Scenario { plan, ..scenario.clone() };
    let plan = shrink(scenario.plan.clone(), &mut |plan| fails(&with_plan(plan.clone())), on_progress);
    minimize_additions(with_plan(plan), fails)
}

/// Minimizes all of a scenario but its plan.
fn minimize_additions(scenario: Scenario, fails: &mut dyn FnMut(&Scenario) -> Option<bool>) -> Scenario {
    let mut scenario = minimize_options(scenario, fails);
    scenario.tasks =
        ddmin(scenario.tasks.clone(), |kept| fails(&Scenario { tasks: kept.to_vec(), ..scenario.clone() }));
    scenario.checks =
        ddmin(scenario.checks.clone(), |kept| fails(&Scenario { checks: kept.to_vec(), ..scenario.clone() }));

    let with_prologue = |prologue| Scenario { prologue, ..scenario.clone() };
    let mut age = scenario.prologue.age;
    let steps = ddmin(scenario.prologue.steps.clone(), |kept| {
        fails(&with_prologue(Prologue { age, steps: kept.to_vec() }))
    });
    for rejuvenate in [|age| Age { counters: None, ..age }, |age| Age { uptime: 0, ..age }] {
        let younger = rejuvenate(age);
        if younger != age
            && fails(&with_prologue(Prologue { age: younger, steps: steps.clone() })) == Some(true)
        {
            age = younger;
        }
    }
    with_prologue(Prologue { age, steps })
}

fn minimize_options(mut scenario: Scenario, fails: &mut dyn FnMut(&Scenario) -> Option<bool>) -> Scenario {
    for option in scenario.extras.clone() {
        scenario.extras.remove(&option);
        if fails(&scenario) != Some(true) {
            scenario.extras.insert(option);
        }
    }
    scenario
}

impl Shrinker<'_> {
    /// Runs the candidate `plan`, and keeps it as the current plan if it still fails. Returns whether it failed, or
    /// `None` if the time budget is spent.
    fn try_plan(&mut self, pass: &str, plan: Plan) -> Option<bool> {
        if self.out_of_time {
            return None;
        }
        self.runs += 1;
        let verdict = (self.fails)(&plan);
        match verdict {
            Some(true) => self.plan = plan,
            Some(false) => {}
            None => self.out_of_time = true,
        }
        let faults = self.plan.faults.len();
        let steps = events(&self.plan) - faults;
        (self.on_progress)(Progress { pass, runs: self.runs, faults, steps });
        verdict
    }

    /// Shortens the fault phase by binary search, dropping the faults and steps that would begin after its end.
    fn shorten_fault_phase(&mut self) {
        let mut low = 0;
        while let Some(calm_from) = midpoint(low, self.plan.calm_from) {
            match self.try_plan("shorter fault phase", ends_at(&self.plan, calm_from)) {
                Some(true) => {}
                Some(false) => low = calm_from,
                None => return,
            }
        }
    }

    /// Removes the clients that the failure does not need. A removed client keeps its position, with no steps, because
    /// the other clients' random choices depend on their numbers.
    fn minimize_clients(&mut self) {
        let busy: Vec<usize> =
            (0..self.plan.clients.len()).filter(|n| !self.plan.clients[*n].is_empty()).collect();
        let plan = self.plan.clone();
        ddmin(busy, |kept| {
            let mut fewer = plan.clone();
            for (number, steps) in fewer.clients.iter_mut().enumerate() {
                if !kept.contains(&number) {
                    steps.clear();
                }
            }
            self.try_plan("fewer clients", fewer)
        });
        let mut plan = self.plan.clone();
        while plan.clients.last().is_some_and(Vec::is_empty) {
            plan.clients.pop();
        }
        if plan != self.plan {
            self.try_plan("fewer clients", plan);
        }
    }

    fn minimize_faults(&mut self) {
        let plan = self.plan.clone();
        ddmin(plan.faults.clone(), |kept| {
            self.try_plan("fewer faults", Plan { faults: kept.to_vec(), ..plan.clone() })
        });
    }

    fn minimize_steps(&mut self) {
        let plan = self.plan.clone();
        let mut all = Vec::new();
        for (client, steps) in plan.clients.iter().enumerate() {
            all.extend((0..steps.len()).map(|step| (client, step)));
        }
        ddmin(all, |kept| self.try_plan("fewer steps", with_steps(&plan, kept)));
    }

    fn simplify_knobs(&mut self) {
        for (name, change) in plain::CHANGES {
            let mut plan = self.plan.clone();
            change(&mut plan.knobs);
            if plan != self.plan {
                self.try_plan(name, plan);
            }
        }
    }

    /// Simplifies each remaining fault and client step, by removing the options that the failure does not need.
    fn simplify_events(&mut self) {
        for at in 0..self.plan.faults.len() {
            self.simplify_event(|plan| &mut plan.faults[at]);
        }
        for client in 0..self.plan.clients.len() {
            for at in 0..self.plan.clients[client].len() {
                self.simplify_event(|plan| &mut plan.clients[client][at]);
            }
        }
    }

    /// Simplifies the fault or step that `select` finds in a plan, one change at a time, as long as the plan still
    /// fails.
    fn simplify_event<T>(&mut self, select: impl Fn(&mut Plan) -> &mut T)
    where
        T: serde::Serialize + serde::de::DeserializeOwned + PartialEq,
    {
        loop {
            let mut plan = self.plan.clone();
            let candidates = plain::simpler(select(&mut plan));
            let mut changed = false;
            for simple in candidates {
                let mut plan = self.plan.clone();
                *select(&mut plan) = simple;
                match self.try_plan("plain events", plan) {
                    Some(true) => {
                        changed = true;
                        break;
                    }
                    Some(false) => {}
                    None => return,
                }
            }
            if !changed {
                return;
            }
        }
    }
}

/// Returns the midpoint of two times for a binary search, or `None` once they are too close for further steps to be
/// worthwhile.
fn midpoint(low: Micros, high: Micros) -> Option<Micros> {
    if high <= low + 200_000 || high <= low + high / 16 {
        return None;
    }
    Some(low + (high - low) / 2)
}

/// Returns a copy of `plan` whose fault phase ends at `calm_from`, without the faults and steps that would begin later.
fn ends_at(plan: &Plan, calm_from: Micros) -> Plan {
    let mut plan = Plan { calm_from, ..plan.clone() };
    plan.faults.retain(|fault| fault.at < calm_from);
    for steps in &mut plan.clients {
        // The sum of the waits is a lower bound on a step's start time, since calls take time too.
        let mut at = 0;
        steps.retain(|step| {
            at += step.wait;
            at < calm_from
        });
    }
    plan
}

/// Returns a copy of `plan` with only the `kept` steps, given as (client index, step index). The wait of a removed step
/// is added to the next kept one, so that it starts at about the same time.
fn with_steps(plan: &Plan, kept: &[(usize, usize)]) -> Plan {
    let mut plan = plan.clone();
    for (client, steps) in plan.clients.iter_mut().enumerate() {
        let mut waits = 0;
        let mut rest = Vec::new();
        for (at, step) in steps.drain(..).enumerate() {
            waits += step.wait;
            if kept.contains(&(client, at)) {
                rest.push(Step { wait: waits, ..step });
                waits = 0;
            }
        }
        *steps = rest;
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        plan::swarm::Swarm,
        plan::{Action, Fault, PrologueStep},
    };

    /// A fake bug for the shrinker's tests. It needs at least three members, a crash, a later compaction, and a put by
    /// another client.
    fn buggy(plan: &Plan) -> bool {
        let crash = plan.faults.iter().find(|fault| matches!(fault.what, Fault::Crash { .. }));
        let starts = |steps: &[Step], wanted: fn(&Action) -> bool| {
            let mut at = 0;
            steps
                .iter()
                .filter_map(move |step| {
                    at += step.wait;
                    wanted(&step.action).then_some(at)
                })
                .collect::<Vec<_>>()
        };
        let after = |at: Micros| {
            let compacts: Vec<usize> = (0..plan.clients.len())
                .filter(|n| {
                    starts(&plan.clients[*n], |a| matches!(a, Action::Compact { .. })).iter().any(|t| *t > at)
                })
                .collect();
            let puts = |n: &usize| {
                (0..plan.clients.len()).any(|other| {
                    other != *n && !starts(&plan.clients[other], |a| matches!(a, Action::Put(_))).is_empty()
                })
            };
            compacts.iter().any(puts)
        };
        plan.knobs.members >= 3 && crash.is_some_and(|crash| after(crash.at))
    }

    fn failing() -> Plan {
        (0..)
            .map(|seed| Swarm::default().plan(seed))
            .find(|plan| buggy(plan) && events(plan) > 200)
            .expect("one of many")
    }

    #[test]
    fn shrinking_leaves_only_the_events_that_the_bug_needs() {
        let plan = failing();
        let before = events(&plan);
        let mut told = 0;
        let small = shrink(plan, &mut |plan| Some(buggy(plan)), &mut |_| told += 1);
        assert!(buggy(&small));
        assert_eq!(events(&small), 3, "of {before}: {small:?}");
        assert_eq!(small.knobs.members, 3);
        assert_eq!((small.knobs.drift_ppm, small.knobs.drawn_order), (0, false));
        assert!(matches!(small.faults[0].what, Fault::Crash { power: false, .. }));
        assert!(told > 10);
    }

    #[test]
    fn shrinking_leaves_only_the_prologue_and_the_tasks_that_the_bug_needs() {
        let swarm = Swarm::default();
        let is_rollback = |step: &PrologueStep| matches!(step, PrologueStep::RollBack { .. });
        let buggy = |scenario: &Scenario| {
            scenario.prologue.steps.iter().any(is_rollback) && scenario.prologue.age.uptime > 0
        };
        let is_rich =
            |scenario: &Scenario| !scenario.tasks.is_empty() && scenario.prologue.age.counters.is_some();
        let mut scenarios = (0..).map(|seed| swarm.enrich(swarm.consensus(seed)));
        let scenario = scenarios.find(|scenario| buggy(scenario) && is_rich(scenario)).expect("one of many");
        let small = shrink_scenario(scenario, &mut |scenario| Some(buggy(scenario)), &mut |_| {});
        assert!(buggy(&small));
        assert_eq!(
            (small.prologue.steps.len(), small.prologue.age.counters, small.tasks.len()),
            (1, None, 0)
        );
    }

    #[test]
    fn timeout_returns_the_smallest_failing_plan_so_far() {
        let plan = failing();
        let mut tries = 20;
        let small = shrink(
            plan.clone(),
            &mut |plan| {
                tries -= 1;
                (tries > 0).then(|| buggy(plan))
            },
            &mut |_| {},
        );
        assert!(buggy(&small) && events(&small) < events(&plan));
    }

    #[test]
    fn kept_steps_keep_their_start_times() {
        let plan = failing();
        let client = plan.clients.iter().position(|steps| steps.len() > 3).expect("a busy one");
        let fewer = with_steps(&plan, &[(client, 1), (client, 3)]);
        let waits = |steps: &[Step]| steps.iter().map(|step| step.wait).sum::<u64>();
        assert_eq!(fewer.clients[client].len(), 2);
        assert_eq!(waits(&fewer.clients[client]), waits(&plan.clients[client][..=3]));
    }
}
