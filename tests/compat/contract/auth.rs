//! Contract tests for the Auth service: managing users and roles while auth is disabled, and which requests each user
//! may make while it is enabled. Responses are compared with those of etcd 3.5.1.

use kontiki::wire::{
    authpb::{Permission, UserAddOptions},
    etcdserverpb::{
        self as pb, LeaseGrantRequest, LeaseTimeToLiveRequest, RangeRequest, RequestOp, TxnRequest,
        auth_client::AuthClient, request_op::Request as Op, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
};
use tokio_stream::StreamExt;

use super::{
    call::{Call, Rpc, normalize, render, unary},
    kv::{bytes, compact, delete, delete_of, get, p, put, put_of, range, then},
    lock::Turns,
    replay,
    server::Server,
};

/// A request of a contract session to the Auth service, or a watch that tests permissions.
#[derive(Clone, Copy, Debug)]
pub enum AuthRpc {
    Status,
    Enable,
    Disable,
    Authenticate(&'static str, &'static str),
    UserAdd(&'static str, &'static str),
    /// Adds a user that has no password.
    UserAddBare(&'static str),
    UserGet(&'static str),
    UserList,
    UserDelete(&'static str),
    UserChangePassword(&'static str, &'static str),
    UserGrantRole(&'static str, &'static str),
    UserRevokeRole(&'static str, &'static str),
    RoleAdd(&'static str),
    RoleGet(&'static str),
    RoleList,
    RoleDelete(&'static str),
    RoleGrant(&'static str, i32, &'static str, &'static str),
    RoleGrantNothing(&'static str),
    RoleRevoke(&'static str, &'static str, &'static str),
    /// Creates a watch on (key, range end), and compares only its first response.
    Watch(&'static str, &'static str),
}

const READ: i32 = 0;
const WRITE: i32 = 1;
const READ_WRITE: i32 = 2;

pub async fn run(server: &mut Server, rpc: AuthRpc) -> String {
    macro_rules! auth {
        ($method:ident, $request:expr) => {
            unary!(server, AuthClient, $method, $request)
        };
    }
    let own = str::to_owned;
    match rpc {
        AuthRpc::Status => auth!(auth_status, pb::AuthStatusRequest {}),
        AuthRpc::Enable => auth!(auth_enable, pb::AuthEnableRequest {}),
        AuthRpc::Disable => auth!(auth_disable, pb::AuthDisableRequest {}),
        AuthRpc::Authenticate(name, password) => {
            let request = pb::AuthenticateRequest { name: own(name), password: own(password) };
            unary!(server, AuthClient, authenticate, request, |answer| answer.token = shape(&answer.token))
        }
        AuthRpc::UserAdd(name, password) => {
            let request =
                pb::AuthUserAddRequest { name: own(name), password: own(password), ..Default::default() };
            auth!(user_add, request)
        }
        AuthRpc::UserAddBare(name) => {
            let options = Some(UserAddOptions { no_password: true });
            auth!(user_add, pb::AuthUserAddRequest { name: own(name), options, ..Default::default() })
        }
        AuthRpc::UserGet(name) => auth!(user_get, pb::AuthUserGetRequest { name: own(name) }),
        AuthRpc::UserList => auth!(user_list, pb::AuthUserListRequest {}),
        AuthRpc::UserDelete(name) => auth!(user_delete, pb::AuthUserDeleteRequest { name: own(name) }),
        AuthRpc::UserChangePassword(name, password) => {
            let (name, password) = (own(name), own(password));
            let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            auth!(user_change_password, request)
        }
        AuthRpc::UserGrantRole(user, role) => {
            auth!(user_grant_role, pb::AuthUserGrantRoleRequest { user: own(user), role: own(role) })
        }
        AuthRpc::UserRevokeRole(name, role) => {
            auth!(user_revoke_role, pb::AuthUserRevokeRoleRequest { name: own(name), role: own(role) })
        }
        AuthRpc::RoleAdd(name) => auth!(role_add, pb::AuthRoleAddRequest { name: own(name) }),
        AuthRpc::RoleGet(role) => auth!(role_get, pb::AuthRoleGetRequest { role: own(role) }),
        AuthRpc::RoleList => auth!(role_list, pb::AuthRoleListRequest {}),
        AuthRpc::RoleDelete(role) => auth!(role_delete, pb::AuthRoleDeleteRequest { role: own(role) }),
        AuthRpc::RoleGrant(name, perm_type, key, end) => {
            let perm = Some(Permission { perm_type, key: bytes(key), range_end: bytes(end) });
            auth!(role_grant_permission, pb::AuthRoleGrantPermissionRequest { name: own(name), perm })
        }
        AuthRpc::RoleGrantNothing(name) => {
            auth!(role_grant_permission, pb::AuthRoleGrantPermissionRequest { name: own(name), perm: None })
        }
        AuthRpc::RoleRevoke(role, key, end) => {
            let (key, range_end) = (bytes(key), bytes(end));
            auth!(
                role_revoke_permission,
                pb::AuthRoleRevokePermissionRequest { role: own(role), key, range_end }
            )
        }
        AuthRpc::Watch(key, end) => watch(server, key, end).await,
    }
}

/// Describes the format of a simple auth token, which is letters, a dot and digits. The characters themselves differ
/// between runs.
fn shape(token: &str) -> String {
    let (letters, digits) = token.split_once('.').unwrap_or_default();
    let sound =
        letters.bytes().all(|b| b.is_ascii_alphabetic()) && digits.bytes().all(|b| b.is_ascii_digit());
    format!("{} letters, sound {sound}", letters.len())
}

pub async fn login(server: &mut Server, name: &str, password: &str) -> String {
    let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    server.token.clear();
    match AuthClient::new(server.channel.clone()).authenticate(request).await {
        Ok(answer) => {
            server.token = answer.into_inner().token;
            shape(&server.token)
        }
        Err(status) => render::<()>(Err(status)),
    }
}

async fn watch(server: &mut Server, key: &str, end: &str) -> String {
    let create = pb::WatchCreateRequest { key: bytes(key), range_end: bytes(end), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
    let frames = WatchClient::new(server.channel.clone()).watch(server.request(requests)).await;
    match frames {
        Err(status) => render::<()>(Err(status)),
        Ok(frames) => {
            let first = frames.into_inner().next().await.expect("a frame");
            render(first.map(|mut frame| {
                normalize(server, &mut frame.header);
                frame
            }))
        }
    }
}

#[tokio::test]
async fn authorization_off() {
    use AuthRpc::*;
    let rpcs = [
        Status,
        Enable,
        Disable,
        Authenticate("u", "p"),
        UserAdd("", "p"),
        UserGet("u"),
        UserList,
        UserDelete("u"),
        UserChangePassword("u", "p"),
        UserGrantRole("u", "r"),
        UserRevokeRole("u", "r"),
        RoleAdd(""),
        RoleGet("r"),
        RoleList,
        RoleDelete("r"),
        RoleGrant("r", READ, "k", ""),
        RoleGrantNothing("r"),
        RoleRevoke("r", "k", ""),
        Status,
        UserAdd("root", "pw"),
        UserAdd("root", "pw"),
        Status,
        Enable,
        RoleAdd("root"),
        RoleAdd("root"),
        RoleGet("root"),
        UserGrantRole("root", "root"),
        UserGrantRole("root", "root"),
        UserAddBare("n"),
        UserGrantRole("n", "nosuch"),
        UserGet("root"),
        UserGet("n"),
        UserChangePassword("n", "now"),
        RoleAdd("r"),
        RoleGrant("r", READ, "b", ""),
        RoleGrant("r", WRITE, "a", "c"),
        RoleGrant("r", READ, "b", "d"),
        RoleGrant("r", READ_WRITE, "b", "d"),
        RoleGrant("r", READ_WRITE, "b", ""),
        RoleGrant("r", WRITE, "x", "\0"),
        RoleGrant("r", 7, "y", ""),
        RoleGet("r"),
        RoleRevoke("r", "b", "d"),
        RoleRevoke("r", "b", "d"),
        RoleGet("r"),
        UserGrantRole("n", "r"),
        UserRevokeRole("n", "root"),
        RoleDelete("r"),
        UserGet("n"),
        UserList,
        RoleList,
        UserDelete("n"),
        UserDelete("root"),
        Enable,
        Status,
    ];
    replay("authorization_off", rpcs.map(|rpc| Rpc::Auth(rpc).into()).to_vec()).await;
}

fn reads(key: &str, end: &str) -> Rpc {
    Rpc::Range(range(key, end))
}

fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Returns the calls that put some keys, create users and enable auth. Besides `root`, the user `u` may read `[a, e)`
/// and all keys from `z`, write `[b, d)`, and read and write `k`.
fn users() -> Vec<Call> {
    use AuthRpc::*;
    let rpcs = [
        UserAdd("root", "pw"),
        UserGrantRole("root", "root"),
        UserAdd("u", "p"),
        UserAdd("e", ""),
        UserAddBare("n"),
        RoleAdd("r"),
        UserGrantRole("u", "r"),
        RoleGrant("r", READ, "a", "c"),
        RoleGrant("r", READ, "c", "e"),
        RoleGrant("r", WRITE, "b", "d"),
        RoleGrant("r", READ, "z", "\0"),
        RoleGrant("r", READ_WRITE, "k", ""),
        Enable,
    ];
    let puts = [put("a", "1"), put("q", "1"), put("z", "1")].map(Call::from);
    puts.into_iter().chain(rpcs.map(|rpc| Rpc::Auth(rpc).into())).collect()
}

#[tokio::test]
async fn what_users_may_do_with_keys() {
    let prev = |key: &str| Rpc::Put(pb::PutRequest { prev_kv: true, ..put_of(key, "2") });
    let prev_delete =
        |key: &str, end: &str| Rpc::Delete(pb::DeleteRangeRequest { prev_kv: true, ..delete_of(key, end) });
    let leased = |key: &str, lease| Rpc::Put(pb::PutRequest { lease, ..put_of(key, "2") });
    let serializable = |key: &str| Rpc::Range(RangeRequest { serializable: true, ..range(key, "") });
    let denied = "ERR PermissionDenied \"etcdserver: permission denied\"";
    let nested = |key: &str| {
        let inner = TxnRequest { success: vec![p(key, "5")], ..Default::default() };
        then(vec![op(Op::RequestTxn(inner))])
    };
    let txn = |success, failure| Rpc::Txn(TxnRequest { success, failure, ..Default::default() });
    let read = |key: &str| op(Op::RequestRange(range(key, "")));
    let mut calls = users();
    calls.extend([
        get("a").note("nobody"),
        put("a", "2").note("nobody"),
        serializable("a").note("nobody"),
        Rpc::Login("u", "wrong").into(),
        Rpc::Login("u", "p").into(),
        reads("a", "e").note("two that touch"),
        reads("a", "f").into(),
        reads("zz", "").into(),
        reads("z", "\0").note("open"),
        reads("y", "\0").into(),
        reads("\0", "\0").note("everything"),
        reads("c", "b").note("no key at all"),
        serializable("q").into(),
        put("b", "1").into(),
        put("a", "1").note("read only"),
        prev("k").into(),
        prev("bz").into(),
        prev_delete("b", "d").into(),
        delete("b", "e").into(),
        then(vec![p("b", "3"), read("a")]).into(),
        then(vec![p("b", "3"), read("q")]).into(),
        txn(vec![p("b", "3")], vec![p("q", "3")]).note("the branch that is not taken"),
        txn(vec![read("a")], vec![read("q")]).note("reads alone"),
        nested("b").into(),
        Rpc::Auth(AuthRpc::Watch("a", "e")).into(),
        Rpc::Auth(AuthRpc::Watch("z", "\0")).into(),
        Rpc::Grant(LeaseGrantRequest { id: 7, ttl: 100 }).into(),
        leased("b", 7).into(),
        Rpc::TimeToLive(LeaseTimeToLiveRequest { id: 7, keys: true }).into(),
        Rpc::KeepAlive(vec![7]).into(),
        Rpc::Login("root", "pw").into(),
        leased("q", 7).into(),
        Rpc::Leases.into(),
        Rpc::Login("u", "p").into(),
        leased("b", 7).note("it holds q"),
        Rpc::Revoke(7).into(),
        Rpc::TimeToLive(LeaseTimeToLiveRequest { id: 7, keys: false }).into(),
        Rpc::TimeToLive(LeaseTimeToLiveRequest { id: 7, keys: true }).newer("since 3.5.8", denied),
        Rpc::KeepAlive(vec![7]).newer("since 3.5.29", denied),
        Rpc::Turns(Turns::Lock("k", 7)).note("a key beside k"),
        Rpc::Token("nonsense").into(),
        get("a").into(),
        put("b", "1").into(),
        Rpc::Login("root", "pw").into(),
        Rpc::Revoke(7).into(),
        reads("\0", "\0").into(),
        Rpc::Auth(AuthRpc::Watch("\0", "\0")).into(),
        compact(3, false).into(),
    ]);
    replay("what_users_may_do_with_keys", calls).await;
}

#[tokio::test]
async fn what_users_may_do_with_users() {
    use AuthRpc::*;
    let unnamed = "ERR InvalidArgument \"etcdserver: user name is empty\"";
    let denied = "ERR PermissionDenied \"etcdserver: permission denied\"";
    let alarm = |action| Rpc::Alarm(pb::AlarmRequest { action, ..Default::default() });
    let mut calls = users();
    let by_nobody = [Enable, UserGet("u"), RoleGet("r"), UserList, RoleList, UserAdd("x", "x"), Disable];
    calls.extend(by_nobody.map(|rpc| Rpc::Auth(rpc).into()));
    calls.extend([
        Rpc::Status.newer("since 3.5.29", unnamed),
        Rpc::MemberList(true).newer("since 3.5.28", unnamed),
        alarm(0).newer("since 3.5.29", unnamed),
        Rpc::Grant(LeaseGrantRequest { id: 9, ttl: 100 }).newer("since 3.5.28", unnamed),
        Rpc::Leases.newer("since 3.5.28", unnamed),
        Rpc::HashKv(0).newer("since 3.6", unnamed),
        Rpc::Hash.newer("since 3.6", unnamed),
        Rpc::Defragment.newer("since 3.6", unnamed),
        Rpc::Snapshot.newer("since 3.6", unnamed),
        Rpc::MemberAdd(vec!["http://1.2.3.4:5"]).into(),
        Rpc::Login("u", "p").into(),
        Rpc::Status.into(),
        Rpc::MemberList(false).into(),
        alarm(0).into(),
        alarm(2).newer("since 3.5.29", denied),
        Rpc::HashKv(0).newer("since 3.6", denied),
        Rpc::Hash.newer("since 3.6", denied),
        Rpc::Defragment.newer("since 3.6", denied),
        Rpc::Snapshot.newer("since 3.6", denied),
        Rpc::MemberAdd(vec!["http://1.2.3.4:5"]).into(),
        Rpc::MemberRemove(5).into(),
        Rpc::MemberUpdate(5, vec!["http://1.2.3.4:5"]).into(),
        Rpc::MemberPromote(5).into(),
    ]);
    let by_user = [
        Enable,
        UserGet("u"),
        UserGet("root"),
        UserGet("nosuch"),
        RoleGet("r"),
        RoleGet("root"),
        UserList,
        RoleList,
        UserAdd("x", "x"),
        UserChangePassword("u", "p2"),
        RoleGrant("r", WRITE, "q", ""),
        Authenticate("e", ""),
        Authenticate("e", "x"),
        Authenticate("n", ""),
        Authenticate("nosuch", "x"),
        Authenticate("", ""),
    ];
    calls.extend(by_user.map(|rpc| Rpc::Auth(rpc).into()));
    calls.push(Rpc::Login("root", "pw").into());
    let by_root = [
        Enable,
        Status,
        UserGet("u"),
        UserGet("nosuch"),
        RoleGet("root"),
        UserDelete("root"),
        UserRevokeRole("root", "root"),
        RoleDelete("root"),
        RoleRevoke("r", "zz", ""),
        RoleGrantNothing("r"),
        UserAdd("later", "x"),
        Status,
    ];
    calls.extend(by_root.map(|rpc| Rpc::Auth(rpc).into()));
    let invalid = "ERR InvalidArgument \"etcdserver: invalid auth management\"";
    calls.extend([
        get("a").note("the token outlives a change"),
        Rpc::Login("u", "p").into(),
        get("q").note("not yet"),
        Rpc::Auth(UserChangePassword("u", "p2")).into(),
        Rpc::Login("root", "pw").into(),
        Rpc::Auth(RoleGrant("r", READ, "q", "")).into(),
        Rpc::Auth(UserChangePassword("u", "p3")).into(),
        Rpc::Login("u", "p").note("its old password"),
        Rpc::Login("u", "p3").into(),
        get("q").note("since it was granted"),
        Rpc::Login("root", "pw").into(),
        Rpc::Auth(RoleDelete("r")).into(),
        Rpc::Auth(UserGet("u")).into(),
        Rpc::Login("u", "p3").into(),
        get("q").into(),
        Rpc::Login("root", "pw").into(),
        Rpc::Auth(UserDelete("u")).into(),
        Rpc::Auth(Status).into(),
        Rpc::Auth(Disable).into(),
        Rpc::Token("").into(),
        Rpc::Auth(Disable).into(),
        Rpc::Auth(Status).into(),
        Rpc::Auth(Authenticate("u", "p")).into(),
        get("q").into(),
        Rpc::Auth(RoleAdd("s")).into(),
        Rpc::Auth(RoleGrant("s", READ, "b", "a")).newer("since 3.5.8", invalid),
        Rpc::Auth(RoleGrant("s", READ, "", "")).newer("since 3.5.8", invalid),
    ]);
    replay("what_users_may_do_with_users", calls).await;
}
