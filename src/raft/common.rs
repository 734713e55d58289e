//! What all roles have in common: who this member is, its term, vote, log and configuration, and what it says.

use super::{
    Body, HardState, LogId, Message, Payload, RaftOptions, Ready, RestoreError, Restored, Snapshot,
    StateHash, check::check_log, log::Log,
};
use crate::{
    membership::Configuration,
    types::{Index, NodeId, Term},
};

/// A slow disk stretches a wait for peers to at most this many election timeouts.
const STRETCH_MAX: u64 = 6;

/// So many setbacks may be split votes, which need no backoff.
const SETBACKS_FREE: u64 = 3;

/// What a role wants this member to be after an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Next {
    /// What it is.
    Stay,
    /// A follower that knows no leader.
    Follow,
    /// A candidate: it would win.
    Campaign,
    /// The leader: it has won.
    Lead,
}

/// A message that promises what is not durable yet.
#[derive(Debug)]
struct Withheld {
    /// The log must be durable up to here, besides term and vote.
    log: Index,
    message: Message,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Common {
    pub options: RaftOptions,
    pub term: Term,
    pub vote: Option<NodeId>,
    pub log: Log,
    pub members: Configuration,
    /// The entry or snapshot that `members` is of.
    pub members_index: Index,
    /// Ticks since the leader was heard of or the campaign began, and when that is too many.
    pub elapsed: u64,
    pub timeout: u64,
    random: u64,
    /// Without pre-vote: how many of its campaigns since the last leader got a refusal or a late vote, and the term of
    /// the last of them. It backs off by them, because each campaign ends the election of members with slower disks.
    pub setbacks: (u64, Term),
    /// How far the log is known to be that of this term's leader.
    pub verified: Index,
    /// The term in which the commit index went up last: the leader of each later term has all up to it.
    pub commit_term: Term,
    pub questions: u64,
    pub nonce: u64,
    pub state_hash: Option<StateHash>,
    /// Whether some peers run etcd, which responds to no heartbeat during an fsync.
    pub etcd_peers: bool,
    withheld: Vec<Withheld>,
    /// What the next [`Ready`] holds already.
    pub out: Ready,
}

impl Common {
    /// What a member starts with.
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
        // An entry of a newer term than the hard state's is from a write that was cut off between the two. A vote
        // given in that term would have been durable before it was sent, so there was none.
        if hard.term < last.term {
            hard = HardState { term: last.term, vote: None, commit: hard.commit };
        }
        let commit = hard.commit.max(applied);
        let mut log = Log::new(base, entries, hard, commit, applied);
        // A leader proposes a change only after it has applied the one before. So what lies before a change is
        // committed up to the last change there, even if the write that said so is lost; a member that did not
        // know could win an election in a configuration that the cluster has left.
        if let [.., before_last, _] = log.changes(commit, last.index)[..] {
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
            elapsed: 0,
            timeout: 0,
            random,
            setbacks: (0, Term(0)),
            verified: Index(0),
            commit_term: hard.term,
            questions: 0,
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

    /// The hard state as it is in memory.
    pub fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.commit() }
    }

    /// Whether the leader of this term has committed an entry of its own.
    pub fn committed_in_term(&self) -> bool {
        self.log.term_at(self.log.commit()) == Some(self.term)
    }

    /// Starts the wait for the next campaign anew, with new jitter (Raft section 5.2).
    pub fn restart_timer(&mut self) {
        self.elapsed = 0;
        self.timeout =
            self.options.election_ticks + next_random(&mut self.random) % self.options.election_ticks;
    }

    /// Advances the election timer, and returns whether it has run out.
    ///
    /// As in etcd, a tick does not count if it was all spent waiting for the disk. The election that is going on may
    /// depend on that write, and a leader that runs etcd sends no heartbeat while it syncs the same entries.
    pub fn tick_timer(&mut self) -> bool {
        if self.log.oldest_write() > 1 {
            return false;
        }
        self.elapsed += 1;
        // Votes take an fsync. The jitter grows, too: candidates that are less than an fsync apart split the vote again.
        // Without pre-vote all members wait so, or one that can't win would end each term and leave the others in step.
        let is_electing = self.log.last().term < self.term;
        let stretched = is_electing && (self.vote == Some(self.id()) || !self.options.pre_vote);
        let election = self.options.election_ticks;
        let backoff = self.setbacks.0.saturating_sub(SETBACKS_FREE).min(STRETCH_MAX);
        let wait = self.sync_timeout().max(backoff * election);
        self.elapsed >= if stretched { self.timeout * wait / election } else { self.timeout }
    }

    /// A voter has responded to a campaign of this member.
    pub fn note_vote(&mut self, term: Term, granted: bool) {
        let is_setback = term < self.term || term == self.term && !granted;
        if is_setback && !self.options.pre_vote && term > self.setbacks.1 {
            self.setbacks = (self.setbacks.0 + 1, term);
        }
    }

    /// Without pre-vote: whether its vote for a candidate is still being synced. Entering that one's next term would
    /// drop the vote, and the candidate would never learn that it gives up too soon.
    pub fn owes_vote(&self, candidate: NodeId) -> bool {
        !self.options.pre_vote && self.vote == Some(candidate) && !self.promises_kept(Index(0))
    }

    /// How many ticks to wait for peers that sync before they respond: an election timeout, or more if this member's
    /// disk is slow, as theirs may be. A peer may have to finish another fsync first; the third is a margin.
    pub fn sync_timeout(&self) -> u64 {
        let election = self.options.election_ticks;
        (3 * self.log.write_ticks()).clamp(election, STRETCH_MAX * election)
    }

    /// Whether a log write is out for so long that another member had better lead.
    pub fn disk_is_stuck(&self) -> bool {
        self.log.oldest_write() > self.options.persist_ticks_max
    }

    /// Whether this member may ask for votes.
    pub fn may_campaign(&self) -> bool {
        // A configuration that is committed but not applied yet may have other quorums than the one known.
        let unapplied_change = !self.log.changes(self.log.applied(), self.log.commit()).is_empty();
        let unapplied_snapshot = self.log.applied() < self.log.base().index || self.log.installing();
        let voter = self.members.is_voter(self.options.id);
        voter && !unapplied_change && !unapplied_snapshot && !self.disk_is_stuck()
    }

    /// Goes to a newer term, with this vote in it. Nothing happens in the same term.
    pub fn enter(&mut self, term: Term, vote: Option<NodeId>) {
        assert!(term >= self.term, "term regressed");
        if term > self.term {
            self.term = term;
            self.vote = vote;
            self.verified = Index(0);
            // Promises to the leaders and candidates of older terms; they may as well have been lost.
            self.withheld.clear();
        }
    }

    /// Raises the commit index, if it is a raise: this term's leader has the entry there.
    pub fn commit_to(&mut self, index: Index) {
        if index > self.log.commit() {
            self.log.commit_to(index);
            self.commit_term = self.term;
        }
    }

    /// Takes over a snapshot of this term's leader, and its configuration.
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

    /// Sends with another term than this member's: 0, or that of a pre-vote.
    pub fn send_in(&mut self, term: Term, to: NodeId, body: Body) {
        let message = Message { from: self.options.id, to, term, body };
        self.check_sent(&message);
        self.out.messages.push(message);
    }

    /// A message says only what is true, and promises only what would be true after a crash.
    fn check_sent(&self, Message { from, to, term, body }: &Message) {
        let log = &self.log;
        let voted_for = |id: &NodeId| *term == self.term && log.vote_durable(*term, Some(*id));
        assert!(to != from, "message addressed to self");
        match body {
            Body::Vote { pre: true, .. } => assert!(*term > self.term, "pre-vote is not for a future term"),
            Body::Vote { pre: false, last, .. } => {
                assert!(voted_for(from), "vote requested before own vote is durable");
                assert!(last.index <= log.durable(), "vote request cites non-durable entries");
            }
            Body::VoteReply { pre: false, granted: true } => {
                assert!(voted_for(to), "vote granted before it is durable");
            }
            Body::AppendAccepted { matched } => {
                assert!(*matched <= log.durable(), "entries acknowledged before they are durable");
            }
            Body::AppendRejected { prev, hint } => {
                assert!(*prev > log.commit(), "committed entry rejected");
                assert!(hint.index <= *prev, "reject hint is beyond the rejected index");
            }
            Body::Append { commit, .. } | Body::Heartbeat { commit, .. } => {
                assert!(voted_for(from), "leader's own vote is not durable");
                assert!(
                    *commit <= log.commit_told(),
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

    /// Passes proposals on to the leader.
    pub fn send_proposals(&mut self, to: NodeId, payloads: Vec<Payload>) {
        self.send_in(Term(0), to, Body::Propose { payloads });
    }

    /// Sends once term and vote are durable, and the log up to `log`.
    pub fn send_when_durable(&mut self, to: NodeId, log: Index, body: Body) {
        let message = Message { from: self.options.id, to, term: self.term, body };
        if self.promises_kept(log) {
            self.send_latest(message);
        } else if self.withheld.last().is_none_or(|held| held.message != message) {
            // While a disk is stuck the leader's probes all have the same answer, which is kept once.
            self.withheld.push(Withheld { log, message });
        }
    }

    /// Sends a message. If it accepts all that the message before it accepts, it takes that one's place: one write
    /// often makes several acceptances true.
    fn send_latest(&mut self, message: Message) {
        self.check_sent(&message);
        let accepted = |message: &Message| match message.body {
            Body::AppendAccepted { matched } => Some((message.to, message.term, matched)),
            _ => None,
        };
        let before = self.out.messages.last().and_then(accepted);
        if let (Some((to, term, earlier)), Some((same_to, same_term, matched))) = (before, accepted(&message))
            && (to, term) == (same_to, same_term)
            && earlier <= matched
        {
            self.out.messages.pop();
        }
        self.out.messages.push(message);
    }

    /// Whether term, vote, and the log up to `log` are durable.
    pub fn promises_kept(&self, log: Index) -> bool {
        self.log.durable() >= log && self.log.vote_durable(self.term, self.vote)
    }

    /// Sends what waited for a write that is durable now.
    pub fn send_withheld(&mut self) {
        let (kept, withheld): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.withheld).into_iter().partition(|held| self.promises_kept(held.log));
        self.withheld = withheld;
        for held in kept {
            assert_eq!(held.message.term, self.term, "held message is from another term");
            self.send_latest(held.message);
        }
    }

    /// Answers a candidate (Raft sections 5.2 and 5.4.1), or one that asks whether to become one; `leader` is whom this
    /// member follows.
    pub fn answer_candidate(
        &mut self,
        leader: Option<NodeId>,
        from: NodeId,
        term: Term,
        pre: bool,
        last: LogId,
    ) {
        let free = self.vote.is_none() && leader.is_none();
        let may = self.vote == Some(from) || free || (pre && term > self.term);
        if !may || !self.has_what_counts(from, last) {
            return self.send(from, Body::VoteReply { pre, granted: false });
        }
        // A vote that is still being synced may decide this term's election, which the next term would cut short.
        if pre && self.vote.is_some() && !self.promises_kept(Index(0)) {
            return;
        }
        if pre {
            return self.send_in(term, from, Body::VoteReply { pre, granted: true });
        }
        assert!(self.vote.is_none_or(|vote| vote == from), "voted twice in one term");
        self.vote = Some(from);
        self.elapsed = 0;
        self.send_when_durable(from, Index(0), Body::VoteReply { pre, granted: true });
    }

    /// Whether a candidate whose log ends with `last` has all entries that may be committed because this member holds
    /// them.
    ///
    /// For a voter that is its whole log. For a member whose copies do not count it is what it knows to be committed:
    /// behind that it may hold entries that nobody else will ever see, from when it led. A candidate that does not know
    /// yet that this member votes no more may need its vote, or there would never be a leader again.
    fn has_what_counts(&self, candidate: NodeId, last: LogId) -> bool {
        if last >= self.log.last() {
            return true;
        }
        if self.may_count(candidate) {
            return false;
        }
        // The candidate has the committed entries if a leader that had them made its last entry, or if that entry is in
        // this log, too, and not before them. The terms of the committed entries themselves do not tell: an older
        // leader's entry may have been committed after a later leader had put another one in its place elsewhere.
        let commit = self.log.commit();
        last >= LogId { term: self.commit_term, index: commit }
            || last.index >= commit && self.log.term_at(last.index) == Some(last.term)
    }

    /// Whether an entry may be committed because this member holds it: if it votes, or if a change in its log may have
    /// given it a vote.
    ///
    /// Where the candidate was the only voter before such a change, nothing was committed without the candidate. It may
    /// have lost entries that it had sent before they were durable; this member, which can't campaign before it knows
    /// the change to be committed, must not hold that against it.
    fn may_count(&self, candidate: NodeId) -> bool {
        let own = self.options.id;
        if self.members.is_voter(own) || self.members.members().next().is_none() {
            return true;
        }
        match self.log.changes(self.members_index, self.log.last().index)[..] {
            [] => false,
            [change] => {
                let next = self.log.change_at(change).map(|change| self.members.apply(change));
                let votes = matches!(next, Some(Ok(next)) if next.is_voter(own));
                votes && !self.members.voters().into_iter().eq([candidate])
            }
            [_, _, ..] => true,
        }
    }
}

/// A step of splitmix64: even seeds that differ by one bit give unrelated numbers.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
