//! Generates the [`FinalCheck`]s of a scenario: any number of those after which the cluster is still healthy, and at
//! most one other.

use crate::{
    base::rng::Rng,
    plan::{EndpointCheck, FinalCheck, Scenario, ScenarioOption},
};

/// Each check in the order of running, with its chance in a million in a scenario that can have it. The chances of the
/// checks that must be last add up to less than a million.
const CHANCES: [(FinalCheck, u32); 18] = [
    (FinalCheck::Services, 150_000),
    (FinalCheck::Turns, 60_000),
    (FinalCheck::ReadLoad, 35_000),
    (FinalCheck::Endpoint(EndpointCheck::Flood), 60_000),
    (FinalCheck::Endpoint(EndpointCheck::FrozenReaders), 70_000),
    (FinalCheck::Endpoint(EndpointCheck::LostWrite), 100_000),
    (FinalCheck::Endpoint(EndpointCheck::FloodOnSlowDisks), 60_000),
    (FinalCheck::Endpoint(EndpointCheck::CatchUp), 120_000),
    (FinalCheck::Endpoint(EndpointCheck::GracefulStop), 50_000),
    (FinalCheck::HandOver, 45_000),
    (FinalCheck::Failover, 100_000),
    (FinalCheck::Priority, 50_000),
    (FinalCheck::SlowDisks, 30_000),
    (FinalCheck::DamagedLeader, 35_000),
    (FinalCheck::RoutineRequests, 35_000),
    (FinalCheck::Divergence, 45_000),
    (FinalCheck::Split, 50_000),
    (FinalCheck::QuietApi, 80_000),
];

/// The chance in a million of a check that disturbs no calls, in a scenario with a full liveness phase. Such a check
/// costs little beside the rest of that run.
const IN_FULL_PHASE: u32 = 500_000;

/// Draws the checks of `scenario` from its seed.
pub(crate) fn draw(scenario: &Scenario) -> Vec<FinalCheck> {
    let ends_early = scenario.extras.contains(&ScenarioOption::EarlyEnd);
    let has_slow_reads = scenario.plan.knobs.read > 0;
    if ends_early && has_slow_reads {
        // The time limits of the other checks don't allow for slow reads.
        return vec![FinalCheck::ReadLoad];
    }

    let rng = Rng::of(scenario.plan.seed, "final checks");
    let mut checks = Vec::new();
    let mut lot = rng.below(1_000_000) as u32;
    for (check, chance) in CHANCES.into_iter().filter(|(check, _)| check.fits(scenario)) {
        if check.must_be_last() {
            if lot < chance {
                checks.push(check);
                break;
            }
            lot -= chance;
            continue;
        }
        let chance = if ends_early || check.disturbs_calls() { chance } else { IN_FULL_PHASE };
        if rng.chance(chance) || (check == FinalCheck::ReadLoad && has_slow_reads) {
            checks.push(check);
        }
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_check_that_must_be_last_can_be_drawn() {
        let first_last = CHANCES.iter().position(|(check, _)| check.must_be_last()).expect("there are some");
        let last_checks = &CHANCES[first_last..];
        assert!(last_checks.iter().all(|(check, _)| check.must_be_last()));
        assert!(last_checks.iter().map(|(_, chance)| chance).sum::<u32>() < 1_000_000);
    }
}
