//! Tests that the state machine is deterministic. Property tests apply the same random log to several replicas, with
//! different apply batches, restarts, crashes and physical compactions, and require equal replies, events, backend rows
//! and state hashes. Other tests cover the snapshot stream.

use bytes::Bytes;
use kontiki::{
    auth::{Access, Action, Password, Permission, Session, Who},
    error::Fault,
    framed::{self, Broken, Frames},
    lease::LeaseChange,
    membership::{Member, promotion, removal},
    mvcc::{
        Compare, CompareResult, CompareTarget, DeleteRequest, Event, Op, PutRequest, RangeRequest, TxnRequest,
    },
    raft::{Entry, Payload},
    state::{
        Alarm, AlarmAction, AlarmKind, Command, Replied, Rows, SNAPSHOT_MAGIC, decode_rows, encode_rows,
    },
    storage::{Backend, MemBackend},
    table::Table,
    types::{Index, KeyRange, LeaseId, NodeId, RangeEnd, Revision, Term},
};
use proptest::prelude::*;
use support::models::replica::{Replica, change_entry, command_entry, entry_of, rows};

fn key() -> impl Strategy<Value = Bytes> {
    (0u8..6).prop_map(|key| Bytes::copy_from_slice(&[b'a' + key]))
}

fn range() -> impl Strategy<Value = KeyRange> {
    (key(), prop::option::of(key()))
        .prop_map(|(start, end)| KeyRange { start, end: end.map_or(RangeEnd::Single, RangeEnd::Before) })
}

fn put() -> impl Strategy<Value = PutRequest> {
    (key(), 0u8..4, 0i64..4, any::<bool>()).prop_map(|(key, value, lease, prev_kv)| PutRequest {
        key,
        value: Bytes::copy_from_slice(&[value]),
        lease: LeaseId(lease),
        prev_kv,
        ..PutRequest::default()
    })
}

fn txn() -> impl Strategy<Value = TxnRequest> {
    let op = prop_oneof![
        put().prop_map(Op::Put),
        range().prop_map(|range| Op::Delete(DeleteRequest { range, prev_kv: true })),
        range().prop_map(|range| Op::Range(RangeRequest::of(range))),
    ];
    let compare = (range(), 0i64..4).prop_map(|(range, version)| Compare {
        range,
        target: CompareTarget::Version(version),
        result: CompareResult::Less,
    });
    // At most one operation writes, because the API rejects transactions that change a key twice.
    (prop::collection::vec(compare, 0..3), op.clone(), op).prop_map(|(compare, success, failure)| {
        TxnRequest { compare, success: vec![success], failure: vec![failure] }
    })
}

fn alarm() -> impl Strategy<Value = Command> {
    let kind = prop::sample::select(vec![AlarmKind::None, AlarmKind::NoSpace, AlarmKind::Corrupt]);
    let action = prop::sample::select(vec![
        AlarmAction::Get,
        AlarmAction::Activate,
        AlarmAction::Deactivate,
        AlarmAction::Deactivate,
    ]);
    (kind, action, 0u64..3).prop_map(|(kind, action, member)| Command::Alarm {
        action,
        alarm: Alarm { member: NodeId(member), kind },
    })
}

fn command() -> impl Strategy<Value = Command> {
    let lease = || (0i64..4).prop_map(LeaseId);
    prop_oneof![
        10 => put().prop_map(Command::Put),
        3 => (range(), any::<bool>()).prop_map(|(range, prev_kv)| Command::Delete(DeleteRequest { range, prev_kv })),
        5 => txn().prop_map(Command::Txn),
        1 => range().prop_map(|range| Command::Range(RangeRequest::of(range))),
        2 => (0i64..40).prop_map(|revision| Command::Compact { revision: Revision(revision) }),
        4 => (lease(), prop::sample::select(vec![0, 5, 60, i64::MAX]))
            .prop_map(|(id, ttl)| Command::LeaseGrant { id, ttl }),
        2 => lease().prop_map(|id| Command::LeaseRevoke { id }),
        1 => (lease(), 0i64..70).prop_map(|(id, left)| Command::LeaseCheckpoint(vec![(id, left)])),
        2 => alarm(),
        1 => Just(Command::SetClusterVersion("3.5.0".into())),
        1 => (1u64..4).prop_map(|id| Command::SetMemberAttributes {
            id: NodeId(id), name: format!("n{id}"), client_urls: vec![format!("http://c{id}")],
        }),
        4 => action().prop_map(Command::Auth),
        1 => any::<bool>().prop_map(|enabled| Command::SetDowngrade { enabled, version: "3.5.0".into() }),
        1 => Just(Command::Nothing),
    ]
}

fn action() -> impl Strategy<Value = Action> {
    let user = || prop::sample::select(vec!["root", "u", "v"]).prop_map(str::to_owned);
    let role = || prop::sample::select(vec!["root", "r"]).prop_map(str::to_owned);
    let permission = (0i32..3, key(), prop::option::of(key())).prop_map(|(access, key, end)| Permission {
        access: Access::from_number(access),
        key,
        range_end: end.unwrap_or_default(),
    });
    prop_oneof![
        Just(Action::Enable),
        Just(Action::Disable),
        Just(Action::Status),
        user().prop_map(|user| Action::Authenticate { user, nonce: "abc".into() }),
        user().prop_map(|user| Action::UserAdd {
            user,
            password: Password::hashed("hash"),
            no_password: None
        }),
        user().prop_map(|user| Action::UserDelete { user }),
        (user(), role()).prop_map(|(user, role)| Action::UserGrantRole { user, role }),
        (user(), role()).prop_map(|(user, role)| Action::UserRevokeRole { user, role }),
        role().prop_map(|role| Action::RoleAdd { role }),
        role().prop_map(|role| Action::RoleDelete { role }),
        permission
            .prop_map(|permission| Action::RoleGrant { role: "r".into(), permission: Some(permission) }),
        (key(), key()).prop_map(|(key, range_end)| Action::RoleRevoke { role: "r".into(), key, range_end }),
    ]
}

/// Returns the log steps that create the users `root` and `u` with their roles, and then enable authentication.
fn users() -> Vec<Step> {
    let add = |user: &str| Action::UserAdd {
        user: user.into(),
        password: Password::hashed("hash"),
        no_password: None,
    };
    let grant = |user: &str, role: &str| Action::UserGrantRole { user: user.into(), role: role.into() };
    let permission = Permission { access: Access::ReadWrite, key: "a".into(), range_end: "d".into() };
    let actions = [
        add("root"),
        grant("root", "root"),
        add("u"),
        Action::RoleAdd { role: "r".into() },
        grant("u", "r"),
        Action::RoleGrant { role: "r".into(), permission: Some(permission) },
        Action::Enable,
    ];
    actions.into_iter().map(|action| Step::Command(Who::default(), Command::Auth(action))).collect()
}

fn who() -> impl Strategy<Value = Who> {
    prop_oneof![
        3 => Just(Who::member()),
        1 => Just(Who::default()),
        4 => (prop::sample::select(vec!["u", "v"]), 6u64..14)
            .prop_map(|(user, revision)| Who { user: user.into(), revision }),
    ]
}

#[derive(Clone, Debug)]
enum Step {
    Command(Who, Command),
    Empty,
    Add(u64, bool),
    Remove(u64),
    Promote(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (who(), command()).prop_map(|(who, command)| Step::Command(who, command)),
        1 => Just(Step::Empty),
        2 => (1u64..5, any::<bool>()).prop_map(|(id, learner)| Step::Add(id, learner)),
        1 => (1u64..5).prop_map(Step::Remove),
        1 => (1u64..5).prop_map(Step::Promote),
    ]
}

fn entry(index: u64, step: Step) -> Entry {
    match step {
        Step::Command(who, command) => entry_of(index, who, command),
        Step::Empty => Entry { term: Term(1), index: Index(index), payload: Payload::Empty },
        Step::Add(id, learner) => {
            let peer_urls = vec![format!("http://p{id}:1")];
            let member = Member { id: NodeId(id), peer_urls, learner, ..Member::default() };
            change_entry(index, member.to_add(index))
        }
        Step::Remove(id) => change_entry(index, removal(index, NodeId(id))),
        Step::Promote(id) => change_entry(index, promotion(index, NodeId(id))),
    }
}

/// The outputs that a replica produced while applying a log, collected for comparison with another replica's.
#[derive(Debug, Default, PartialEq)]
struct Outcome {
    replies: Vec<Replied>,
    events: Vec<Event>,
    leases: Vec<LeaseChange>,
    changes: Vec<kontiki::state::ConfChange>,
    sessions: Vec<Session>,
}

/// One action of a replica while it replays the test log: applying some entries, or a restart, crash, flush or
/// compaction in between.
#[derive(Clone, Debug)]
enum ReplayStep {
    /// Applies up to this many further log entries in one apply batch.
    Run(usize),
    Restart,
    /// Crashes the replica, keeping at most this many unflushed backend batches, and applies the lost entries again.
    Crash(usize),
    Flush,
    Compact,
}

fn replay_step() -> impl Strategy<Value = ReplayStep> {
    prop_oneof![
        6 => (1usize..8).prop_map(ReplayStep::Run),
        1 => Just(ReplayStep::Restart),
        1 => (0usize..4).prop_map(ReplayStep::Crash),
        1 => Just(ReplayStep::Flush),
        1 => Just(ReplayStep::Compact),
    ]
}

/// Applies `log` to a new replica by performing the actions in `schedule`, and then applying the remaining entries in one
/// batch. Returns the replica and its outputs.
fn replay(log: &[Entry], schedule: &[ReplayStep]) -> (Replica, Outcome) {
    let (mut replica, mut outcome) = (Replica::new(), Outcome::default());
    let mut seen = 0;
    let mut run = |replica: &mut Replica, entries: &[Entry]| {
        let applied = replica.apply(entries).unwrap();
        let last = entries.last().map_or(0, |entry| entry.index.0);
        // Entries that are applied again after a crash repeat their outputs, which must be counted only once.
        if last > seen {
            let old: Vec<u64> = (1..=seen).collect();
            outcome.replies.extend(applied.replies.into_iter().filter(|replied| !old.contains(&replied.id)));
            outcome.events.extend(applied.events);
            outcome.leases.extend(applied.leases);
            outcome.sessions.extend(applied.sessions);
            outcome.changes.extend(applied.changes.into_iter().filter(|change| change.index.0 > seen));
            seen = last;
        }
    };
    for replay_step in schedule {
        let at = replica.machine.applied().0 as usize;
        match replay_step {
            // The batch starts with entries that are already applied, which the state machine must skip.
            ReplayStep::Run(length) => {
                run(&mut replica, &log[at.saturating_sub(2)..(at + length).min(log.len())]);
            }
            ReplayStep::Restart => replica.restart(),
            ReplayStep::Crash(keep) => {
                replica.crash(*keep);
                // Apply only up to the index before the crash, so that no batch mixes repeated and new entries.
                let back = replica.machine.applied().0 as usize;
                run(&mut replica, &log[back..at]);
            }
            ReplayStep::Flush => replica.tables.flush().unwrap(),
            ReplayStep::Compact => replica.compact(),
        }
    }
    let at = replica.machine.applied().0 as usize;
    run(&mut replica, &log[at..]);
    replica.compact();
    (replica, outcome)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn replicas_of_the_same_log_reach_the_same_state(
        steps in prop::collection::vec(step(), 1..80),
        schedule in prop::collection::vec(replay_step(), 0..30),
        with_users: bool,
    ) {
        let users = if with_users { users() } else { Vec::new() };
        let log: Vec<Entry> = users.into_iter().chain(steps).zip(1..).map(|(step, index)| entry(index, step)).collect();
        let (one, outcome) = replay(&log, &[]);
        let (other, same) = replay(&log, &schedule);
        prop_assert_eq!(outcome, same);
        prop_assert_eq!(one.machine.state_hash(), other.machine.state_hash());
        prop_assert!(one.machine.state_hash().is_some());
        prop_assert_eq!(one.machine.leases(), other.machine.leases());
        prop_assert_eq!(one.machine.roster(), other.machine.roster());
        prop_assert_eq!(one.machine.configuration(), other.machine.configuration());
        prop_assert_eq!(one.machine.alarms(), other.machine.alarms());
        prop_assert_eq!(one.machine.auth(), other.machine.auth());
        prop_assert_eq!(rows(&one.tables), rows(&other.tables));

        // A replica that reopens the backend must be equal too, and so must one that receives it as a snapshot.
        let opened = Replica::open(one.tables.clone());
        prop_assert_eq!(opened.machine.leases(), one.machine.leases());
        prop_assert_eq!(opened.machine.auth(), one.machine.auth());
        prop_assert_eq!(opened.machine.state_hash(), one.machine.state_hash());
        let mut taker = Replica::new();
        taker.apply(&[entry(1, Step::Command(Who::default(), Command::LeaseGrant { id: LeaseId(9), ttl: 9 }))]).unwrap();
        let mut batches = decode_snapshot(&encode_snapshot(&one.tables, 64), 7);
        let taker = Replica::open(taker.tables.replace(&mut batches).unwrap());
        prop_assert_eq!(rows(&taker.tables), rows(&one.tables));
        prop_assert_eq!(taker.machine.state_hash(), one.machine.state_hash());
        prop_assert_eq!(taker.machine.leases(), one.machine.leases());
        prop_assert_eq!(taker.machine.auth(), one.machine.auth());
        prop_assert_eq!(taker.machine.store().revision(), one.machine.store().revision());
    }

    #[test]
    fn different_logs_give_different_state_hashes(steps in prop::collection::vec(step(), 1..20), at in any::<prop::sample::Index>()) {
        let mut log: Vec<Entry> = steps.into_iter().zip(1..).map(|(step, index)| entry(index, step)).collect();
        let (one, _) = replay(&log, &[]);
        let at = at.index(log.len());
        log[at] = command_entry(at as u64 + 1, Command::SetClusterVersion("9.9.0".into()));
        let (other, _) = replay(&log, &[]);
        prop_assert_ne!(one.machine.state_hash(), other.machine.state_hash());
    }

    #[test]
    fn applying_an_entry_of_random_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 1..60)) {
        let mut replica = Replica::new();
        let payload = Payload::Command(bytes.into());
        // Random bytes may or may not be a valid request. Only a panic fails the test.
        let _ = replica.apply(&[Entry { term: Term(1), index: Index(1), payload }]);
    }
}

#[test]
fn truncated_corrupt_or_overlong_snapshot_stream_is_rejected() {
    let mut replica = Replica::new();
    let puts = (1..8).map(|index| {
        let put = PutRequest { key: Bytes::from(vec![index as u8]), ..PutRequest::default() };
        command_entry(index, Command::Put(put))
    });
    replica.apply(&puts.collect::<Vec<_>>()).unwrap();
    let stream = encode_snapshot(&replica.tables, 100);
    let refused =
        |stream: &[u8]| decode_snapshot(stream, 64).any(|batch| matches!(batch, Err(Fault::Corrupt(_))));
    assert!(!refused(&stream));
    for at in 0..stream.len() {
        assert!(refused(&stream[..at]), "cut at {at}");
        for bit in 0..8 {
            let mut rotten = stream.clone();
            rotten[at] ^= 1 << bit;
            assert!(refused(&rotten), "bit {bit} of {at}");
        }
    }
    assert!(refused(&[&stream[..], &[0]].concat()));
}

/// Encodes all backend rows as a snapshot stream, in frames of about `batch_bytes_max` bytes.
fn encode_snapshot(tables: &MemBackend, batch_bytes_max: usize) -> Vec<u8> {
    let view = tables.snapshot().unwrap();
    let (start, mut checksum) = framed::start(SNAPSHOT_MAGIC);
    let mut out = start.to_vec();
    for batch in Rows::new(&view, batch_bytes_max) {
        let batch = batch.unwrap();
        out.extend_from_slice(&framed::frame(&mut checksum, |out| encode_rows(&batch, out)));
    }
    out.extend_from_slice(&framed::end(checksum));
    out
}

/// Decodes a snapshot stream that arrives in chunks of `chunk` bytes, and returns its batches of backend rows. If the
/// stream is corrupt or does not end properly, the last item is an error.
fn decode_snapshot(
    stream: &[u8],
    chunk: usize,
) -> impl Iterator<Item = Result<kontiki::table::Batch, Fault>> + use<> {
    let broken = |Broken(why)| Fault::corrupt(why);
    let mut frames = Frames::new(SNAPSHOT_MAGIC);
    let mut batches = Vec::new();
    for chunk in stream.chunks(chunk) {
        frames.push(chunk);
        while let Some(payload) = frames.next_frame().map_err(broken).transpose() {
            let batch = payload.and_then(decode_rows);
            let ends = batch.is_err();
            batches.push(batch);
            if ends {
                return batches.into_iter();
            }
        }
    }
    batches.extend(frames.finish().err().map(|why| Err(broken(why))));
    batches.into_iter()
}

#[test]
fn applied_index_is_the_last_row_of_a_snapshot() {
    let mut replica = Replica::new();
    replica.apply(&[command_entry(1, Command::Put(PutRequest::default()))]).unwrap();
    let view = replica.tables.snapshot().unwrap();
    let batches: Vec<_> = Rows::new(&view, 1).map(Result::unwrap).collect();
    let last = batches.last().unwrap();
    let kontiki::table::Write::Put(Table::Meta, key, _) = &last.writes[0] else { panic!("{last:?}") };
    assert_eq!((key.as_ref(), last.writes.len()), (b"consistent_index".as_slice(), 1));
    assert_eq!(batches.iter().map(|batch| batch.writes.len()).sum::<usize>(), rows(&replica.tables).len());
}

/// An entry that changes users or roles gets an apply batch of its own. A reader that checks the users before and after
/// reading keys then knows which users were in force.
#[test]
fn auth_change_gets_its_own_apply_batch() {
    let put = || Command::Put(PutRequest { key: "a".into(), value: "1".into(), ..PutRequest::default() });
    let add = |user: &str| {
        let password = Password::hashed("hash");
        Command::Auth(Action::UserAdd { user: user.into(), password, no_password: None })
    };
    let get = || Command::Auth(Action::UserGet { user: "u".into() });
    let commands = [put(), get(), put(), add("u"), add("v"), add("u"), put(), get()];
    let entries: Vec<Entry> =
        commands.into_iter().zip(1..).map(|(command, index)| command_entry(index, command)).collect();
    let mut replica = Replica::new();
    let mut runs = Vec::new();
    while replica.machine.applied() < Index(8) {
        let (batch, applied) =
            replica.machine.apply_until_auth(&entries, &kontiki::wire::command::decode).unwrap();
        replica.tables.write(batch).unwrap();
        replica.machine.publish();
        runs.push((applied.index.0, applied.replies.len(), applied.auth_changed));
    }
    // The sixth entry is rejected, because that user already exists.
    assert_eq!(runs, [(3, 3, false), (4, 1, true), (5, 1, true), (6, 1, false), (8, 2, false)]);

    let mut whole = Replica::new();
    whole.apply(&entries).unwrap();
    assert_eq!(rows(&whole.tables), rows(&replica.tables));
}
