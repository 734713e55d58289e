//! The election after a leader's process has ended, which waits for no timeout.
//!
//! All followers notice at once, so all ask for pre-votes at once. Random timeouts would take too long to break that tie. Instead
//! a member supports only the best pre-candidate that it has seen: by log, then by leader priority, then by id.
//!
//! This changes only when pre-votes are requested, and which are ignored, so safety does not rest on it. A member that is wrong
//! about the leader disturbs nobody: those that still hear the leader ignore it, and the next heartbeat brings it back.

use std::collections::{BTreeMap, BTreeSet};

use super::Raft;
use crate::{
    raft::{Body, LogId, role::Role},
    types::{NodeId, Term},
};

/// For so many election timeouts a member retries quickly. Voters that have not noticed anything ignore it for one.
const TIMEOUTS_MAX: u64 = 2;

/// A round lasts so many ticks, and up to as many more.
const ROUND_TICKS_MIN: u64 = 2;

type Rank = (LogId, i64, NodeId);

#[derive(Debug)]
pub(super) struct Failover {
    /// The term of the leader that is gone.
    term: Term,
    ticks_left: u64,
    /// The best pre-candidate of this round.
    best: Option<Rank>,
    /// The voters that were asked a second time in this round.
    asked_again: BTreeSet<NodeId>,
}

impl Raft {
    /// Reports that the process of the current leader has ended. Without pre-vote this has no effect: a mistake would depose
    /// the leader.
    pub(crate) fn leader_gone(&mut self) {
        if self.common.options.pre_vote && self.leader().is_some_and(|leader| leader != self.id()) {
            self.follow(self.term(), None);
            self.begin_round(self.term(), TIMEOUTS_MAX * self.common.options.election_ticks);
        }
    }

    pub(crate) fn set_priorities(&mut self, priorities: BTreeMap<NodeId, i64>) {
        self.priorities = priorities;
    }

    pub(crate) fn priority(&self, id: NodeId) -> i64 {
        self.priorities.get(&id).copied().unwrap_or(0)
    }

    fn begin_round(&mut self, term: Term, ticks_left: u64) {
        let best = self.common.may_campaign().then(|| (self.last(), self.priority(self.id()), self.id()));
        self.failover = Some(Failover { term, ticks_left, best, asked_again: BTreeSet::new() });
        self.campaign(false);
    }

    pub(super) fn tick_failover(&mut self) {
        let (Some(failover), common) = (&mut self.failover, &self.common) else { return };
        failover.ticks_left -= 1;
        let Failover { term, ticks_left, .. } = *failover;
        let has_voted = common.term > term && common.vote.is_some_and(|vote| vote != common.id());
        if ticks_left == 0 || has_voted {
            self.failover = None;
        } else if common.elapsed >= ROUND_TICKS_MIN + common.timeout % (ROUND_TICKS_MIN + 1) {
            self.begin_round(term, ticks_left);
        }
    }

    /// Whether to ignore a request for a pre-vote, because this round has a better pre-candidate.
    pub(super) fn prefers_another(&mut self, from: NodeId, last: LogId) -> bool {
        let rival = Some((last, self.priority(from), from));
        let Some(failover) = &mut self.failover else { return false };
        if rival >= failover.best {
            failover.best = rival;
            if matches!(&self.role, Role::PreCandidate(own) if own.undecided.is_none()) {
                self.follow(self.term(), None);
            }
            return false;
        }
        // The rival has ignored the first request if it still had a leader then.
        let common = &mut self.common;
        if matches!(self.role, Role::PreCandidate(_))
            && common.members.is_voter(from)
            && failover.asked_again.insert(from)
        {
            let request = Body::Vote { pre: true, last: common.log.last(), transfer: false };
            common.send_in(Term(common.term.0 + 1), from, request);
        }
        true
    }
}
