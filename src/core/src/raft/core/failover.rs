//! Fast failover: when the driver reports that the leader's process has exited, the followers elect a new leader
//! without waiting for the election timeout.
//!
//! All followers notice the exit at once, so all request pre-votes at once. Random timeouts would take too long to
//! break that tie. Instead, a member supports only the best pre-candidate that it has seen: by log, then by leader
//! priority, then by id.
//!
//! This only changes when pre-votes are requested and which requests are ignored, so safety does not depend on it. A
//! member that is wrong about the leader causes no disruption: the members that still hear the leader ignore it, and
//! the next heartbeat makes it a follower again.

use std::collections::{BTreeMap, BTreeSet};

use super::Raft;
use crate::{
    raft::{Body, LogId, role::Role},
    types::{NodeId, Term},
};

/// For how many election timeouts a member keeps retrying pre-votes quickly after its leader's process has exited.
/// Voters that have not noticed the exit ignore it during the first.
const TIMEOUTS_MAX: u64 = 2;

/// The minimum length of a pre-vote round during a fast failover, in ticks. A round lasts up to twice as long, at
/// random.
const ROUND_TICKS_MIN: u64 = 2;

/// Orders pre-candidates: the greatest is the best. The fields are compared in the order of their declaration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    last: LogId,
    priority: i64,
    id: NodeId,
}

#[derive(Debug)]
pub(super) struct Failover {
    /// The term of the leader whose process has exited.
    term: Term,
    ticks_left: u64,
    /// The last entry, leader priority and id of the best pre-candidate seen in the current pre-vote round.
    best: Option<Rank>,
    /// The voters to which this member has resent its pre-vote request in the current round.
    resent_to: BTreeSet<NodeId>,
}

impl Raft {
    /// Reports that the current leader's process has exited, which starts a pre-vote immediately. Does nothing if
    /// pre-vote is disabled, because a false report would then depose the leader.
    pub(crate) fn report_leader_exit(&mut self) {
        if self.common.options.pre_vote && self.leader().is_some_and(|leader| leader != self.id()) {
            self.become_follower(self.term(), None);
            self.begin_round(self.term(), TIMEOUTS_MAX * self.common.options.election_ticks);
        }
    }

    pub(crate) fn set_priorities(&mut self, priorities: BTreeMap<NodeId, i64>) {
        self.priorities = priorities;
    }

    pub(crate) fn priority(&self, id: NodeId) -> i64 {
        self.priorities.get(&id).copied().unwrap_or(0)
    }

    /// Returns the rank of the pre-candidate `id`, whose log ends with `last`.
    fn rank(&self, id: NodeId, last: LogId) -> Rank {
        Rank { last, priority: self.priority(id), id }
    }

    fn begin_round(&mut self, term: Term, ticks_left: u64) {
        let best = if self.common.may_campaign() { Some(self.rank(self.id(), self.last())) } else { None };
        self.failover = Some(Failover { term, ticks_left, best, resent_to: BTreeSet::new() });
        self.campaign(false);
    }

    pub(super) fn tick_failover(&mut self) {
        let Some(failover) = &mut self.failover else { return };
        let common = &self.common;
        failover.ticks_left -= 1;
        let Failover { term, ticks_left, .. } = *failover;
        let has_voted = common.term > term && common.vote.is_some_and(|vote| vote != common.id());
        if ticks_left == 0 || has_voted {
            self.failover = None;
            return;
        }

        // The election timeout is random, so it also supplies the jitter of the round.
        let round_ticks = ROUND_TICKS_MIN + common.timeout % (ROUND_TICKS_MIN + 1);
        if common.election_elapsed >= round_ticks {
            self.begin_round(term, ticks_left);
        }
    }

    /// Returns whether to ignore a pre-vote request from `from` during a fast failover, because this round has a better
    /// pre-candidate. Otherwise records `from` as the best one.
    pub(super) fn prefers_another(&mut self, from: NodeId, last: LogId) -> bool {
        let rival = self.rank(from, last);
        let Some(failover) = &mut self.failover else { return false };
        if failover.best.is_none_or(|best| rival >= best) {
            failover.best = Some(rival);
            if matches!(&self.role, Role::PreCandidate(own) if own.undecided.is_none()) {
                self.become_follower(self.term(), None);
            }
            return false;
        }

        // Resend the pre-vote request: the rival ignored the first one if it still had a leader then.
        let common = &mut self.common;
        if matches!(self.role, Role::PreCandidate(_))
            && common.members.is_voter(from)
            && failover.resent_to.insert(from)
        {
            let request = Body::Vote { pre: true, last: common.log.last(), transfer: false };
            common.send_in(Term(common.term.0 + 1), from, request);
        }
        true
    }
}
