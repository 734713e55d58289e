//! The table of gRPC methods. The router, the relay, the HTTP/2 server and the metrics all look a request's method up here.
//!
//! A new RPC needs one row in [`METHODS`] and one handler.

use super::{
    auth,
    call::{self, Call, Responding},
    cluster, election, error, health, kv, lease, lock, maintenance,
    meter::Intake,
    watch,
};
use crate::wire::grpc::split_path;

/// One gRPC method.
pub(crate) struct Method {
    /// `/service/method`. The row of one of Kontiki's own services stands for all its methods, and has no method's name.
    pub path: &'static str,
    /// The call's type, by the name that gRPC's metrics give it.
    pub streaming: &'static str,
    pub(super) intake: Intake,
    pub relaying: Relaying,
    pub runs: Runs,
    /// Serves a call on this member.
    pub serve: fn(Call) -> Responding,
}

/// What the relay does with a call while this member is degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relaying {
    /// The call is served here, because it reports this member's condition.
    Never,
    /// Like `Never`, but the call waits until this member has the current users and roles.
    Inspect,
    /// Like `Inspect`, but the relay target checks the client's token.
    Status,
    /// The call is served here, because it reads or changes this member's own data.
    Local,
    /// The call is forwarded. One that already waits here is repeated at the relay target.
    Read,
    /// Like `Read`, but a write that was proposed here is not repeated: the relay target looks up its receipt.
    Write,
    /// The call is forwarded, and never repeated: it changes something, and has no receipt.
    Change,
    /// Like `Change`, but later writes may overtake it: it can take long, and overwrites nothing.
    Compact,
    /// Like `Change`, but only where passwords may go to the relay target.
    Auth,
    /// Like `Read`, but only where passwords may go to the relay target.
    Login,
    /// The call for a lock or an election stays here. Once it has its place in the queue, it waits at the relay target too.
    Queue,
    /// The stream is forwarded only if this member is stalled or has no leader. One that is open here is mirrored.
    Watch,
    /// The stream is forwarded only if this member is stalled or has no leader.
    Observe,
    /// The stream stays here, and each batch of its renewals is forwarded.
    KeepAlive,
}

impl Relaying {
    /// Whether the call must stay behind the endpoint's earlier writes.
    pub const fn is_ordered(self) -> bool {
        matches!(self, Self::Write | Self::Change | Self::Auth | Self::Queue)
    }

    /// Whether the endpoint's writes keep their route until the call has ended. A call for a lock may wait for ever.
    pub const fn holds_route(self) -> bool {
        matches!(self, Self::Write | Self::Change | Self::Auth)
    }

    pub const fn may_have_password(self) -> bool {
        matches!(self, Self::Auth | Self::Login)
    }

    /// Whether the call starts here only once this member has applied all that it has acknowledged. Streams wait for that with each
    /// of their requests instead, and the other exceptions report this member's own condition.
    pub const fn needs_floor(self) -> bool {
        !matches!(self, Self::Never | Self::Inspect | Self::Status | Self::Watch | Self::KeepAlive)
    }
}

/// Where a call of an HTTP/2 connection runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Runs {
    /// In its connection's task. The method is frequent, waits for others, and does little itself.
    Inline,
    /// In a task of its own.
    Task,
}

/// Makes the rows from `Name: form(handler), Intake, Relaying, Runs;`. The form is a function of [`call`].
macro_rules! methods {
    ($($service:literal { $($name:ident: $form:ident($handler:path), $intake:ident, $relaying:ident, $runs:ident;)+ })+) => {
        &[$($(Method {
            path: concat!("/", $service, "/", stringify!($name)),
            streaming: methods!(@streaming $form),
            intake: Intake::$intake,
            relaying: Relaying::$relaying,
            runs: Runs::$runs,
            serve: |call| call::$form(call, $handler),
        },)+)+]
    };
    (@streaming responses) => { "server_stream" };
    (@streaming streams) => { "bidi_stream" };
    (@streaming watches) => { "bidi_stream" };
    (@streaming $form:ident) => { "unary" };
}

/// The methods of etcd's API and of the health service. They are searched in order, so the frequent ones come first.
pub(crate) static METHODS: &[Method] = methods! {
    "etcdserverpb.KV" {
        Range:                large(kv::range),                         InTurn,   Read,      Inline;
        Put:                  large(kv::put),                           InTurn,   Write,     Inline;
        Txn:                  large(kv::txn),                           InTurn,   Write,     Inline;
        DeleteRange:          large(kv::delete_range),                  InTurn,   Write,     Task;
        Compact:              unary(kv::compact),                       InTurn,   Compact,   Task;
        RangeStream:          responses(kv::range_stream),              InTurn,   Read,      Task;
    }
    "etcdserverpb.Watch" {
        Watch:                watches(watch::watch),                    Messages, Watch,     Inline;
    }
    "etcdserverpb.Lease" {
        LeaseKeepAlive:       streams(lease::lease_keep_alive),         Messages, KeepAlive, Inline;
        LeaseGrant:           unary(lease::lease_grant),                InTurn,   Write,     Task;
        LeaseRevoke:          unary(lease::lease_revoke),               InTurn,   Write,     Task;
        LeaseTimeToLive:      whole(lease::lease_time_to_live),         InTurn,   Read,      Task;
        LeaseLeases:          whole(lease::lease_leases),               InTurn,   Read,      Task;
    }
    "etcdserverpb.Cluster" {
        MemberAdd:            unary(cluster::member_add),               InTurn,   Change,    Task;
        MemberRemove:         unary(cluster::member_remove),            InTurn,   Change,    Task;
        MemberUpdate:         unary(cluster::member_update),            InTurn,   Change,    Task;
        MemberList:           unary(cluster::member_list),              InTurn,   Read,      Task;
        MemberPromote:        unary(cluster::member_promote),           InTurn,   Change,    Task;
    }
    "etcdserverpb.Maintenance" {
        Alarm:                unary(maintenance::alarm),                InTurn,   Local,     Task;
        Status:               unary(maintenance::status),               InTurn,   Status,    Task;
        Defragment:           unary(maintenance::defragment),           InTurn,   Inspect,   Task;
        Hash:                 unary(maintenance::hash),                 InTurn,   Local,     Task;
        HashKV:               unary(maintenance::hash_kv),              InTurn,   Local,     Task;
        Snapshot:             responses(maintenance::snapshot),         InTurn,   Local,     Task;
        MoveLeader:           unary(maintenance::move_leader),          InTurn,   Local,     Task;
        Downgrade:            unary(maintenance::downgrade),            InTurn,   Local,     Task;
    }
    "etcdserverpb.Auth" {
        AuthEnable:           unary(auth::auth_enable),                 InTurn,   Auth,      Task;
        AuthDisable:          unary(auth::auth_disable),                InTurn,   Auth,      Task;
        AuthStatus:           unary(auth::auth_status),                 InTurn,   Auth,      Task;
        Authenticate:         unary(auth::authenticate),                InTurn,   Login,     Task;
        UserAdd:              unary(auth::user_add),                    InTurn,   Auth,      Task;
        UserGet:              unary(auth::user_get),                    InTurn,   Auth,      Task;
        UserList:             unary(auth::user_list),                   InTurn,   Auth,      Task;
        UserDelete:           unary(auth::user_delete),                 InTurn,   Auth,      Task;
        UserChangePassword:   unary(auth::user_change_password),        InTurn,   Auth,      Task;
        UserGrantRole:        unary(auth::user_grant_role),             InTurn,   Auth,      Task;
        UserRevokeRole:       unary(auth::user_revoke_role),            InTurn,   Auth,      Task;
        RoleAdd:              unary(auth::role_add),                    InTurn,   Auth,      Task;
        RoleGet:              unary(auth::role_get),                    InTurn,   Auth,      Task;
        RoleList:             unary(auth::role_list),                   InTurn,   Auth,      Task;
        RoleDelete:           unary(auth::role_delete),                 InTurn,   Auth,      Task;
        RoleGrantPermission:  unary(auth::role_grant_permission),       InTurn,   Auth,      Task;
        RoleRevokePermission: unary(auth::role_revoke_permission),      InTurn,   Auth,      Task;
    }
    "v3lockpb.Lock" {
        Lock:                 waiting(lock::lock),                      AtOnce,   Queue,     Task;
        Unlock:               unary(lock::unlock),                      AtOnce,   Change,    Task;
    }
    "v3electionpb.Election" {
        Campaign:             waiting(election::campaign),              AtOnce,   Queue,     Task;
        Proclaim:             unary(election::proclaim),                AtOnce,   Change,    Task;
        Leader:               whole(election::leader),                  AtOnce,   Read,      Task;
        Observe:              responses(election::observe),             AtOnce,   Observe,   Task;
        Resign:               unary(election::resign),                  AtOnce,   Change,    Task;
    }
    "grpc.health.v1.Health" {
        Check:                unary(health::check),                     InTurn,   Never,     Task;
        List:                 unary(health::list),                      InTurn,   Never,     Task;
        Watch:                responses(health::watch),                 AtOnce,   Never,     Task;
    }
};

/// Kontiki's own services. Their handlers are in `inspect`, behind tonic's generated servers.
static OWN_SERVICES: [Method; 5] = [
    Method::own("/kontikipb.Archive/", Relaying::Local),
    Method::own("/kontikipb.Browse/", Relaying::Local),
    Method::own("/kontikipb.Overview/", Relaying::Inspect),
    Method::own("/kontikipb.Quotas/", Relaying::Change),
    Method::own("/kontikipb.Usage/", Relaying::Inspect),
];

impl Method {
    const fn own(path: &'static str, relaying: Relaying) -> Self {
        Self {
            path,
            streaming: "unary",
            intake: Intake::InTurn,
            relaying,
            runs: Runs::Task,
            serve: call::own,
        }
    }

    /// The method that a request's path names.
    pub fn find(path: &str) -> Option<&'static Self> {
        let own = || OWN_SERVICES.iter().find(|own| path.starts_with(own.path));
        METHODS.iter().find(|method| method.path == path).or_else(own)
    }

    /// Whether a call with this path runs in its connection's task.
    pub fn is_inline(path: &str) -> bool {
        Self::find(path).is_some_and(|method| method.runs == Runs::Inline)
    }

    /// Whether the row is that of one of Kontiki's own services.
    pub fn is_own(&self) -> bool {
        self.path.ends_with('/')
    }

    /// The error for a path that names no method.
    pub(super) fn unknown(path: &str) -> tonic::Status {
        let (service, _) = split_path(path);
        let is_known = METHODS.iter().any(|method| split_path(method.path).0 == service);
        if is_known { error::unknown_method(path) } else { error::unknown_service(service) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::DESCRIPTORS;

    #[test]
    fn each_method_of_the_protos_has_a_row_of_its_type() {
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
                assert_eq!(row.intake == Intake::Messages, method.is_client_streaming(), "{path}");
                rows += usize::from(!row.is_own());
            }
        }
        assert_eq!(rows + 3, METHODS.len(), "only the health service is not in proto/");
    }
}
