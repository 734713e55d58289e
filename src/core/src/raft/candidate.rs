//! The candidate and pre-candidate roles: elections (Raft section 5.2), and the pre-vote that precedes them (thesis
//! section 9.6).
//!
//! A candidate sends its vote requests only after its own vote and its log are durable. Otherwise it could crash,
//! restart with a shorter log, campaign in the same term again, and win with votes that it got for the longer log.
//!
//! A vote takes an fsync, which may outlast any timeout. So a candidate that times out keeps counting the votes of its
//! term while it runs a pre-vote for the next term. Its term, vote and log are unchanged, so by the paper it is still a
//! candidate.

use std::collections::BTreeMap;

use super::{
    Body, LogId,
    common::{Common, Next},
};
use crate::{
    membership::VoteResult,
    types::{NodeId, Term},
};

type Votes = BTreeMap<NodeId, bool>;

/// The state of a member that is collecting pre-votes, to learn whether it could win an election in the next term.
#[derive(Debug)]
pub(super) struct PreCandidate {
    votes: Votes,
    /// This member's election in the current term, if that has timed out undecided. Late votes for it still count.
    pub undecided: Option<Candidate>,
}

impl PreCandidate {
    /// Starts a pre-vote by sending requests to the other voters. `undecided` is this member's timed-out election in
    /// the current term, if any.
    pub fn begin_request(common: &mut Common, undecided: Option<Candidate>) -> Self {
        let term = next_term(common.term);
        let last = common.log.last();
        request_votes(common, term, true, last, false);
        Self { votes: BTreeMap::from([(common.id(), true)]), undecided }
    }

    /// Records a pre-vote response. A grant carries the future term that it is for, while a rejection carries the
    /// voter's own term.
    pub fn record_vote(&mut self, common: &Common, from: NodeId, term: Term, granted: bool) {
        if !granted || term == next_term(common.term) {
            self.votes.entry(from).or_insert(granted);
        }
    }

    /// Counts the pre-votes so far, and returns whether to start the election, give up or keep waiting.
    pub fn count_votes(&self, common: &Common) -> Next {
        count_votes(common, &self.votes, Next::Campaign)
    }
}

/// The state of a member that has incremented its term and is collecting votes to become the leader.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    votes: Votes,
    /// The last entry of the log with which the candidate campaigns.
    last: LogId,
    /// Whether the campaign is part of a leadership transfer.
    transfer: bool,
    /// Whether the candidate's own vote is durable and counted, and its vote requests have been sent.
    requests_sent: bool,
}

impl Candidate {
    /// Enters the next term, and votes for this member. `transfer` is true if the campaign is part of a leadership
    /// transfer.
    pub fn new(common: &mut Common, transfer: bool) -> Self {
        assert!(common.members.is_voter(common.id()), "non-voter is campaigning");
        common.enter_term(next_term(common.term), Some(common.id()));
        Self { votes: BTreeMap::new(), last: common.log.last(), transfer, requests_sent: false }
    }

    /// Handles a completed log write. Once the candidate's own vote and log are durable, counts that vote and sends the
    /// vote requests.
    pub fn handle_persisted(&mut self, common: &mut Common) -> Next {
        if self.requests_sent || !common.is_durable_to(self.last.index) {
            return Next::Stay;
        }
        assert!(self.last == common.log.last(), "log changed during a campaign");
        self.requests_sent = true;
        self.votes.insert(common.id(), true);
        let term = common.term;
        request_votes(common, term, false, self.last, self.transfer);
        self.count_votes(common)
    }

    /// Records a vote response. It is ignored if it is from another term, or if no requests have been sent yet because
    /// the candidate's own vote is not durable.
    pub fn record_vote(&mut self, common: &Common, from: NodeId, term: Term, granted: bool) {
        if term == common.term && self.requests_sent {
            self.votes.entry(from).or_insert(granted);
        }
    }

    /// Counts the votes so far, and returns whether to become the leader, give up or keep waiting.
    pub fn count_votes(&self, common: &Common) -> Next {
        count_votes(common, &self.votes, Next::Lead)
    }
}

fn request_votes(common: &mut Common, term: Term, pre: bool, last: LogId, transfer: bool) {
    let own = common.id();
    for id in common.members.voters().into_iter().filter(|id| *id != own) {
        common.send_in(term, id, Body::Vote { pre, last, transfer });
    }
}

fn count_votes(common: &Common, votes: &Votes, won: Next) -> Next {
    match common.members.quorum().vote_result(|id| votes.get(&id).copied()) {
        VoteResult::Won => {
            assert!(votes.contains_key(&common.id()), "election won without own vote");
            won
        }
        VoteResult::Lost => Next::Follow,
        VoteResult::Pending => Next::Stay,
    }
}

fn next_term(term: Term) -> Term {
    Term(term.0 + 1)
}
