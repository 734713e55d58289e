//! The Raft state that all roles share: the member's id, term, vote, log, configuration and election timer. It also
//! decides who gets a vote, and holds back messages until the state that they rely on is durable.

use super::{
    Body, HardState, LogId, Message, Payload, RaftOptions, Ready, RestoreError, Restored, Snapshot,
    StateHash, check::check_log, log::Log,
};
use crate::{
    membership::Configuration,
    types::{Index, NodeId, Term},
};

/// The maximum wait for peers' responses, in election timeouts, when a slow disk or a backoff after failed elections
/// extends it.
const STRETCH_MAX: u64 = 6;

/// The number of failed campaigns after which a candidate without pre-vote begins to back off. The first few may be
/// split votes, which need no backoff.
const BACKOFF_AFTER: u64 = 3;

/// The role transition that a role requests after handling an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Next {
    /// Keep the current role.
    Stay,
    /// Become a follower with no known leader.
    Follow,
    /// Become a candidate, because the pre-vote was won.
    Campaign,
    /// Become the leader, because the election was won.
    Lead,
}

/// A message that is held back until the term, vote and log entries that it relies on are durable.
#[derive(Debug)]
struct Withheld {
    /// The index up to which the log must be durable before the message is sent. The term and vote must be durable,
    /// too.
    log: Index,
    message: Message,
}

/// The Raft state that all roles share: term, vote, log, configuration, election timer and pending output.
#[derive(Debug)]
pub(super) struct Common {
    pub options: RaftOptions,
    pub term: Term,
    pub vote: Option<NodeId>,
    pub log: Log,
    pub members: Configuration,
    /// The index of the entry or snapshot from which the configuration in `members` comes.
    pub members_index: Index,
    /// The election timer: the ticks since the leader was last heard from or the campaign began. It expires at
    /// `timeout`.
    pub election_elapsed: u64,
    pub timeout: u64,
    random: u64,
    /// Without pre-vote, the number of this member's campaigns since the last leader that got a rejection or a late
    /// vote, and the term of the last such campaign. The member backs off by this count, because each of its campaigns
    /// aborts the elections of members with slower disks.
    pub failed_campaigns: (u64, Term),
    /// The index up to which the log is known to match that of the current term's leader.
    pub verified_index: Index,
    /// The term in which the commit index last advanced. The leader of every later term has all entries up to the
    /// commit index.
    pub commit_term: Term,
    pub read_requests: u64,
    pub nonce: u64,
    pub state_hash: Option<StateHash>,
    /// Whether some peers run etcd, which does not respond to heartbeats during an fsync.
    pub etcd_peers: bool,
    withheld: Vec<Withheld>,
    /// The output collected so far for the next [`Ready`].
    pub out: Ready,
}

impl Common {
    /// Builds the state from what was restored from disk. Fails if the log, the hard state and the applied index are
    /// inconsistent.
    pub fn new(options: RaftOptions, restored: Restored) -> Result<Self, RestoreError> {
        assert!(options.id != NodeId(0), "member ID is zero");
        assert!(options.heartbeat_ticks > 0 && options.heartbeat_ticks < options.election_ticks);
        let Restored { mut hard, snapshot, entries, applied, config: members } = restored;
        let base = snapshot.last;
        let last = check_log(base, &entries)?;
        if applied < base.index {
            return Err(RestoreError::Gap { applied, base: base.index });
        }
        for (what, index) in [("the hard state's commit index", hard.commit), ("the state machine", applied)]
        {
            if index > last.index {
                return Err(RestoreError::Short { last: last.index, what, index });
            }
        }

        // An entry with a newer term than the hard state's comes from a write that was interrupted between the two. A
        // vote in that term would have been durable before it was sent, so none was sent.
        if hard.term < last.term {
            hard = HardState { term: last.term, vote: None, commit: hard.commit };
        }
        let commit = hard.commit.max(applied);
        let mut log = Log::new(base, entries, hard, commit, applied);
        // A leader proposes a change only after it has applied the previous one. So the log is committed up to its
        // second-to-last change, even if the write of that commit index was lost. A member that did not infer this
        // could win an election in a configuration that the cluster has left.
        if let [.., before_last, _] = log.change_indices(commit, last.index)[..] {
            log.commit_to(before_last);
        }

        // The seed is mixed before the id is added. Otherwise members whose seeds differ in the same way as their ids
        // would draw the same timeouts, and every vote would be split.
        let mut random = options.seed;
        random = next_random(&mut random) ^ options.id.0;
        let nonce = next_random(&mut random);
        let mut common = Self {
            term: hard.term,
            vote: hard.vote,
            log,
            members,
            members_index: applied,
            election_elapsed: 0,
            timeout: 0,
            random,
            failed_campaigns: (0, Term(0)),
            verified_index: Index(0),
            commit_term: hard.term,
            read_requests: 0,
            nonce,
            state_hash: None,
            etcd_peers: false,
            withheld: Vec::new(),
            out: Ready::default(),
            options,
        };
        common.restart_timer();
        Ok(common)
    }

    /// This member's id.
    pub fn id(&self) -> NodeId {
        self.options.id
    }

    /// Returns the current term, vote and commit index, which may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.commit() }
    }

    /// Whether the leader of this term has committed an entry of its own.
    pub fn committed_in_term(&self) -> bool {
        self.log.term_at(self.log.commit()) == Some(self.term)
    }

    /// Restarts the election timer with a new random timeout (Raft section 5.2).
    pub fn restart_timer(&mut self) {
        self.election_elapsed = 0;
        let jitter = next_random(&mut self.random) % self.options.election_ticks;
        self.timeout = self.options.election_ticks + jitter;
    }

    /// Advances the election timer, and returns whether it has run out.
    ///
    /// As in etcd, a tick does not count if it was all spent waiting for the disk. The election that is going on may
    /// depend on that write, and a leader that runs etcd sends no heartbeat while it syncs the same entries.
    pub fn tick_timer(&mut self) -> bool {
        if self.log.oldest_write_ticks() > 1 {
            return false;
        }
        self.election_elapsed += 1;

        // Votes take an fsync, so scale the timeout. The jitter grows, too: candidates less than an fsync apart split
        // the vote again. Without pre-vote all members wait longer, or one that can't win would end each term and keep
        // the others in lockstep.
        let is_electing = self.log.last().term < self.term;
        let is_stretched = is_electing && (self.vote == Some(self.id()) || !self.options.pre_vote);
        if !is_stretched {
            return self.election_elapsed >= self.timeout;
        }

        let election = self.options.election_ticks;
        let (failures, _) = self.failed_campaigns;
        let backoff = failures.saturating_sub(BACKOFF_AFTER).min(STRETCH_MAX);
        let wait = self.sync_timeout().max(backoff * election);
        self.election_elapsed >= self.timeout * wait / election
    }

    /// Records a vote response for the election backoff. Without pre-vote, a rejection or a response from an earlier
    /// term counts as a failed campaign, once per term.
    pub fn note_vote(&mut self, term: Term, granted: bool) {
        let is_late = term < self.term;
        let is_rejection = term == self.term && !granted;
        let (failures, last_failed_term) = self.failed_campaigns;
        if (is_late || is_rejection) && !self.options.pre_vote && term > last_failed_term {
            self.failed_campaigns = (failures + 1, term);
        }
    }

    /// Whether, without pre-vote, this member's vote for `candidate` is still being synced. Entering that candidate's
    /// next term would drop the vote, and the candidate would never learn that it times out too soon.
    pub fn owes_vote(&self, candidate: NodeId) -> bool {
        !self.options.pre_vote && self.vote == Some(candidate) && !self.is_durable_to(Index(0))
    }

    /// Returns how many ticks to wait for peers that must fsync before they respond: three times this member's own
    /// write latency, as theirs may be similar, but between one and `STRETCH_MAX` election timeouts. The factor allows
    /// for an earlier fsync at the peer, and a margin.
    pub fn sync_timeout(&self) -> u64 {
        let election = self.options.election_ticks;
        (3 * self.log.write_ticks()).clamp(election, STRETCH_MAX * election)
    }

    /// Whether a log write has been pending for more than `persist_ticks_max` ticks, so that another member should
    /// lead.
    pub fn disk_is_stalled(&self) -> bool {
        self.log.oldest_write_ticks() > self.options.persist_ticks_max
    }

    /// Whether this member may campaign: it is a voter, has no committed configuration change or snapshot left to
    /// apply, and its disk has not stalled.
    pub fn may_campaign(&self) -> bool {
        // A configuration that is committed but not applied yet may have different quorums from the current one.
        let unapplied_change = !self.log.change_indices(self.log.applied(), self.log.commit()).is_empty();
        let unapplied_snapshot =
            self.log.applied() < self.log.base().index || self.log.is_installing_snapshot();
        let voter = self.members.is_voter(self.options.id);
        voter && !unapplied_change && !unapplied_snapshot && !self.disk_is_stalled()
    }

    /// Advances to a newer `term`, with `vote` as this member's vote in it. Does nothing if `term` is the current term.
    pub fn enter_term(&mut self, term: Term, vote: Option<NodeId>) {
        assert!(term >= self.term, "term regressed");
        if term > self.term {
            self.term = term;
            self.vote = vote;
            self.verified_index = Index(0);
            // The withheld messages respond to leaders and candidates of older terms. Dropping them is the same as
            // losing them.
            self.withheld.clear();
        }
    }

    /// Advances the commit index to `index`, if that is higher. The current term's leader must have the same entry at
    /// `index`.
    pub fn commit_to(&mut self, index: Index) {
        if index > self.log.commit() {
            self.log.commit_to(index);
            self.commit_term = self.term;
        }
    }

    /// Replaces the log and the configuration with a snapshot from the current term's leader.
    pub fn restore(&mut self, snapshot: Snapshot) {
        assert!(snapshot.meta.last.index > self.members_index, "configuration index regressed");
        assert!(snapshot.meta.config.contains(self.id()), "snapshot's configuration lacks this member");
        self.members_index = snapshot.meta.last.index;
        self.members = snapshot.meta.config.clone();
        self.log.restore(snapshot);
    }

    pub fn send(&mut self, to: NodeId, body: Body) {
        self.send_in(self.term, to, body);
    }

    /// Queues a message with an explicit term, which may differ from this member's: 0, or the future term of a
    /// pre-vote.
    pub fn send_in(&mut self, term: Term, to: NodeId, body: Body) {
        let message = Message { from: self.options.id, to, term, body };
        self.check_sent(&message);
        self.out.messages.push(message);
    }

    /// Asserts that an outgoing message is consistent with this member's state, and that every vote or acknowledgement
    /// in it would survive a crash.
    fn check_sent(&self, Message { from, to, term, body }: &Message) {
        let log = &self.log;
        let has_durable_vote_for = |id: &NodeId| *term == self.term && log.is_vote_durable(*term, Some(*id));
        assert!(to != from, "message addressed to self");
        match body {
            Body::Vote { pre: true, .. } => assert!(*term > self.term, "pre-vote is not for a future term"),
            Body::Vote { pre: false, last, .. } => {
                assert!(has_durable_vote_for(from), "vote requested before own vote is durable");
                assert!(last.index <= log.durable(), "vote request cites non-durable entries");
            }
            Body::VoteReply { pre: false, granted: true } => {
                assert!(has_durable_vote_for(to), "vote granted before it is durable");
            }
            Body::AppendAccepted { matched } => {
                assert!(*matched <= log.durable(), "entries acknowledged before they are durable");
            }
            Body::AppendRejected { prev, hint } => {
                assert!(*prev > log.commit(), "committed entry rejected");
                assert!(hint.index <= *prev, "reject hint is beyond the rejected index");
            }
            Body::Append { commit, .. } | Body::Heartbeat { commit, .. } => {
                assert!(has_durable_vote_for(from), "leader's own vote is not durable");
                assert!(
                    *commit <= log.commit_to_send(),
                    "commit index sent before a configuration change's commit is durable"
                );
            }
            Body::Snapshot(snapshot) => {
                assert!(snapshot.meta.last.index <= log.commit(), "snapshot is beyond commit index");
            }
            Body::TimeoutNow => assert!(self.members.is_voter(*to), "TimeoutNow sent to a non-voter"),
            Body::ReadIndexReply { .. } => {
                assert!(self.committed_in_term(), "read index served before a commit in this term");
            }
            Body::VoteReply { .. }
            | Body::HeartbeatReply { .. }
            | Body::Propose { .. }
            | Body::TransferLeader { .. }
            | Body::ReadIndex { .. } => {}
        }
    }

    /// Forwards proposals to the leader `to`.
    pub fn send_proposals(&mut self, to: NodeId, payloads: Vec<Payload>) {
        self.send_in(Term(0), to, Body::Propose { payloads });
    }

    /// Sends a message as soon as the term, the vote, and the log up to index `log` are durable.
    pub fn send_when_durable(&mut self, to: NodeId, log: Index, body: Body) {
        let message = Message { from: self.options.id, to, term: self.term, body };
        if self.is_durable_to(log) {
            self.send_latest(message);
        } else if self.withheld.last().is_none_or(|held| held.message != message) {
            // While the disk is stalled, all of the leader's probes get the same response, so keep only one.
            self.withheld.push(Withheld { log, message });
        }
    }

    /// Queues a message. An `AppendAccepted` replaces the one queued just before it if it acknowledges at least as
    /// much, because one log write often completes several appends.
    fn send_latest(&mut self, message: Message) {
        self.check_sent(&message);
        if let Body::AppendAccepted { matched } = message.body
            && let Some(previous) = self.out.messages.last()
            && let Body::AppendAccepted { matched: previous_matched } = previous.body
            && previous.to == message.to
            && previous.term == message.term
            && previous_matched <= matched
        {
            self.out.messages.pop();
        }
        self.out.messages.push(message);
    }

    /// Whether the current term and vote, and the log up to index `log`, are durable.
    pub fn is_durable_to(&self, log: Index) -> bool {
        self.log.durable() >= log && self.log.is_vote_durable(self.term, self.vote)
    }

    /// Sends the held-back messages whose term, vote and entries have become durable.
    pub fn send_withheld(&mut self) {
        for held in std::mem::take(&mut self.withheld) {
            if !self.is_durable_to(held.log) {
                self.withheld.push(held);
                continue;
            }
            assert_eq!(held.message.term, self.term, "held message is from another term");
            self.send_latest(held.message);
        }
    }

    /// Responds to a vote or pre-vote request (Raft sections 5.2 and 5.4.1). `leader` is this member's current leader,
    /// if any, and `last` is the candidate's last entry.
    pub fn respond_to_candidate(
        &mut self,
        leader: Option<NodeId>,
        from: NodeId,
        term: Term,
        pre: bool,
        last: LogId,
    ) {
        let is_vote_free = self.vote.is_none() && leader.is_none();
        let is_for_future_term = pre && term > self.term;
        let can_vote = self.vote == Some(from) || is_vote_free || is_for_future_term;
        if !can_vote || !self.is_up_to_date(from, last) {
            self.send(from, Body::VoteReply { pre, granted: false });
            return;
        }

        if pre {
            // A vote that is still being synced may decide this term's election, which the next term would cut short.
            let is_vote_syncing = self.vote.is_some() && !self.is_durable_to(Index(0));
            if !is_vote_syncing {
                self.send_in(term, from, Body::VoteReply { pre, granted: true });
            }
            return;
        }

        assert!(self.vote.is_none_or(|vote| vote == from), "voted twice in one term");
        self.vote = Some(from);
        self.election_elapsed = 0;
        self.send_when_durable(from, Index(0), Body::VoteReply { pre, granted: true });
    }

    /// Whether a candidate whose log ends with `last` has every entry that may have been committed with the help of
    /// this member's copy.
    ///
    /// For a voter, those are all entries of its log. For a member whose copies do not count towards commits, they are
    /// only the entries that it knows to be committed: after those, it may hold entries from when it was the leader
    /// that no other member will ever see. A candidate that does not know yet that this member is no longer a voter may
    /// need its vote, or no leader could ever be elected again.
    fn is_up_to_date(&self, candidate: NodeId, last: LogId) -> bool {
        if last >= self.log.last() {
            return true;
        }
        if self.may_count(candidate) {
            return false;
        }
        // The candidate has the committed entries if its last entry was created by a leader that had them, or if that
        // entry is also in this log, at or after the commit index. The terms of the committed entries themselves prove
        // nothing: an older leader's entry may have been committed after a later leader had put a different entry at
        // that index elsewhere.
        let commit = self.log.commit();
        let creator_had_committed = last >= LogId { term: self.commit_term, index: commit };
        let matches_own_log = last.index >= commit && self.log.term_at(last.index) == Some(last.term);
        creator_had_committed || matches_own_log
    }

    /// Whether this member's copy of an entry may have counted towards a commit: it is a voter, or a configuration
    /// change in its log may have made it one.
    ///
    /// The exception is when `candidate` was the only voter before that change, because then nothing was committed
    /// without the candidate. The candidate may have lost entries that it had sent before they were durable. This
    /// member must not reject it for that, since it can't campaign itself until it knows that the change is committed.
    fn may_count(&self, candidate: NodeId) -> bool {
        let own = self.options.id;
        if self.members.is_voter(own) || self.members.members().next().is_none() {
            return true;
        }
        match self.log.change_indices(self.members_index, self.log.last().index)[..] {
            [] => false,
            [index] => {
                let Some(change) = self.log.change_at(index) else { return false };
                let becomes_voter = self.members.apply(change).is_ok_and(|next| next.is_voter(own));
                if !becomes_voter {
                    return false;
                }
                let candidate_is_only_voter = self.members.voters().into_iter().eq([candidate]);
                !candidate_is_only_voter
            }
            [_, _, ..] => true,
        }
    }
}

/// Advances the SplitMix64 generator in `state`, and returns its next number. Even seeds that differ in one bit give
/// unrelated numbers.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
