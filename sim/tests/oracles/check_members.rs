//! Tests, on hand-written histories, the oracles that check the members themselves: Raft's safety invariants, equal
//! state hashes, response headers, membership, and liveness after the faults.

use kontiki::wire::etcdserverpb as pb;
use sim::history::{
    Applied, Boot, ConfigFact, Configuration, Crash, EntryFact, Fact, LogFact, MessageFact, Micros, Outcome,
    StateHashFact, TermRun, Up,
};

use crate::histories::*;

const fn log(term: u64, index: u64) -> LogFact {
    LogFact { term, index }
}

fn append(prev: LogFact, entries: &[(u64, u64)]) -> Fact {
    let entries =
        entries.iter().map(|(term, hash)| EntryFact { term: *term, hash: *hash, change: false }).collect();
    Fact::Append { prev, entries, commit: 0 }
}

/// Adds Raft messages to the history, each given as (time, sender, receiver, term, contents).
fn add_messages(builder: &mut HistoryBuilder, messages: Vec<(u64, u64, u64, u64, Fact)>) {
    let message = |(at, from, to, term, fact)| MessageFact { at: Micros(at), from, to, term, fact };
    builder.history.messages.extend(messages.into_iter().map(message));
}

fn applied(builder: &mut HistoryBuilder, at: u64, node: u64, index: u64, term: u64) -> &mut Applied {
    let at = Micros(at);
    let hash = None;
    let revision = None;
    let incarnation = 0;
    let snapshot = false;
    builder.history.applied.push(Applied { at, node, incarnation, index, term, hash, revision, snapshot });
    builder.history.applied.last_mut().expect("it was just pushed")
}

/// Records that member `node` adopts the Raft configuration of `index`, with these voters and learners, at the time
/// `at`.
fn config(
    builder: &mut HistoryBuilder,
    at: u64,
    node: u64,
    index: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
) {
    let config = Configuration { voters, learners, ..Configuration::default() };
    builder.history.configs.push(ConfigFact { at: Micros(at), node, index, config });
}

fn boot(at: u64, node: u64, term: u64, vote: u64, last: LogFact) -> Boot {
    let log = vec![TermRun { first: 1, term: last.term }];
    Boot { term, vote, last, log, ..Boot::new(Micros(at), node, 1) }
}

/// Returns a history of three voters, in which member 1 is elected in term 2 and replicates entry 1, which members 1
/// and 2 apply.
fn elected() -> HistoryBuilder {
    let mut builder = HistoryBuilder::new();
    let voters = vec![1, 2, 3];
    config(&mut builder, 0, 1, 0, voters, vec![]);
    add_messages(
        &mut builder,
        vec![
            (10, 1, 2, 2, Fact::Vote { pre: false, last: log(0, 0), transfer: false }),
            (11, 2, 1, 2, Fact::VoteReply { pre: false, granted: true }),
            (12, 1, 2, 2, append(log(0, 0), &[(2, 7)])),
            (12, 1, 3, 2, append(log(0, 0), &[(2, 7)])),
            (13, 2, 1, 2, Fact::AppendAccepted { matched: 1 }),
        ],
    );
    applied(&mut builder, 14, 1, 1, 2);
    applied(&mut builder, 15, 2, 1, 2);
    builder
}

#[test]
fn correct_raft_histories_pass() {
    let mut builder = elected();
    right(&builder);
    // Member 2 restarts with its vote and log intact, is elected, and appends an entry.
    builder.history.boots.push(boot(20, 2, 2, 1, log(2, 1)));
    add_messages(
        &mut builder,
        vec![
            (21, 2, 3, 3, Fact::Vote { pre: true, last: log(2, 1), transfer: false }),
            (22, 3, 2, 3, Fact::VoteReply { pre: true, granted: true }),
            (23, 2, 3, 3, Fact::Vote { pre: false, last: log(2, 1), transfer: false }),
            (24, 3, 2, 3, Fact::VoteReply { pre: false, granted: true }),
            (25, 2, 3, 3, append(log(2, 1), &[(3, 8)])),
            // The old leader does not know of the election yet.
            (25, 1, 3, 2, append(log(2, 1), &[(2, 9)])),
            (26, 3, 2, 3, Fact::AppendAccepted { matched: 2 }),
        ],
    );
    applied(&mut builder, 27, 2, 2, 3).incarnation = 1;
    applied(&mut builder, 28, 1, 2, 3);
    right(&builder);
}

#[test]
fn each_term_has_one_leader_and_one_vote_per_member() {
    let mut two = elected();
    add_messages(&mut two, vec![(20, 3, 2, 2, append(log(2, 1), &[]))]);
    wrong(&two, "raft/one-leader", "1 and 3 both sent as leader of term 2");
    let mut votes = elected();
    add_messages(&mut votes, vec![(20, 2, 3, 2, Fact::VoteReply { pre: false, granted: true })]);
    wrong(&votes, "raft/one-vote", "2 voted for 1 and for 3 in term 2");
    let mut own = elected();
    add_messages(&mut own, vec![(20, 1, 3, 2, Fact::VoteReply { pre: false, granted: true })]);
    wrong(&own, "raft/one-vote", "1 voted for 1 and for 3");
}

#[test]
fn log_matching_violations_are_reported() {
    let mut contents = elected();
    add_messages(&mut contents, vec![(20, 1, 3, 2, append(log(0, 0), &[(2, 8)]))]);
    wrong(&contents, "raft/log-matching", "entry 1 of term 2 was sent with different contents");
    let mut before = elected();
    add_messages(
        &mut before,
        vec![(20, 1, 3, 2, append(log(2, 1), &[(2, 5)])), (21, 1, 3, 2, append(log(1, 1), &[(2, 5)]))],
    );
    wrong(&before, "raft/log-matching", "behind entries of different terms");
}

#[test]
fn members_must_apply_the_same_entry_at_an_index() {
    let mut other = elected();
    applied(&mut other, 30, 3, 1, 1);
    wrong(
        &other,
        "raft/committed",
        "index 1 was applied with an entry of term 2 by 1 and with one of term 1 by 3",
    );
}

#[test]
fn applied_index_and_term_must_not_decrease() {
    let mut index = elected();
    applied(&mut index, 30, 1, 3, 2);
    applied(&mut index, 31, 1, 2, 2);
    wrong(&index, "raft/monotonic", "1 applied index 2 of term 2 after index 3");
    let mut term = elected();
    add_messages(
        &mut term,
        vec![
            (20, 3, 1, 4, Fact::HeartbeatReply { state_hash: None }),
            (21, 3, 1, 3, Fact::HeartbeatReply { state_hash: None }),
        ],
    );
    wrong(&term, "raft/monotonic", "3 sent in term 3 after term 4");
}

#[test]
fn term_vote_and_acknowledged_entries_must_survive_a_restart() {
    let cases = [
        (boot(20, 2, 1, 1, log(2, 1)), "came back in term 1"),
        (boot(20, 2, 2, 0, log(2, 1)), "came back without its vote for 1 in term 2"),
        (boot(20, 2, 2, 1, log(0, 0)), "had applied index 1"),
        (boot(20, 2, 2, 1, log(1, 1)), "came back with an entry of term 1 at index 1"),
        (boot(20, 1, 2, 0, log(2, 1)), "without its vote for 1"),
        (Boot { applied: 2, ..boot(20, 2, 2, 1, log(2, 1)) }, "tables at index 2 and a log up to 1"),
    ];
    for (boot, words) in cases {
        let mut builder = elected();
        builder.history.boots.push(boot.clone());
        wrong(&builder, "raft/durable", words);
        if boot.applied == 0 {
            builder.history.boots[0].forgets = true;
            right(&builder);
        }
    }
    let mut acknowledged = elected();
    acknowledged.history.applied.truncate(1);
    acknowledged.history.boots.push(boot(20, 2, 2, 1, log(0, 0)));
    wrong(&acknowledged, "raft/durable", "had acknowledged index 1 in term 2");
    // A leader of a later term may have truncated the entry.
    acknowledged.history.boots[0].term = 3;
    right(&acknowledged);
}

#[test]
fn a_repair_covers_what_a_leader_may_rely_on() {
    let repaired =
        |term, last| Boot { forgets: true, base: last, log: Vec::new(), ..boot(30, 2, term, 2, last) };
    let mut builder = elected();
    add_messages(
        &mut builder,
        vec![(20, 1, 2, 2, append(log(2, 1), &[(2, 8)])), (21, 2, 1, 2, Fact::AppendAccepted { matched: 2 })],
    );
    let with = |builder: &HistoryBuilder, boot: Boot, later: Vec<_>| {
        let mut builder = builder.clone();
        builder.history.boots.push(boot);
        add_messages(&mut builder, later);
        builder
    };
    let vote = |at, to, term| (at, 2, to, term, Fact::VoteReply { pre: false, granted: true });
    right(&with(&builder, repaired(2, log(2, 3)), vec![]));
    wrong(&with(&builder, repaired(2, log(2, 1)), vec![]), "raft/repaired", "had acknowledged 2");
    wrong(&with(&builder, repaired(2, log(2, 3)), vec![vote(31, 3, 2)]), "raft/one-vote", "in term 2");
    // A repaired member may forget its vote for a candidate that lost the election.
    add_messages(&mut builder, vec![vote(22, 3, 5)]);
    right(&with(&builder, repaired(2, log(2, 3)), vec![vote(31, 1, 5)]));
    let won = vec![(31, 3, 1, 5, Fact::Heartbeat { commit: 0, state_hash: None })];
    wrong(
        &with(&builder, repaired(2, log(2, 3)), won),
        "raft/repaired",
        "the leader of term 5 has its promise",
    );
}

#[test]
fn members_must_have_equal_state_at_equal_indices() {
    let mut builder = elected();
    for applied in &mut builder.history.applied {
        applied.hash = Some(5);
        applied.revision = Some(2);
    }
    right(&builder);
    let mut hash = builder.clone();
    hash.history.applied[1].hash = Some(6);
    wrong(&hash, "state/hash", "at index 1 the state of 2 has the hash 0000000000000006");
    let mut said_so = builder.clone();
    add_messages(
        &mut said_so,
        vec![(30, 3, 1, 2, Fact::HeartbeatReply { state_hash: Some(StateHashFact { index: 1, hash: 9 }) })],
    );
    wrong(&said_so, "state/hash", "the state of 3");
    let mut revision = builder.clone();
    revision.history.applied[1].revision = Some(3);
    wrong(&revision, "state/revision", "at revision 3");
    let mut back = builder.clone();
    applied(&mut back, 30, 1, 2, 2).revision = Some(1);
    wrong(&back, "state/revision", "at revision 1, after 2");
    let hash_kv =
        |hash| pb::HashKvResponse { header: header(1), hash, compact_revision: -1, hash_revision: 1 };
    let mut keys = builder.clone();
    keys.ok((40, 41), pb::HashKvRequest { revision: 1 }, hash_kv(1));
    keys.ok((40, 41), pb::HashKvRequest { revision: 1 }, hash_kv(1));
    right(&keys);
    keys.ok((40, 41), pb::HashKvRequest { revision: 1 }, hash_kv(2));
    wrong(&keys, "state/hash-kv", "at revision 1");
}

#[test]
fn response_headers_must_be_monotonic_and_consistent() {
    let answer = |revision, member_id, raft_term, cluster_id| {
        let header = pb::ResponseHeader { cluster_id, member_id, revision, raft_term };
        pb::RangeResponse { header: Some(header), ..found(0, vec![]) }
    };
    let serializable = || pb::RangeRequest { serializable: true, ..get("a") };
    let mut builder = HistoryBuilder::new();
    builder.history.boots.push(Boot::new(Micros(1), 4, 0));
    builder.ok((1, 10), put("b", ""), done_put(2));
    builder.ok((11, 20), serializable(), answer(2, 4, 3, 9)).ok((30, 40), serializable(), answer(2, 4, 3, 9));
    right(&builder);
    let mut revision = builder.clone();
    revision.ok((50, 60), serializable(), answer(1, 4, 3, 9));
    wrong(&revision, "header/monotonic", "answered by 4 at revision 1, after revision 2");
    revision.history.boots.push(Boot::new(Micros(45), 4, 1));
    right(&revision);
    let mut term = builder.clone();
    term.ok((50, 60), serializable(), answer(2, 4, 2, 9));
    wrong(&term, "header/monotonic", "term 2, after term 3");
    let mut cluster = builder.clone();
    cluster.ok((50, 60), serializable(), answer(2, 4, 3, 8));
    wrong(&cluster, "header/sane", "the cluster is 9");
    let mut nobody = builder.clone();
    nobody.ok((50, 60), serializable(), answer(2, 0, 3, 9));
    wrong(&nobody, "header/sane", "member 0");
}

#[test]
fn liveness_phase_requires_responses_and_convergence() {
    let mut builder = elected();
    let settings = &mut builder.history.settings;
    settings.calm_from = Some(Micros::from_secs(1));
    settings.settle_max = Micros::from_secs(1);
    settings.calm_op_max = Micros::from_secs(1);
    settings.ended = Micros::from_secs(9);
    settings.calm_nodes = vec![1, 2];
    settings.calm_members = vec![0];
    right(&builder);
    let mut slow = builder.clone();
    slow.ok((3_000_000, 5_000_000), get("a"), found(1, vec![]));
    wrong(&slow, "liveness/calls", "took 2.0");
    let mut never = builder.clone();
    never.open(3_000_000, get("a"));
    never.history.settings.ended = Micros::from_secs(9);
    wrong(&never, "liveness/calls", "was never answered");
    never.history.settings.calm_members = vec![1];
    right(&never);
    // A call may fail because its own member restarts, but not because another one does.
    let mut cut = builder.clone();
    cut.open(3_000_000, get("a"));
    let op = cut.history.ops.last_mut().expect("it was just pushed");
    op.end = Some(Micros(3_500_000));
    op.outcome = Outcome::Unknown("connection reset".into());
    wrong(&cut, "liveness/calls", "failed after");
    cut.history.ups.push(Up { at: Micros(0), member: 0, node: 1 });
    cut.history.crashes.push(Crash { at: Micros(3_200_000), node: 2, incarnation: 0 });
    wrong(&cut, "liveness/calls", "failed after");
    cut.history.crashes[0].node = 1;
    right(&cut);
    let mut early = builder.clone();
    early.open(1_500_000, get("a"));
    early.history.settings.ended = Micros::from_secs(9);
    right(&early);
    let mut behind = builder.clone();
    applied(&mut behind, 30, 1, 2, 2);
    add_messages(&mut behind, vec![(29, 2, 1, 2, Fact::AppendAccepted { matched: 2 })]);
    wrong(&behind, "liveness/converge", "2 has applied up to 1 at the end, and others up to 2");
    // An entry that is applied just before the run ends may not have reached all members.
    let mut last = behind.clone();
    let entry = last.history.applied.last_mut().expect("it was applied");
    entry.at = Micros(last.history.settings.ended.0 - 1_000);
    right(&last);
    let mut replays = behind.clone();
    applied(&mut replays, 31, 2, 2, 2);
    applied(&mut replays, behind.history.settings.ended.0 + 1, 2, 1, 2);
    replays.history.applied.last_mut().expect("it was applied").incarnation = 1;
    right(&replays);
    behind.history.settings.calm_nodes = vec![1, 3];
    right(&behind);
    // Even a member that the liveness checks don't require to serve must eventually install a snapshot.
    for at in 3_000_000..3_000_060 {
        let snapshot = Fact::Snapshot { last: log(2, 2), config: None };
        add_messages(
            &mut behind,
            vec![(at, 1, 2, 2, snapshot), (at, 2, 1, 2, Fact::AppendAccepted { matched: 1 })],
        );
    }
    wrong(&behind, "liveness/snapshots", "2 has responded to 51 snapshots");
}

/// Returns a Raft append message with one entry, which is a membership change.
fn change(prev: LogFact, term: u64, commit: u64) -> Fact {
    Fact::Append { prev, entries: vec![EntryFact { term, hash: 1, change: true }], commit }
}

#[test]
fn follower_must_not_reject_an_index_that_it_acknowledged() {
    let mut builder = elected();
    add_messages(&mut builder, vec![(20, 2, 1, 3, Fact::AppendRejected { prev: 1, hint: log(0, 0) })]);
    right(&builder);
    add_messages(&mut builder, vec![(21, 2, 1, 2, Fact::AppendRejected { prev: 1, hint: log(0, 0) })]);
    wrong(&builder, "raft/keeps", "2 refuses what follows index 1 in term 2");
}

#[test]
fn membership_change_must_wait_for_the_previous_one() {
    let mut builder = elected();
    add_messages(
        &mut builder,
        vec![(20, 1, 2, 2, change(log(2, 1), 2, 1)), (21, 2, 1, 2, Fact::AppendAccepted { matched: 2 })],
    );
    let mut early = builder.clone();
    applied(&mut builder, 22, 1, 2, 2);
    add_messages(&mut builder, vec![(23, 1, 2, 2, change(log(2, 2), 2, 2))]);
    right(&builder);
    add_messages(&mut early, vec![(23, 1, 2, 2, change(log(2, 2), 2, 1))]);
    wrong(&early, "raft/one-change", "at index 3, and nobody has applied the one at 2");
}

#[test]
fn snapshot_must_carry_the_configuration_of_its_index() {
    let mut builder = elected();
    let last = log(2, 1);
    let names = |voters| Some(Configuration { voters, ..Configuration::default() });
    add_messages(&mut builder, vec![(20, 1, 3, 2, Fact::Snapshot { last, config: names(vec![1, 2, 3]) })]);
    right(&builder);
    add_messages(&mut builder, vec![(21, 1, 3, 2, Fact::Snapshot { last, config: names(vec![1, 2]) })]);
    wrong(&builder, "raft/config", "[1, 2]");
}

#[test]
fn members_at_one_index_have_one_configuration() {
    let mut builder = elected();
    config(&mut builder, 20, 3, 0, vec![1, 2], vec![3]);
    wrong(&builder, "raft/config", "[1, 2]");
}

#[test]
fn member_list_must_match_requests_and_raft_configuration() {
    let list = |builder: &mut HistoryBuilder, ids: &[u64]| {
        let members = ids.iter().map(|id| pb::Member { id: *id, ..Default::default() }).collect();
        builder.ok(
            (30, 31),
            pb::MemberListRequest::default(),
            pb::MemberListResponse { header: header(1), members },
        );
    };
    let mut builder = elected();
    list(&mut builder, &[1, 2, 3]);
    right(&builder);
    let mut empty = builder.clone();
    list(&mut empty, &[]);
    empty.history.ups.push(Up { at: Micros(20), member: 0, node: 1 });
    right(&empty);
    applied(&mut empty, 28, 1, 1, 2);
    applied(&mut empty, 29, 1, 1, 2);
    wrong(&empty, "members/listed", "lists the voters {}");
    let mut of_processes = HistoryBuilder::new();
    list(&mut of_processes, &[]);
    wrong(&of_processes, "members/listed", "lists the voters {}");
    list(&mut builder, &[1, 2]);
    wrong(&builder, "members/listed", "lists the voters {1, 2}");
    let mut builder = elected();
    let asked = pb::MemberAddRequest { is_learner: true, ..Default::default() };
    let member = Some(pb::Member::default());
    builder.ok((30, 31), asked, pb::MemberAddResponse { header: header(1), member, members: vec![] });
    wrong(&builder, "members/added", "a learner was asked for");
}

/// A member with two membership changes in its log knows that the first is committed, so it must not campaign with the
/// configuration from before that change.
#[test]
fn member_must_not_campaign_with_a_superseded_configuration() {
    let mut builder = elected();
    let ask = Fact::Vote { pre: true, last: log(2, 3), transfer: false };
    add_messages(
        &mut builder,
        vec![
            (20, 1, 2, 2, change(log(2, 1), 2, 1)),
            (21, 2, 1, 2, Fact::AppendAccepted { matched: 2 }),
            (24, 1, 2, 2, change(log(2, 2), 2, 2)),
        ],
    );
    applied(&mut builder, 23, 1, 2, 2);
    let back = boot(30, 2, 2, 1, log(2, 3));
    builder.history.boots.push(Boot { commit: 1, applied: 1, ..back.clone() });
    add_messages(&mut builder, vec![(40, 2, 3, 3, ask)]);
    wrong(&builder, "raft/left-config", "2 asks for votes and has not applied");
    let mut killed_at_once = builder.clone();
    killed_at_once.history.boots[0].at = Micros(40);
    right(&killed_at_once);
    let mut knows = builder.clone();
    knows.history.boots[0].commit = 2;
    right(&knows);
    let mut one = builder.clone();
    one.history.boots[0].last = log(2, 2);
    right(&one);
    applied(&mut builder, 35, 2, 2, 2).incarnation = 1;
    right(&builder);
}
