//! The part of the `Invariants` oracle that checks elections: when a member may campaign, grant a vote, and begin to
//! lead.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::raft::{Body, Message};

use super::{Broken, Invariants, Kept, Member, is_voter};
use crate::history::LogFact;

/// The oracle's record of what one member process has seen of elections. Times are in milliseconds on the member's own
/// clock.
#[derive(Debug, Default)]
pub(super) struct Voter {
    /// The earliest time at which the member's election timer may last have been reset.
    timer_reset_at: u64,
    /// When the member last requested pre-votes.
    pre_vote_at: Option<u64>,
    /// The term and time of the member's last response to a heartbeat. For one election timeout after that, it must not
    /// vote against that leader.
    lease: Option<(u64, u64)>,
    /// The lowest term whose leader the member must still support. It may have given up on the leaders of all earlier
    /// terms.
    supports_from: u64,
    /// The term whose leader the member has found to be gone, which lets it campaign without a timeout. Cleared when it
    /// hears from the leader of a later term.
    leader_gone: Option<u64>,
    /// The newest leader that has sent the member a message.
    leader: Leader,
    /// A lower bound on the last entry of the member's in-memory log, which may be ahead of its disk.
    last_entry_min: LogFact,
    /// The terms whose leaders have sent the member a `TimeoutNow`, telling it to campaign.
    timeout_now: BTreeSet<u64>,
    /// The vote requests that the member has received, by (term, is pre-vote, candidate).
    requests: BTreeMap<(u64, bool, u64), Candidacy>,
    /// The votes that the member has received, by (term, is pre-vote, voter).
    votes_received: BTreeSet<(u64, bool, u64)>,
}

/// The leader of one term.
#[derive(Debug, Default)]
struct Leader {
    term: u64,
    node: u64,
}

/// A vote request that a member has received, with the time and the member's `counts_from` when its first copy arrived.
#[derive(Clone, Copy, Debug)]
struct Candidacy {
    at: u64,
    counts_from: u64,
    /// Whether every copy of the vote request named a last entry that is older than the voter's.
    is_behind: bool,
}

impl Voter {
    pub fn new(last: LogFact, clock: u64) -> Self {
        Self { timer_reset_at: clock, last_entry_min: last, ..Self::default() }
    }

    pub fn note_heartbeat(&mut self, term: u64, clock: u64) {
        self.timer_reset_at = clock;
        self.lease = Some((term, clock));
        self.leader_gone.take_if(|gone| *gone < term);
    }

    /// Records that the member's log matches that of the leader of `term` up to the entry `last`. Only a later leader
    /// can replace these entries.
    pub fn note_log_match(&mut self, term: u64, last: LogFact) {
        if term == self.leader.term {
            self.last_entry_min = self.last_entry_min.max(last);
        }
    }

    fn note_leader(&mut self, term: u64, leader: u64) {
        if term > self.leader.term {
            self.leader = Leader { term, node: leader };
            self.last_entry_min = LogFact::default();
        }
    }

    pub fn receive(&mut self, message: &Message, counts_from: u64, clock: u64) {
        let from = message.from.0;
        let term = message.term.0;
        let mut supports_from = term;
        match message.body {
            Body::Vote { pre, last, transfer } => {
                let first = Candidacy { at: clock, counts_from, is_behind: true };
                let is_behind = LogFact::from(last) < self.last_entry_min;
                self.requests.entry((term, pre, from)).or_insert(first).is_behind &= is_behind;
                if !transfer && from != self.leader.node {
                    return;
                }
            }
            Body::VoteReply { pre, granted: true } => {
                self.votes_received.insert((term, pre, from));
                if pre {
                    return;
                }
            }
            Body::TimeoutNow => {
                self.timeout_now.insert(term);
                supports_from += 1;
            }
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_) => self.note_leader(term, from),
            _ => {}
        }
        self.supports_from = self.supports_from.max(supports_from);
    }
}

impl Member {
    /// Returns the shortest time in which the member's election timeout can pass, in milliseconds. It is two ticks less
    /// than configured, since the first tick may come at once, and a shutdown adds a last tick.
    fn timeout_min(&self) -> u64 {
        self.options.election_ticks.saturating_sub(2) * self.options.tick_ms
    }

    /// Checks that the vote of `node` for `candidate` in `term` is durable, as it must be before any message relies on
    /// it.
    fn check_vote_is_durable(&self, node: u64, term: u64, candidate: u64) -> Kept {
        demand!(
            (self.log.term(), self.log.vote()) == (term, Some(candidate)),
            "raft/synced",
            "{node:x} relies on its vote for {candidate:x} in term {term}, and its disk has {:x?} in term {}",
            self.log.vote(),
            self.log.term()
        );
        Ok(())
    }
}

impl Invariants {
    /// Records that `node` has learned that the process of `peer` has exited. If `peer` has been its leader and
    /// pre-vote is on, `node` may campaign and vote without waiting for a timeout.
    pub fn finds_gone(&mut self, node: u64, peer: u64) {
        let Member { voter, last_heard_from: leaders, options, .. } = self.member(node);
        if options.pre_vote && leaders.contains_key(&peer) {
            voter.leader_gone = Some(voter.leader.term);
            voter.supports_from = voter.supports_from.max(voter.leader.term + 1);
        }
    }

    /// Checks a request of `node` for a vote, or for a pre-vote if `pre` is set. The member must be a voter with a
    /// current configuration and a reason to campaign, and a real campaign needs a durable term, vote and log.
    pub(super) fn check_campaign(
        &mut self,
        node: u64,
        term: u64,
        pre: bool,
        last: LogFact,
        transfer: bool,
        clock: u64,
    ) -> Kept {
        let commit = self.members[&node].log.commit();
        self.advance_counts_from(node, commit);
        let member = &self.members[&node];
        let voter = &member.voter;
        let applied = member.applied;
        demand!(
            self.committed.change_within(applied, commit).is_none() && applied >= member.log.base().index,
            "raft/left-config",
            "{node:x} campaigns with index {applied} applied, and has a snapshot or a change of the members up to {commit}"
        );
        demand!(
            self.committed.configs(member.counts_from, applied).any(|config| is_voter(config, node)),
            "raft/campaign",
            "{node:x} campaigns in term {term}, and is no voter"
        );
        if !pre {
            member.check_vote_is_durable(node, term, node)?;
            let durable = member.log.last();
            demand!(
                last == durable,
                "raft/synced",
                "{node:x} campaigns with {last:?}, and its disk has {durable:?}"
            );
        }
        if transfer {
            demand!(
                voter.timeout_now.contains(&(term - 1)),
                "raft/campaign",
                "{node:x} campaigns in term {term} as a transferee, and the leader before has not told it to"
            );
        } else if !pre && member.options.pre_vote {
            demand!(
                self.has_quorum(node, |other| voter.votes_received.contains(&(term, true, other))),
                "raft/campaign",
                "{node:x} campaigns in term {term} without a quorum of pre-votes"
            );
        } else if voter.pre_vote_at != Some(clock) && voter.leader_gone.is_none() {
            let waited = clock.saturating_sub(voter.timer_reset_at);
            demand!(
                waited >= member.timeout_min(),
                "raft/timeout",
                "{node:x} campaigns in term {term}, {waited} ms after its election timer was reset"
            );
        }
        if pre {
            let voter = &mut self.member(node).voter;
            voter.timer_reset_at = clock;
            voter.pre_vote_at = Some(clock);
        }
        Ok(())
    }

    /// Checks that `node` may grant its vote or pre-vote to `candidate`. The candidate must have asked with a log that
    /// is new enough, and the voter must not have heard a leader within an election timeout.
    pub(super) fn check_vote_grant(
        &mut self,
        node: u64,
        candidate: u64,
        term: u64,
        pre: bool,
        clock: u64,
    ) -> Kept {
        let member = &self.members[&node];
        let Some(&request) = member.voter.requests.get(&(term, pre, candidate)) else {
            let text = format!("{node:x} votes for {candidate:x} in term {term}, which has not asked it");
            return Err(Broken { rule: "raft/vote", text });
        };
        // A member that is no longer a voter may hold entries that the next leader does not need.
        let is_still_voter = request.counts_from > 0
            && self.committed.configs(request.counts_from, u64::MAX).all(|config| is_voter(config, node));
        demand!(
            !request.is_behind || !is_still_voter,
            "raft/vote",
            "{node:x} votes for {candidate:x} in term {term}, whose log is older than its own"
        );
        if let Some((led, at)) = member.voter.lease
            && (member.voter.supports_from..term).contains(&led)
        {
            let waited = clock.saturating_sub(at);
            demand!(
                waited >= member.timeout_min(),
                "raft/leader-lease",
                "{node:x} votes for {candidate:x} in term {term}, {waited} ms after it heard the leader of term {led}"
            );
        }
        if pre {
            return Ok(());
        }
        member.check_vote_is_durable(node, term, candidate)?;
        let voter = &mut self.member(node).voter;
        voter.timer_reset_at = voter.timer_reset_at.max(request.at);
        Ok(())
    }

    /// Checks that `node`, which is sending a message that only leaders send, was elected in `term` and has not had to
    /// step down.
    pub(super) fn check_leadership(&mut self, node: u64, term: u64, clock: u64) -> Kept {
        self.members[&node].check_vote_is_durable(node, term, node)?;
        if self.members[&node].leader_term != Some(term) {
            self.check_elected(node, term)?;
            self.begin_leadership(node, term, clock);
        }
        let Member { voter, log, .. } = self.member(node);
        voter.timer_reset_at = clock;
        voter.leader_gone.take_if(|gone| *gone < term);
        voter.note_leader(term, node);
        voter.note_log_match(term, log.last());
        self.check_may_keep_leading(node, term, clock)
    }

    fn check_elected(&self, node: u64, term: u64) -> Kept {
        demand!(
            !self.leaderships.contains_key(&term),
            "raft/one-leader",
            "{node:x} begins to lead in term {term}, which has had a leader"
        );
        let member = &self.members[&node];
        demand!(
            self.has_quorum(node, |other| member.voter.votes_received.contains(&(term, false, other))),
            "raft/elected",
            "{node:x} leads in term {term}, and has not received the votes of a quorum"
        );
        // The votes may arrive so late that a later leader has already committed more.
        let last = self.committed.last();
        if term > self.committed.term {
            demand!(
                member.log.holds(last),
                "raft/leader-completeness",
                "{node:x} leads in term {term}, and its disk lacks the committed entry {} of term {}",
                last.index,
                last.term
            );
        }
        Ok(())
    }
}
