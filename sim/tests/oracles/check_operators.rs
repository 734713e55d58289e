//! Tests, on hand-written input, the oracle rules for backups, automatic compaction, membership changes, and the
//! durable state that a candidate needs before it campaigns.

use kontiki::{error::Refusal, wire::etcdserverpb as pb};
use sim::{
    check::{backup, raft},
    history::{Boot, ConfigFact, Configuration, EntryFact, Fact, LogFact, MessageFact, Micros, Op},
};

use crate::histories::*;

const SECOND: u64 = 1_000_000;

#[test]
fn auto_compaction_must_respect_the_retention() {
    let mut builder = HistoryBuilder::new();
    builder.history.settings.retention = Some(Micros::from_secs(10));
    builder.ok((1, 2), put("a", "1"), done_put(2)).ok(
        (5 * SECOND, 5 * SECOND + 1),
        put("a", "2"),
        done_put(3),
    );
    let compacts = |to| {
        let mut builder = builder.clone();
        let call = pb::CompactionRequest { revision: to, physical: false };
        builder.history.ops.push(Op::by_a_member(9, Micros::from_secs(12), call));
        builder
    };
    right(&compacts(2));
    wrong(&compacts(3), "compaction/young", "compacted to 3 by itself");
    // A client requested the same compaction. If that may have taken effect, it explains the compaction; if it was
    // rejected because the member was faster, it does not.
    let asked = pb::CompactionRequest { revision: 3, physical: false };
    let mut client = compacts(3);
    client.open(11 * SECOND, asked);
    right(&client);
    let mut late = compacts(3);
    late.refused((11 * SECOND, 13 * SECOND), asked, Refusal::Compacted);
    wrong(&late, "compaction/young", "compacted to 3 by itself");
    late = compacts(2);
    late.refused(
        (11 * SECOND, 13 * SECOND),
        pb::CompactionRequest { revision: 2, ..asked },
        Refusal::Compacted,
    );
    right(&late);
    // With this much clock drift, the retention of ten seconds may pass in five.
    let mut fast = compacts(3);
    fast.history.settings.clock_drift_ppm = 500_000;
    right(&fast);
}

#[test]
fn backup_must_be_current_and_contain_its_keys_leases() {
    let seen = |revision| header(revision).expect("one");
    let state = found(5, vec![kv_on_lease("a", 7)]);
    assert_eq!(backup::stale(&seen(5), &state), None);
    assert!(backup::stale(&seen(6), &state).is_some_and(|text| text.contains("shown 6 before")));
    let leases = |ids: &[i64]| pb::LeaseLeasesResponse {
        leases: ids.iter().map(|id| pb::LeaseStatus { id: *id }).collect(),
        ..Default::default()
    };
    assert_eq!(backup::leaseless(&leases(&[3, 7]), &state), None);
    assert!(backup::leaseless(&leases(&[3]), &state).is_some_and(|text| text.contains("on lease 7")));
}

fn kv_on_lease(key: &str, lease: i64) -> kontiki::wire::RawKeyValue {
    let mut kv = kv_of(key, "", (5, 5, 1));
    kv.lease = lease;
    kv.to_raw()
}

#[test]
fn membership_change_requires_a_commit_in_the_leaders_term() {
    let log = |term, index| LogFact { term, index };
    let append = |prev, change, commit| {
        let entries = vec![EntryFact { term: 2, hash: 1, change }];
        Fact::Append { prev, entries, commit }
    };
    let changes = |commit| {
        let mut builder = HistoryBuilder::new();
        let messages = [append(log(1, 1), false, 0), append(log(2, 2), true, commit)];
        for (at, fact) in (1..).zip(messages) {
            builder.history.messages.push(MessageFact { at: Micros(at), from: 1, to: 2, term: 2, fact });
        }
        builder
    };
    right(&changes(2));
    wrong(&changes(0), "raft/early-change", "at index 3, and has committed 0");
}

#[test]
fn candidate_needs_a_durable_vote_and_a_current_configuration() {
    let last = LogFact { term: 2, index: 4 };
    let vote = Fact::Vote { pre: false, last, transfer: false };
    let asks = MessageFact { at: Micros(1), from: 1, to: 2, term: 3, fact: vote };
    let disk = |term, vote, index| Boot {
        term,
        vote,
        last: LogFact { term: 2, index },
        ..Boot::new(Micros(1), 1, 0)
    };
    assert_eq!(raft::unsynced(&asks, &disk(3, 1, 4)), None);
    for (disk, lacks) in
        [(disk(2, 1, 4), "the term"), (disk(3, 2, 4), "for itself"), (disk(3, 1, 3), "entry 4")]
    {
        assert!(raft::unsynced(&asks, &disk).is_some_and(|text| text.contains(lacks)), "{lacks}");
    }
    let config = |index, voters| ConfigFact {
        at: Micros(1),
        node: 2,
        index,
        config: Configuration { voters, ..Configuration::default() },
    };
    let configs = [config(0, vec![1]), config(5, vec![1, 2]), config(9, vec![1, 2])];
    assert_eq!(raft::unapplied(1, 9, 6, &configs), None, "the change at 9 was refused");
    assert_eq!(raft::unapplied(1, 7, 5, &configs), None);
    assert_eq!(raft::unapplied(1, 4, 3, &configs), None, "it does not know of it");
    assert!(raft::unapplied(1, 5, 4, &configs).is_some_and(|text| text.contains("the members at 5")));
}
