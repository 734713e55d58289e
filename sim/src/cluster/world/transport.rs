//! Switches a simulated cluster to the production peer transport if the run has `ScenarioOption::Transport`, and turns the
//! transport oracle's violations into failures of the run.

use super::World;
use crate::{
    base::{lock::lock, rng::Rng},
    check::Exemption,
    drivers::host::Host,
    plan::ScenarioOption,
};

impl<H: Host> World<H> {
    pub(super) fn choose_network(&self) {
        if !self.has(ScenarioOption::Transport) {
            return;
        }
        let state = self.state.clone();
        let on_violation = move |wrong, member| {
            let mut state = lock(&state);
            let excused = Option::is_some_and(member, |member| {
                state.slots.get(&member).is_none_or(|slot| slot.excused)
            });
            // Report only the first violation: after it, the transport oracle's state no longer matches the
            // transport's.
            if !Exemption::StagedSnapshot.applies(excused)
                && !state.failures.iter().any(|known| known.starts_with("transport/"))
            {
                state.failures.push(wrong);
            }
        };
        let election = self.knobs.election();
        self.net.use_transport(Rng::of(self.seed, "transport"), election, Box::new(on_violation));
    }
}
