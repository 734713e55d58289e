//! The online invariant oracle. It checks each message, response and disk sync of a simulated member at the moment it
//! happens; `docs/reference/invariants.md` lists the invariants.
//!
//! The other oracles read a history afterwards. This one follows a simulated run: the simulator reports what becomes
//! durable on each disk, what each member sends, receives and applies, and each client request and response. It never
//! inspects a member's internal state. A message counts as received once it is in the member's inbox, so the member may
//! know less than the oracle assumes, but never more.
//!
//! Members are identified by their Raft node ids. After the first violation, the oracle's state is no longer reliable.

/// Returns early with a [`Broken`] error for the given rule and formatted text, unless the condition holds.
///
/// Each use counts as a judgement of the rule. So a precondition belongs in an `if` around the macro.
macro_rules! demand {
    ($holds:expr, $rule:literal, $($text:tt)+) => {{
        $crate::judged!($rule);
        if !$holds {
            return Err($crate::check::invariants::Broken { rule: $rule, text: format!($($text)+) });
        }
    }};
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
    check::Exemption,
    history::{Configuration, Micros},
};

/// A violation of an invariant that the `Invariants` oracle checks during a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// The name of the violated rule, such as `raft/quorum`.
    pub rule: &'static str,
    /// A description of the observed violation.
    pub text: String,
}

/// The result of checking one event of a run: `Ok` if all invariants hold.
pub type Kept = Result<(), Broken>;

/// The state of a member that has just finished starting, as reported to the `Invariants` oracle.
#[derive(Debug)]
pub struct Started<'a> {
    /// The durable contents of the member's WAL.
    pub log: DurableLog,
    /// The applied index of the member's backend.
    pub applied: u64,
    /// The Raft configuration in the member's backend at the applied index, if it has one.
    pub config: Option<Configuration>,
    /// The revision of the member's store after the start.
    pub revision: i64,
    /// Whether an operator created the member's data directory, by a bootstrap or restore. Its commit index is then
    /// accepted without a quorum.
    pub founds: bool,
    /// Whether injected damage may have made the member lose entries that it had acknowledged.
    pub forgets: bool,
    /// The options that the member was started with.
    pub options: &'a MemberOptions,
    /// The current time on the member's own clock, in milliseconds.
    pub clock: u64,
}

/// The oracle's record of one member. A restart resets it, except for the durable log and what is known of its read
/// index requests.
#[derive(Debug)]
struct Member {
    log: DurableLog,
    forgets: bool,
    /// The event number of the member's start; `None` once it has stopped.
    start_step: Option<Step>,
    options: MemberOptions,
    applied: u64,
    /// The lowest log index whose Raft configuration the member may still use to count quorums.
    counts_from: u64,
    /// The newest term in which this member process has sent a message as the leader.
    leader_term: Option<u64>,
    /// The event number of the last append, heartbeat or snapshot received from each leader, by node id.
    last_heard_from: BTreeMap<u64, Step>,
    voter: Voter,
    reader: Reader,
}

/// The sequence number of an event that the oracle observed. It orders the many events that have the same timestamp.
type Step = u64;

/// The oracle that checks Raft, read and lease invariants during a simulated run. The simulator reports each start,
/// message, WAL sync, applied batch, request and response to it.
#[derive(Debug, Default)]
pub struct Invariants {
    step: Step,
    members: BTreeMap<u64, Member>,
    /// The record of each term's leader, by term.
    leaderships: BTreeMap<u64, Leadership>,
    committed: Committed,
    leases: Leases,
}

impl Invariants {
    /// Creates the oracle for a cluster whose clocks drift apart by at most `clock_drift_ppm` parts per million.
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

    /// Returns true if the member `node` has started and not stopped since. Only events of such members may be reported
    /// to the oracle.
    pub fn runs(&self, node: u64) -> bool {
        self.members.get(&node).is_some_and(|member| member.start_step.is_some())
    }

    /// Returns the durable contents of the WAL of the member `node`.
    pub fn log(&self, node: u64) -> &DurableLog {
        &self.members[&node].log
    }

    /// Records that the member `node` has started, and checks that the entries which its log claims as committed really
    /// are.
    pub fn started(&mut self, now: Micros, node: u64, started: Started<'_>) -> Kept {
        let Started { log, applied, config, revision, founds, forgets, options, clock } = started;
        if options.force_new_cluster {
            *self = Self { step: self.step, ..Self::new(self.leases.drift_ppm) };
        }
        Exemption::ForgetfulMember.applies(forgets);
        let commit = log.commit().max(applied);
        // Term 1 contains only the entries of a bootstrap, or the snapshot of a restore.
        if founds || options.force_new_cluster || log.term_at(commit) == Some(1) {
            self.committed.adopt(&log, commit);
        }
        let reader = self.members.remove(&node).map(|before| before.reader.restarted()).unwrap_or_default();
        let member = Member {
            voter: Voter::new(log.last(), clock),
            log,
            forgets,
            start_step: Some(self.next_step()),
            options: options.clone(),
            applied,
            counts_from: applied,
            leader_term: None,
            last_heard_from: BTreeMap::new(),
            reader,
        };
        self.members.insert(node, member);
        self.check_committed_log(now, node, commit)?;
        self.committed.note_applied(applied, Some(revision), config);
        Ok(())
    }

    /// Records that the member `node` applied the entries up to `index` during its start, before the oracle observed
    /// it. `config` is its Raft configuration at that index.
    #[doc(hidden)]
    pub fn applied_during_start(&mut self, node: u64, index: u64, config: Option<Configuration>) {
        self.member(node).applied = index;
        self.committed.note_applied(index, None, config);
    }

    #[doc(hidden)]
    #[deprecated = "use `applied_during_start`, which also updates the member's applied index"]
    pub fn replayed(&mut self, index: u64, config: Option<Configuration>) {
        self.committed.note_applied(index, None, config);
    }

    /// Records that the process of the member `node` has exited.
    pub fn stopped(&mut self, node: u64) {
        self.member(node).start_step = None;
    }

    /// Records a Raft message as it leaves its sender, and checks that the sender may send it. `clock` is the sender's
    /// time in milliseconds.
    pub fn sent(&mut self, now: Micros, message: &Message, clock: u64) -> Kept {
        self.next_step();
        let node = message.from.0;
        let to = message.to.0;
        let term = message.term.0;
        self.member(node).reader.send(message);
        match &message.body {
            Body::Vote { pre, last, transfer } => {
                self.check_campaign(node, term, *pre, (*last).into(), *transfer, clock)
            }
            Body::VoteReply { pre, granted: true } => self.check_vote_grant(node, to, term, *pre, clock),
            Body::VoteReply { granted: false, .. } => Ok(()),
            Body::Append { prev, entries, commit } => {
                self.check_leadership(node, term, clock)?;
                self.check_append(node, to, term, (*prev).into(), entries)?;
                self.check_sent_commit(now, node, commit.0)
            }
            Body::Heartbeat { commit, context, state } => {
                self.check_leadership(node, term, clock)?;
                self.advance_counts_from(node, applied_index(*state));
                self.check_heartbeat(node, to, term, commit.0, context)?;
                self.check_sent_commit(now, node, commit.0)
            }
            Body::Snapshot(snapshot) => {
                self.check_leadership(node, term, clock)?;
                self.leadership(term).peer(to).inflight.clear();
                self.check_snapshot_is_committed(node, &snapshot.meta)
            }
            Body::TimeoutNow => {
                self.check_leadership(node, term, clock)?;
                self.check_timeout_now(node, to, term)
            }
            Body::ReadIndexReply { index, context } => {
                self.check_leadership(node, term, clock)?;
                self.record_commit(now, node, index.0)?;
                self.check_read_index_response(node, to, term, index.0, context)
            }
            Body::AppendAccepted { matched } => self.check_append_accepted(node, term, matched.0),
            Body::AppendRejected { prev, hint } => {
                self.check_append_rejected(node, term, prev.0, (*hint).into())
            }
            Body::HeartbeatReply { state, .. } => {
                self.advance_counts_from(node, applied_index(*state));
                self.member(node).voter.note_heartbeat(term, clock);
                self.check_sent_to_leader(node, to)
            }
            Body::Propose { payloads } => self.check_forwarded_proposals(node, to, payloads),
            Body::ReadIndex { context } => self.check_read_index_request(node, to, context),
            Body::TransferLeader { .. } => self.check_sent_to_leader(node, to),
        }
    }

    /// Records that a Raft message was put into the inbox of the member `node`. `clock` is that member's time in
    /// milliseconds.
    pub fn received(&mut self, node: u64, message: &Message, clock: u64) {
        let step = self.next_step();
        let committed = self.committed.index();
        let member = self.member(node);
        if matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_)) {
            member.last_heard_from.insert(message.from.0, step);
        }
        member.voter.receive(message, member.counts_from, clock);
        member.reader.receive(message, step, committed);
        if member.leader_term == Some(message.term.0) {
            let applied = member.applied;
            self.leadership(message.term.0).receive(message, applied);
        }
    }

    fn advance_counts_from(&mut self, node: u64, index: u64) {
        let member = self.member(node);
        member.counts_from = member.counts_from.max(index);
    }

    /// Returns true if `node` and the voters for which `agrees` holds form a quorum, in any configuration that `node`
    /// may currently use.
    fn has_quorum(&self, node: u64, agrees: impl Fn(u64) -> bool) -> bool {
        let member = &self.members[&node];
        let mut configs = self.committed.configs(member.counts_from, member.applied);
        configs.any(|config| is_quorum(config, |voter| voter == node || agrees(voter)))
    }

    /// Checks a message that `node` sends to its supposed leader `to`: it must have received an append, heartbeat or
    /// snapshot from that member.
    fn check_sent_to_leader(&self, node: u64, to: u64) -> Kept {
        demand!(
            self.members[&node].last_heard_from.contains_key(&to),
            "raft/forwarded",
            "{node:x} takes {to:x} for the leader, and has received nothing from it as a leader"
        );
        Ok(())
    }
}

/// Returns a lower bound on the sender's applied index from the state hash in a heartbeat or its response; 0 if there
/// is none. The top 8 bits of the index are flags, and are masked off.
pub fn applied_index(state: Option<StateHash>) -> u64 {
    state.map_or(0, |state| state.index.0 << 8 >> 8)
}

fn is_quorum(config: &Configuration, agrees: impl Fn(u64) -> bool) -> bool {
    let has_majority =
        |voters: &[u64]| voters.iter().filter(|voter| agrees(**voter)).count() > voters.len() / 2;
    has_majority(&config.voters) && (config.outgoing.is_empty() || has_majority(&config.outgoing))
}

fn is_voter(config: &Configuration, node: u64) -> bool {
    config.voters.contains(&node) || config.outgoing.contains(&node)
}
