//! Implements [`Raft`], the entry point of the state machine. It validates each input, handles term changes, dispatches
//! to the current role, switches roles, and assembles each `Ready`.

mod failover;
mod status;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    Body, Dropped, HardState, Input, Message, Payload, PersistId, RaftOptions, ReadId, Ready, RestoreError,
    Restored, RoleKind, Snapshot, Standing, StepError,
    candidate::{Candidate, PreCandidate},
    check::{defect, sender_defect},
    common::{Common, Next},
    follower::Follower,
    leader::Leader,
    reads::Requester,
    role::Role,
};
use crate::{
    membership::Change,
    types::{Index, NodeId, Term},
};

/// The Raft state machine of one member. A driver passes inputs to [`Self::step`], and carries out the work that
/// [`Self::poll_ready`] returns.
#[derive(Debug)]
pub struct Raft {
    common: Common,
    role: Role,
    reported_standing: Standing,
    failover: Option<failover::Failover>,
    /// Each member's `--leader-priority`, including this member's. Members that are not in the map have priority 0.
    priorities: BTreeMap<NodeId, i64>,
}

impl Raft {
    /// Creates a follower from the state on its disk. To bootstrap a cluster, first write the initial members to disk
    /// as committed configuration changes of term 1, then pass those entries in `restored`.
    pub fn new(options: RaftOptions, restored: Restored) -> Result<Self, RestoreError> {
        let common = Common::new(options, restored)?;
        let reported_standing = Standing { term: common.term, role: RoleKind::Follower, leader: None };
        Ok(Self {
            common,
            role: Role::Follower(Follower::default()),
            reported_standing,
            failover: None,
            priorities: BTreeMap::new(),
        })
    }

    /// Processes one input. An error means that the input was ignored. [`Self::poll_ready`] returns the resulting work.
    pub fn step(&mut self, input: Input) -> Result<(), StepError> {
        let before = self.hard_state();
        let result = self.handle_input(input);
        self.check(before);
        result
    }

    /// Asserts Raft's local invariants (figure 3 of the paper) after an input, whatever its source. `before` is the
    /// hard state before the input.
    fn check(&self, before: HardState) {
        let now = self.hard_state();
        let common = &self.common;
        let last = common.log.last();
        assert!(now.term >= before.term, "term regressed");
        assert!(now.commit >= before.commit, "commit index regressed");
        let voted = now.term == before.term && before.vote.is_some();
        assert!(!voted || now.vote == before.vote, "voted twice in one term");
        assert!(last.term <= now.term, "last entry is from a future term");
        assert!(common.members_index <= now.commit, "configuration is not committed");
        assert!(common.commit_term <= now.term, "commit term is in the future");
        assert!(common.verified_index <= last.index, "verified index is beyond the log");
        let own = Some(common.id());
        match &self.role {
            Role::Follower(follower) => assert!(follower.leader != own, "follower is its own leader"),
            Role::PreCandidate(_) => {}
            Role::Candidate(_) => assert!(now.vote == own, "candidate lacks its own vote"),
            Role::Leader(_) => {
                assert!(now.vote == own, "leader lacks its own vote");
                assert!(last.term == now.term, "leader has no entry of its term");
            }
        }
    }

    fn handle_input(&mut self, input: Input) -> Result<(), StepError> {
        match input {
            Input::Tick => self.tick(),
            Input::Receive(message) => return self.receive(message),
            Input::Propose(payloads) => return self.propose(None, payloads),
            Input::Read(id) => return self.read(id),
            Input::Persisted(id) => return self.handle_persisted(id),
            Input::Applied(index) => return self.handle_applied(index),
            Input::ApplyChange { index, change } => return self.apply_change(index, &change),
            Input::Campaign => self.campaign(false),
            Input::Transfer(target) => return self.transfer(target),
            Input::Unreachable(peer) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.handle_unreachable(peer);
                }
            }
            Input::SnapshotBuilt { to, snapshot } => return self.handle_snapshot_built(to, snapshot),
            Input::SnapshotSent { to, ok } => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.handle_snapshot_sent(&self.common, to, ok);
                }
            }
            Input::Compact(index) => {
                if index > self.applied() {
                    return Err(StepError::OutOfOrder("compacted unapplied entries"));
                }
                self.common.log.compact(index);
            }
            Input::StateHash(state_hash) => self.common.state_hash = Some(state_hash),
        }
        Ok(())
    }

    /// Returns the pending work, or `None` if there is none. Call it after every input, or after a batch of inputs:
    /// appends are assembled here, so a batch produces fewer and larger messages.
    pub fn poll_ready(&mut self) -> Option<Ready> {
        let common = &mut self.common;
        match &mut self.role {
            Role::Follower(follower) => follower.request_read_index(common),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => {
                leader.open_due_round(common);
                leader.send_appends(common);
            }
        }

        let batch = common.log.take_batch(common.term, common.vote);
        let mut ready = std::mem::take(&mut common.out);
        ready.hard = batch.hard;
        ready.snapshot = batch.snapshot;
        ready.entries = batch.entries;
        ready.persist = batch.persist;
        ready.committed = common.log.take_committed(common.options.committed_bytes_max);

        let standing = self.standing();
        if standing != self.reported_standing {
            self.reported_standing = standing;
            ready.standing = Some(standing);
        }
        if ready.is_empty() { None } else { Some(ready) }
    }

    fn tick(&mut self) {
        self.common.log.tick();
        match &mut self.role {
            Role::Leader(leader) => {
                let next = leader.tick(&mut self.common);
                self.transition(next);
                return;
            }
            Role::Follower(follower) => {
                let read_timeout = (self.common.options.election_ticks / 2).max(1);
                follower.tick(read_timeout);
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
        if self.common.tick_timer() {
            self.campaign(false);
        }
        self.tick_failover();
    }

    fn handle_persisted(&mut self, id: PersistId) -> Result<(), StepError> {
        if !self.common.log.record_persisted(id) {
            return Err(StepError::OutOfOrder("acknowledged a write that was never issued"));
        }
        self.common.send_withheld();
        if let Role::Candidate(candidate) = &mut self.role {
            let next = candidate.handle_persisted(&mut self.common);
            self.transition(next);
        }
        if let Role::Leader(leader) = &mut self.role {
            let next = leader.advance_commit(&mut self.common);
            self.transition(next);
        }
        Ok(())
    }

    fn handle_applied(&mut self, index: Index) -> Result<(), StepError> {
        let changes = self.common.log.change_indices(self.applied(), index);
        if !self.common.log.record_applied(index) {
            return Err(StepError::OutOfOrder("applied entries that were never delivered"));
        }
        let last = changes.last().copied().unwrap_or_default();
        assert!(last <= self.common.members_index, "applied past an unreported configuration change");
        if let Role::Leader(leader) = &mut self.role {
            leader.leave_joint_if_due(&mut self.common);
        }
        Ok(())
    }

    fn apply_change(&mut self, index: Index, change: &Change) -> Result<(), StepError> {
        if index <= self.common.members_index {
            return Ok(());
        }
        if index > self.commit() {
            return Err(StepError::OutOfOrder("applied an uncommitted configuration change"));
        }
        self.common.members_index = index;
        // A change that is invalid here is invalid on every member, as all have the same configuration at this index.
        let result = match self.common.members.apply(change) {
            Ok(members) => {
                self.common.members = members;
                Ok(())
            }
            Err(error) => Err(StepError::ChangeIllegal(error)),
        };

        // A leader may now commit more, even if the configuration is unchanged. A candidate may have won with the new
        // quorum.
        let next = match &mut self.role {
            Role::Follower(_) => Next::Stay,
            Role::PreCandidate(candidate) => candidate.count_votes(&self.common),
            Role::Candidate(candidate) => candidate.count_votes(&self.common),
            Role::Leader(leader) => leader.handle_configuration_change(&mut self.common),
        };
        self.transition(next);
        result
    }

    fn propose(&mut self, from: Option<NodeId>, payloads: Vec<Payload>) -> Result<(), StepError> {
        let common = &mut self.common;
        match &mut self.role {
            Role::Follower(follower) => follower.propose(common, payloads),
            Role::PreCandidate(_) | Role::Candidate(_) => Err(StepError::ProposalDropped(Dropped::NoLeader)),
            Role::Leader(leader) if from.is_some() => leader.propose_for_peer(common, payloads),
            Role::Leader(leader) => leader.propose(common, payloads),
        }
    }

    fn read(&mut self, id: ReadId) -> Result<(), StepError> {
        match &mut self.role {
            Role::Follower(follower) => follower.read(&self.common, id),
            Role::PreCandidate(_) | Role::Candidate(_) => Err(StepError::ReadDropped(Dropped::NoLeader)),
            Role::Leader(leader) => leader.read(&mut self.common, Requester::Here(id)),
        }
    }

    /// Handles a peer's read index request. A member that is not the leader drops it, and the peer retries.
    fn read_for_peer(&mut self, from: NodeId, context: Bytes) -> Result<(), StepError> {
        match &mut self.role {
            Role::Leader(leader) => leader.read(&mut self.common, Requester::Peer { from, context }),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(StepError::ReadDropped(Dropped::NoLeader))
            }
        }
    }

    fn transfer(&mut self, target: NodeId) -> Result<(), StepError> {
        match &mut self.role {
            Role::Follower(follower) => follower.transfer(&mut self.common, target),
            Role::PreCandidate(_) | Role::Candidate(_) => Err(StepError::ProposalDropped(Dropped::NoLeader)),
            Role::Leader(leader) => leader.transfer(&mut self.common, target),
        }
    }

    fn handle_snapshot_built(&mut self, to: NodeId, snapshot: Snapshot) -> Result<(), StepError> {
        let last = snapshot.meta.last.index;
        if last < self.common.log.base().index || last > self.commit() {
            return Err(StepError::OutOfOrder("built a snapshot that the log does not continue"));
        }
        match &mut self.role {
            Role::Leader(leader) => leader.handle_snapshot_built(&mut self.common, to, snapshot),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(StepError::SnapshotUnwanted)
            }
        }
    }

    fn receive(&mut self, message: Message) -> Result<(), StepError> {
        if let Some(what) = self.message_defect(&message) {
            return Err(StepError::Malformed { from: message.from, what });
        }

        let Message { from, to: _, term, body } = message;
        // Forwarded requests may have no term, so they are handled before the terms are compared.
        match body {
            Body::Propose { payloads } => return self.propose(Some(from), payloads),
            Body::ReadIndex { context } => return self.read_for_peer(from, context),
            Body::TransferLeader { target } if term == Term(0) => return self.transfer(target),
            Body::VoteReply { pre: false, granted } => self.common.note_vote(term, granted),
            _ => {}
        }

        if term > self.term() {
            if !self.enter_newer_term(from, term, &body) {
                return Ok(());
            }
        } else if term < self.term() {
            self.respond_to_older_term(from, &body);
            return Ok(());
        }
        self.dispatch(from, term, body)
    }

    /// Returns why `message` must be rejected as malformed, or `None` if it is acceptable.
    fn message_defect(&self, message: &Message) -> Option<&'static str> {
        if message.to != self.id() {
            return Some("addressed to another member");
        }
        if let Some(what) = defect(message.term, &message.body) {
            return Some(what);
        }
        sender_defect(message, self.id(), self.term(), &self.common.members)
    }

    /// Handles a message from a newer term, which usually makes this member a follower in that term. Returns false if
    /// the message must be ignored.
    fn enter_newer_term(&mut self, from: NodeId, term: Term, body: &Body) -> bool {
        match body {
            Body::Vote { pre, last: _, transfer } => {
                if !transfer && self.hears_leader_other_than(from) {
                    return false;
                }
                if !pre {
                    if !transfer && self.common.owes_vote(from) {
                        return false;
                    }
                    self.enter_for_vote(from, term);
                }
            }
            // A granted pre-vote carries the term that this member would campaign in, so don't enter it yet.
            Body::VoteReply { pre: true, granted: true } => {}
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_) => {
                self.become_follower(term, Some(from))
            }
            Body::VoteReply { .. }
            | Body::AppendAccepted { .. }
            | Body::AppendRejected { .. }
            | Body::HeartbeatReply { .. }
            | Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::ReadIndexReply { .. } => self.become_follower(term, None),
        }
        true
    }

    /// Enters a candidate's term as a follower, without resetting the election timer. Only granting the vote resets it
    /// (Raft section 5.2). Otherwise candidates that can't win could forever keep a member with the newest log and a
    /// slow clock from campaigning.
    ///
    /// A candidate that got this member's vote and still did not win may be unable to receive messages, and so request
    /// votes in every term. In that case a new random timeout is chosen, because a long one would never expire.
    fn enter_for_vote(&mut self, candidate: NodeId, term: Term) {
        let elapsed = self.common.election_elapsed;
        let timeout = self.common.timeout;
        let is_repeated_campaign = self.common.vote == Some(candidate) && self.leader().is_none();
        let was_leader = matches!(self.role, Role::Leader(_));

        // `become_follower` restarts the election timer, so restore the timer afterwards.
        self.become_follower(term, None);
        if !was_leader {
            self.common.election_elapsed = elapsed;
            if !is_repeated_campaign {
                self.common.timeout = timeout;
            }
        }
    }

    /// Whether `check_quorum` requires ignoring `candidate`, because this member leads or has heard from a leader
    /// within an election timeout. A vote request from that leader itself is not ignored, since it shows that the
    /// leader has stepped down.
    fn hears_leader_other_than(&self, candidate: NodeId) -> bool {
        if !self.common.options.check_quorum {
            return false;
        }
        match &self.role {
            Role::Leader(_) => true,
            Role::Follower(follower) => {
                follower.leader.is_some_and(|leader| leader != candidate)
                    && self.common.election_elapsed < self.common.options.election_ticks
            }
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    /// Responds to a leader or candidate of an older term, so that it learns the current term. Otherwise an old leader
    /// and a member that advanced its term while partitioned would ignore each other forever.
    fn respond_to_older_term(&mut self, from: NodeId, body: &Body) {
        match body {
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_) => {
                self.common.send(from, Body::AppendAccepted { matched: Index(0) });
            }
            // A candidate with a longer log but a lower term can win only after it has caught up to this term.
            Body::Vote { pre, last: _, transfer: _ } => {
                self.common.send(from, Body::VoteReply { pre: *pre, granted: false });
            }
            Body::VoteReply { .. }
            | Body::AppendAccepted { .. }
            | Body::AppendRejected { .. }
            | Body::HeartbeatReply { .. }
            | Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::ReadIndexReply { .. } => {}
        }
    }

    /// Passes a message of the current term, or a pre-vote message, to the current role. A message that is meant for
    /// another role is ignored.
    fn dispatch(&mut self, from: NodeId, term: Term, body: Body) -> Result<(), StepError> {
        if matches!(body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_)) {
            self.hear_leader(from)?;
        } else if let Body::Vote { pre: true, last, .. } = body
            && term > self.term()
            && self.prefers_another(from, last)
        {
            return Ok(());
        }
        let leader = self.leader();
        let common = &mut self.common;
        let next = match (&mut self.role, body) {
            (Role::Follower(follower), Body::Append { prev, entries, commit }) => {
                return follower.handle_append(common, from, prev, entries, commit);
            }
            (Role::Follower(follower), Body::Heartbeat { commit, context, state: _ }) => {
                follower.handle_heartbeat(common, from, commit, context);
                Next::Stay
            }
            (Role::Follower(follower), Body::Snapshot(snapshot)) => {
                return follower.handle_snapshot(common, from, snapshot);
            }
            (Role::Follower(follower), Body::ReadIndexReply { index, context }) => {
                follower.handle_read_index(common, index, &context);
                Next::Stay
            }
            // Only the leader may send `TimeoutNow`.
            (Role::Follower(_), Body::TimeoutNow) if leader.is_none_or(|leader| leader == from) => {
                self.campaign(true);
                return Ok(());
            }
            (_, Body::Vote { pre, last, transfer: _ }) => {
                common.respond_to_candidate(leader, from, term, pre, last);
                Next::Stay
            }
            (Role::PreCandidate(candidate), Body::VoteReply { pre: true, granted }) => {
                candidate.record_vote(common, from, term, granted);
                candidate.count_votes(common)
            }
            (
                Role::Candidate(candidate)
                | Role::PreCandidate(PreCandidate { undecided: Some(candidate), .. }),
                Body::VoteReply { pre: false, granted },
            ) => {
                candidate.record_vote(common, from, term, granted);
                candidate.count_votes(common)
            }
            (Role::Leader(leader), Body::AppendAccepted { matched }) => {
                leader.handle_append_accepted(common, from, matched)
            }
            (Role::Leader(leader), Body::AppendRejected { prev, hint }) => {
                leader.handle_append_rejected(common, from, prev, hint);
                Next::Stay
            }
            (Role::Leader(leader), Body::HeartbeatReply { context, state: _ }) => {
                leader.handle_heartbeat_response(common, from, &context);
                Next::Stay
            }
            (_, Body::TransferLeader { target }) => return self.transfer(target),
            _ => Next::Stay,
        };
        self.transition(next);
        Ok(())
    }

    /// Handles a message from the current term's leader: follows `from`, and resets the election timer. Fails if the
    /// term already has a different leader.
    fn hear_leader(&mut self, from: NodeId) -> Result<(), StepError> {
        let two_leaders = StepError::Malformed { from, what: "two leaders in the same term" };
        match &self.role {
            Role::Leader(_) => return Err(two_leaders),
            Role::Follower(Follower { leader: Some(leader), .. }) if *leader != from => {
                return Err(two_leaders);
            }
            Role::Follower(Follower { leader: Some(_), .. }) => self.common.election_elapsed = 0,
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                self.become_follower(self.term(), Some(from));
            }
        }
        Ok(())
    }

    /// Starts a pre-vote or an election, if this member may campaign. `transfer` is true for a leadership transfer,
    /// which skips the pre-vote.
    fn campaign(&mut self, transfer: bool) {
        if matches!(self.role, Role::Leader(_)) || !self.common.may_campaign() {
            return;
        }
        if transfer || !self.common.options.pre_vote {
            let candidate = Candidate::new(&mut self.common, transfer);
            self.become_role(Role::Candidate(candidate));
            return;
        }

        let candidate = PreCandidate::begin_request(&mut self.common, self.role.undecided_campaign());
        // A single voter wins the pre-vote without any response.
        let next = candidate.count_votes(&self.common);
        self.become_role(Role::PreCandidate(candidate));
        self.transition(next);
    }

    /// Performs the role transition that the current role has requested.
    fn transition(&mut self, next: Next) {
        match next {
            Next::Stay => {}
            Next::Follow => self.become_follower(self.term(), None),
            Next::Campaign => {
                let candidate = Candidate::new(&mut self.common, false);
                self.become_role(Role::Candidate(candidate));
            }
            Next::Lead => {
                let leader = Leader::elected(&mut self.common);
                self.become_role(Role::Leader(leader));
            }
        }
    }

    /// Becomes a follower of `leader` in `term`. Entering a newer term clears the vote, and drops the messages that
    /// were waiting for a log write.
    fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        self.common.enter_term(term, None);
        self.become_role(Role::Follower(Follower::of(leader)));
    }

    /// Switches to `role`, and restarts the election timer. The reads pending in the old role are dropped, because they
    /// relied on its leader.
    fn become_role(&mut self, role: Role) {
        let dropped = &mut self.common.out.reads_dropped;
        match std::mem::replace(&mut self.role, role) {
            Role::Follower(follower) => dropped.extend(follower.into_reads()),
            Role::Leader(leader) => dropped.extend(leader.into_reads()),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
        self.common.restart_timer();
        if self.leader().is_some() {
            self.failover = None;
            self.common.failed_campaigns = (0, self.term());
        }
    }

    /// Whether all entries are durable, all committed ones are applied, and the disk has not stalled. A member that
    /// can't store a new term gets no entries, so it has no pending ones although its disk is the cause.
    #[doc(hidden)]
    pub fn is_log_settled(&self) -> bool {
        let log = &self.common.log;
        log.durable() >= log.last().index && log.applied() >= log.commit() && !self.common.disk_is_stalled()
    }

    /// Records whether any member runs etcd.
    pub(crate) fn set_etcd_peers(&mut self, any: bool) {
        self.common.etcd_peers = any;
    }
}
