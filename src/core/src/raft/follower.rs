//! The follower role. It accepts the leader's entries, heartbeats and snapshots, and forwards proposals, read index
//! requests and transfer requests to the leader.

use bytes::Bytes;

use super::{
    Body, Dropped, Entry, LogId, Payload, ReadId, Snapshot, StepError,
    common::Common,
    reads::{FollowerReads, encode_context},
};
use crate::types::{Index, NodeId, Term};

#[derive(Debug, Default)]
pub(super) struct Follower {
    pub leader: Option<NodeId>,
    /// The ticks since the current leader first sent an entry that conflicts with a committed one. `None` if it has
    /// not, or if its log has since matched up to the commit index.
    conflict_ticks: Option<u64>,
    reads: FollowerReads,
}

impl Follower {
    pub fn of(leader: Option<NodeId>) -> Self {
        Self { leader, ..Self::default() }
    }

    /// Advances the follower's timers by one tick. A read index request that has had no response for `ticks_max` ticks
    /// becomes due again.
    pub fn tick(&mut self, ticks_max: u64) {
        if let Some(ticks) = &mut self.conflict_ticks {
            *ticks += 1;
        }
        self.reads.tick(ticks_max);
    }

    pub fn handle_append(
        &mut self,
        common: &mut Common,
        from: NodeId,
        prev: LogId,
        entries: Vec<Entry>,
        commit: Index,
    ) -> Result<(), StepError> {
        assert!(self.leader == Some(from), "append from a non-leader");
        let has_prev = common.log.term_at(prev.index) == Some(prev.term);
        let is_prev_compacted = prev.index < common.log.base().index;
        if !has_prev && !is_prev_compacted {
            if prev.index <= common.log.commit().max(common.verified_index) {
                return Err(self.record_conflict(common, from, prev.index));
            }
            let hint = common.log.agree_at_most(prev.index, prev.term);
            common.send(from, Body::AppendRejected { prev: prev.index, hint });
            return Ok(());
        }

        let last = entries.last().map_or(prev.index, |entry| entry.index);
        // The reply would repeat an earlier one. If that was lost, the leader keeps probing, and an append that commits
        // nothing new gets a reply.
        let only_commits =
            entries.is_empty() && last <= common.verified_index && commit.min(last) > common.log.commit();
        if let Err(index) = common.log.merge(entries, common.verified_index) {
            return Err(self.record_conflict(common, from, index));
        }
        common.verified_index = common.verified_index.max(last);
        common.commit_to(commit.min(last));
        if common.verified_index >= common.log.commit() {
            self.conflict_ticks = None;
        }

        if only_commits {
            return Ok(());
        }
        // Locally committed entries are in the leader's log, even if this append ends before them.
        let matched = last.max(common.log.commit());
        common.send_when_durable(from, matched, Body::AppendAccepted { matched });
        Ok(())
    }

    /// Returns the error for a message that conflicts with the entry at `index`: `Diverged` if the leader has kept
    /// conflicting for an election timeout, and otherwise `Contradicted`.
    ///
    /// A single such message may be forged, and must be if the leader has already shown that it has the entry. A leader
    /// that really has a different entry keeps conflicting, and never matches.
    fn record_conflict(&mut self, common: &Common, from: NodeId, index: Index) -> StepError {
        if index <= common.verified_index {
            return StepError::Contradicted { from, index };
        }
        let conflict_ticks = *self.conflict_ticks.get_or_insert(0);
        if conflict_ticks >= common.options.election_ticks {
            return StepError::Diverged { from, index };
        }
        StepError::Contradicted { from, index }
    }

    pub fn handle_heartbeat(&mut self, common: &mut Common, from: NodeId, commit: Index, context: Bytes) {
        // Entries of this term can only be from its one leader, and so can all before them (log matching).
        let last = common.log.last();
        let verified = if last.term == common.term { last.index } else { common.verified_index };
        common.commit_to(commit.min(verified));
        // If the logs may differ, send no hash: a mismatch would look like damage, and a repair would hide the
        // divergence.
        let state = if verified >= common.log.commit() { common.state_hash } else { None };
        common.send(from, Body::HeartbeatReply { context, state });
    }

    pub fn handle_snapshot(
        &mut self,
        common: &mut Common,
        from: NodeId,
        snapshot: Snapshot,
    ) -> Result<(), StepError> {
        assert!(self.leader == Some(from), "snapshot from a non-leader");
        let last = snapshot.meta.last;
        // Install one snapshot at a time. The leader eventually treats this one as lost, and probes anyway.
        if common.log.is_installing_snapshot() {
            return Ok(());
        }
        let useless = last.index <= common.log.commit() || !snapshot.meta.config.contains(common.id());
        if useless {
            let matched = common.log.commit();
            common.send_when_durable(from, matched, Body::AppendAccepted { matched });
            return Ok(());
        }

        let is_in_log = common.log.term_at(last.index) == Some(last.term);
        if !is_in_log && last.index <= common.verified_index {
            return Err(self.record_conflict(common, from, last.index));
        }
        common.verified_index = common.verified_index.max(last.index);
        common.commit_term = common.term;
        if is_in_log {
            // The log already has all entries that the snapshot covers, so just commit them.
            common.commit_to(last.index);
        } else {
            common.restore(snapshot);
        }
        assert!(common.log.term_at(last.index) == Some(last.term), "log does not match the snapshot");
        assert!(common.log.commit() == last.index, "commit index differs from snapshot index");
        common.send_when_durable(from, last.index, Body::AppendAccepted { matched: last.index });
        Ok(())
    }

    /// Forwards proposals to the leader, even if they came from that member, which may have been elected since. They
    /// can't loop, because each member that forwards them knows a newer term than the one before it.
    pub fn propose(&mut self, common: &mut Common, payloads: Vec<Payload>) -> Result<(), StepError> {
        let leader = self.leader.ok_or(StepError::ProposalDropped(Dropped::NoLeader))?;
        common.send_proposals(leader, payloads);
        Ok(())
    }

    /// Forwards to the leader a request to transfer leadership to `target`.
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

    /// Sends a read index request to the leader, if reads are waiting and no request is in flight, or if the last
    /// request is overdue.
    pub fn request_read_index(&mut self, common: &mut Common) {
        if let Some(leader) = self.leader
            && self.reads.is_request_due()
        {
            common.read_requests += 1;
            let context = encode_context(common.nonce, common.read_requests);
            self.reads.begin_request(context.clone());
            common.send_in(Term(0), leader, Body::ReadIndex { context });
        }
    }

    /// Handles the leader's response to a read index request, and outputs `index` for all reads that the request
    /// covers.
    pub fn handle_read_index(&mut self, common: &mut Common, index: Index, context: &Bytes) {
        let ids = self.reads.take_confirmed(context);
        common.out.reads.extend(ids.into_iter().map(|id| (id, index)));
    }

    /// Consumes the follower and returns its pending reads, which the caller drops because the role or leader has
    /// changed.
    pub fn into_reads(self) -> impl Iterator<Item = ReadId> {
        self.reads.into_all()
    }
}
