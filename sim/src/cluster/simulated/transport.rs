//! Switches a simulated cluster to the production peer transport if the run has `ScenarioOption::Transport`, and turns
//! the transport oracle's violations into failures of the run.

use super::SimCluster;
use crate::{
    base::{lock::lock, rng::Rng, units::Address},
    check::Exemption,
    drivers::host::Host,
    plan::ScenarioOption,
};

impl<H: Host> SimCluster<H> {
    pub(super) fn choose_network(&self) {
        if !self.has(ScenarioOption::Transport) {
            return;
        }
        let state = self.state.clone();
        let on_violation = move |wrong: String, member: Option<Address>| {
            let mut state = lock(&state);
            let is_exempt =
                member.is_some_and(|member| state.slots.get(&member).is_none_or(|slot| slot.is_exempt));
            if Exemption::StagedSnapshot.applies(is_exempt) {
                return;
            }
            // Report only the first violation: after it, the transport oracle's state no longer matches the
            // transport's.
            if !state.failures.iter().any(|known| known.starts_with("transport/")) {
                state.failures.push(wrong);
            }
        };
        let election = self.knobs.election_timeout();
        self.net.use_transport(Rng::of(self.seed, "transport"), election, Box::new(on_violation));
    }
}
