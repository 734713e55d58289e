//! The leader role. It replicates and commits entries, confirms read indices, transfers leadership, and steps down when
//! it loses its quorum, is removed, or its disk stalls. `progress` tracks each peer, and `reads` the pending reads.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    Body, Dropped, Entry, LogId, Payload, PeerState, PeerStatus, PeerStatuses, ReadId, Snapshot, StepError,
    common::{Common, Next},
    progress::{NextSend, Progress, SendMode},
    reads::{Requester, Rounds},
};
use crate::{
    membership::{Change, Transition, VoteResult},
    types::{Index, NodeId},
};

/// How many times faster a voter must acknowledge entries than the leader's stalled write has taken, for the leader to
/// step down for it. Equal disks can differ by a factor of two, when an entry just misses an fsync on one of them.
const FASTER_BY: u64 = 4;

/// A leadership transfer in progress: the transferee, and the ticks since the transfer began.
#[derive(Debug)]
struct Transfer {
    target: NodeId,
    ticks: u64,
}

#[derive(Debug)]
pub(super) struct Leader {
    /// The replication progress of each of the other members.
    peers: BTreeMap<NodeId, Progress>,
    rounds: Rounds,
    transfer: Option<Transfer>,
    /// The index that must be applied before another configuration change is proposed. It is that of the last change
    /// or, after an election, the end of the inherited log, which may contain changes.
    last_change: Index,
    /// If this leader is no longer a voter, the index of the empty entry that it appended on learning that. It steps
    /// down once that entry is committed.
    final_entry: Option<Index>,
    since_heartbeat: u64,
    since_quorum: u64,
}

impl Leader {
    /// Creates the state of a newly elected leader, and appends the empty entry that begins its term.
    pub fn elected(common: &mut Common) -> Self {
        assert!(common.vote == Some(common.id()), "leader lacks its own vote");
        let unapplied = common.log.change_indices(common.members_index, common.log.commit());
        assert!(unapplied.is_empty(), "elected with an unapplied configuration change");
        let last = common.log.last().index;
        assert!(common.is_durable_to(last), "elected with non-durable entries");
        assert!(common.log.last().term < common.term, "log already has an entry of this term");

        let others = common.members.members().filter(|id| *id != common.id());
        let peers = others.map(|id| (id, Progress::new(last.next(), false))).collect();
        let mut leader = Self {
            peers,
            rounds: Rounds::default(),
            transfer: None,
            last_change: last,
            final_entry: None,
            since_heartbeat: 0,
            since_quorum: 0,
        };
        // Entries of older terms are committed only along with an entry of this term (Raft section 5.4.2).
        leader.append(common, Payload::Empty);
        leader
    }

    /// Returns the target of the leadership transfer in progress, if any.
    pub fn transferee(&self) -> Option<NodeId> {
        self.transfer.as_ref().map(|transfer| transfer.target)
    }

    /// Whether this leader is no longer a voter, and keeps leading only until a quorum of the remaining voters knows
    /// that.
    pub fn is_leaving(&self) -> bool {
        self.final_entry.is_some()
    }

    /// Consumes the leader state when it steps down, and returns the pending reads of this member's own clients.
    pub fn into_reads(self) -> impl Iterator<Item = ReadId> {
        self.rounds.into_own()
    }

    fn append(&mut self, common: &mut Common, payload: Payload) {
        let index = common.log.last().index.next();
        if let Payload::Change(_) = &payload {
            assert!(self.last_change <= common.log.applied(), "another configuration change is pending");
            assert!(common.committed_in_term(), "configuration change before a commit in this term");
            self.last_change = index;
        }
        common.log.append(Entry { term: common.term, index, payload });
    }

    pub fn tick(&mut self, common: &mut Common) -> Next {
        for peer in self.peers.values_mut() {
            peer.responded_in_tick = false;
            peer.latency.tick(peer.matched, common.log.last().index, common.options.election_ticks);
        }
        if let Some(transferee) = self.faster_voter(common) {
            // Step down, as no other member is elected while this one sends heartbeats. `TimeoutNow` spares the
            // transferee its timeout.
            common.send(transferee, Body::TimeoutNow);
            return Next::Follow;
        }

        self.since_heartbeat += 1;
        self.since_quorum += 1;
        // etcd does not respond to heartbeats during an fsync, so its members may need longer.
        let window = if common.etcd_peers { common.sync_timeout() } else { common.options.election_ticks };
        if self.since_quorum >= window {
            self.since_quorum = 0;
            if common.options.check_quorum && !self.is_quorum_active(common) {
                return Next::Follow;
            }
            for peer in self.peers.values_mut() {
                peer.recent_active = false;
            }
        }

        if let Some(transfer) = &mut self.transfer {
            transfer.ticks += 1;
            if transfer.ticks >= common.sync_timeout() {
                self.transfer = None;
            }
        }
        self.tick_snapshots(common);
        self.tick_heartbeat(common);
        self.leave_joint_if_due(common);
        Next::Stay
    }

    /// Whether this leader and the peers that it has heard from since the last quorum check form a quorum.
    fn is_quorum_active(&self, common: &Common) -> bool {
        is_quorum(common, |id| {
            id == common.id() || self.peers.get(&id).is_some_and(|peer| peer.recent_active)
        })
    }

    fn tick_heartbeat(&mut self, common: &mut Common) {
        if self.since_heartbeat < common.options.heartbeat_ticks {
            return;
        }
        // The heartbeats of earlier rounds may be lost, so new reads do not wait for those rounds to end.
        let read_due = !self.rounds.waiting.is_empty();
        if read_due && common.committed_in_term() {
            self.open_round(common);
        }
        self.send_heartbeats(common);
        self.transfer_if_ready(common);
    }

    /// Advances the snapshot timers. Requests a snapshot again every election timeout until it is built or has failed,
    /// and gives up on one that is not reported within `snapshot_ticks_max`.
    fn tick_snapshots(&mut self, common: &mut Common) {
        for (id, peer) in &mut self.peers {
            peer.snapshot_backoff = peer.snapshot_backoff.saturating_sub(1);
            if let SendMode::Snapshot { sent, ticks } = &mut peer.mode {
                *ticks += 1;
                let is_built = sent.is_some();
                if *ticks >= common.options.snapshot_ticks_max {
                    peer.become_probe(false);
                } else if !is_built && (*ticks).is_multiple_of(common.options.election_ticks) {
                    common.out.need_snapshot.push(*id);
                }
            }
        }
    }

    fn send_heartbeats(&mut self, common: &mut Common) {
        self.since_heartbeat = 0;
        let context = self.rounds.context(common.term);
        let leader_commit = common.log.commit_to_send();
        for (&id, peer) in &self.peers {
            // Send no commit index beyond the peer's match index: the peer can't tell whether its later entries are the
            // leader's.
            let commit = peer.matched.min(leader_commit);
            let state = common.state_hash;
            common.send(id, Body::Heartbeat { commit, context: context.clone(), state });
        }
    }

    pub fn propose(&mut self, common: &mut Common, payloads: Vec<Payload>) -> Result<(), StepError> {
        if self.transfer.is_some() {
            return Err(StepError::ProposalDropped(Dropped::Transferring));
        }

        let mut changes = payloads.iter().filter_map(as_change);
        if let Some(change) = changes.next() {
            self.check_change(common, change)?;
        }
        if changes.next().is_some() {
            return Err(StepError::ChangePending);
        }

        let size: usize = payloads.iter().map(Payload::size).sum();
        let uncommitted = common.log.uncommitted_bytes();
        // The limit does not apply if everything is committed, or a proposal above the limit could never be appended.
        if size > 0 && uncommitted > 0 && uncommitted + size > common.options.uncommitted_bytes_max {
            return Err(StepError::ProposalDropped(Dropped::Overload));
        }

        for payload in payloads {
            self.append(common, payload);
        }
        Ok(())
    }

    /// Whether a configuration change may be appended now. The previous change must have been applied, and an entry of
    /// this term committed. Without the latter, two leaders might each commit a change without the other's quorum (Raft
    /// thesis, section 4.1, as corrected).
    pub fn takes_changes(&self, common: &Common) -> bool {
        self.last_change <= common.log.applied() && common.committed_in_term()
    }

    fn check_change(&self, common: &Common, change: &Change) -> Result<(), StepError> {
        if !self.takes_changes(common) {
            return Err(StepError::ChangePending);
        }
        common.members.apply(change)?;
        Ok(())
    }

    /// Appends a peer's forwarded proposals, and replaces each configuration change that can't be made now with an
    /// empty entry. The peer gets no error; the empty entry is the only sign that the change was rejected.
    pub fn propose_for_peer(
        &mut self,
        common: &mut Common,
        mut payloads: Vec<Payload>,
    ) -> Result<(), StepError> {
        let mut has_earlier_change = false;
        for payload in &mut payloads {
            if let Some(change) = as_change(payload) {
                if has_earlier_change || self.check_change(common, change).is_err() {
                    *payload = Payload::Empty;
                }
                has_earlier_change = true;
            }
        }
        self.propose(common, payloads)
    }

    /// Leaves a joint configuration that has `auto_leave`, whichever leader entered it.
    pub fn leave_joint_if_due(&mut self, common: &mut Common) {
        let due = common.members.is_joint() && common.members.auto_leave();
        if !due || self.transfer.is_some() {
            return;
        }
        let leave = Change::Joint { transition: Transition::Auto, steps: Vec::new(), context: Bytes::new() };
        if self.check_change(common, &leave).is_ok() {
            self.append(common, Payload::Change(leave));
        }
    }

    pub fn handle_configuration_change(&mut self, common: &mut Common) -> Next {
        let own = common.id();
        let next = common.log.last().index.next();
        self.peers.retain(|id, _| common.members.contains(*id));
        for id in common.members.members().filter(|id| *id != own) {
            // A new member starts as recently active, because the next quorum check might come before it can respond.
            self.peers.entry(id).or_insert_with(|| Progress::new(next, true));
        }
        if self.transferee().is_some_and(|target| !common.members.is_voter(target)) {
            self.transfer = None;
        }

        // A leader that is no longer a voter keeps leading until a quorum of the new configuration holds an entry that
        // it appends now. (In thesis section 4.2.2 it steps down at once, but there a change takes effect when it is
        // appended.) That entry carries the commit index with it. So every member that can win the next election knows
        // that the change is committed, and does not wait for the vote of a member that may be shut down.
        if common.members.is_voter(own) {
            self.final_entry = None;
        } else if self.final_entry.is_none() {
            self.final_entry = Some(next);
            self.append(common, Payload::Empty);
        }
        // A smaller quorum may have been reached already.
        self.advance_commit(common)
    }

    /// Advances the commit index to the highest entry that a quorum holds durably, if that entry is of the current term
    /// (Raft section 5.4.2, figure 8). It never advances past a configuration change that is not applied here, because
    /// different quorums apply after that change. Returns `Next::Follow` if a removed leader may now step down.
    pub fn advance_commit(&mut self, common: &mut Common) -> Next {
        let own = common.id();
        let durable = common.log.durable();
        let index = common.members.quorum().committed_index(|id| match self.peers.get(&id) {
            Some(peer) => peer.matched,
            None if id == own => durable,
            None => Index(0),
        });
        if index > common.log.commit() && common.log.term_at(index) == Some(common.term) {
            // If the entry at the commit index is a change, it may be the one that is not applied.
            let applied = common.members_index.max(common.log.commit().prev());
            let first_unapplied_change = common.log.change_indices(applied, index).first().copied();
            common.commit_to(first_unapplied_change.unwrap_or(index));
            let passed_changes = common.log.change_indices(applied, common.log.commit().prev());
            assert!(passed_changes.is_empty(), "committed past an unapplied configuration change");
        }
        self.confirm_reads(common);

        let commit = common.log.commit();
        if self.final_entry.is_some_and(|last| last <= commit) {
            assert!(!common.members.is_voter(own), "stepping down while still a voter");
            self.send_appends(common);
            return Next::Follow;
        }
        Next::Stay
    }

    /// Handles a read index request from a local client or a peer. Replies immediately if the peer and this leader form
    /// a quorum, and otherwise queues the read for a round of heartbeats.
    pub fn read(&mut self, common: &mut Common, requester: Requester) -> Result<(), StepError> {
        // The peer confirms this leader by accepting the reply: see "Why reads are linearizable" in the module `raft`.
        if let Requester::Peer { from, context } = &requester
            && common.committed_in_term()
            && is_quorum(common, |id| id == *from || id == common.id())
        {
            common.send(*from, Body::ReadIndexReply { index: common.log.commit(), context: context.clone() });
            return Ok(());
        }
        if self.rounds.count() >= common.options.reads_max {
            return Err(StepError::ReadDropped(Dropped::Overload));
        }
        self.rounds.push(requester);
        Ok(())
    }

    /// Starts a round of heartbeats to confirm the waiting reads, unless a round is in flight. In that case, the next
    /// periodic heartbeat starts one at the latest.
    pub fn open_due_round(&mut self, common: &mut Common) {
        let due = !self.rounds.waiting.is_empty() && self.rounds.is_idle();
        if due && common.committed_in_term() {
            self.open_round(common);
            if !self.rounds.is_idle() {
                self.send_heartbeats(common);
            }
        }
    }

    fn open_round(&mut self, common: &mut Common) {
        assert!(common.committed_in_term(), "read index before a commit in this term");
        self.rounds.open(common.log.commit());
        // A single voter needs nobody's confirmation.
        self.confirm_reads(common);
    }

    fn confirm_reads(&mut self, common: &mut Common) {
        let own = common.id();
        let confirmed = common.members.quorum().reached_by_quorum(|id| match self.peers.get(&id) {
            Some(peer) => peer.round,
            None if id == own => u64::MAX,
            None => 0,
        });
        for round in self.rounds.take_confirmed(confirmed.unwrap_or(0)) {
            let index = round.index;
            assert!(index <= common.log.commit(), "read index is beyond commit index");
            for requester in round.requesters {
                match requester {
                    Requester::Here(id) => common.out.reads.push((id, index)),
                    Requester::Peer { from, context } => {
                        common.send(from, Body::ReadIndexReply { index, context });
                    }
                }
            }
        }
    }

    pub fn handle_heartbeat_response(&mut self, common: &mut Common, from: NodeId, context: &Bytes) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.record_heartbeat_response(common.log.last().index);
        if let Some(round) = self.rounds.parse_round_id(common.term, context) {
            peer.round = peer.round.max(round);
            self.confirm_reads(common);
        }
    }

    pub fn handle_append_accepted(&mut self, common: &mut Common, from: NodeId, matched: Index) -> Next {
        let base = common.log.base().index;
        let last = common.log.last().index;
        let Some(peer) = self.peers.get_mut(&from) else { return Next::Stay };
        if matched > last {
            return Next::Stay;
        }
        peer.recent_active = true;
        peer.record_accepted(matched, base);
        assert!(peer.matched <= last, "match index is beyond the leader's log");
        let next = self.advance_commit(common);
        if next == Next::Stay {
            self.transfer_if_ready(common);
        }
        next
    }

    pub fn handle_append_rejected(&mut self, common: &Common, from: NodeId, prev: Index, hint: LogId) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.recent_active = true;
        // The follower skipped its entries of newer terms; this skips the leader's own that are newer than the
        // follower's, so that each round trip goes back by a term and not by an entry (Raft section 5.3).
        peer.record_rejected(prev, common.log.agree_at_most(hint.index, hint.term).index);
    }

    /// Sends each peer the entries or the commit index that it lacks, as far as flow control allows. Requests a
    /// snapshot for a peer that needs compacted entries.
    pub fn send_appends(&mut self, common: &mut Common) {
        let base = common.log.base().index;
        let commit = common.log.commit_to_send();
        for (&id, peer) in &mut self.peers {
            loop {
                let with_entries = match peer.next_send(&common.log, &common.options) {
                    NextSend::Nothing => break,
                    NextSend::Snapshot => {
                        assert!(peer.next <= base, "snapshot sent for entries still in the log");
                        peer.await_snapshot();
                        common.out.need_snapshot.push(id);
                        break;
                    }
                    NextSend::Append { with_entries } => with_entries,
                };

                let prev_index = peer.next.prev();
                let last = common.log.last().index;
                assert!(common.members.contains(id), "append sent to a non-member");
                assert!(prev_index <= last, "next index is beyond the leader's log");
                let Some(prev_term) = common.log.term_at(prev_index) else { break };
                let prev = LogId { term: prev_term, index: prev_index };
                let entries = if with_entries {
                    common.log.slice(peer.next, last, common.options.append_bytes_max)
                } else {
                    Vec::new()
                };

                let last_sent = entries.last().map_or(prev_index, |entry| entry.index);
                let size = entries.iter().map(Entry::size).sum();
                peer.record_sent(last_sent, size);
                peer.sent_commit = commit;
                peer.poke = false;
                common.send(id, Body::Append { prev, entries, commit });
            }
        }
    }

    pub fn transfer(&mut self, common: &mut Common, target: NodeId) -> Result<(), StepError> {
        if self.transferee() == Some(target) {
            return Ok(());
        }
        // A new request replaces the previous one. Naming the leader itself cancels the transfer.
        self.transfer = None;
        if target == common.id() {
            return Ok(());
        }
        if !common.members.is_voter(target) {
            return Err(StepError::BadTransferee(target));
        }
        self.transfer = Some(Transfer { target, ticks: 0 });
        self.transfer_if_ready(common);
        Ok(())
    }

    /// Returns the voter to step down for if this leader's disk has stalled. The voter must have synced the entries
    /// that the leader still waits for, and have been much faster with all recent entries. Of several, the one with the
    /// highest match index is chosen.
    fn faster_voter(&self, common: &Common) -> Option<NodeId> {
        if !common.disk_is_stalled() {
            return None;
        }
        // If every quorum includes this member, the next leader would wait for the same disk.
        if !is_quorum(common, |id| id != common.id()) {
            return None;
        }

        let faster = self.peers.iter().filter(|(id, peer)| {
            common.members.is_voter(**id)
                && peer.recent_active
                && peer.matched >= common.log.oldest_write_covers()
                && FASTER_BY * peer.latency.worst_ticks() < common.log.oldest_write_ticks()
        });
        faster.max_by_key(|(_, peer)| peer.matched).map(|(id, _)| *id)
    }

    /// Sends `TimeoutNow` to the transferee once it has the whole log. This is repeated with each heartbeat, because
    /// messages may be lost.
    fn transfer_if_ready(&self, common: &mut Common) {
        let Some(target) = self.transferee() else { return };
        assert!(common.members.is_voter(target) && target != common.id(), "transferee is not another voter");
        let last = common.log.last().index;
        if self.peers.get(&target).is_some_and(|peer| peer.matched == last) {
            common.send(target, Body::TimeoutNow);
        }
    }

    pub fn handle_unreachable(&mut self, id: NodeId) {
        if let Some(peer) = self.peers.get_mut(&id)
            && matches!(peer.mode, SendMode::Replicate { .. })
        {
            peer.become_probe(false);
        }
    }

    pub fn handle_snapshot_built(
        &mut self,
        common: &mut Common,
        to: NodeId,
        snapshot: Snapshot,
    ) -> Result<(), StepError> {
        let peer = self.peers.get_mut(&to).ok_or(StepError::SnapshotUnwanted)?;
        let SendMode::Snapshot { sent: sent @ None, ticks } = &mut peer.mode else {
            return Err(StepError::SnapshotUnwanted);
        };
        assert!(common.members.contains(to), "peer is not a member");
        *sent = Some(snapshot.meta.last.index);
        *ticks = 0;
        common.send(to, Body::Snapshot(snapshot));
        Ok(())
    }

    pub fn handle_snapshot_sent(&mut self, common: &Common, to: NodeId, ok: bool) {
        if let Some(peer) = self.peers.get_mut(&to)
            && let SendMode::Snapshot { sent, ticks: _ } = &mut peer.mode
        {
            if !ok {
                *sent = None;
                peer.record_snapshot_failure(common.options.election_ticks);
            }
            // Wait for the peer's response to the snapshot, or to a heartbeat, before the next attempt.
            peer.become_probe(true);
        }
    }

    /// Returns the replication progress of each member, including the leader itself.
    pub fn statuses(&self, common: &Common) -> PeerStatuses {
        let mut all: PeerStatuses = self.peers.iter().map(|(id, peer)| (*id, peer.status())).collect();
        let own = PeerStatus {
            matched: common.log.durable(),
            next: common.log.last().index.next(),
            state: PeerState::Replicate,
            recent_active: true,
            inflight: 0,
        };
        if common.members.contains(common.id()) {
            all.insert(common.id(), own);
        }
        all
    }
}

/// Whether the members for which `is_included` returns true form a quorum.
fn is_quorum(common: &Common, is_included: impl Fn(NodeId) -> bool) -> bool {
    common.members.quorum().vote_result(|id| Some(is_included(id))) == VoteResult::Won
}

fn as_change(payload: &Payload) -> Option<&Change> {
    match payload {
        Payload::Change(change) => Some(change),
        Payload::Empty | Payload::Command(_) => None,
    }
}
