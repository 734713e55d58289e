//! Tests the authorization oracle on hand-written histories. It must accept correct decisions, and report requests,
//! watches and logins that were wrongly served or wrongly denied.

use kontiki::{
    error::Refusal,
    wire::{authpb, etcdserverpb as pb},
};
use sim::history::{Applied, Boot, Call, LogFact, Micros, Reply, Up};

use crate::histories::*;

/// Builds a history of sequential calls, each of which lasts 10 µs and does not overlap with the others.
struct SequenceBuilder {
    builder: HistoryBuilder,
    at: u64,
}

impl SequenceBuilder {
    fn step(&mut self) -> (u64, u64) {
        self.at += 20;
        (self.at, self.at + 10)
    }

    fn by(&mut self, user: Option<&str>) {
        self.builder.history.ops.last_mut().expect("there was a call").user = user.map(str::to_owned);
    }

    fn ok(&mut self, user: Option<&str>, call: impl Into<Call>, reply: impl Into<Reply>) -> &mut Self {
        let span = self.step();
        self.builder.ok(span, call, reply);
        self.by(user);
        self
    }

    fn refused(&mut self, user: Option<&str>, call: impl Into<Call>, why: Refusal) -> &mut Self {
        let span = self.step();
        self.builder.refused(span, call, why);
        self.by(user);
        self
    }

    fn open(&mut self, user: Option<&str>, call: impl Into<Call>) -> &mut Self {
        let (start, _) = self.step();
        self.builder.open(start, call);
        self.by(user);
        self
    }

    fn root(&mut self, call: impl Into<Call>, reply: impl Into<Reply>) -> &mut Self {
        self.ok(Some("root"), call, reply)
    }

    fn log_in(&mut self, user: &str, password: &str) -> &mut Self {
        let request = pb::AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
        let token = "abcdefghijklmnop.12".to_owned();
        self.ok(None, request, pb::AuthenticateResponse { header: header(1), token })
    }
}

fn add_user(name: &str, password: &str) -> pb::AuthUserAddRequest {
    let name = name.to_owned();
    let password = password.to_owned();
    pb::AuthUserAddRequest { name, password, ..Default::default() }
}

fn grant_role(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() }
}

fn permit(role: &str, (key, end): (&str, &str), access: i32) -> pb::AuthRoleGrantPermissionRequest {
    let perm = authpb::Permission { perm_type: access, key: bytes(key), range_end: bytes(end) };
    pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) }
}

fn forbid(role: &str, (key, end): (&str, &str)) -> pb::AuthRoleRevokePermissionRequest {
    pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key: bytes(key), range_end: bytes(end) }
}

fn status(revision: u64) -> pb::AuthStatusResponse {
    pb::AuthStatusResponse { header: header(1), enabled: true, auth_revision: revision }
}

/// Returns a history that enables auth, at auth revision 8, with the users root and `u1`. `u1` may write the keys in
/// `[a, c)`, and read and write `aa`.
fn sequence() -> SequenceBuilder {
    let mut sequence = SequenceBuilder { builder: HistoryBuilder::new(), at: 0 };
    sequence
        .ok(None, add_user("root", "r"), pb::AuthUserAddResponse::default())
        .ok(None, grant_role("root", "root"), pb::AuthUserGrantRoleResponse::default())
        .ok(None, pb::AuthRoleAddRequest { name: "r1".into() }, pb::AuthRoleAddResponse::default())
        .ok(None, permit("r1", ("a", "c"), 1), pb::AuthRoleGrantPermissionResponse::default())
        .ok(None, permit("r1", ("aa", ""), 2), pb::AuthRoleGrantPermissionResponse::default())
        .ok(None, add_user("u1", "p"), pb::AuthUserAddResponse::default())
        .ok(None, grant_role("u1", "r1"), pb::AuthUserGrantRoleResponse::default())
        .ok(None, pb::AuthEnableRequest {}, pb::AuthEnableResponse::default());
    sequence
}

const U1: Option<&str> = Some("u1");

#[test]
fn correct_authorization_decisions_pass() {
    let mut sequence = sequence();
    sequence
        .root(pb::AuthStatusRequest {}, status(8))
        .log_in("u1", "p")
        .ok(U1, put("a", "1"), done_put(2))
        .ok(U1, put("b", "1"), done_put(3))
        .ok(U1, put("aa", "1"), done_put(4))
        .ok(U1, get("aa"), found(4, vec![kv("aa", "1", (4, 4, 1))]))
        .refused(U1, put("c", "1"), Refusal::PermissionDenied)
        .refused(U1, get("a"), Refusal::PermissionDenied)
        .refused(U1, all(), Refusal::PermissionDenied)
        .refused(U1, pb::AuthUserListRequest {}, Refusal::PermissionDenied)
        .refused(None, get("a"), Refusal::UserEmpty)
        .root(forbid("r1", ("a", "c")), pb::AuthRoleRevokePermissionResponse::default())
        .refused(U1, put("a", "2"), Refusal::AuthOldRevision)
        .refused(U1, put("a", "2"), Refusal::PermissionDenied)
        .root(pb::AuthStatusRequest {}, status(9))
        // The outcome of this grant is unknown. The auth revisions that follow show that it takes effect late.
        .open(Some("root"), permit("r1", ("a", "c"), 1))
        .refused(U1, put("a", "2"), Refusal::PermissionDenied)
        .root(pb::AuthStatusRequest {}, status(9))
        .root(pb::AuthStatusRequest {}, status(10))
        .ok(U1, put("a", "2"), done_put(5))
        .root(pb::AuthUserDeleteRequest { name: "u1".into() }, pb::AuthUserDeleteResponse::default())
        .refused(U1, get("aa"), Refusal::InvalidAuthToken)
        .root(pb::AuthDisableRequest {}, pb::AuthDisableResponse::default())
        .ok(None, get("zz"), found(5, vec![]));
    right(&sequence.builder);
}

#[test]
fn serving_a_forbidden_request_is_a_violation() {
    let mut ahead = sequence();
    ahead.ok(U1, put("c", "1"), done_put(2));
    wrong(&ahead.builder, "authz/permitted", "u1 was not permitted to write \"c\"");
    let mut over = sequence();
    over.ok(U1, get("a"), found(1, vec![]));
    wrong(&over.builder, "authz/permitted", "to read \"a\"");
    let mut nobody = sequence();
    nobody.ok(None, get("aa"), found(1, vec![]));
    wrong(&nobody.builder, "authz/permitted", "nobody was not permitted");
    let mut admin = sequence();
    admin.ok(U1, add_user("u2", "x"), pb::AuthUserAddResponse::default());
    wrong(&admin.builder, "authz/permitted", "to act as root");
    let mut nested = sequence();
    let inner = pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put("z", "1"))) }],
        ..Default::default()
    };
    let outer = pb::TxnRequest {
        failure: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(inner)) }],
        ..Default::default()
    };
    nested.ok(U1, outer, pb::TxnResponse { header: header(1), succeeded: true, responses: vec![] });
    wrong(&nested.builder, "authz/permitted", "to write \"z\"");
    let mut before = sequence();
    before.ok(U1, pb::PutRequest { prev_kv: true, ..put("b", "1") }, done_put(2));
    wrong(&before.builder, "authz/permitted", "to read \"b\"");
}

#[test]
fn using_a_revoked_permission_is_a_violation() {
    let mut sequence = sequence();
    sequence.root(forbid("r1", ("a", "c")), pb::AuthRoleRevokePermissionResponse::default()).ok(
        U1,
        put("a", "1"),
        done_put(2),
    );
    wrong(&sequence.builder, "authz/permitted", "to write \"a\"");
}

/// A keep-alive is authorized against the state that its member has applied, which may lack the lease's newest keys.
#[test]
fn renewal_is_authorized_against_keys_the_member_has_applied() {
    let granted = || pb::LeaseGrantResponse { header: header(1), id: 7, ttl: 9, error: String::new() };
    let renewed = || pb::LeaseKeepAliveResponse { header: header(1), id: 7, ttl: 9 };
    let renew = pb::LeaseKeepAliveRequest { id: 7 };
    let mut since = sequence();
    since.root(pb::LeaseGrantRequest { id: 7, ttl: 9 }, granted()).log_in("u1", "p");
    since.root(leased("z", "1", 7), done_put(2)).ok(U1, renew, renewed());
    right(&since.builder);
    let mut before = sequence();
    before.root(pb::LeaseGrantRequest { id: 7, ttl: 9 }, granted());
    before.root(leased("z", "1", 7), done_put(2));
    before.log_in("u1", "p").ok(U1, renew, renewed());
    wrong(&before.builder, "authz/permitted", "u1 was not permitted to write \"z\"");
}

#[test]
fn lease_requests_need_permission_for_the_attached_keys() {
    let mut sequence = sequence();
    let granted = pb::LeaseGrantResponse { header: header(1), id: 7, ttl: 9, error: String::new() };
    sequence
        .root(pb::LeaseGrantRequest { id: 7, ttl: 9 }, granted)
        .root(leased("z", "1", 7), done_put(2))
        .log_in("u1", "p")
        .refused(U1, pb::LeaseRevokeRequest { id: 7 }, Refusal::PermissionDenied);
    right(&sequence.builder);
    let told = pb::LeaseTimeToLiveResponse {
        header: header(2),
        id: 7,
        ttl: 9,
        granted_ttl: 9,
        keys: vec![bytes("z")],
    };
    let mut asked = SequenceBuilder { builder: sequence.builder.clone(), at: sequence.at };
    asked.ok(U1, pb::LeaseTimeToLiveRequest { id: 7, keys: true }, told);
    wrong(&asked.builder, "authz/permitted", "to read \"z\"");
    let mut hung = SequenceBuilder { builder: sequence.builder.clone(), at: sequence.at };
    hung.ok(U1, leased("a", "1", 7), done_put(3));
    wrong(&hung.builder, "authz/permitted", "to write \"z\"");
}

/// Returns the record that member 1 has applied its log up to `index` at the time `at`.
fn applied(at: u64, index: u64) -> Applied {
    let node = 1;
    let incarnation = 0;
    let term = 1;
    Applied { at: Micros(at), node, incarnation, index, term, hash: None, revision: None, snapshot: false }
}

#[test]
fn denying_a_permitted_request_is_a_violation() {
    let mut sequence = sequence();
    sequence.refused(U1, put("b", "1"), Refusal::PermissionDenied);
    wrong(&sequence.builder, "authz/denied", "u1 was permitted all of it");
    let mut root = self::sequence();
    root.log_in("root", "r");
    root.refused(Some("root"), pb::MemberPromoteRequest { id: 3 }, Refusal::PermissionDenied);
    wrong(&root.builder, "authz/denied", "root was permitted");
    let mut old = self::sequence();
    old.refused(U1, put("b", "1"), Refusal::AuthOldRevision);
    right(&old.builder);
    let mut never = SequenceBuilder { builder: HistoryBuilder::new(), at: 0 };
    never.refused(None, put("b", "1"), Refusal::AuthOldRevision).ok(
        None,
        pb::AuthEnableRequest {},
        pb::AuthEnableResponse::default(),
    );
    wrong(&never.builder, "authz/denied", "and there was none");
    let mut token = self::sequence();
    token.log_in("root", "r").root(get("a"), found(1, vec![]));
    token.refused(Some("root"), get("a"), Refusal::InvalidAuthToken);
    right(&token.builder);
    token.builder.history.boots.push(Boot::new(Micros(1), 1, 0));
    token.builder.history.applied.push(applied(2, 20));
    wrong(&token.builder, "authz/token", "nothing had ended");
    // The request may have carried an older token, from a slow login that returned at this very moment.
    let now = token.builder.history.ops.last().expect("it is refused").start.0;
    let request = pb::AuthenticateRequest { name: "root".to_owned(), password: "r".to_owned() };
    let reply = pb::AuthenticateResponse { header: header(1), token: "abcdefghijklmnop.11".to_owned() };
    let mut new = token.builder.clone();
    new.ok((0, now), request, reply);
    right(&new);
    // A new member has replaced the one that knew the token, and has served no other call.
    let mut replaced = token.builder.clone();
    replaced.history.ups.push(Up { at: Micros(token.at - 5), member: 0, node: 2 });
    right(&replaced);
    // Another member's restart matters only while this one lacks the login, and may relay the call.
    let mut relayed = token.builder.clone();
    relayed.history.boots.push(Boot::new(Micros(token.at - 5), 2, 1));
    wrong(&relayed, "authz/token", "nothing had ended");
    relayed.history.applied = vec![applied(2, 1)];
    right(&relayed);
    token.refused(Some("root"), pb::MemberPromoteRequest { id: 3 }, Refusal::UserEmpty);
    wrong(&token.builder, "authz/nobody", "came from root");
    // A member keeps serving from its old state until it has built the new one from a snapshot.
    token.builder.history.applied = vec![applied(2, 1), Applied { snapshot: true, ..applied(3, 20) }];
    let said = text(&sim::check::all(&token.builder.history).violations);
    assert!(!said.contains("authz/nobody"), "{said}");
}

/// A call by a named user who never logged in is taken to carry a client certificate, so it must not be rejected as
/// anonymous.
#[test]
fn certificate_user_must_not_be_rejected_as_anonymous() {
    let mut sequence = sequence();
    sequence.refused(U1, get("aa"), Refusal::UserEmpty);
    wrong(&sequence.builder, "authz/nobody", "came from u1");
    // If auth was enabled only during the call, the member may not have read the certificate.
    let mut early = SequenceBuilder { builder: HistoryBuilder::new(), at: 0 };
    early.open(Some("root"), pb::AuthEnableRequest {}).refused(U1, get("aa"), Refusal::UserEmpty);
    right(&early.builder);
}

#[test]
fn watch_needs_permission_for_its_whole_range() {
    let open = pb::WatchCreateRequest { key: bytes("aa"), range_end: bytes("\0"), ..Default::default() };
    let one = pb::WatchCreateRequest { key: bytes("aa"), ..Default::default() };
    let with = |create: &pb::WatchCreateRequest, response: pb::WatchResponse| {
        let mut sequence = sequence();
        sequence.log_in("u1", "p");
        let at = sequence.at + 20;
        sequence.builder.watch(at, create.clone(), vec![(at + 5, response)]);
        sequence.builder.history.watches[0].user = Some("u1".to_owned());
        sequence.builder
    };
    let denied = pb::WatchResponse {
        canceled: true,
        cancel_reason: format!("rpc error: code = PermissionDenied desc = {}", Refusal::PermissionDenied),
        ..created(1)
    };
    right(&with(&one, created(1)));
    right(&with(&open, denied.clone()));
    wrong(&with(&open, created(1)), "authz/watch", "was not permitted to read \"aa\" and all behind it");
    wrong(&with(&one, denied), "authz/watch", "was permitted it all the time");
    // A member that has applied `AuthEnable` must deny the watch, unless a crash has rolled it back to before that
    // entry.
    let mut known = with(&open, created(1));
    known.history.applied = vec![applied(100, 5), applied(171, 10), applied(172, 11)];
    wrong(&known, "authz/watch", "was not permitted");
    let mut crashed = known.clone();
    let mut boot = Boot::new(Micros(190), 1, 1);
    boot.last = LogFact { term: 1, index: 11 };
    crashed.history.boots.push(boot.clone());
    right(&crashed);
    // The watch is also allowed if the member restarts while the request is in flight.
    boot.at = Micros(known.history.watches[0].start.0 + 2);
    known.history.boots.push(boot);
    right(&known);
}

#[test]
fn logins_and_auth_responses_must_match_the_auth_state() {
    let mut wrong_word = sequence();
    wrong_word.log_in("u1", "q");
    wrong(&wrong_word.builder, "authz/password", "a token for a wrong password");
    let mut right_word = sequence();
    let request = pb::AuthenticateRequest { name: "u1".into(), password: "p".into() };
    right_word.refused(None, request, Refusal::AuthFailed);
    wrong(&right_word.builder, "authz/password", "refused u1's password");
    let mut off = sequence();
    let request = pb::AuthenticateRequest { name: "u1".into(), password: "p".into() };
    off.refused(None, request.clone(), Refusal::AuthNotEnabled);
    wrong(&off.builder, "authz/enabled", "as if authorization were off");
    let mut off = sequence();
    off.root(pb::AuthDisableRequest {}, pb::AuthDisableResponse::default());
    off.refused(None, request, Refusal::AuthNotEnabled);
    right(&off.builder);
    let mut twice = sequence();
    twice.root(add_user("u1", "p"), pb::AuthUserAddResponse::default());
    wrong(&twice.builder, "authz/answer", "could not be");
    let mut count = sequence();
    count.root(pb::AuthStatusRequest {}, status(10));
    wrong(&count.builder, "authz/revision", "make it 6 to 9");
    let mut list = sequence();
    let users = vec!["root".to_owned()];
    list.root(pb::AuthUserListRequest {}, pb::AuthUserListResponse { header: header(1), users });
    wrong(&list.builder, "authz/answer", "does not list u1");
}
