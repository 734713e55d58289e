//! Tests the revisions that `utl log` computes for WAL entries, with fixed and random command sequences. The expected
//! values come from a state machine that has applied the whole log.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::{
    auth::Action,
    mvcc::{Compare, CompareResult, CompareTarget, DeleteRequest, Op, PutRequest, TxnRequest},
    raft::{HardState, LogId, SnapshotMeta},
    state::{Alarm, AlarmAction, AlarmKind, Request},
    storage::wal::Identity,
    types::{ClusterId, KeyRange, LeaseId, NodeId},
};

fn key(n: u8) -> Bytes {
    vec![b'a' + n].into()
}

fn put(n: u8, value: u8, lease: i64) -> PutRequest {
    PutRequest { key: key(n), value: vec![value].into(), lease: LeaseId(lease), ..Default::default() }
}

fn delete(from: u8, to: u8) -> DeleteRequest {
    DeleteRequest { range: KeyRange::from_wire(key(from), key(to)), prev_kv: false }
}

fn create(n: u8, value: u8, failure: Vec<Op>) -> Command {
    let target = CompareTarget::Version(0);
    let compare = vec![Compare { range: KeyRange::single(key(n)), target, result: CompareResult::Equal }];
    Command::Txn(TxnRequest { compare, success: vec![Op::Put(put(n, value, 0))], failure })
}

fn any_command() -> impl Strategy<Value = Command> {
    let alarm =
        |action| Command::Alarm { action, alarm: Alarm { member: NodeId(1), kind: AlarmKind::NoSpace } };
    (0..40u8, 0..3u8, 0..2u8, 1..25i64).prop_map(move |(kind, n, value, revision)| match kind {
        0..12 => Command::Put(put(n, value, 0)),
        12..16 => Command::Put(put(n, value, i64::from(value) + 1)),
        16 => Command::Put(PutRequest { ignore_lease: true, ..put(n, value, 0) }),
        17..22 => Command::Delete(delete(n, n + 1 + value)),
        22..25 => create(n, value, Vec::new()),
        25 | 26 => create(n, value, vec![Op::Delete(delete(2 - n, 3))]),
        27..30 => Command::LeaseGrant { id: LeaseId(i64::from(value) + 1), ttl: 10 },
        30..33 => Command::LeaseRevoke { id: LeaseId(i64::from(value) + 1) },
        33 | 34 => Command::Compact { revision: Revision(revision) },
        35 if value == 0 => alarm(AlarmAction::Activate),
        35 | 36 => alarm(AlarmAction::Deactivate),
        37 => Command::Auth(Action::Enable),
        38 => Command::Auth(Action::Disable),
        _ => Command::Nothing,
    })
}

/// Builds log entries, numbered from 1, from commands. A command paired with `true` is sent by root, and the others by
/// no user.
fn entries(commands: impl IntoIterator<Item = (Command, bool)>) -> Vec<Entry> {
    let entry = |((command, root), index): ((Command, bool), u64)| {
        let (user, auth_revision) = if root { ("root".into(), 1000) } else { Default::default() };
        let payload = Payload::Command(command::encode(&Request { id: index, user, auth_revision, command }));
        Entry { term: Term(1), index: Index(index), payload }
    };
    commands.into_iter().zip(1..).map(entry).collect()
}

/// Returns a backend that has applied `entries` and finished any compaction, and the revision after each entry.
fn applied(entries: &[Entry]) -> (Backend, Vec<Option<Revision>>) {
    let tables = Overlay::new(MemBackend::new());
    let mut machine = open(tables.clone()).unwrap();
    let revisions = replay_forward(&mut machine, entries).unwrap();
    while let Some(batch) = machine.store().compact_step(100).unwrap() {
        tables.write(batch).unwrap();
    }
    (Backend { tables, probe: None }, revisions)
}

/// Builds a recovered WAL of `entries`, all committed, in which a snapshot has replaced the first `start` entries.
fn log(entries: &[Entry], start: usize) -> Recovered {
    let last = LogId { term: Term(start.min(1) as u64), index: Index(start as u64) };
    let snapshot = SnapshotMeta { last, config: Default::default() };
    Recovered {
        identity: Identity { node: NodeId(1), cluster: ClusterId(1) },
        hard_state: HardState { term: Term(1), vote: None, commit: Index(entries.len() as u64) },
        snapshot_records: vec![snapshot.clone()],
        start: snapshot,
        entries: entries[start..].to_vec(),
        repaired: None,
    }
}

#[test]
fn identical_entries_get_their_own_revisions() {
    let commands = [
        Command::Put(put(0, 0, 0)),
        Command::Put(put(0, 0, 0)),
        Command::Put(put(1, 0, 0)),
        Command::Compact { revision: Revision(4) },
        Command::LeaseGrant { id: LeaseId(1), ttl: 10 },
        Command::Put(put(2, 0, 1)),
        Command::Put(put(2, 0, 2)),
        Command::LeaseRevoke { id: LeaseId(2) },
        Command::LeaseRevoke { id: LeaseId(1) },
        Command::Delete(delete(0, 3)),
        Command::Delete(delete(0, 3)),
        create(0, 0, Vec::new()),
        create(0, 0, Vec::new()),
    ];
    let entries = entries(commands.map(|command| (command, false)));
    let expected = [3, 4, 4, 4, 5, 5, 5, 6, 7, 7, 8, 8].map(|revision| Some(Revision(revision)));
    assert_eq!(of_log(&log(&entries, 1), Ok(applied(&entries).0)).unwrap(), expected);

    let mut uncommitted = log(&entries, 1);
    uncommitted.hard_state.commit = Index(10);
    assert_eq!(of_log(&uncommitted, Ok(applied(&entries[..3]).0)).unwrap(), expected[..9]);
}

#[test]
fn a_backend_of_another_log_gives_no_revisions() {
    let puts = |n| entries((0..5).map(|value| (Command::Put(put(n, value, 0)), false)));
    assert!(of_log(&log(&puts(0), 1), Ok(applied(&puts(1)).0)).is_err());
    assert!(of_log(&log(&puts(0), 3), Ok(applied(&puts(0)[..2]).0)).is_err());
    let idle = entries((0..5).map(|_| (Command::Nothing, false)));
    assert!(of_log(&log(&puts(0), 0), Ok(applied(&idle).0)).is_err());
}

proptest! {
    #[test]
    fn no_revision_is_wrong(
        commands in prop::collection::vec((any_command(), prop::bool::weighted(0.8)), 1..50),
        flushed: prop::sample::Index, start: prop::sample::Index,
    ) {
        let root = || "root".to_owned();
        let setup = [
            Action::UserAdd { user: root(), password: Default::default(), no_password: Some(true) },
            Action::UserGrantRole { user: root(), role: root() },
        ];
        let entries = entries(setup.map(|action| (Command::Auth(action), false)).into_iter().chain(commands));
        let flushed = flushed.index(entries.len() + 1);
        let start = start.index(flushed + 1);
        let found = of_log(&log(&entries, start), Ok(applied(&entries[..flushed]).0))?;
        prop_assert_eq!(found.len(), entries.len() - start);
        for ((found, right), index) in found.iter().zip(&applied(&entries).1[start..]).zip(start + 1..) {
            prop_assert!(found == right || (found.is_none() && index < flushed && start > 0), "{}: {:?}", index, found);
        }
    }
}
