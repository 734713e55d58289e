//! Whether members talk through the shipped peer transport.

use super::World;
use crate::{
    base::{lock::lock, rng::Rng},
    check::Excuse,
    drivers::host::Host,
    plan::Extra,
};

impl<H: Host> World<H> {
    pub(super) fn choose_network(&self) {
        if !self.has(Extra::Transport) {
            return;
        }
        let state = self.state.clone();
        let on_violation = move |wrong, member| {
            let mut state = lock(&state);
            let excused = Option::is_some_and(member, |member| {
                state.slots.get(&member).is_none_or(|slot| slot.excused)
            });
            // One wrong step puts the ledger out of step.
            if !Excuse::StagedSnapshot.applies(excused)
                && !state.failures.iter().any(|known| known.starts_with("transport/"))
            {
                state.failures.push(wrong);
            }
        };
        let election = self.knobs.election();
        self.net.use_transport(Rng::of(self.seed, "transport"), election, Box::new(on_violation));
    }
}
