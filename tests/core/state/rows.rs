//! Tests, with fixed cases on an in-memory replica, what the state machine stores in the backend and loads from it, and
//! which changes it reports after applying entries. It also covers stored users, permission checks and token expiry.

use kontiki::{
    auth::{Access, Action, AuthStore, Need, Outcome, Password, Permission, Tokens, User, Who},
    error::{Fault, Refusal},
    lease::Book,
    membership::{Configuration, Member},
    mvcc::PutRequest,
    raft::{Entry, LogId},
    state::{Alarm, AlarmAction, AlarmKind, Applied, Command, Reply, Rows, index_in, position},
    storage::{Backend, MemBackend},
    table::{Batch, Table},
    types::{Index, Instant, LeaseId, NodeId, Term},
};
use support::models::replica::{Replica, change_entry, command_entry, only, rows};

fn members(replica: &mut Replica) -> Applied {
    let member = Member { id: NodeId(7), peer_urls: vec!["http://a:1".into()], ..Member::default() };
    replica.apply(&[change_entry(1, member.to_add(1)), command_entry(2, Command::Nothing)]).unwrap()
}

#[test]
fn apply_reports_and_exposes_member_and_alarm_changes() {
    let mut replica = Replica::new();
    // A later entry in the same apply batch does not reset the flag of an earlier change.
    let applied = members(&mut replica);
    assert!(applied.members_changed && !applied.alarms_changed && !applied.auth_changed);
    let rename = |id, index| {
        let (name, client_urls) = ("n".to_owned(), Vec::new());
        command_entry(index, Command::SetMemberAttributes { id: NodeId(id), name, client_urls })
    };
    assert!(replica.apply(&[rename(7, 3), rename(9, 4)]).unwrap().members_changed);
    assert!(!replica.apply(&[rename(9, 5)]).unwrap().members_changed);
    let alarm = Alarm { member: NodeId(7), kind: AlarmKind::NoSpace };
    let raise = |index| command_entry(index, Command::Alarm { action: AlarmAction::Activate, alarm });
    assert!(replica.apply(&[raise(6), raise(7)]).unwrap().alarms_changed);
    assert!(!replica.apply(&[raise(8)]).unwrap().alarms_changed);
    let remove = kontiki::membership::removal(9, NodeId(9));
    assert!(!replica.apply(&[change_entry(9, remove)]).unwrap().members_changed, "there is no such member");

    let machine = &replica.machine;
    assert_eq!((machine.applied(), machine.term()), (Index(9), Term(1)));
    assert_eq!(machine.roster().member(NodeId(7)).unwrap().name, "n");
    assert!(machine.alarms().any(AlarmKind::NoSpace));
    assert_eq!(machine.configuration(), &Configuration::of_voters([NodeId(7)]));

    // Entries that are already applied write nothing.
    let old = [command_entry(1, Command::Nothing)];
    let (batch, applied) = replica.machine.apply(&old, &kontiki::wire::command::decode).unwrap();
    assert!(batch.is_empty() && applied.index == Index(9));
}

#[test]
fn backend_and_its_snapshot_record_the_applied_position() {
    let mut replica = Replica::new();
    members(&mut replica);
    let meta = position(&replica.tables).unwrap();
    assert_eq!(meta.last, LogId { term: Term(1), index: Index(2) });
    assert_eq!(meta.config, Configuration::of_voters([NodeId(7)]));
    let view = replica.tables.snapshot().unwrap();
    for batch_bytes_max in [1, 60, 1 << 20] {
        let batches: Vec<Batch> = Rows::new(&view, batch_bytes_max).map(Result::unwrap).collect();
        let (last, others) = batches.split_last().unwrap();
        assert_eq!(index_in(last), Some(Index(2)));
        assert!(others.iter().all(|batch| index_in(batch).is_none()));
        for batch in others {
            let size = |write: &kontiki::table::Write| match write {
                kontiki::table::Write::Put(_, key, value) => key.len() + value.len(),
                _ => panic!("rows are put"),
            };
            let but_last: usize = batch.writes.split_last().unwrap().1.iter().map(size).sum();
            assert!(but_last < batch_bytes_max, "{batch:?}");
        }
    }
}

/// etcd may leave keys that refer to a lease that no longer exists. If that lease id is granted again, it must have the
/// same keys whether a member started before or after the grant.
#[test]
fn regranted_lease_has_the_same_keys_before_and_after_a_restart() {
    let mut replica = Replica::new();
    let grant = |index| command_entry(index, Command::LeaseGrant { id: LeaseId(5), ttl: 60 });
    let put = |index, key: &'static str, lease| {
        let request = PutRequest { key: key.into(), lease: LeaseId(lease), ..PutRequest::default() };
        command_entry(index, Command::Put(request))
    };
    replica.apply(&[grant(1), put(2, "a", 5), put(3, "b", 5), put(4, "c", 5)]).unwrap();
    let mut batch = Batch::default();
    batch.delete(Table::Lease, 5_i64.to_be_bytes().to_vec());
    replica.tables.write(batch).unwrap();
    replica.restart();
    assert!(replica.machine.leases().is_empty());

    replica.apply(&[put(5, "a", 0), grant(6), put(7, "b", 0)]).unwrap();
    let leases = replica.machine.leases().clone();
    assert_eq!(leases.get(LeaseId(5)).unwrap().keys().collect::<Vec<_>>(), ["c"]);
    replica.restart();
    assert_eq!(replica.machine.leases(), &leases);
}

/// If the next entry's term is below the last applied term, the WAL and the backend don't belong together, and applying
/// it is a fatal error.
#[test]
fn an_entry_of_an_older_term_is_not_applied() {
    let mut replica = Replica::new();
    let of = |index, term| Entry { term: Term(term), ..command_entry(index, Command::Nothing) };
    replica.apply(&[of(1, 3)]).unwrap();
    let fault = replica.apply(&[of(2, 2)]).unwrap_err().to_string();
    assert!(fault.contains("WAL entry 2 has term 2, but the backend applied an entry of term 3"), "{fault}");
}

fn users(rows: &[(&str, &[u8])]) -> Result<AuthStore, Fault> {
    let (tables, mut batch) = (MemBackend::new(), Batch::default());
    for (key, value) in rows {
        batch.put(Table::AuthUsers, key.as_bytes().to_vec(), value.to_vec());
    }
    tables.write(batch).unwrap();
    AuthStore::load(&tables)
}

#[test]
fn user_rows_with_unknown_protobuf_fields_are_loaded() {
    let row = [&b"\n\x01u"[..], b"\x49\0\0\0\0\0\0\0\x0a", b"\x55\x0a\0\0\0", b"\x1a\x01r"].concat();
    assert_eq!(users(&[("u", &row)]).unwrap().user("u").unwrap().roles, ["r"]);
    assert!(matches!(users(&[("v", b"\n\x01u")]), Err(Fault::Corrupt(_))), "under another's name");
}

#[test]
fn plaintext_password_in_an_old_log_entry_is_stored_hashed() {
    let mut replica = Replica::new();
    let passwords = [("plain", ""), ("plain", "aGFzaA=="), ("", "aGFzaA==")];
    for (index, (plain, hashed)) in (1..).zip(passwords) {
        let password = Password { plain: plain.into(), hashed: hashed.into() };
        let action = Action::UserAdd { user: index.to_string(), password, no_password: None };
        let applied = replica.apply(&[command_entry(index, Command::Auth(action))]).unwrap();
        assert_eq!(only(&applied), &Ok(Reply::Auth(Outcome::Done)));
    }
    let password = |user: &str| replica.machine.auth().user(user).unwrap().password.clone();
    assert!(password("1").starts_with(b"$2a$10$") && password("1").len() == 60);
    assert_eq!((&password("2")[..], &password("3")[..]), (&b"hash"[..], &b"hash"[..]));
    assert_eq!(Password::hashed("hash"), Password { plain: String::new(), hashed: "aGFzaA==".into() });
    let user = User { password: "secret".into(), roles: vec!["r".into()], no_password: None };
    let shown = format!("{user:?}");
    assert!(shown.contains("\"r\"") && !shown.contains("secret") && !shown.contains("115"), "{shown}");
    assert!(rows(&replica.tables).keys().any(|(table, _)| *table == Table::AuthUsers));
}

#[test]
fn user_requirement_accepts_any_authenticated_caller() {
    assert_eq!(Who::member(), Who { user: "root".into(), revision: u64::MAX });
    let leased = [Need::ReadLeased(LeaseId(1)), Need::WriteLeased(LeaseId(1)), Need::ReadAllLeased];
    assert!(leased.iter().all(Need::needs_lease_lookup));
    assert!(![Need::User, Need::Root, Need::OwnRole("r".into())].iter().any(Need::needs_lease_lookup));
    // `Need::User` accepts any authenticated caller, even one whose certificate has no user name.
    let mut store = std::sync::Arc::new(AuthStore::default());
    let (mut batch, hashed) = (Batch::default(), Password::hashed("hash"));
    let root = || "root".to_owned();
    for action in [
        Action::UserAdd { user: root(), password: hashed, no_password: None },
        Action::UserGrantRole { user: root(), role: root() },
        Action::Enable,
    ] {
        AuthStore::act(&mut store, &action, Index(1), &mut batch).unwrap();
    }
    let may = |user: &str, revision| {
        let who = Who { user: user.into(), revision };
        store.permits(&who, &[Need::User], &Book::default())
    };
    assert_eq!((may("u", 9), may("", 9), may("", 0)), (Ok(()), Ok(()), Err(Refusal::UserEmpty)));
}

#[test]
fn lease_access_requires_permission_for_every_attached_key() {
    let (mut store, mut batch) = (std::sync::Arc::new(AuthStore::default()), Batch::default());
    let users = ["root", "u"].into_iter().flat_map(|name| {
        [
            Action::UserAdd { user: name.into(), password: Password::hashed("hash"), no_password: None },
            Action::RoleAdd { role: name.into() },
            Action::UserGrantRole { user: name.into(), role: name.into() },
        ]
    });
    let grants = [("b", "d"), ("e", ""), ("g", "\0")].map(|(key, end)| Action::RoleGrant {
        role: "u".into(),
        permission: Some(Permission { access: Access::Write, key: key.into(), range_end: end.into() }),
    });
    for action in users.chain(grants).chain([Action::Enable]) {
        AuthStore::act(&mut store, &action, Index(1), &mut batch).unwrap();
    }
    let who = Who { user: "u".into(), revision: u64::MAX };
    for set in 0..=u8::MAX {
        let mut book = Book::default();
        book.grant(LeaseId(1), 9, &mut batch).unwrap();
        (0..8)
            .filter(|bit| set & 1 << bit != 0)
            .for_each(|bit| book.bind(LeaseId(1), vec![b'a' + bit].into()));
        let may = |need| store.permits(&who, &[need], &book).is_ok();
        // The forbidden keys are a, d and f.
        assert_eq!(
            (may(Need::WriteLeased(LeaseId(1))), may(Need::ReadAllLeased)),
            (set & 0b10_1001 == 0, set == 0)
        );
    }
}

#[test]
fn auth_token_is_valid_until_its_ttl_has_passed() {
    let mut tokens = Tokens::new(1_000);
    assert!(tokens.is_empty());
    tokens.note(kontiki::auth::Session::Issued { token: "a.1".into(), user: "u".into() }, Instant(0));
    assert!(!tokens.is_empty());
    assert_eq!(tokens.user_of("a.1", Instant(1_000)).as_deref(), Some("u"));
    assert_eq!(tokens.user_of("a.1", Instant(2_001)), None);
}
