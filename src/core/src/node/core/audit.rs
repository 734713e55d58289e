//! Checks for the simulator: they compare the node's copies of replicated state (leases and Raft's configuration) with
//! the state machine, and count pending requests.

use super::Node;
use crate::{state::Machine, table::Tables};

impl<W> Node<W> {
    /// Returns the number of requests that wait for a response, plus the proposals that wait to be passed to Raft.
    #[doc(hidden)]
    pub fn waiting_requests(&self) -> usize {
        let unproposed = self.unproposed.len() + self.unproposed_changes.len();
        let others = self.transfers.len() + self.held_replies.len() + self.leases.held_renewals();
        self.proposals.len() + self.reads.len() + unproposed + others
    }

    /// Panics if the node's leases or Raft's configuration differ from those of the state machine. The node must have
    /// processed all of `machine`'s apply reports.
    #[doc(hidden)]
    pub fn audit(&self, machine: &Machine<impl Tables>) {
        self.leases.audit(machine.leases().seconds().collect());
        // Raft adopts a snapshot's configuration before the state machine has installed the snapshot.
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
