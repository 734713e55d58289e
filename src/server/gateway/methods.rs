//! Maps the JSON gateway's HTTP paths to gRPC methods. The paths follow no rule, so this is a table: first etcd's
//! paths, then Kontiki's own.

use std::collections::BTreeMap;

use axum::http::Uri;
use prost_reflect::MessageDescriptor;

use super::json::Json;
use crate::wire::DESCRIPTORS;

/// Each gateway path under `/v3/`, paired with the gRPC method that it calls.
const PATHS: [(&str, &str); 65] = [
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "/etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
    ("kontiki/archive/timeline", "/kontikipb.Archive/Timeline"),
    ("kontiki/archive/snapshot", "/kontikipb.Archive/Snapshot"),
    ("kontiki/browse/whoami", "/kontikipb.Browse/WhoAmI"),
    ("kontiki/browse/history", "/kontikipb.Browse/KeyHistory"),
    ("kontiki/overview/get", "/kontikipb.Overview/Get"),
    ("kontiki/overview/moveleader", "/kontikipb.Overview/MoveLeader"),
    ("kontiki/quota/set", "/kontikipb.Quotas/Set"),
    ("kontiki/quota/remove", "/kontikipb.Quotas/Remove"),
    ("kontiki/quota/list", "/kontikipb.Quotas/List"),
    ("kontiki/usage/sizes", "/kontikipb.Usage/Sizes"),
    ("kontiki/usage/load", "/kontikipb.Usage/Load"),
    ("kontiki/usage/watches", "/kontikipb.Usage/Watches"),
    ("kontiki/usage/leases", "/kontikipb.Usage/Leases"),
    ("kontiki/usage/locks", "/kontikipb.Usage/Locks"),
];

/// A gRPC method as the JSON gateway needs it: its URI, its message types, and whether each side streams.
pub(super) struct Rpc {
    pub uri: Uri,
    pub input: MessageDescriptor,
    pub client_streams: bool,
    pub server_streams: bool,
    output: MessageDescriptor,
}

impl Rpc {
    /// Looks up the gRPC `method`, such as `/etcdserverpb.KV/Put`, in the descriptors.
    fn find(method: &'static str) -> Option<Self> {
        let (service, name) = method.trim_start_matches('/').split_once('/')?;
        let service = DESCRIPTORS.get_service_by_name(service)?;
        let descriptor = service.methods().find(|method| method.name() == name)?;
        Some(Self {
            uri: Uri::from_static(method),
            input: descriptor.input(),
            client_streams: descriptor.is_client_streaming(),
            server_streams: descriptor.is_server_streaming(),
            output: descriptor.output(),
        })
    }

    /// Returns the JSON converter for this method's response messages.
    pub fn json(&self) -> Json {
        Json(self.output.clone())
    }
}

/// The JSON gateway's gRPC methods, keyed by HTTP path under `/v3/`.
pub(super) struct Methods(BTreeMap<&'static str, Rpc>);

impl Methods {
    pub fn new() -> Self {
        let methods = PATHS.into_iter().filter_map(|(path, method)| Some((path, Rpc::find(method)?)));
        Self(methods.collect())
    }

    pub fn get(&self, path: &str) -> Option<&Rpc> {
        self.0.get(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_has_its_method() {
        assert_eq!(Methods::new().0.len(), PATHS.len());
    }
}
