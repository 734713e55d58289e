//! Tests the ledger oracles, which check a history against the backend rows that the members wrote. Each test builds a
//! history and its rows by hand, and asserts which rules are violated. This file covers leases, locks and auth.

mod endpoint;
mod lifetimes;
mod responses;
mod unsafe_changes;

use bytes::Bytes;
use kontiki::{
    error::Refusal,
    table::{Table, Write},
    types::{Revision, SubRevision},
    wire::{authpb, etcdserverpb as pb, v3electionpb as electionpb, v3lockpb as lockpb},
};
use prost::Message;
use sim::{
    check::{
        Report,
        kv::types::Kv,
        ledger::{self, Circumstances, Ledger},
    },
    history::{Call, Micros, Outcome, Reply, Up},
};

use crate::histories::*;

const SECOND: u64 = 1_000_000;

/// Builds the history of a single member, together with the ledger of the backend writes that it applied.
#[derive(Clone, Default)]
struct Run {
    builder: HistoryBuilder,
    ledger: Ledger,
    index: u64,
}

impl Run {
    fn wrote(&mut self, at: u64, writes: &[Write]) -> &mut Self {
        self.index += 1;
        self.ledger.take(0, Micros(at), (self.index - 1, self.index), writes);
        self
    }

    /// Adds a successful call that starts at `at` and lasts 10 µs. The member applies `writes` in the middle of the
    /// call.
    fn ok(&mut self, at: u64, call: impl Into<Call>, reply: impl Into<Reply>, writes: &[Write]) -> &mut Self {
        self.builder.ok((at, at + 10), call, reply);
        self.wrote(at + 5, writes)
    }

    /// Adds a call that starts at `at` and never gets a response, but whose `writes` the member applies at once.
    fn unanswered(&mut self, at: u64, call: impl Into<Call>, writes: &[Write]) -> &mut Self {
        self.builder.open(at, call);
        self.wrote(at + 1, writes)
    }

    fn refused(&mut self, at: u64, call: impl Into<Call>, why: Refusal) -> &mut Self {
        self.builder.refused((at, at + 10), call, why);
        self
    }

    /// Records that the member starts as the node 1 at the time `at`.
    fn starts(&mut self, at: u64) -> &mut Self {
        self.builder.history.ups.push(Up { at: Micros(at), member: 0, node: 1 });
        self
    }

    /// Replaces the run's circumstances with the default ones, as modified by `change`.
    fn given(&mut self, change: impl FnOnce(&mut Circumstances)) -> &mut Self {
        let mut circumstances = Circumstances::default();
        change(&mut circumstances);
        self.ledger.set_circumstances(circumstances);
        self
    }

    fn by(&mut self, user: &str) -> &mut Self {
        self.builder.history.ops.last_mut().expect("there was a call").user = Some(user.to_owned());
        self
    }

    fn grant(&mut self, at: u64, (id, ttl): (u8, u8), revision: i64) -> &mut Self {
        let request = pb::LeaseGrantRequest { id: id.into(), ttl: ttl.into() };
        let pb::LeaseGrantRequest { id: granted, ttl: seconds } = request;
        let reply = pb::LeaseGrantResponse {
            header: header(revision),
            id: granted,
            ttl: seconds,
            error: String::new(),
        };
        self.ok(at, request, reply, &[lease(id, ttl, 0)])
    }

    fn renew(&mut self, at: u64, ttl: i64) -> &mut Self {
        let reply = pb::LeaseKeepAliveResponse { header: None, id: 7, ttl };
        self.ok(at, pb::LeaseKeepAliveRequest { id: 7 }, reply, &[])
    }

    fn report(&self) -> Report {
        let mut report = Report::default();
        ledger::check(&self.builder.history, &self.ledger, &mut report);
        report
    }

    /// Asserts that a copy of this run, once extended by `goes_on`, violates exactly `rules` of the ledger oracles.
    #[track_caller]
    fn breaks(&self, rules: &[&str], goes_on: impl FnOnce(&mut Self) -> &mut Self) {
        let report = goes_on(&mut self.clone()).report();
        let broken: Vec<_> = report.violations.iter().map(|violation| violation.rule).collect();
        assert!(broken == rules && report.undecided.is_empty(), "{}", text(&report.violations));
    }
}

fn lease_key(id: u8) -> Bytes {
    i64::from(id).to_be_bytes().to_vec().into()
}

fn lease(id: u8, ttl: u8, left: u8) -> Write {
    Write::Put(Table::Lease, lease_key(id), vec![0x08, id, 0x10, ttl, 0x18, left].into())
}

fn ended(id: u8) -> Write {
    Write::Delete(Table::Lease, lease_key(id))
}

/// Returns the backend write that creates `key` at `revision` with the given lease, or that deletes the key if `lease`
/// is `None`.
fn row(key: &str, revision: i64, lease: Option<i64>) -> Write {
    let kv = match lease {
        Some(lease) => Kv { lease, ..kv_of(key, "", (revision, revision, 1)) },
        None => Kv { key: bytes(key), ..Kv::default() },
    };
    let at = SubRevision { main: Revision(revision), sub: 0 }.to_key(lease.is_none());
    Write::Put(Table::Rev, at.into(), kv.to_raw().0)
}

/// Returns a run in which lease 7 is granted for 10 s with the key `a`, revoked at 1 s, and granted again for 3 s at 2
/// s.
fn granted_again() -> Run {
    let mut run = Run::default();
    let revoked = pb::LeaseRevokeResponse { header: header(3) };
    run.grant(0, (7, 10), 1)
        .ok(20, leased("a", "", 7), done_put(2), &[row("a", 2, Some(7))])
        .ok(SECOND, pb::LeaseRevokeRequest { id: 7 }, revoked, &[ended(7), row("a", 3, None)])
        .grant(2 * SECOND, (7, 3), 3);
    run
}

#[test]
fn regranted_lease_id_is_checked_with_its_own_ttl() {
    let run = granted_again();
    run.breaks(&[], |run| run.renew(3 * SECOND, 3).wrote(6 * SECOND, &[ended(7)]).renew(7 * SECOND, 0));
    // The earlier revocation ended the first lease with this id, so it can't explain the end of the second.
    run.breaks(&["lease/early"], |run| run.wrote(4 * SECOND, &[ended(7)]));
    run.breaks(&["lease/early"], |run| run.renew(3 * SECOND, 3).wrote(5 * SECOND + 20, &[ended(7)]));
    run.breaks(&["lease/ttl"], |run| run.renew(3 * SECOND, 10));
    run.breaks(&["lease/absent"], |run| run.renew(3 * SECOND, 0));
    run.breaks(&["lease/renewed-after-end"], |run| run.renew(SECOND + 20, 10));
    run.breaks(&["lease/grant"], |run| run.wrote(3 * SECOND, &[lease(8, 5, 0)]));
    run.breaks(&["lease/phantom"], |run| run.wrote(3 * SECOND, &[row("b", 4, Some(8))]));
    run.breaks(&["lease/revoked"], |run| run.wrote(3 * SECOND, &[row("b", 4, Some(7)), ended(7)]));
    run.breaks(&["lease/immortal"], |run| {
        let settings = &mut run.builder.history.settings;
        settings.calm_from = Some(Micros(0));
        settings.ended = Micros::from_secs(60);
        run
    });
}

#[test]
fn renewal_must_clear_the_lease_checkpoint() {
    let mut run = granted_again();
    run.wrote(3 * SECOND, &[lease(7, 3, 2)]);
    run.breaks(&[], |run| run.wrote(4 * SECOND + 1, &[lease(7, 3, 0)]).renew(4 * SECOND, 3));
    run.breaks(&["lease/checkpoint"], |run| run.renew(4 * SECOND, 3));
}

#[test]
fn lease_responses_must_describe_the_current_grant() {
    let asked = |rules: &[&str], (ttl, granted_ttl), keys: &[&str]| {
        let keys = keys.iter().map(|key| bytes(key)).collect();
        let reply = pb::LeaseTimeToLiveResponse { header: header(3), id: 7, ttl, granted_ttl, keys };
        let request = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        granted_again().breaks(rules, |run| run.ok(2 * SECOND + 20, request, reply, &[]));
    };
    asked(&[], (2, 3), &[]);
    asked(&["lease/ttl"], (2, 10), &[]);
    asked(&["lease/ttl"], (1, 3), &[]);
    asked(&["lease/ttl"], (9, 3), &[]);
    asked(&["lease/keys"], (2, 3), &["a"]);
    asked(&["lease/absent"], (-1, 0), &[]);
    let listed = |rules: &[&str], ids: &[i64]| {
        let leases = ids.iter().map(|&id| pb::LeaseStatus { id }).collect();
        let reply = pb::LeaseLeasesResponse { header: header(3), leases };
        let mut run = granted_again();
        run.wrote(3 * SECOND, &[])
            .breaks(rules, |run| run.ok(4 * SECOND, pb::LeaseLeasesRequest {}, reply, &[]));
    };
    listed(&[], &[7]);
    listed(&["lease/list"], &[]);
    listed(&["lease/list"], &[7, 7]);
}

#[test]
fn members_may_cut_batches_differently_but_leave_no_gap() {
    let mut run = Run::default();
    run.grant(0, (7, 1), 1).ledger.take(1, Micros(2 * SECOND), (0, 2), &[lease(7, 1, 0), ended(7)]);
    run.breaks(&[], |run| run.wrote(3 * SECOND, &[ended(7)]).renew(2 * SECOND + 1, 0));
    run.ledger.take(2, Micros(4 * SECOND), (9, 10), &[]);
    assert_eq!(run.report().undecided.len(), 1);
}

#[test]
fn lock_key_may_change_only_by_a_call_that_names_it() {
    let lock = |lease| lockpb::LockRequest { name: bytes("l"), lease };
    let locked = |key, revision| lockpb::LockResponse { header: header(revision), key: bytes(key) };
    let leader = |rev| Some(electionpb::LeaderKey { name: bytes("l"), key: bytes("l/7"), rev, lease: 7 });
    let mut run = granted_again();
    run.grant(3 * SECOND, (8, 9), 3).ok(4 * SECOND, lock(7), locked("l/7", 4), &[row("l/7", 4, Some(7))]);
    let at = 4 * SECOND + 20;
    let gone = [row("l/7", 5, None)];
    let resigned = |revision| electionpb::ResignResponse { header: header(revision) };
    run.breaks(&[], |run| run.ok(at, electionpb::ResignRequest { leader: leader(4) }, resigned(5), &gone));
    run.breaks(&["locks/taken"], |run| {
        run.ok(at, electionpb::ResignRequest { leader: leader(2) }, resigned(5), &gone)
    });
    run.breaks(&["locks/release"], |run| {
        run.ok(at, electionpb::ResignRequest { leader: leader(4) }, resigned(4), &[])
    });
    run.breaks(&["locks/turn"], |run| run.ok(at, lock(8), locked("l/8", 5), &[row("l/8", 5, Some(8))]));
    // A second call with the same lease fails, and deletes the key of the first call.
    run.breaks(&["locks/taken"], |run| {
        run.builder.open(at, lock(7));
        run.wrote(at + 5, &gone)
    });
    run.breaks(&["locks/proclaim"], |run| {
        run.builder.refused(
            (at, at + 10),
            electionpb::ProclaimRequest { leader: leader(4), value: bytes("v") },
            Refusal::NotElected,
        );
        run
    });
}

#[test]
fn an_abandoned_call_leaves_its_key_to_a_later_call() {
    let lock = || lockpb::LockRequest { name: bytes("l"), lease: 7 };
    let at = 3 * SECOND;
    let gone = [row("l/7", 5, None)];
    let mut run = granted_again();
    run.builder.open(at, lock());
    run.wrote(at + 5, &[row("l/7", 4, Some(7))]);
    run.breaks(&[], |run| run.wrote(at + 50, &gone));
    run.breaks(&["locks/shared"], |run| {
        let locked = lockpb::LockResponse { header: header(4), key: bytes("l/7") };
        run.ok(at + 20, lock(), locked, &[]).wrote(at + 50, &gone)
    });
    run.breaks(&["locks/shared"], |run| {
        run.builder.refused((at + 20, at + 60), lock(), Refusal::SessionExpired);
        run.wrote(at + 50, &gone)
    });
}

fn user(name: &str, hash: &str, roles: &[&str], revision: u64) -> [Write; 2] {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    let user = authpb::User { name: bytes(name), password: bytes(hash), roles, options: None };
    [
        Write::Put(Table::AuthUsers, bytes(name), user.encode_to_vec().into()),
        Write::Put(Table::Auth, bytes("authRevision"), revision.to_be_bytes().to_vec().into()),
    ]
}

/// Returns a run in which root has the password `one`, auth is enabled, and root has logged in at index 4.
fn logged_in() -> Run {
    let mut run = Run::default();
    [("#1", "one"), ("#2", "two")].iter().for_each(|(hash, password)| run.ledger.hashed(hash, password));
    let add = pb::AuthUserAddRequest { name: "root".into(), password: "one".into(), ..Default::default() };
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    let on = Write::Put(Table::Auth, bytes("authEnabled"), vec![1].into());
    run.ok(0, add, pb::AuthUserAddResponse::default(), &user("root", "#1", &[], 2))
        .ok(20, grant, pb::AuthUserGrantRoleResponse::default(), &user("root", "#1", &["root"], 3))
        .ok(40, pb::AuthEnableRequest {}, pb::AuthEnableResponse::default(), &[on]);
    log_in(&mut run, (60, 70), 4).wrote(65, &[]);
    run
}

fn log_in(run: &mut Run, span: (u64, u64), index: u64) -> &mut Run {
    let request = pb::AuthenticateRequest { name: "root".into(), password: "one".into() };
    let token = format!("abcdefghijklmnop.{index}");
    run.builder.ok(span, request, pb::AuthenticateResponse { header: header(1), token });
    run
}

fn change_password<'a>(run: &'a mut Run, writes: &[Write]) -> &'a mut Run {
    let request = pb::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "two".into(),
        ..Default::default()
    };
    run.ok(100, request, pb::AuthUserChangePasswordResponse::default(), writes).by("root")
}

#[test]
fn user_rows_and_responses_must_match_the_requests() {
    let run = logged_in();
    run.breaks(&[], |run| change_password(run, &user("root", "#2", &["root"], 4)));
    for wrong in
        [user("root", "#1", &["root"], 4), user("root", "#2", &[], 4), user("root", "#2", &["root"], 5)]
    {
        run.breaks(&["authz/change", "authz/answer"], |run| change_password(run, &wrong));
    }
    let listed = pb::AuthUserListResponse { header: header(1), users: vec!["root".into(), "root".into()] };
    run.breaks(&["authz/answer"], |run| run.ok(100, pb::AuthUserListRequest {}, listed, &[]).by("root"));
}

#[test]
fn password_change_must_invalidate_earlier_tokens() {
    let read = |run: &mut Run, outcome| {
        run.ok(120, get("a"), found(1, vec![]), &[]).by("root");
        run.builder
            .history
            .ops
            .last_mut()
            .into_iter()
            .zip(outcome)
            .for_each(|(op, outcome)| op.outcome = outcome);
    };
    let mut run = logged_in();
    let with = |run: &Run, rules: &[&str], outcome: Option<Outcome>| {
        run.breaks(rules, |run| {
            read(run, outcome);
            run
        });
    };
    with(&run, &[], None);
    with(&run, &["authz/denied"], Some(Outcome::from_refusal(Refusal::PermissionDenied)));
    change_password(&mut run, &user("root", "#2", &["root"], 4));
    with(&run, &["authz/permitted"], None);
    // A login that overlaps with the password change is checked against the state at its token's index.
    run.breaks(&[], |run| log_in(run, (90, 130), 4));
    run.breaks(&["authz/password"], |run| log_in(run, (90, 130), 6));
}

#[test]
fn lagging_member_checks_a_renewal_against_its_own_lease_keys() {
    let add = pb::AuthUserAddRequest { name: "guest".into(), password: "two".into(), ..Default::default() };
    let mut run = logged_in();
    run.ok(100, add, pb::AuthUserAddResponse::default(), &user("guest", "#2", &[], 4)).by("root");
    run.grant(120, (7, 10), 1).by("root");
    run.ok(140, leased("a", "", 7), done_put(2), &[row("a", 2, Some(7))]).by("root").wrote(155, &[]);
    // Only member 0 writes batches here. Any other member has acknowledged the put through a relay, and has not applied
    // it.
    for (member, rules) in [(0, &["authz/permitted"][..]), (1, &[])] {
        run.breaks(rules, |run| {
            run.renew(160, 10).by("guest").builder.history.ops.iter_mut().for_each(|op| op.member = member);
            run
        });
    }
}
