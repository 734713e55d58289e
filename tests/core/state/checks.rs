//! Tests consistency check entries and content digests, by applying commands to state machines with in-memory backends
//! and comparing the results.

use kontiki::{
    auth::{Action, Password},
    mvcc::PutRequest,
    raft::{Entry, Payload},
    state::{Check, Command, Digest, Machine, MachineOptions, Request},
    storage::{Backend as _, MemBackend},
    table::{Batch, Table, Tables as _},
    types::{LeaseId, NodeId, Revision, SubRevision, Term},
    wire::command,
};

fn open(tables: &MemBackend) -> Machine<MemBackend> {
    Machine::open(tables.clone(), MachineOptions::default()).expect("no fault")
}

fn apply(machine: &mut Machine<MemBackend>, command: Command, check: Option<Check>) {
    let bytes = command::encode(&Request { id: 1, user: String::new(), auth_revision: 0, command });
    let payload = Payload::Command(check.map_or(bytes.clone(), |check| check.append_to(&bytes)));
    let entry = Entry { term: Term(2), index: machine.applied().next(), payload };
    let (batch, _) = machine.apply_until_auth(&[entry], &command::decode).expect("no fault");
    machine.tables().write(batch).expect("no fault");
    machine.publish();
    assert_eq!(machine.take_check(), check);
}

fn put(value: &'static str) -> Command {
    Command::Put(PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() })
}

fn attributes() -> Command {
    Command::SetMemberAttributes { id: NodeId(1), name: "m".into(), client_urls: Vec::new() }
}

/// Builds a state machine with a key's history, a scheduled but unfinished compaction, a lease, a role, and a user
/// whose password hash is `hash`.
fn filled(hash: &'static str) -> Machine<MemBackend> {
    let mut machine = open(&MemBackend::new());
    let user = Action::UserAdd {
        user: "u".into(),
        password: Password { plain: String::new(), hashed: hash.into() },
        no_password: None,
    };
    for command in [
        put("a"),
        put("b"),
        put("c"),
        Command::Compact { revision: Revision(3) },
        Command::LeaseGrant { id: LeaseId(5), ttl: 10 },
        Command::Auth(Action::RoleAdd { role: "r".into() }),
        Command::Auth(user),
    ] {
        apply(&mut machine, command, None);
    }
    machine
}

fn digest(machine: &Machine<MemBackend>, bytes_max: usize) -> u64 {
    let (view, compacted) = (machine.tables().snapshot().expect("no fault"), machine.store().compacted());
    let mut digest = Digest::new(compacted, machine.store().kept_by(compacted).expect("it is the last one"));
    loop {
        digest.advance(&view, bytes_max).expect("no fault");
        if let Some(result) = digest.result() {
            return result;
        }
    }
}

fn change(machine: &Machine<MemBackend>, fill: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::default();
    fill(&mut batch);
    machine.tables().write(batch).expect("no fault");
}

#[test]
fn digest_depends_only_on_logical_contents() {
    let usual = digest(&filled("AAAA"), usize::MAX);
    let compacted = filled("BBBB");
    while let Some(batch) = compacted.store().compact_step(1).expect("no fault") {
        compacted.tables().write(batch).expect("no fault");
    }
    assert_eq!([0, 30, usize::MAX].map(|bytes_max| digest(&compacted, bytes_max)), [usual; 3]);
    assert_eq!(compacted.store().kept_by(Revision(2)), None);
    let row = |main| SubRevision { main: Revision(main), sub: 0 }.to_key(false).to_vec();
    for (table, key) in [
        (Table::Rev, row(3)),
        (Table::Rev, row(4)),
        (Table::Lease, 5_i64.to_be_bytes().to_vec()),
        (Table::AuthRoles, b"r".to_vec()),
        (Table::AuthUsers, b"u".to_vec()),
    ] {
        let other = filled("AAAA");
        change(&other, |batch| batch.delete(table, key));
        assert_ne!(digest(&other, usize::MAX), usual, "{table:?}");
    }
}

#[test]
fn restarting_the_state_hash_gives_all_members_the_same_hash() {
    let (with, without) = (filled("AAAA"), filled("BBBB"));
    change(&without, |batch| batch.delete(Table::Meta, "kontiki_state_hash"));
    let mut members = [with, open(without.tables())];
    for member in &mut members {
        apply(member, attributes(), Some(Check { restarts_hash: false, urgent: true }));
    }
    assert_eq!(members.each_ref().map(|member| member.state_hash().is_some()), [true, false]);
    for member in &mut members {
        apply(member, attributes(), Some(Check { restarts_hash: true, urgent: false }));
        *member = open(member.tables());
        apply(member, Command::Auth(Action::UserGrantRole { user: "u".into(), role: "r".into() }), None);
    }
    assert!(members[0].state_hash().is_some() && members[0].state_hash() == members[1].state_hash());
    apply(&mut members[0], put("one"), None);
    apply(&mut members[1], put("other"), None);
    assert_ne!(members[0].state_hash(), members[1].state_hash());

    // An earlier release would have no hash from then on, and would advance the applied index without updating the
    // restarted hash's row.
    assert_eq!(members[0].tables().get(Table::Meta, b"kontiki_state_hash").expect("no fault"), None);
    change(&members[0], |batch| batch.put(Table::Meta, "consistent_index", 99_u64.to_be_bytes().to_vec()));
    assert_eq!(open(members[0].tables()).state_hash(), None);
}
