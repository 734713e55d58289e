//! Compares the node's copies of the replicated state with their source, for the simulator.

use super::Node;
use crate::{state::Machine, table::Tables};

impl<W> Node<W> {
    /// How many requests wait for an answer, or for a leader.
    pub(crate) fn waiting_requests(&self) -> usize {
        let unproposed = self.unproposed.len() + self.unproposed_changes.len();
        let others = self.transfers.len() + self.farewells.len() + self.leases.held_renewals();
        self.proposals.len() + self.reads.len() + unproposed + others
    }

    /// Panics if the leases or Raft's configuration differ from those of `machine`, all of whose reports the node has handled.
    pub(crate) fn audit(&self, machine: &Machine<impl Tables>) {
        self.leases.audit(machine.leases().seconds().collect());
        // Raft takes the configuration of a snapshot before the machine has installed it.
        if self.raft.first_index() <= machine.applied().next() {
            let configuration = self.raft.configuration();
            assert_eq!(
                Vec::from_iter(configuration.members().map(|id| (id, configuration.is_learner(id)))),
                Vec::from_iter(machine.roster().members().map(|member| (member.id, member.learner))),
                "derived/configuration"
            );
        }
    }
}
