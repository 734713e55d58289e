//! Tests, on hand-written runs, the ledger's rules on how long tokens, leases and the watches of a user last.

use kontiki::wire::authpb::{Permission, permission::Type};
use sim::check::ledger::token_probe;

use super::*;

/// Returns the run of [`logged_in`], in which a token lasts for 10 s.
fn with_expiring_token() -> Run {
    let mut run = logged_in();
    run.starts(0).given(|circumstances| circumstances.token_ttl = Some(Micros::from_secs(10)));
    run
}

impl Run {
    fn token_works(&mut self, second: u64) -> &mut Self {
        self.ok(second * SECOND, token_probe(), found(1, vec![]), &[]).by("root")
    }

    fn token_fails(&mut self, second: u64) -> &mut Self {
        self.refused(second * SECOND, token_probe(), Refusal::InvalidAuthToken).by("root")
    }

    fn ttl_is(&mut self, second: u64, ttl: i64) -> &mut Self {
        let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
        let reply =
            pb::LeaseTimeToLiveResponse { header: header(1), id: 7, ttl, granted_ttl: 100, keys: vec![] };
        self.ok(second * SECOND, request, reply, &[])
    }
}

#[test]
fn simple_token_expires_one_ttl_after_its_last_use() {
    let run = with_expiring_token();
    run.breaks(&[], |run| run.token_works(8).token_works(16).token_fails(28));
    run.breaks(&["authz/token-life"], |run| run.token_works(8).token_fails(16));
    run.breaks(&["authz/token-life"], |run| run.token_works(8).token_works(20));
    // A member that restarts may forget the token, or issue it anew from its log.
    run.breaks(&[], |run| run.starts(SECOND).token_fails(2));
    run.breaks(&[], |run| run.starts(15 * SECOND).token_works(20));
}

#[test]
fn signed_token_expires_one_ttl_after_its_login() {
    let mut run = with_expiring_token();
    let login = run.builder.history.ops.last_mut().expect("root has logged in");
    let token = "root 3 1700000010".to_owned();
    login.outcome = Outcome::Ok(pb::AuthenticateResponse { header: header(1), token }.into());
    run.breaks(&[], |run| run.token_works(8).token_fails(16));
    run.breaks(&["authz/token-life"], |run| run.token_works(8).token_works(16));
    run.breaks(&["authz/token-life"], |run| run.token_fails(8));
    run.given(|circumstances| {
        circumstances.token_ttl = Some(Micros::from_secs(10));
        circumstances.wall_clock_spread = Micros::from_secs(5);
    });
    run.breaks(&[], |run| run.token_fails(8));
}

#[test]
fn lock_call_needs_its_token_only_on_arrival() {
    let mut run = with_expiring_token();
    run.grant(100, (7, 100), 1).by("root");
    let lock = lockpb::LockRequest { name: bytes("l"), lease: 7 };
    run.builder.refused((SECOND, 20 * SECOND), lock, Refusal::InvalidAuthToken);
    run.by("root");
    run.breaks(&[], |run| run);
    run.wrote(SECOND + 5, &[row("l/7", 2, Some(7))]);
    run.breaks(&["endpoint/lock-outlives-token"], |run| run);
    // A new password ends the wait.
    run.breaks(&[], |run| {
        let request = pb::AuthUserChangePasswordRequest {
            name: "root".into(),
            password: "two".into(),
            ..Default::default()
        };
        let changed = pb::AuthUserChangePasswordResponse::default();
        run.ok(2 * SECOND, request, changed, &user("root", "#2", &["root"], 4)).by("root")
    });
}

#[test]
fn lease_does_not_count_down_while_all_members_are_paused() {
    let mut run = Run::default();
    run.grant(0, (7, 3), 1);
    run.given(|circumstances| circumstances.pauses_of_all.push(Micros::from_secs(1)..Micros::from_secs(6)));
    run.breaks(&[], |run| run.wrote(8 * SECOND, &[ended(7)]));
    run.breaks(&["endpoint/paused-leader"], |run| run.wrote(6 * SECOND + 1, &[ended(7)]));
}

#[test]
fn remaining_ttl_follows_the_newest_checkpoint() {
    let mut run = Run::default();
    run.grant(0, (7, 100), 1).wrote(30 * SECOND, &[lease(7, 100, 70)]);
    run.breaks(&[], |run| run.ttl_is(31, 71));
    run.breaks(&["lease/starts-anew"], |run| run.ttl_is(31, 99));
    run.breaks(&[], |run| {
        run.wrote(31 * SECOND + 1, &[lease(7, 100, 0)]).renew(31 * SECOND, 100).ttl_is(32, 99)
    });
}

#[test]
fn stable_leader_writes_checkpoints() {
    let mut run = Run::default();
    run.grant(0, (7, 100), 1);
    let settings = &mut run.builder.history.settings;
    settings.calm_from = Some(Micros(0));
    settings.settle_max = Micros(0);
    settings.lease_checkpoint = Some(Micros::from_secs(2));
    settings.ended = Micros::from_secs(30);
    run.breaks(&[], |run| run.wrote(2 * SECOND, &[lease(7, 100, 98)]));
    run.breaks(&["lease/no-checkpoint"], |run| run);
}

fn reader_role(may_read: bool, auth_revision: u64) -> [Write; 2] {
    let permission = Permission { perm_type: Type::Read.into(), key: bytes("a"), range_end: Bytes::new() };
    let key_permission = if may_read { vec![permission] } else { Vec::new() };
    let role = authpb::Role { name: bytes("reader"), key_permission };
    [
        Write::Put(Table::AuthRoles, bytes("reader"), role.encode_to_vec().into()),
        Write::Put(Table::Auth, bytes("authRevision"), auth_revision.to_be_bytes().to_vec().into()),
    ]
}

#[test]
fn watch_ends_with_its_permission() {
    let mut run = logged_in();
    run.wrote(100, &reader_role(true, 4)).wrote(110, &user("guest", "#2", &["reader"], 5)).wrote(115, &[]);
    run.wrote(200, &reader_role(false, 6))
        .wrote(210, &[row("a", 2, Some(0))])
        .wrote(220, &reader_role(true, 7));
    let is_unrevoked = |run: &Run, last_response| {
        let mut run = run.clone();
        let create = pb::WatchCreateRequest { key: bytes("a"), ..Default::default() };
        run.builder.watch(120, create, vec![(130, created(1)), (230, last_response)]);
        run.builder.history.watches[0].user = Some("guest".to_owned());
        run.report().violations.iter().any(|violation| violation.rule == "authz/unrevoked")
    };
    let event = events(2, vec![put_event(kv("a", "", (2, 2, 1)), None)]);
    assert!(is_unrevoked(&run, event.clone()));
    assert!(!is_unrevoked(&run, pb::WatchResponse { canceled: true, ..events(1, vec![]) }));
    // A watch that is mirrored later knows only the permissions of that time.
    run.given(|circumstances| circumstances.relayed_until = [(0, Micros(300))].into());
    assert!(!is_unrevoked(&run, event));
}
