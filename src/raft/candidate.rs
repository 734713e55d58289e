//! Elections (Raft section 5.2), asked about beforehand (thesis section 9.6).
//!
//! A candidate sends its requests only after its own vote and its log are durable. If it crashed before, it might
//! come back with less log, campaign in the same term again, and win with votes that it got for the longer one.
//!
//! A vote takes an fsync, which may outlast any timeout. So a candidate that times out goes on counting the votes of its
//! term while it asks about the next one. Its term, vote and log are unchanged, so by the paper it is still a candidate.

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

/// Asks whether it would win.
#[derive(Debug)]
pub(super) struct PreCandidate {
    votes: Votes,
    /// Its campaign in the current term, if that has timed out undecided.
    pub undecided: Option<Candidate>,
}

impl PreCandidate {
    /// Asks the others.
    pub fn ask(common: &mut Common, undecided: Option<Candidate>) -> Self {
        let (term, last) = (next_term(common.term), common.log.last());
        request_votes(common, term, true, last, false);
        Self { votes: BTreeMap::from([(common.id(), true)]), undecided }
    }

    /// An answer came. A grant names the term that it is for; a refusal comes in the voter's own.
    pub fn answered(&mut self, common: &Common, from: NodeId, term: Term, granted: bool) {
        if !granted || term == next_term(common.term) {
            self.votes.entry(from).or_insert(granted);
        }
    }

    /// What comes of the votes so far.
    pub fn count(&self, common: &Common) -> Next {
        count(common, &self.votes, Next::Campaign)
    }
}

/// Campaigns in a term of its own.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    votes: Votes,
    /// The log that it campaigns with.
    last: LogId,
    /// Whether the leader told it to.
    transfer: bool,
    /// Whether the requests are out, and its own vote counts.
    asked: bool,
}

impl Candidate {
    /// Enters the next term with its own vote; `transfer` if the leader hands over.
    pub fn new(common: &mut Common, transfer: bool) -> Self {
        assert!(common.members.is_voter(common.id()), "non-voter is campaigning");
        common.enter(next_term(common.term), Some(common.id()));
        Self { votes: BTreeMap::new(), last: common.log.last(), transfer, asked: false }
    }

    /// A write is durable. If its own vote is, that counts, and the others are asked.
    pub fn persisted(&mut self, common: &mut Common) -> Next {
        if self.asked || !common.promises_kept(self.last.index) {
            return Next::Stay;
        }
        assert!(self.last == common.log.last(), "log changed during a campaign");
        self.asked = true;
        self.votes.insert(common.id(), true);
        let term = common.term;
        request_votes(common, term, false, self.last, self.transfer);
        self.count(common)
    }

    /// An answer came. Nobody has been asked before its own vote is durable.
    pub fn answered(&mut self, common: &Common, from: NodeId, term: Term, granted: bool) {
        if term == common.term && self.asked {
            self.votes.entry(from).or_insert(granted);
        }
    }

    /// What comes of the votes so far.
    pub fn count(&self, common: &Common) -> Next {
        count(common, &self.votes, Next::Lead)
    }
}

fn request_votes(common: &mut Common, term: Term, pre: bool, last: LogId, transfer: bool) {
    let own = common.id();
    for id in common.members.voters().into_iter().filter(|id| *id != own) {
        common.send_in(term, id, Body::Vote { pre, last, transfer });
    }
}

fn count(common: &Common, votes: &Votes, won: Next) -> Next {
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
