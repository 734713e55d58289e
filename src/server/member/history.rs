//! Tracks the member's history id (`node::HistoryId`), which tells apart clusters that were bootstrapped or restored
//! separately under the same cluster id. The member derives the id from its first command, presents it to its peers,
//! and stops if it must yield to peers with another id. `integrity` has the other ways to learn the id.

use std::sync::Arc;

use super::{
    context::{Handle, Shared},
    history_file::{self, Known},
};
use crate::{
    error::{Advice, Fault},
    membership::Member,
    node::{Condition, HistoryConflict, HistoryId, MemberRecord, Origin},
    raft::{Entry, Payload},
    runtime::{PeerNet, Runtime},
    storage::{wal, wal_id::WalId},
    sync::lock,
    types::NodeId,
};

/// The number of election timeouts that a member waits for a leader before it stops because too few of its voters share
/// its history. It waits because the voters that it knows may have been replaced long ago.
const CATCH_UP_TIMEOUTS: u64 = 5;

/// Formats the error message for a member that stops because its history of committed entries differs from its peers'.
fn other_history_message(evidence: &str) -> String {
    format!("this member has another history than its peers: {evidence}")
}

impl<R: Runtime> Handle<R> {
    /// Returns this member's history id and applied index, and whether its member list shows that `member` has started.
    /// Two members compare these to find out whether they share a history.
    pub(crate) fn record_of(&self, member: NodeId) -> MemberRecord {
        let shared = &self.shared;
        let published = shared.facts.view().roster.member(member).is_some_and(Member::has_published);
        MemberRecord { history: lock(&shared.history).id(), applied: shared.facts.applied().0, published }
    }

    /// Stores `id` as this member's history id, provided that the cluster's members are still exactly `members`.
    /// Returns whether they are.
    pub(crate) fn adopt_history(&self, id: HistoryId, members: &[NodeId]) -> Result<bool, Fault> {
        let mut known = lock(&self.shared.history);
        let view = self.shared.facts.view();
        let is_current = view.roster.members().map(|member| &member.id).eq(members);
        if is_current && known.id() != Some(id) {
            self.shared.set_history(&mut known, id)?;
        }
        Ok(is_current)
    }

    /// Stops the member because its peers have a different history of committed entries. `evidence` goes into the error
    /// message.
    pub(crate) fn stop_for_other_history(&self, evidence: &str) {
        self.shared.stop_as_damaged(
            Condition::OtherHistory,
            other_history_message(evidence),
            Advice::KeepHistory,
        );
    }
}

impl<R: Runtime> Shared<R> {
    /// Presents the store's initial revision to the peers as this member's origin, until its first command gives it a
    /// history id. Call this only when the member is about to take part in Raft: a peer that exited earlier because of
    /// that origin could no longer reject the member's admission.
    pub(super) fn advertise_origin(&self) {
        if *lock(&self.history) == Known::Pending {
            self.peers.set_origin(Origin::at(self.current.get().store().revision()).0);
        }
    }

    /// Derives and stores the history id if `entries` contain the cluster's first command. The apply worker calls this
    /// just before it applies them.
    pub(super) fn note_first_command(&self, entries: &[Entry]) -> Result<(), Fault> {
        let mut known = lock(&self.history);
        if *known != Known::Pending {
            return Ok(());
        }
        let first = entries.iter().find_map(|entry| match &entry.payload {
            Payload::Command(command) => Some(command),
            Payload::Empty | Payload::Change(_) => None,
        });
        let Some(command) = first else { return Ok(()) };

        let identity = wal::Identity { node: self.me, cluster: self.cluster };
        WalId::new(identity, Some(command)).store(&self.runtime.disk(), &self.paths)?;
        let revision = self.current.get().store().revision();
        self.set_history(&mut known, HistoryId::of_first_command(revision, command))
    }

    /// Records that the member will never see the cluster's first command, if it has not yet, and so must get the
    /// history id from its peers. The apply worker calls this just before it installs a snapshot.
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

    /// Stops the member if it must yield to the `foreign` peers, which come from a different bootstrap or restore of
    /// the cluster. Returns whether it stops.
    ///
    /// If one side has removed the other side's members, it is the side that keeps running, as in etcd.
    pub(super) fn stop_if_yielding_to(
        self: &Arc<Self>,
        mut foreign: Vec<NodeId>,
        leaderless_ticks: u64,
    ) -> bool {
        foreign.retain(|peer| !self.is_known_removed(*peer));
        if foreign.is_empty() {
            return false;
        }
        if let Some(peer) = self.peers.foreign_removers().iter().find(|peer| foreign.contains(peer)) {
            let me = self.me;
            let cause = other_history_message(&format!(
                "in that of {peer}, member {me} has been removed from the cluster"
            ));
            self.stop_without_fence(&cause);
            return true;
        }

        let members = self.members_known();
        let voters: Vec<_> =
            members.iter().filter(|member| !member.learner).map(|member| member.id).collect();
        let ids: Vec<_> = foreign.iter().map(NodeId::to_string).collect();
        let cause =
            other_history_message(&format!("either it or {} bootstrapped or restored again", ids.join(", ")));
        let may_catch_up = leaderless_ticks <= CATCH_UP_TIMEOUTS * self.settings.options.election_ticks;
        match HistoryConflict::of(&voters, &foreign) {
            HistoryConflict::Ignores => return false,
            HistoryConflict::LacksQuorum if may_catch_up => return false,
            HistoryConflict::LacksQuorum => self.stop_without_fence(&cause),
            HistoryConflict::Outnumbered => {
                self.stop_as_damaged(Condition::OtherHistory, cause, Advice::KeepHistory)
            }
        }
        true
    }

    /// Stops the member because of peers with another history. Unlike [`Self::stop_as_damaged`], it records no damage
    /// state.
    fn stop_without_fence(&self, cause: &str) {
        self.exits.report(Fault::Refused(Advice::KeepHistory.after(cause)));
    }
}
