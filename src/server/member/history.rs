//! The identity of a member's history (`node::HistoryId`): the member takes it from its first command, shows it to its
//! peers, and gives way to peers that have another. `integrity` has the other ways to learn it.

use std::sync::Arc;

use super::{
    context::{Handle, Shared},
    history_file::{self, Known},
};
use crate::{
    error::{Advice, Fault},
    membership::Member,
    node::{Condition, HistoryId, Origin, Past, Standoff},
    raft::{Entry, Payload},
    runtime::{PeerNet, Runtime},
    sync::lock,
    types::NodeId,
};

/// The voters that a member knows may have been replaced long ago. So before it concludes that they are no quorum, it waits
/// this many election timeouts for a leader.
const CATCH_UP_TIMEOUTS: u64 = 5;

/// The cause with which a member of another history stops.
fn other_history(evidence: &str) -> String {
    format!("this member has another history than its peers: {evidence}")
}

impl<R: Runtime> Handle<R> {
    /// What this member's applied state says about `member`.
    pub(crate) fn past_of(&self, member: NodeId) -> Past {
        let shared = &self.shared;
        let published = shared.facts.view().roster.member(member).is_some_and(Member::has_published);
        Past { history: lock(&shared.history).id(), applied: shared.facts.applied().0, published }
    }

    /// Takes `id` as the identity, unless the members are no longer `members`. Returns whether they are.
    pub(crate) fn adopt_history(&self, id: HistoryId, members: &[NodeId]) -> Result<bool, Fault> {
        let mut known = lock(&self.shared.history);
        let view = self.shared.facts.view();
        let is_current = view.roster.members().map(|member| &member.id).eq(members);
        if is_current && known.id() != Some(id) {
            self.shared.set_history(&mut known, id)?;
        }
        Ok(is_current)
    }

    /// Stops the member, because `evidence` shows that its peers have another history.
    pub(crate) fn stop_for_other_history(&self, evidence: &str) {
        self.shared.stop_in(Condition::OtherHistory, other_history(evidence), Advice::KeepHistory);
    }
}

impl<R: Runtime> Shared<R> {
    /// The member is about to take part with a log of its own. Until its first command, it shows the revision that it
    /// begins with. Not earlier: a peer that gave way to it could no longer refuse its admission.
    pub(super) fn show_beginning(&self) {
        if *lock(&self.history) == Known::Pending {
            self.peers.set_origin(Origin::at(self.current.get().store().revision()).0);
        }
    }

    /// The applier is about to apply these committed entries.
    pub(super) fn note_first_command(&self, entries: &[Entry]) -> Result<(), Fault> {
        let mut known = lock(&self.history);
        let first = entries.iter().find_map(|entry| match &entry.payload {
            Payload::Command(command) => Some(command),
            Payload::Empty | Payload::Change(_) => None,
        });
        let Some(command) = first.filter(|_| *known == Known::Pending) else { return Ok(()) };
        self.set_history(
            &mut known,
            HistoryId::of_first_command(self.current.get().store().revision(), command),
        )
    }

    /// The applier is about to install a snapshot in place of entries.
    pub(super) fn note_skipped_entries(&self) {
        let mut known = lock(&self.history);
        if *known == Known::Pending {
            *known = Known::Missed;
            self.peers.set_origin(Origin::default().0);
        }
    }

    fn set_history(&self, known: &mut Known, id: HistoryId) -> Result<(), Fault> {
        history_file::store(&self.runtime.disk(), &self.paths, Some(id))?;
        *known = Known::Id(id);
        self.peers.set_origin(id.origin.0);
        tracing::info!(history = %id, "learned the identity of the cluster's history");
        Ok(())
    }

    /// Stops the member if it must give way to the `foreign` peers, which have another history. Returns whether it stops.
    ///
    /// Of two histories, the one that has removed the other's members goes on, as in etcd.
    pub(super) fn gives_way(self: &Arc<Self>, mut foreign: Vec<NodeId>, leaderless_ticks: u64) -> bool {
        foreign.retain(|peer| !self.is_known_removed(*peer));
        if foreign.is_empty() {
            return false;
        }
        let refuse = |cause: &str| self.exits.report(Fault::Refused(Advice::KeepHistory.after(cause)));
        if let Some(peer) = self.peers.foreign_removers().iter().find(|peer| foreign.contains(peer)) {
            let me = self.me;
            refuse(&other_history(&format!(
                "in that of {peer}, member {me} has been removed from the cluster"
            )));
            return true;
        }
        let members = self.members_known();
        let voters: Vec<_> =
            members.iter().filter(|member| !member.learner).map(|member| member.id).collect();
        let ids: Vec<_> = foreign.iter().map(NodeId::to_string).collect();
        let cause = other_history(&format!("either it or {} bootstrapped or restored again", ids.join(", ")));
        let may_catch_up = leaderless_ticks <= CATCH_UP_TIMEOUTS * self.settings.options.election_ticks;
        match Standoff::of(&voters, &foreign) {
            Standoff::Ignores => return false,
            Standoff::LacksQuorum if may_catch_up => return false,
            Standoff::LacksQuorum => refuse(&cause),
            Standoff::Outnumbered => self.stop_in(Condition::OtherHistory, cause, Advice::KeepHistory),
        }
        true
    }
}
