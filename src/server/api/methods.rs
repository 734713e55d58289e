//! The table of gRPC methods, with each method's handler, admission mode and relay policy. The router, the relay, the
//! HTTP/2 server and the metrics all look up a request's method here.
//!
//! A new RPC needs one row in [`METHODS`] and one handler.

use super::{
    auth,
    call::{self, Call, Responding},
    cluster, election, error, health, kv, lease, lock, maintenance,
    meter::AdmissionMode,
    watch,
};
use crate::wire::grpc::split_path;

/// A row of the method table: one gRPC method's path, its handler, and how its calls are admitted, relayed and
/// scheduled.
pub(crate) struct Method {
    /// The HTTP path, `/service/method`. For one of Kontiki's own services it may be just `/service/`, and the row
    /// then covers all methods of that service that have no earlier row.
    pub path: &'static str,
    /// The call type as gRPC's metrics label it: `unary`, `server_stream` or `bidi_stream`.
    pub streaming: &'static str,
    pub(super) admission_mode: AdmissionMode,
    pub relaying: Relaying,
    pub runs: Runs,
    /// Runs the method's handler on this member, without relaying.
    pub serve: fn(Call) -> Responding,
}

/// How calls of a gRPC method are routed while this member is degraded: served locally, or forwarded to the relay
/// target, a healthy peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relaying {
    /// The call is served locally, because it concerns this member. It first waits for the state that it needs.
    Local(Needs),
    /// The call overwrites nothing, so it may overtake writes: a read, a login or a compaction. It is forwarded to the
    /// relay target. A call that is already waiting on this member is retried there.
    Unordered,
    /// The call is a write, and is forwarded to the relay target. A write that this member has already proposed is not
    /// sent again; the relay target looks up its recorded result (receipt) instead.
    Write,
    /// The call is forwarded to the relay target, but never retried there, because it changes state and its result is
    /// not recorded for lookup.
    Change,
    /// The call waits for a lock or an election, and is served locally. Once its key is queued and this member stalls,
    /// it also waits at the relay target.
    Queue,
    /// A new watch stream is forwarded only if this member is stalled or has no leader. A stream that is open on this
    /// member is mirrored: its watches also run at the relay target.
    Watch,
    /// A stream that observes an election is forwarded to the relay target only if this member is stalled, has no
    /// leader, or is behind responses that it has relayed.
    Observe,
    /// A lease keep-alive stream stays on this member, which forwards each batch of its renewals to the relay target.
    KeepAlive,
}

/// Which part of a member's state must have caught up with its relayed responses before it serves a local call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// No part, because the call reports this member's own health.
    Nothing,
    /// The users and roles, unless the relay target validates the client's token. Any user may make the call.
    Token,
    /// The users and roles, so that permissions are checked correctly.
    Users,
    /// All data.
    Data,
}

impl Relaying {
    /// Returns whether a call must not overtake earlier writes that this member accepted from clients, whether those
    /// were served locally or relayed.
    pub const fn is_ordered(self) -> bool {
        matches!(self, Self::Write | Self::Change | Self::Queue)
    }

    /// Returns whether a call may start locally only after this member has applied everything that it has acknowledged,
    /// including in relayed responses. Watch and keep-alive streams wait per request instead.
    pub const fn needs_floor(self) -> bool {
        !matches!(
            self,
            Self::Local(Needs::Nothing | Needs::Token | Needs::Users) | Self::Watch | Self::KeepAlive
        )
    }
}

/// Which task serves a call that arrives on an HTTP/2 connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Runs {
    /// The call runs in its connection's task. This suits frequent methods that mostly wait and compute little.
    Inline,
    /// The call runs in a separately spawned task.
    Task,
}

/// Builds the method table from rows of the form `Name: adapter(handler), AdmissionMode, Relaying, Runs;`, where the
/// adapter is a function in [`call`].
macro_rules! methods {
    ($($service:literal { $($name:ident: $form:ident($handler:path), $admission_mode:ident, $relaying:ident$(($needs:ident))?, $runs:ident;)+ })+) => {
        &[$($(Method {
            path: concat!("/", $service, "/", stringify!($name)),
            streaming: methods!(@streaming $form),
            admission_mode: AdmissionMode::$admission_mode,
            relaying: Relaying::$relaying$((Needs::$needs))?,
            runs: Runs::$runs,
            serve: |call| call::$form(call, $handler),
        },)+)+]
    };
    (@streaming server_stream) => { "server_stream" };
    (@streaming bidi_stream) => { "bidi_stream" };
    (@streaming watch_stream) => { "bidi_stream" };
    (@streaming $form:ident) => { "unary" };
}

/// All methods of etcd's API and of the gRPC health service. Lookup is a linear search, so the most frequent methods
/// come first.
pub(crate) static METHODS: &[Method] = methods! {
    "etcdserverpb.KV" {
        Range:                large_unary(kv::range),                    Queued,   Unordered,      Inline;
        Put:                  large_unary(kv::put),                      Queued,   Write,          Inline;
        Txn:                  large_unary(kv::txn),                      Queued,   Write,          Inline;
        DeleteRange:          large_unary(kv::delete_range),             Queued,   Write,          Task;
        Compact:              unary(kv::compact),                        Queued,   Unordered,      Task;
        RangeStream:          server_stream(kv::range_stream),           Queued,   Unordered,      Task;
    }
    "etcdserverpb.Watch" {
        Watch:                watch_stream(watch::watch),                Messages, Watch,          Inline;
    }
    "etcdserverpb.Lease" {
        LeaseKeepAlive:       bidi_stream(lease::lease_keep_alive),      Messages, KeepAlive,      Inline;
        LeaseGrant:           unary(lease::lease_grant),                 Queued,   Write,          Task;
        LeaseRevoke:          unary(lease::lease_revoke),                Queued,   Write,          Task;
        LeaseTimeToLive:      buffered_unary(lease::lease_time_to_live), Queued,   Unordered,      Task;
        LeaseLeases:          buffered_unary(lease::lease_leases),       Queued,   Unordered,      Task;
    }
    "etcdserverpb.Cluster" {
        MemberAdd:            unary(cluster::member_add),                Queued,   Change,         Task;
        MemberRemove:         unary(cluster::member_remove),             Queued,   Change,         Task;
        MemberUpdate:         unary(cluster::member_update),             Queued,   Change,         Task;
        MemberList:           unary(cluster::member_list),               Queued,   Unordered,      Task;
        MemberPromote:        unary(cluster::member_promote),            Queued,   Change,         Task;
    }
    "etcdserverpb.Maintenance" {
        Alarm:                unary(maintenance::alarm),                 Queued,   Local(Data),    Task;
        Status:               unary(maintenance::status),                Queued,   Local(Token),   Task;
        Defragment:           unary(maintenance::defragment),            Queued,   Local(Users),   Task;
        Hash:                 unary(maintenance::hash),                  Queued,   Local(Data),    Task;
        HashKV:               unary(maintenance::hash_kv),               Queued,   Local(Data),    Task;
        Snapshot:             server_stream(maintenance::snapshot),      Queued,   Local(Data),    Task;
        MoveLeader:           unary(maintenance::move_leader),           Queued,   Local(Data),    Task;
        Downgrade:            unary(maintenance::downgrade),             Queued,   Local(Data),    Task;
    }
    "etcdserverpb.Auth" {
        AuthEnable:           unary(auth::auth_enable),                  Queued,   Change,         Task;
        AuthDisable:          unary(auth::auth_disable),                 Queued,   Change,         Task;
        AuthStatus:           unary(auth::auth_status),                  Queued,   Change,         Task;
        Authenticate:         unary(auth::authenticate),                 Queued,   Unordered,      Task;
        UserAdd:              unary(auth::user_add),                     Queued,   Change,         Task;
        UserGet:              unary(auth::user_get),                     Queued,   Change,         Task;
        UserList:             unary(auth::user_list),                    Queued,   Change,         Task;
        UserDelete:           unary(auth::user_delete),                  Queued,   Change,         Task;
        UserChangePassword:   unary(auth::user_change_password),         Queued,   Change,         Task;
        UserGrantRole:        unary(auth::user_grant_role),              Queued,   Change,         Task;
        UserRevokeRole:       unary(auth::user_revoke_role),             Queued,   Change,         Task;
        RoleAdd:              unary(auth::role_add),                     Queued,   Change,         Task;
        RoleGet:              unary(auth::role_get),                     Queued,   Change,         Task;
        RoleList:             unary(auth::role_list),                    Queued,   Change,         Task;
        RoleDelete:           unary(auth::role_delete),                  Queued,   Change,         Task;
        RoleGrantPermission:  unary(auth::role_grant_permission),        Queued,   Change,         Task;
        RoleRevokePermission: unary(auth::role_revoke_permission),       Queued,   Change,         Task;
    }
    "v3lockpb.Lock" {
        Lock:                 blocking_unary(lock::lock),                Exempt,   Queue,          Task;
        Unlock:               unary(lock::unlock),                       Exempt,   Change,         Task;
    }
    "v3electionpb.Election" {
        Campaign:             blocking_unary(election::campaign),        Exempt,   Queue,          Task;
        Proclaim:             unary(election::proclaim),                 Exempt,   Change,         Task;
        Leader:               buffered_unary(election::leader),          Exempt,   Unordered,      Task;
        Observe:              server_stream(election::observe),          Exempt,   Observe,        Task;
        Resign:               unary(election::resign),                   Exempt,   Change,         Task;
    }
    "grpc.health.v1.Health" {
        Check:                unary(health::check),                      Queued,   Local(Nothing), Task;
        List:                 unary(health::list),                       Queued,   Local(Nothing), Task;
        Watch:                server_stream(health::watch),              Exempt,   Local(Nothing), Task;
    }
};

/// The method table rows for Kontiki's own `kontikipb` services. Their handlers are in `inspect`, behind tonic's
/// generated servers.
static OWN_SERVICES: [Method; 6] = [
    Method::own("/kontikipb.Archive/", Relaying::Local(Needs::Data)),
    Method::own("/kontikipb.Browse/WhoAmI", Relaying::Local(Needs::Users)),
    Method::own("/kontikipb.Browse/", Relaying::Local(Needs::Data)),
    Method::own("/kontikipb.Overview/", Relaying::Local(Needs::Users)),
    Method::own("/kontikipb.Quotas/", Relaying::Change),
    Method::own("/kontikipb.Usage/", Relaying::Local(Needs::Users)),
];

impl Method {
    const fn own(path: &'static str, relaying: Relaying) -> Self {
        Self {
            path,
            streaming: "unary",
            admission_mode: AdmissionMode::Queued,
            relaying,
            runs: Runs::Task,
            serve: call::own,
        }
    }

    /// Looks up the gRPC method for an HTTP request path.
    pub fn find(path: &str) -> Option<&'static Self> {
        if let Some(method) = METHODS.iter().find(|method| method.path == path) {
            return Some(method);
        }
        OWN_SERVICES.iter().find(|own| path.starts_with(own.path))
    }

    /// Returns whether a call to `path` runs in its connection's task, rather than in a spawned one.
    pub fn is_inline(path: &str) -> bool {
        Self::find(path).is_some_and(|method| method.runs == Runs::Inline)
    }

    /// Returns whether this row stands for one of Kontiki's own `kontikipb` services, rather than for a method of
    /// etcd's API or the health service.
    pub fn is_own(&self) -> bool {
        self.path.starts_with("/kontikipb.")
    }

    /// Returns whether this method belongs to the Auth service, whose calls may carry passwords.
    pub fn may_have_password(&self) -> bool {
        self.path.starts_with("/etcdserverpb.Auth/")
    }

    /// Returns the `Unimplemented` status for a `path` that matches no method. Its text says whether the service or
    /// only the method is unknown.
    pub(super) fn unknown(path: &str) -> tonic::Status {
        let (service, _) = split_path(path);
        let is_known =
            METHODS.iter().map(|method| split_path(method.path)).any(|(known, _)| known == service);
        if is_known { error::unknown_method(path) } else { error::unknown_service(service) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::DESCRIPTORS;

    #[test]
    fn every_proto_method_has_a_row_with_its_streaming_type() {
        let mut rows = 0;
        for service in DESCRIPTORS.services() {
            for method in service.methods() {
                let path = format!("/{}/{}", service.full_name(), method.name());
                let row = Method::find(&path).unwrap_or_else(|| panic!("{path} has no row"));
                let streaming = match (method.is_client_streaming(), method.is_server_streaming()) {
                    (false, false) => "unary",
                    (false, true) => "server_stream",
                    (true, _) => "bidi_stream",
                };
                assert_eq!(row.streaming, streaming, "{path}");
                assert_eq!(
                    row.admission_mode == AdmissionMode::Messages,
                    method.is_client_streaming(),
                    "{path}"
                );
                rows += usize::from(!row.is_own());
            }
        }
        assert_eq!(rows + 3, METHODS.len(), "only the health service is not in proto/");
    }
}
