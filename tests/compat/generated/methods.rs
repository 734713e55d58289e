//! The tables from which `requests` generates sessions: the gRPC methods with their weights, and the setup requests for
//! sessions with auth enabled.

/// A gRPC method that the generated sessions call, with its relative frequency.
pub struct Method {
    pub weight: usize,
    /// The method's path in the JSON gateway, after `/v3/`. Empty if the method is called only over gRPC.
    pub path: &'static str,
    /// The full gRPC name of the method, such as `etcdserverpb.KV/Range`.
    pub name: &'static str,
}

const fn method(weight: usize, path: &'static str, name: &'static str) -> Method {
    Method { weight, path, name }
}

pub const METHODS: [Method; 49] = [
    method(60, "kv/range", "etcdserverpb.KV/Range"),
    method(50, "kv/put", "etcdserverpb.KV/Put"),
    method(20, "kv/deleterange", "etcdserverpb.KV/DeleteRange"),
    method(60, "kv/txn", "etcdserverpb.KV/Txn"),
    method(2, "kv/compaction", "etcdserverpb.KV/Compact"),
    method(4, "", "etcdserverpb.Watch/Watch"),
    method(9, "lease/grant", "etcdserverpb.Lease/LeaseGrant"),
    method(3, "lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    method(3, "lease/keepalive", "etcdserverpb.Lease/LeaseKeepAlive"),
    method(6, "lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    method(2, "lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    method(1, "cluster/member/add", "etcdserverpb.Cluster/MemberAdd"),
    method(1, "cluster/member/remove", "etcdserverpb.Cluster/MemberRemove"),
    method(1, "cluster/member/update", "etcdserverpb.Cluster/MemberUpdate"),
    method(2, "cluster/member/list", "etcdserverpb.Cluster/MemberList"),
    method(1, "cluster/member/promote", "etcdserverpb.Cluster/MemberPromote"),
    method(3, "maintenance/alarm", "etcdserverpb.Maintenance/Alarm"),
    method(1, "maintenance/status", "etcdserverpb.Maintenance/Status"),
    method(1, "maintenance/defragment", "etcdserverpb.Maintenance/Defragment"),
    method(1, "maintenance/hash", "etcdserverpb.Maintenance/Hash"),
    method(3, "maintenance/hashkv", "etcdserverpb.Maintenance/HashKV"),
    method(1, "", "etcdserverpb.Maintenance/Snapshot"),
    method(1, "maintenance/transfer-leadership", "etcdserverpb.Maintenance/MoveLeader"),
    method(1, "maintenance/downgrade", "etcdserverpb.Maintenance/Downgrade"),
    method(3, "auth/status", "etcdserverpb.Auth/AuthStatus"),
    method(4, "auth/authenticate", "etcdserverpb.Auth/Authenticate"),
    method(4, "auth/user/add", "etcdserverpb.Auth/UserAdd"),
    method(4, "auth/user/get", "etcdserverpb.Auth/UserGet"),
    method(2, "auth/user/list", "etcdserverpb.Auth/UserList"),
    method(2, "auth/user/delete", "etcdserverpb.Auth/UserDelete"),
    method(2, "auth/user/changepw", "etcdserverpb.Auth/UserChangePassword"),
    method(5, "auth/user/grant", "etcdserverpb.Auth/UserGrantRole"),
    method(2, "auth/user/revoke", "etcdserverpb.Auth/UserRevokeRole"),
    method(4, "auth/role/add", "etcdserverpb.Auth/RoleAdd"),
    method(4, "auth/role/get", "etcdserverpb.Auth/RoleGet"),
    method(2, "auth/role/list", "etcdserverpb.Auth/RoleList"),
    method(2, "auth/role/delete", "etcdserverpb.Auth/RoleDelete"),
    method(7, "auth/role/grant", "etcdserverpb.Auth/RoleGrantPermission"),
    method(2, "auth/role/revoke", "etcdserverpb.Auth/RoleRevokePermission"),
    method(1, "auth/disable", "etcdserverpb.Auth/AuthDisable"),
    method(2, "lock/lock", "v3lockpb.Lock/Lock"),
    method(2, "lock/unlock", "v3lockpb.Lock/Unlock"),
    method(2, "election/campaign", "v3electionpb.Election/Campaign"),
    method(2, "election/proclaim", "v3electionpb.Election/Proclaim"),
    method(2, "election/leader", "v3electionpb.Election/Leader"),
    method(1, "", "v3electionpb.Election/Observe"),
    method(2, "election/resign", "v3electionpb.Election/Resign"),
    // Enabling auth needs users, so sessions without them never choose this method.
    method(0, "auth/enable", "etcdserverpb.Auth/AuthEnable"),
    method(1, "kv/lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
];

/// The additional methods of the sessions that are compared only with etcd 3.7: `RangeStream`, which 3.5.1 lacks, and
/// `AuthEnable`, which needs users.
pub const LATER: [Method; 2] =
    [method(5, "", "etcdserverpb.KV/RangeStream"), method(5, "auth/enable", "etcdserverpb.Auth/AuthEnable")];

/// The first requests of a session with auth, as (gateway path, JSON body). They create users and roles, enable auth,
/// and log each user in.
pub const USERS: [(&str, &str); 15] = [
    ("auth/user/add", r#"{"name":"root","password":"p"}"#),
    ("auth/user/add", r#"{"name":"ann","password":"p"}"#),
    ("auth/user/add", r#"{"name":"bob","password":"p"}"#),
    ("auth/role/add", r#"{"name":"root"}"#),
    ("auth/role/add", r#"{"name":"reader"}"#),
    ("auth/role/grant", r#"{"name":"reader","perm":{"key":"YQ==","range_end":"ZA=="}}"#),
    ("auth/role/add", r#"{"name":"writer"}"#),
    (
        "auth/role/grant",
        r#"{"name":"writer","perm":{"permType":"READWRITE","key":"YQ==","range_end":"Yg=="}}"#,
    ),
    ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
    ("auth/user/grant", r#"{"user":"ann","role":"writer"}"#),
    ("auth/user/grant", r#"{"user":"bob","role":"reader"}"#),
    ("auth/enable", "{}"),
    ("auth/authenticate", r#"{"name":"root","password":"p"}"#),
    ("auth/authenticate", r#"{"name":"ann","password":"p"}"#),
    ("auth/authenticate", r#"{"name":"bob","password":"p"}"#),
];
