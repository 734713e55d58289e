//! Promises, judged at the moment when they are made. `docs/promises.md` has the table.
//!
//! The other oracles read a history afterwards. This one follows a simulated run: it is told what becomes durable on each
//! disk, what each member sends, receives and applies, and what its clients ask and get. It never looks inside a member.
//! A message counts as received when it is in the member's inbox, so the member may know less than is assumed here, and
//! never more.
//!
//! Members go by their raft ids. After the first broken promise, what the oracle knows is no longer reliable.

/// Returns a [`Broken`] promise unless a condition holds.
macro_rules! demand {
    ($holds:expr, $rule:literal, $($text:tt)+) => {
        if !$holds {
            return Err($crate::check::promises::Broken { rule: $rule, text: format!($($text)+) });
        }
    };
}

mod commits;
mod elections;
mod leases;
mod log;
mod reads;
mod replication;
mod responses;

use std::collections::BTreeMap;

use kontiki::{
    raft::{Body, Message, StateHash},
    server::settings::MemberOptions,
};

use self::{commits::Committed, elections::Voter, leases::Leases, reads::Reader, replication::Leadership};
pub use self::{
    log::{DurableLog, Record},
    responses::Request,
};
use crate::{
    check::Excuse,
    history::{Configuration, Micros},
};

/// A promise that was not kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// The rule's name.
    pub rule: &'static str,
    /// What was seen.
    pub text: String,
}

/// The verdict on one event.
pub type Kept = Result<(), Broken>;

/// A member at the end of its start.
#[derive(Debug)]
pub struct Started<'a> {
    /// What its WAL holds durably.
    pub log: DurableLog,
    /// The applied index of its backend.
    pub applied: u64,
    /// The configuration there.
    pub config: Option<Configuration>,
    /// The revision there.
    pub revision: i64,
    /// Whether an operator has made its data directory, so that no quorum stands behind what it calls committed.
    pub founds: bool,
    /// Whether injected damage may have cost it what it had acknowledged.
    pub forgets: bool,
    /// Its options.
    pub options: &'a MemberOptions,
    /// Its clock, in milliseconds.
    pub clock: u64,
}

/// What is known of a member. Only its log outlives its process.
#[derive(Debug)]
struct Member {
    log: DurableLog,
    forgets: bool,
    /// When it started; none once it has stopped.
    started: Option<Step>,
    options: MemberOptions,
    applied: u64,
    /// It counts by the configuration at this index, or by a later one.
    counts_from: u64,
    /// The newest term in which this process has sent as the leader.
    leads: Option<u64>,
    /// When a message last came from each leader.
    leaders: BTreeMap<u64, Step>,
    voter: Voter,
    reader: Reader,
}

/// The number of an event. Many events have the same time, and their order matters.
type Step = u64;

/// The oracle.
#[derive(Debug, Default)]
pub struct Promises {
    step: Step,
    members: BTreeMap<u64, Member>,
    /// By term.
    leaderships: BTreeMap<u64, Leadership>,
    committed: Committed,
    leases: Leases,
}

impl Promises {
    /// For clocks that run apart by at most so many parts per million.
    pub fn new(clock_drift_ppm: u64) -> Self {
        Self { leases: Leases::new(clock_drift_ppm), ..Self::default() }
    }

    fn next_step(&mut self) -> Step {
        self.step += 1;
        self.step
    }

    fn member(&mut self, node: u64) -> &mut Member {
        self.members.get_mut(&node).expect("only members that have started are judged")
    }

    /// Whether a member has started and not stopped. Events of other members must not be passed on.
    pub fn runs(&self, node: u64) -> bool {
        self.members.get(&node).is_some_and(|member| member.started.is_some())
    }

    /// What a member's WAL holds durably.
    pub fn log(&self, node: u64) -> &DurableLog {
        &self.members[&node].log
    }

    /// A member has started.
    pub fn started(&mut self, now: Micros, node: u64, started: Started<'_>) -> Kept {
        let Started { log, applied, config, revision, founds, forgets, options, clock } = started;
        if options.force_new_cluster {
            *self = Self { step: self.step, ..Self::new(self.leases.drift_ppm) };
        }
        Excuse::ForgetfulMember.applies(forgets);
        let commit = log.commit().max(applied);
        // Term 1 has only the entries of a bootstrap, or the snapshot of a restore.
        if founds || options.force_new_cluster || log.term_at(commit) == Some(1) {
            self.committed.adopt(&log, commit);
        }
        let reader = self.members.remove(&node).map(|before| before.reader.restarted()).unwrap_or_default();
        let member = Member {
            voter: Voter::new(log.last(), clock),
            log,
            forgets,
            started: Some(self.next_step()),
            options: options.clone(),
            applied,
            counts_from: applied,
            leads: None,
            leaders: BTreeMap::new(),
            reader,
        };
        self.members.insert(node, member);
        self.holds_committed(now, node, commit)?;
        self.committed.note_applied(applied, Some(revision), config);
        Ok(())
    }

    /// A start has applied entries up to `index` before it was observed, and has this configuration there.
    #[doc(hidden)]
    pub fn replayed(&mut self, index: u64, config: Option<Configuration>) {
        self.committed.note_applied(index, None, config);
    }

    /// A member's process has ended.
    pub fn stopped(&mut self, node: u64) {
        self.member(node).started = None;
    }

    /// A message leaves a member, whose clock shows `clock` milliseconds.
    pub fn sent(&mut self, now: Micros, message: &Message, clock: u64) -> Kept {
        self.next_step();
        let (node, to, term) = (message.from.0, message.to.0, message.term.0);
        self.member(node).reader.send(message);
        match &message.body {
            Body::Vote { pre, last, transfer } => {
                self.campaigns(node, term, *pre, (*last).into(), *transfer, clock)
            }
            Body::VoteReply { pre, granted: true } => self.grants(node, to, term, *pre, clock),
            Body::VoteReply { granted: false, .. } => Ok(()),
            Body::Append { prev, entries, commit } => {
                self.leads(node, term, clock)?;
                self.appends(node, to, term, (*prev).into(), entries)?;
                self.tells_commit(now, node, commit.0)
            }
            Body::Heartbeat { commit, context, state } => {
                self.leads(node, term, clock)?;
                self.counts_from(node, applied_index(*state));
                self.beats(node, to, term, commit.0, context)?;
                self.tells_commit(now, node, commit.0)
            }
            Body::Snapshot(snapshot) => {
                self.leads(node, term, clock)?;
                self.leadership(term).peer(to).inflight.clear();
                self.is_committed_state(node, &snapshot.meta)
            }
            Body::TimeoutNow => {
                self.leads(node, term, clock)?;
                self.hands_over(node, to, term)
            }
            Body::ReadIndexReply { index, context } => {
                self.leads(node, term, clock)?;
                self.commit(now, node, index.0)?;
                self.gives_read_index(node, to, term, index.0, context)
            }
            Body::AppendAccepted { matched } => self.accepts(node, term, matched.0),
            Body::AppendRejected { prev, hint } => self.rejects(node, term, prev.0, (*hint).into()),
            Body::HeartbeatReply { state, .. } => {
                self.counts_from(node, applied_index(*state));
                self.member(node).voter.hears_leader(term, clock);
                self.turns_to_leader(node, to)
            }
            Body::Propose { payloads } => self.forwards(node, to, payloads),
            Body::ReadIndex { context } => self.asks_read_index(node, to, context),
            Body::TransferLeader { .. } => self.turns_to_leader(node, to),
        }
    }

    /// A message is put into the inbox of a member, whose clock shows `clock` milliseconds.
    pub fn received(&mut self, node: u64, message: &Message, clock: u64) {
        let (step, committed) = (self.next_step(), self.committed.index());
        let member = self.member(node);
        if matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_)) {
            member.leaders.insert(message.from.0, step);
        }
        member.voter.receive(message, member.counts_from, clock);
        member.reader.receive(message, step, committed);
        if member.leads == Some(message.term.0) {
            let applied = member.applied;
            self.leadership(message.term.0).receive(message, applied);
        }
    }

    fn counts_from(&mut self, node: u64, index: u64) {
        let member = self.member(node);
        member.counts_from = member.counts_from.max(index);
    }

    /// Whether a quorum agrees, by any configuration that a member may count by now.
    fn has_quorum(&self, node: u64, agrees: impl Fn(u64) -> bool) -> bool {
        let member = &self.members[&node];
        let mut configs = self.committed.configs(member.counts_from, member.applied);
        configs.any(|config| is_quorum(config, |voter| voter == node || agrees(voter)))
    }

    /// What is meant for the leader goes to a member that has been heard as one.
    fn turns_to_leader(&self, node: u64, to: u64) -> Kept {
        demand!(
            self.members[&node].leaders.contains_key(&to),
            "raft/forwarded",
            "{node:x} takes {to:x} for the leader, and has received nothing from it as a leader"
        );
        Ok(())
    }
}

/// How far the sender of a heartbeat or its response has applied at least. The highest bits are flags.
pub fn applied_index(state: Option<StateHash>) -> u64 {
    state.map_or(0, |state| state.index.0 << 8 >> 8)
}

fn is_quorum(config: &Configuration, agrees: impl Fn(u64) -> bool) -> bool {
    let majority = |voters: &[u64]| voters.iter().filter(|voter| agrees(**voter)).count() > voters.len() / 2;
    majority(&config.voters) && (config.outgoing.is_empty() || majority(&config.outgoing))
}

fn is_voter(config: &Configuration, node: u64) -> bool {
    config.voters.contains(&node) || config.outgoing.contains(&node)
}
