//! Tests the invariant oracle, `Invariants`, which checks each Raft message, disk sync and response as it happens. The
//! tests feed it scripted events of a cluster with three voters and a learner.

use bytes::Bytes;
use kontiki::{
    raft::{Body, Entry, HardState, LogId, Message, Payload},
    server::settings::MemberOptions,
    state::{Command, Request},
    types::{Index, LeaseId, NodeId, Term},
    wire::{self, etcdserverpb as pb},
};
use sim::{
    check::invariants::{DurableLog, Invariants, Kept, Record, Started},
    history::{Configuration, LogFact, Micros},
};

const LEADER: u64 = 1;
const LEARNER: u64 = 4;
const TERM: u64 = 2;

struct Cluster {
    invariants: Invariants,
    /// The current time of all members' clocks, in milliseconds.
    clock: u64,
}

fn id(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), index: Index(index) }
}

fn entry(term: u64, index: u64) -> Entry {
    Entry { term: Term(term), index: Index(index), payload: Payload::Empty }
}

fn state(term: u64, vote: Option<u64>) -> Record {
    Record::State(HardState { term: Term(term), vote: vote.map(NodeId), commit: Index(1) })
}

fn append(index: u64, commit: u64) -> Body {
    let prev = id(if index == 2 { 1 } else { TERM }, index - 1);
    Body::Append { prev, entries: vec![entry(TERM, index)], commit: Index(commit) }
}

fn heartbeat(commit: u64, context: &'static str) -> Body {
    Body::Heartbeat { commit: Index(commit), context: context.into(), state: None }
}

fn asks(pre: bool, last: LogId) -> Body {
    Body::Vote { pre, last, transfer: false }
}

fn grants(pre: bool) -> Body {
    Body::VoteReply { pre, granted: true }
}

#[track_caller]
fn breaks(kept: Kept, rule: &str) {
    assert_eq!(kept.map_err(|broken| broken.rule), Err(rule));
}

impl Cluster {
    fn started() -> Self {
        let mut cluster = Self { invariants: Invariants::new(0), clock: 0 };
        let mut options = MemberOptions { pre_vote: false, ..MemberOptions::new("m", "data".into()) };
        options.tuning.inflight_max = 2;
        for node in 1..=LEARNER {
            let mut log = DurableLog::default();
            [Record::Entry(entry(1, 1)), state(1, None)].into_iter().for_each(|record| log.take(record));
            let config =
                Some(Configuration { voters: vec![1, 2, 3], outgoing: vec![], learners: vec![LEARNER] });
            let founds = true;
            let forgets = false;
            let options = &options;
            let started =
                Started { log, applied: 1, config, revision: 1, founds, forgets, options, clock: 0 };
            cluster.invariants.started(Micros(0), node, started).expect("a start");
        }
        cluster
    }

    /// Returns a cluster in which member 1 has been elected with the vote of member 2, and has sent its first entry.
    fn elected() -> Self {
        let mut cluster = Self { clock: 1_000, ..Self::started() };
        let mut script = || {
            cluster.sync(LEADER, state(TERM, Some(LEADER)))?;
            cluster.send(LEADER, 2, TERM, asks(false, id(1, 1)))?;
            cluster.sync(2, state(TERM, Some(LEADER)))?;
            cluster.send(2, LEADER, TERM, grants(false))?;
            cluster.send(LEADER, 2, TERM, append(2, 1))
        };
        script().expect("an election");
        cluster
    }

    /// Returns a cluster whose leader has been elected, and has committed and applied the first entry of its term.
    fn serving() -> Self {
        let mut cluster = Self::elected();
        cluster.commit(entry(TERM, 2)).expect("a commit");
        cluster
    }

    /// Makes the follower `node`, whose log ends at `last`, win the next term with the other follower's vote and send a
    /// heartbeat. Returns the first violation, if any.
    fn succeed(&mut self, node: u64, last: LogId) -> Kept {
        let voter = if node == 2 { 3 } else { 2 };
        let term = TERM + 1;
        self.clock += 1_000;
        self.sync(node, state(term, Some(node)))?;
        self.send(node, voter, term, asks(false, last))?;
        self.sync(voter, state(term, Some(node)))?;
        self.send(voter, node, term, grants(false))?;
        self.send(node, voter, term, heartbeat(0, ""))
    }

    fn now(&self) -> Micros {
        Micros::from_millis(self.clock)
    }

    fn sync(&mut self, node: u64, record: Record) -> Kept {
        self.invariants.synced(self.now(), node, vec![record])
    }

    fn send(&mut self, from: u64, to: u64, term: u64, body: Body) -> Kept {
        let message = Message { from: NodeId(from), to: NodeId(to), term: Term(term), body };
        self.invariants.sent(self.now(), &message, self.clock)?;
        self.invariants.received(to, &message, self.clock);
        Ok(())
    }

    fn acknowledge(&mut self, node: u64, entry: Entry) -> Kept {
        let matched = entry.index;
        self.sync(node, Record::Entry(entry))?;
        self.send(node, LEADER, TERM, Body::AppendAccepted { matched })
    }

    fn commit(&mut self, entry: Entry) -> Kept {
        let last = LogFact { term: TERM, index: entry.index.0 };
        self.sync(LEADER, Record::Entry(entry.clone()))?;
        self.acknowledge(2, entry)?;
        self.invariants.applied(self.now(), LEADER, last, None, None)
    }

    fn commit_command(&mut self, index: u64, auth_revision: u64, command: Command) -> Kept {
        let request = Request { id: index, user: String::new(), auth_revision, command };
        self.commit(Entry {
            payload: Payload::Command(wire::command::encode(&request)),
            ..entry(TERM, index)
        })
    }

    fn confirm(&mut self, node: u64, context: &'static str) -> Kept {
        self.send(LEADER, node, TERM, heartbeat(0, context))?;
        self.send(node, LEADER, TERM, Body::HeartbeatReply { context: context.into(), state: None })
    }

    /// Makes the leader renew lease 7 for ten seconds, after confirming its leadership by a heartbeat with this
    /// `context`.
    fn renew(&mut self, context: &'static str) -> Kept {
        let request =
            self.invariants.request(self.now(), LEADER, &pb::LeaseKeepAliveRequest { id: 7 }.into());
        self.confirm(2, context)?;
        let renewed = pb::LeaseKeepAliveResponse { header: None, id: 7, ttl: 10 };
        self.invariants.response(self.now(), &request, &renewed.into())
    }
}

#[test]
fn a_campaign_needs_a_timeout_a_durable_vote_and_a_quorum() {
    breaks(Cluster::started().send(1, 2, TERM, asks(true, id(1, 1))), "raft/timeout");
    let late = || Cluster { clock: 1_000, ..Cluster::started() };
    assert_eq!(late().send(1, 2, TERM, asks(true, id(1, 1))), Ok(()));
    breaks(late().send(LEARNER, 2, TERM, asks(true, id(1, 1))), "raft/campaign");
    breaks(late().send(1, 2, TERM, asks(false, id(1, 1))), "raft/synced");
    let mut cluster = late();
    cluster.sync(1, state(TERM, Some(1))).expect("a vote");
    breaks(cluster.send(1, 2, TERM, append(2, 1)), "raft/elected");
}

#[test]
fn a_vote_goes_to_a_current_log_and_not_against_a_live_leader() {
    let votes = |after, last| {
        let mut cluster = Cluster::serving();
        cluster.confirm(2, "")?;
        cluster.clock += after;
        cluster.send(3, 2, 3, asks(true, last))?;
        cluster.send(2, 3, 3, grants(true))
    };
    assert_eq!(votes(1_000, id(TERM, 2)), Ok(()));
    breaks(votes(1_000, id(1, 1)), "raft/vote");
    breaks(votes(500, id(TERM, 2)), "raft/leader-lease");
}

#[test]
fn a_commit_needs_disks_and_acknowledgements_of_voters() {
    breaks(
        Cluster::elected().send(2, LEADER, TERM, Body::AppendAccepted { matched: Index(2) }),
        "raft/synced",
    );
    breaks(Cluster::elected().acknowledge(2, entry(1, 2)), "raft/acknowledged");
    let commits = |holder, acknowledges| {
        let mut cluster = Cluster::elected();
        cluster.sync(LEADER, Record::Entry(entry(TERM, 2)))?;
        cluster.sync(holder, Record::Entry(entry(TERM, 2)))?;
        if acknowledges {
            cluster.send(holder, LEADER, TERM, Body::AppendAccepted { matched: Index(2) })?;
        }
        cluster.send(LEADER, 2, TERM, append(3, 2))
    };
    assert_eq!(commits(2, true), Ok(()));
    breaks(commits(2, false), "raft/counted");
    breaks(commits(LEARNER, true), "raft/quorum");
}

#[test]
fn leader_counts_replicas_only_for_entries_of_its_own_term() {
    let mut cluster = Cluster::elected();
    let mut commits = || {
        cluster.sync(2, Record::Entry(entry(TERM, 2)))?;
        cluster.succeed(2, id(TERM, 2))?;
        cluster.sync(3, Record::Entry(entry(TERM, 2)))?;
        cluster.send(3, 2, TERM + 1, Body::AppendAccepted { matched: Index(2) })?;
        cluster.send(2, 3, TERM + 1, heartbeat(2, ""))
    };
    breaks(commits(), "raft/counted");
}

#[test]
fn a_new_leader_has_all_committed_entries() {
    assert_eq!(Cluster::serving().succeed(2, id(TERM, 2)), Ok(()));
    // Once a later leader may have replaced the entries of member 2, its vote is no violation by itself.
    let mut cluster = Cluster::serving();
    let later = Message { from: NodeId(3), to: NodeId(2), term: Term(TERM + 1), body: heartbeat(0, "") };
    cluster.invariants.received(2, &later, cluster.clock);
    breaks(cluster.succeed(3, id(1, 1)), "raft/leader-completeness");
}

#[test]
fn a_heartbeat_commits_only_what_its_receiver_has_acknowledged() {
    assert_eq!(Cluster::serving().send(LEADER, 2, TERM, heartbeat(2, "")), Ok(()));
    breaks(Cluster::serving().send(LEADER, 3, TERM, heartbeat(2, "")), "raft/told");
}

#[test]
fn leader_obeys_flow_control_check_quorum_and_transfer_rules() {
    let mut cluster = Cluster::elected();
    assert_eq!(cluster.send(LEADER, 2, TERM, append(3, 1)), Ok(()));
    breaks(cluster.send(LEADER, 2, TERM, append(4, 1)), "raft/flow");
    let leads = |responder, transferee| {
        let mut cluster = Cluster::serving();
        cluster.send(LEADER, 3, TERM, heartbeat(0, ""))?;
        cluster.send(LEADER, transferee, TERM, Body::TimeoutNow)?;
        (0..40).try_for_each(|_| {
            cluster.clock += 100;
            cluster.confirm(responder, "")
        })
    };
    assert_eq!(leads(2, 2), Ok(()));
    breaks(leads(LEARNER, 2), "raft/check-quorum");
    breaks(leads(2, 3), "raft/transfer");
}

#[test]
fn a_read_index_is_current_and_confirmed_by_later_heartbeats() {
    let reads = |reader, confirmer, context, index| {
        let mut cluster = Cluster::serving();
        let question = Bytes::from("question");
        cluster.confirm(reader, "old")?;
        cluster.send(reader, LEADER, 0, Body::ReadIndex { context: question.clone() })?;
        cluster.confirm(confirmer, context)?;
        cluster.send(LEADER, reader, TERM, Body::ReadIndexReply { index: Index(index), context: question })
    };
    assert_eq!(reads(LEARNER, 3, "new", 2), Ok(()));
    breaks(reads(LEARNER, 3, "new", 1), "read/index");
    breaks(reads(LEARNER, 3, "old", 2), "read/confirmed");
    breaks(reads(LEARNER, LEARNER, "new", 2), "read/confirmed");
    // One of three voters makes a quorum with the leader.
    assert_eq!(reads(2, 3, "old", 2), Ok(()));
    breaks(reads(2, 3, "old", 1), "read/index");
}

#[test]
fn a_follower_does_not_use_a_read_index_of_a_term_that_it_has_left() {
    let reads = |is_deposed| {
        let mut cluster = Cluster::serving();
        let question = Bytes::from("question");
        cluster.send(LEADER, 2, TERM, heartbeat(2, ""))?;
        cluster.invariants.applied(cluster.now(), 2, LogFact { term: TERM, index: 2 }, None, None)?;
        if is_deposed {
            cluster.succeed(2, id(TERM, 2))?;
        }
        let get = cluster.invariants.request(cluster.now(), 2, &pb::RangeRequest::default().into());
        cluster.send(2, LEADER, 0, Body::ReadIndex { context: question.clone() })?;
        cluster.send(LEADER, 2, TERM, Body::ReadIndexReply { index: Index(2), context: question })?;
        cluster.invariants.response(cluster.now(), &get, &pb::RangeResponse::default().into())
    };
    assert_eq!(reads(false), Ok(()));
    breaks(reads(true), "read/confirmed");
}

#[test]
fn a_response_needs_its_entry_or_its_read_index() {
    let mut cluster = Cluster::serving();
    let put = cluster.invariants.request(cluster.now(), LEADER, &pb::PutRequest::default().into());
    breaks(
        cluster.invariants.response(cluster.now(), &put, &pb::PutResponse::default().into()),
        "response/committed",
    );
    for (node, rule) in [(LEADER, "read/confirmed"), (3, "read/applied")] {
        let get = cluster.invariants.request(cluster.now(), node, &pb::RangeRequest::default().into());
        breaks(cluster.invariants.response(cluster.now(), &get, &pb::RangeResponse::default().into()), rule);
    }
}

#[test]
fn lease_renewal_needs_a_quorum_and_delays_the_expiry() {
    let then = |after, auth_revision, command| {
        let mut cluster = Cluster::serving();
        cluster.renew("first")?;
        cluster.clock += after;
        cluster.commit_command(3, auth_revision, command)
    };
    let checkpoint = || Command::LeaseCheckpoint(vec![(LeaseId(7), 5)]);
    let revoke = || Command::LeaseRevoke { id: LeaseId(7) };
    assert_eq!(then(5_000, u64::MAX, checkpoint()), Ok(()));
    breaks(then(1_000, u64::MAX, checkpoint()), "lease/checkpoint");
    assert_eq!(then(10_000, u64::MAX, revoke()), Ok(()));
    assert_eq!(then(9_000, 0, revoke()), Ok(()), "a client may revoke at any time");
    breaks(then(9_000, u64::MAX, revoke()), "lease/early");
    let mut cluster = Cluster::serving();
    assert_eq!(cluster.renew("first"), Ok(()));
    breaks(cluster.renew("first"), "lease/confirmed");
}

#[test]
fn reused_lease_id_is_checked_again_after_its_revocation() {
    let mut cluster = Cluster::serving();
    let revoke = || Command::LeaseRevoke { id: LeaseId(7) };
    assert_eq!(cluster.commit_command(3, 0, revoke()), Ok(()));
    cluster.clock += 1;
    assert_eq!(cluster.renew("again"), Ok(()));
    breaks(cluster.commit_command(4, u64::MAX, revoke()), "lease/early");
}

#[test]
fn a_learner_is_promoted_only_when_it_has_caught_up() {
    let promotes = |catches_up| {
        let mut cluster = Cluster::serving();
        let call = pb::MemberPromoteRequest { id: LEARNER }.into();
        let request = cluster.invariants.request(cluster.now(), LEADER, &call);
        if catches_up {
            cluster.acknowledge(LEARNER, entry(TERM, 2))?;
        }
        cluster.commit(entry(TERM, 3))?;
        let config = Configuration { voters: vec![1, 2, 3, LEARNER], ..Configuration::default() };
        cluster.invariants.applied(
            cluster.now(),
            LEADER,
            LogFact { term: TERM, index: 3 },
            None,
            Some(config),
        )?;
        cluster.invariants.response(cluster.now(), &request, &pb::MemberPromoteResponse::default().into())
    };
    assert_eq!(promotes(true), Ok(()));
    breaks(promotes(false), "members/promoted");
}
