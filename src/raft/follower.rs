//! What a follower does: it takes the leader's entries, and forwards what only a leader can do.

use bytes::Bytes;

use super::{
    Body, Dropped, Entry, LogId, Payload, ReadId, Snapshot, StepError,
    common::Common,
    reads::{Questions, context},
};
use crate::types::{Index, NodeId, Term};

#[derive(Debug, Default)]
pub(super) struct Follower {
    pub leader: Option<NodeId>,
    /// Ticks since this leader first contradicted a committed entry, if it has agreed with none since.
    contradicted: Option<u64>,
    reads: Questions,
}

impl Follower {
    pub fn of(leader: Option<NodeId>) -> Self {
        Self { leader, ..Self::default() }
    }

    /// A tick has passed, of which `ticks_max` are too many for an answer to a read.
    pub fn tick(&mut self, ticks_max: u64) {
        self.contradicted = self.contradicted.map(|ticks| ticks + 1);
        self.reads.tick(ticks_max);
    }

    pub fn append(
        &mut self,
        common: &mut Common,
        from: NodeId,
        prev: LogId,
        entries: Vec<Entry>,
        commit: Index,
    ) -> Result<(), StepError> {
        assert!(self.leader == Some(from), "append from a non-leader");
        let own = common.log.term_at(prev.index);
        if own != Some(prev.term) && prev.index >= common.log.base().index {
            if prev.index <= common.log.commit().max(common.verified) {
                return Err(self.contradicted(common, from, prev.index));
            }
            let hint = common.log.agree_at_most(prev.index, prev.term);
            common.send(from, Body::AppendRejected { prev: prev.index, hint });
            return Ok(());
        }
        let last = entries.last().map_or(prev.index, |entry| entry.index);
        // A reply would repeat an earlier one. If that was lost, the leader probes until an append commits nothing new.
        let only_commits =
            entries.is_empty() && last <= common.verified && commit.min(last) > common.log.commit();
        common.log.merge(entries, common.verified).map_err(|index| self.contradicted(common, from, index))?;
        common.verified = common.verified.max(last);
        common.commit_to(commit.min(last));
        if common.verified >= common.log.commit() {
            self.contradicted = None;
        }
        if only_commits {
            return Ok(());
        }
        // What is committed here is in the leader's log, whatever this append reaches.
        let matched = last.max(common.log.commit());
        common.send_when_durable(from, matched, Body::AppendAccepted { matched });
        Ok(())
    }

    /// What to make of a message that contradicts the entry at `index`.
    ///
    /// Anybody may send one such message. A leader that has shown that it has the entry did not; and one that has
    /// really another goes on to contradict, and never agrees.
    fn contradicted(&mut self, common: &Common, from: NodeId, index: Index) -> StepError {
        let new = index > common.verified;
        if new && *self.contradicted.get_or_insert(0) >= common.options.election_ticks {
            return StepError::Diverged { from, index };
        }
        StepError::Contradicted { from, index }
    }

    pub fn heartbeat(&mut self, common: &mut Common, from: NodeId, commit: Index, context: Bytes) {
        // Entries of this term can only be from its one leader, and so can all before them (log matching).
        let last = common.log.last();
        let verified = if last.term == common.term { last.index } else { common.verified };
        common.commit_to(commit.min(verified));
        // Where the logs may differ, another hash would pass for damage, and a repair would hide that they have diverged.
        let state = common.state_hash.filter(|_| verified >= common.log.commit());
        common.send(from, Body::HeartbeatReply { context, state });
    }

    pub fn snapshot(
        &mut self,
        common: &mut Common,
        from: NodeId,
        snapshot: Snapshot,
    ) -> Result<(), StepError> {
        assert!(self.leader == Some(from), "snapshot from a non-leader");
        let last = snapshot.meta.last;
        // One at a time: the sender counts a snapshot as lost in time, and probes anyway.
        if common.log.installing() {
            return Ok(());
        }
        let useless = last.index <= common.log.commit() || !snapshot.meta.config.contains(common.id());
        if useless {
            let matched = common.log.commit();
            common.send_when_durable(from, matched, Body::AppendAccepted { matched });
            return Ok(());
        }
        let known = common.log.term_at(last.index) == Some(last.term);
        if !known && last.index <= common.verified {
            return Err(self.contradicted(common, from, last.index));
        }
        common.verified = common.verified.max(last.index);
        common.commit_term = common.term;
        if known {
            // The log has all that the snapshot covers; so it is committed.
            common.commit_to(last.index);
        } else {
            common.restore(snapshot);
        }
        assert!(common.log.term_at(last.index) == Some(last.term), "log does not match the snapshot");
        assert!(common.log.commit() == last.index, "commit index differs from snapshot index");
        common.send_when_durable(from, last.index, Body::AppendAccepted { matched: last.index });
        Ok(())
    }

    /// Passes proposals on, if need be to where they come from: their sender may have been elected since. They don't go
    /// back and forth, as each member on their way knows a newer term than the one before it.
    pub fn propose(&mut self, common: &mut Common, payloads: Vec<Payload>) -> Result<(), StepError> {
        let leader = self.leader.ok_or(StepError::ProposalDropped(Dropped::NoLeader))?;
        common.send_proposals(leader, payloads);
        Ok(())
    }

    /// Passes on the wish that `target` may lead.
    pub fn transfer(&mut self, common: &mut Common, target: NodeId) -> Result<(), StepError> {
        let to = self.leader.ok_or(StepError::ProposalDropped(Dropped::NoLeader))?;
        common.send(to, Body::TransferLeader { target });
        Ok(())
    }

    pub fn read(&mut self, common: &Common, id: ReadId) -> Result<(), StepError> {
        if self.leader.is_none() {
            return Err(StepError::ReadDropped(Dropped::NoLeader));
        }
        if self.reads.count() >= common.options.reads_max {
            return Err(StepError::ReadDropped(Dropped::Overload));
        }
        self.reads.push(id);
        Ok(())
    }

    /// Puts the next question to the leader, if reads wait and none is under way.
    pub fn ask_due_reads(&mut self, common: &mut Common) {
        if let Some(leader) = self.leader
            && self.reads.due()
        {
            common.questions += 1;
            let context = context(common.nonce, common.questions);
            self.reads.ask(context.clone());
            common.send_in(Term(0), leader, Body::ReadIndex { context });
        }
    }

    /// The leader has answered a question.
    pub fn answered(&mut self, common: &mut Common, index: Index, context: &Bytes) {
        let ids = self.reads.answered(context);
        common.out.reads.extend(ids.into_iter().map(|id| (id, index)));
    }

    /// The reads that wait, when there is another leader.
    pub fn into_reads(self) -> impl Iterator<Item = ReadId> {
        self.reads.into_all()
    }
}
