//! How a running member stops for what it has found, and what it leaves for its next start.

use super::{
    super::{context::Shared, exit::Exit, ledger::Ledger},
    files::Damage,
    identify,
};
use crate::{
    error::{Fault, REPLACE_OR_SALVAGE},
    node::{Condition, RepairEvent},
    runtime::{PeerNet, Runtime},
    storage::wal::Identity,
    types::{Index, NodeId},
};

/// Ends the text of the fault with which a member stops for a repair.
const AT_NEXT_START: &str = "The member repairs itself from the others when it starts again";

impl Exit {
    /// Whether the member has stopped for a repair. Start it again, and it repairs itself.
    pub fn awaits_repair(&self) -> bool {
        matches!(self, Self::Fault(Fault::Corrupt(text)) if text.ends_with(AT_NEXT_START))
    }
}

/// The text of a fault without its advice to an operator.
pub(crate) fn cause_of(text: &str) -> &str {
    let advice = [". Nothing was changed", ". Stop this member", ": put the ", "; put the ", ": move the "];
    let end = advice.into_iter().chain([REPLACE_OR_SALVAGE]).filter_map(|advice| text.find(advice)).min();
    text[..end.unwrap_or(text.len())].trim_end_matches(['.', ' '])
}

impl<R: Runtime> Shared<R> {
    /// Whether repairs are on, the others can be a quorum, and one of them may be the source. Right after a start, no peer
    /// has said yet what it runs.
    pub(crate) fn can_be_repaired(&self) -> bool {
        let members = self.members_known();
        let may_be_source = |id| self.peers.answers_calls(id) || self.peers.active_since(id).is_none();
        self.integrity.options.repair
            && identify::others_are_a_quorum(self.me, members.iter())
            && members.iter().any(|member| member.id != self.me && may_be_source(member.id))
    }

    /// Stops the member, which has `found` itself in that condition. `text` has the cause, and the advice for the case that
    /// no repair follows.
    pub(crate) fn stop_in(&self, found: Condition, text: &str) {
        self.exits.report(Exit::Fault(self.withdraw(found, text)));
    }

    /// Makes a repair follow if `fault` is damage, wherever that was met.
    pub(crate) fn prepare_repair(&self, fault: Fault) -> Fault {
        match fault {
            Fault::Corrupt(text) if self.integrity.condition().takes_part() => {
                self.withdraw(Condition::Withdrawn, &text)
            }
            other => other,
        }
    }

    /// Stops the member because its log ends at `last`, although it has `acknowledged` a later index to `leader`.
    pub(crate) fn stop_for_lost_entries(&self, leader: NodeId, last: Index, acknowledged: Index) {
        let text = format!(
            "the WAL is corrupt: it ends at index {last}, but this member had acknowledged index {acknowledged} to the \
             leader. {REPLACE_OR_SALVAGE}"
        );
        let members = self.members_known();
        let voters: Vec<_> =
            members.iter().filter(|member| !member.learner).map(|member| member.id).collect();
        // Of two voters, the other has each committed entry, and no election is won without its vote.
        let is_harmless = voters.len() == 2 && voters.contains(&self.me) && voters.contains(&leader);
        self.stop_in(if is_harmless { Condition::Withdrawn } else { Condition::LostEntries }, &text);
    }

    /// Stores the condition if the next start needs it, and returns the fault to stop with.
    fn withdraw(&self, found: Condition, text: &str) -> Fault {
        let (identity, members) = (Identity { node: self.me, cluster: self.cluster }, self.members_known());
        let (past, can_be_repaired) = (self.past_of(self.me), self.can_be_repaired());
        // The lock keeps a lesser finding from overwriting the marker.
        let mut findings = self.integrity.findings();
        let condition = findings.step(RepairEvent::Found(found));
        let repairs = condition.needs_snapshot() && can_be_repaired && !findings.needs_operator;
        if !repairs && !condition.must_be_stored() {
            return Fault::corrupt(text);
        }
        let mut damage = Damage::new(condition, cause_of(text), Some(identity), past, members.iter());
        damage.forced = self.settings.force_new_cluster;
        match damage.write_or_block(&self.runtime.disk(), &self.paths) {
            Ok(()) if repairs => Fault::corrupt(format!("{}. {AT_NEXT_START}", damage.cause)),
            Ok(()) => damage.refusal(&self.paths),
            Err(error) => Fault::corrupt(format!("{text} No repair follows: {error}")),
        }
    }

    pub(crate) fn update_ledger(&self, change: impl FnOnce(&mut Ledger)) -> Result<(), Fault> {
        let mut findings = self.integrity.findings();
        change(&mut findings.ledger);
        findings.ledger.write(&self.runtime.disk(), &self.paths)
    }
}
