//! Tests how the state machine applies entries of etcd's v2 API, on in-memory replicas. The v2 store index must advance
//! as in etcd, and the state must stay compatible with Kontiki releases that skip those entries.

use bytes::Bytes;
use kontiki::{
    membership::{self, Member},
    raft::{Entry, Payload},
    state::Command,
    storage::Backend as _,
    table::{Batch, Table, Tables as _},
    types::{Index, NodeId, Term},
};
use support::models::replica::{Replica, change_entry, command_entry, rows};

const HEAD: &[u8] = b"kontiki_v2/head";

/// Returns the log entry at `index` for the v2 request `POST /1/q`. `more` holds further encoded protobuf fields to
/// append to the request.
fn post(index: u64, more: &[u8]) -> Entry {
    let payload = Bytes::from([&b"\x12\x04POST\x1a\x04/1/q"[..], more].concat());
    Entry { term: Term(1), index: Index(index), payload: Payload::Command(payload) }
}

fn store_index(replica: &Replica) -> u8 {
    replica.tables.get(Table::Meta, HEAD).expect("no fault").expect("a head")[7]
}

/// Returns the first three log entries of a new single-member cluster: the member's addition, its attributes, and the
/// cluster version.
fn bootstrap() -> [Entry; 3] {
    let member = Member::initial("one", &["http://one:2380".into()], "token");
    let attributes =
        Command::SetMemberAttributes { id: member.id, name: "one".into(), client_urls: Vec::new() };
    [
        change_entry(1, member.to_add(1)),
        command_entry(2, attributes),
        command_entry(3, Command::SetClusterVersion("3.5.0".into())),
    ]
}

#[test]
fn accepted_cluster_changes_advance_the_v2_index_as_in_etcd() {
    let mut replica = Replica::new();
    replica.apply(&bootstrap()).unwrap();
    assert_eq!(store_index(&replica), 3);
    let other = Member::added(&["http://two:2380".into()], 1, true).unwrap();
    let stranger = Command::SetMemberAttributes { id: NodeId(9), name: "x".into(), client_urls: Vec::new() };
    for (entry, expected) in [
        (change_entry(4, other.to_add(1)), 4),
        (change_entry(5, other.to_add(1)), 4),
        (change_entry(6, membership::update(1, other.id, &["http://three:2380".into()])), 5),
        (change_entry(7, membership::promotion(1, other.id)), 6),
        (change_entry(8, membership::removal(1, other.id)), 8),
        (command_entry(9, stranger), 8),
        (post(10, b""), 9),
    ] {
        replica.apply(std::slice::from_ref(&entry)).unwrap();
        replica.restart();
        assert_eq!(store_index(&replica), expected, "{entry:?}");
    }
}

#[test]
fn v2_writes_give_the_same_state_hash_as_skipping_them() {
    let (mut writes, mut skips) = (Replica::new(), Replica::new());
    let with = |last| [&bootstrap()[..], &[last]].concat();
    let written = writes.apply(&with(post(4, b""))).unwrap();
    let skipped = skips.apply(&with(command_entry(4, Command::Nothing))).unwrap();
    assert_eq!((store_index(&writes), store_index(&skips)), (4, 3));
    assert_eq!(written.state_hash, skipped.state_hash);
}

#[test]
fn members_upgraded_at_different_entries_agree_after_first_v2_write() {
    // Protobuf field 1000000 proposes 6 as the v2 index.
    let first = post(4, b"\x80\xa4\xe8\x03\x06");
    let all = (0..=3).map(|upgraded_at| {
        let mut replica = Replica::new();
        replica.apply(&bootstrap()[..upgraded_at]).unwrap();
        let mut forget = Batch::default();
        forget.delete(Table::Meta, HEAD);
        replica.tables.write(forget).unwrap();
        replica.restart();
        replica.apply(&[&bootstrap()[..], &[first.clone(), post(5, b"")]].concat()).unwrap();
        assert_eq!(store_index(&replica), 8);
        rows(&replica.tables)
    });
    let all: Vec<_> = all.collect();
    assert!(all.iter().all(|one| *one == all[0]));
}

/// The first v2 write proposes a v2 index for all members to adopt. A stale proposal must not move the index backwards.
/// The simulator's seeds 101, 255 and 269 found this bug.
#[test]
fn first_v2_write_never_lowers_the_v2_index() {
    let mut replica = Replica::new();
    replica.apply(&bootstrap()).unwrap();
    // The proposer had v2 index 1 (field 1000000), and had applied one entry (field 1000002).
    replica.apply(&[post(4, b"\x80\xa4\xe8\x03\x01\x90\xa4\xe8\x03\x01")]).unwrap();
    assert_eq!(store_index(&replica), 6);
}
