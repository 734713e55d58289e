//! gRPC over madsim's network: the generated clients and servers around the shipped handlers.

use std::{
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{FutureExt as _, Stream, StreamExt, stream};
use kontiki::{
    server::api::{Api, MemberApi},
    wire::{
        etcdserverpb::{
            self as pb, auth_client::AuthClient, auth_server::AuthServer, cluster_client::ClusterClient,
            cluster_server::ClusterServer, kv_client::KvClient, kv_server::KvServer,
            lease_client::LeaseClient, lease_server::LeaseServer, maintenance_client::MaintenanceClient,
            maintenance_server::MaintenanceServer, watch_client::WatchClient, watch_server::WatchServer,
        },
        v3electionpb::{election_client::ElectionClient, election_server::ElectionServer},
        v3lockpb::{lock_client::LockClient, lock_server::LockServer},
    },
};
use tokio::sync::mpsc;
use tonic::{
    Request, Status, Streaming,
    transport::{Channel, Endpoint, Server},
};

use crate::{
    base::units::Address,
    drivers::{
        host::{Proof, Renewed, only_renewal, renewals, with_proof},
        reach::Rpc,
        storm::forward,
        streams::{Opening, Part, Parts, pump, while_read},
    },
    history::{Call, Reply},
};

const PORT: u16 = 2379;

/// Serves clients at an address until the node dies.
pub(super) async fn serve<M: MemberApi>(address: Address, api: Api<M>) {
    let at = SocketAddr::from(([10, 0, 0, address as u8], PORT));
    let served = Server::builder()
        .add_service(KvServer::new(api.clone()))
        .add_service(WatchServer::new(api.clone()))
        .add_service(LeaseServer::new(api.clone()))
        .add_service(ClusterServer::new(api.clone()))
        .add_service(AuthServer::new(api.clone()))
        .add_service(LockServer::new(api.clone()))
        .add_service(ElectionServer::new(api.clone()))
        .add_service(MaintenanceServer::new(api))
        .serve(at)
        .await;
    // Without it nobody could call the member, which says nothing about the member.
    served.expect("an address is free once the node that had it was killed");
}

fn unavailable(error: tonic::transport::Error) -> Status {
    Status::unavailable(error.to_string())
}

/// A connection to the member at an address.
pub(super) fn channel(address: Address) -> Result<Channel, Status> {
    let endpoint = Endpoint::from_shared(format!("http://10.0.0.{address}:{PORT}")).map_err(unavailable)?;
    Ok(endpoint.connect_lazy())
}

/// Each method gets a boxed future of its own. As one future, they would be a function that is slow to compile.
macro_rules! remote {
    ($channel:ident, $call:ident, $envelope:ident; $($name:ident => $client:ident::$method:ident;)*) => {
        match $call {
            $(Call::$name(request) => async move {
                let rpc = Rpc::with(stringify!($name), &request);
                let answer = $client::new($channel).$method($envelope.map(|()| request)).await;
                rpc.answered(&answer);
                answer.map(|response| Reply::from(response.into_inner()))
            }.boxed(),)*
            Call::LeaseKeepAlive(request) => {
                async move { only_renewal(renew($channel, vec![request.id], $envelope).await?) }.boxed()
            }
        }.await
    };
}

/// Calls the member at an address.
pub(super) async fn call(address: Address, call: Call, envelope: Request<()>) -> Result<Reply, Status> {
    let channel = channel(address)?;
    remote! { channel, call, envelope;
        Range => KvClient::range;
        Put => KvClient::put;
        DeleteRange => KvClient::delete_range;
        Txn => KvClient::txn;
        Compact => KvClient::compact;
        LeaseGrant => LeaseClient::lease_grant;
        LeaseRevoke => LeaseClient::lease_revoke;
        LeaseTimeToLive => LeaseClient::lease_time_to_live;
        LeaseLeases => LeaseClient::lease_leases;
        MemberAdd => ClusterClient::member_add;
        MemberRemove => ClusterClient::member_remove;
        MemberUpdate => ClusterClient::member_update;
        MemberList => ClusterClient::member_list;
        MemberPromote => ClusterClient::member_promote;
        Alarm => MaintenanceClient::alarm;
        Status => MaintenanceClient::status;
        Defragment => MaintenanceClient::defragment;
        Hash => MaintenanceClient::hash;
        HashKv => MaintenanceClient::hash_kv;
        MoveLeader => MaintenanceClient::move_leader;
        Downgrade => MaintenanceClient::downgrade;
        AuthEnable => AuthClient::auth_enable;
        AuthDisable => AuthClient::auth_disable;
        AuthStatus => AuthClient::auth_status;
        Authenticate => AuthClient::authenticate;
        UserAdd => AuthClient::user_add;
        UserGet => AuthClient::user_get;
        UserList => AuthClient::user_list;
        UserDelete => AuthClient::user_delete;
        UserChangePassword => AuthClient::user_change_password;
        UserGrantRole => AuthClient::user_grant_role;
        UserRevokeRole => AuthClient::user_revoke_role;
        RoleAdd => AuthClient::role_add;
        RoleGet => AuthClient::role_get;
        RoleList => AuthClient::role_list;
        RoleDelete => AuthClient::role_delete;
        RoleGrantPermission => AuthClient::role_grant_permission;
        RoleRevokePermission => AuthClient::role_revoke_permission;
        Lock => LockClient::lock;
        Unlock => LockClient::unlock;
        Campaign => ElectionClient::campaign;
        Proclaim => ElectionClient::proclaim;
        Leader => ElectionClient::leader;
        Resign => ElectionClient::resign;
    }
}

/// Renews leases on one stream.
pub(super) async fn renew(
    channel: Channel,
    leases: Vec<i64>,
    envelope: Request<()>,
) -> Result<Renewed, Status> {
    let (count, rpc) = (leases.len(), Rpc::of("LeaseKeepAlive"));
    let renewed =
        LeaseClient::new(channel).lease_keep_alive(envelope.map(|()| rpc.sending(renewals(leases)))).await?;
    Ok(renewed.into_inner().take(count).inspect(|answer| rpc.answered(answer)).collect().await)
}

/// Opens any other stream with the member at an address.
pub(super) async fn open(address: Address, opening: Opening, envelope: Request<()>, parts: Parts) {
    let method = opening.name();
    let reading = async {
        let channel = match channel(address) {
            Ok(channel) => channel,
            Err(status) => return drop(parts.send(Err(status)).await),
        };
        match opening {
            Opening::Call(request) => {
                drop(parts.send(call(address, request, envelope).await.map(Part::Reply)).await)
            }
            Opening::RangeStream(request) => {
                let rpc = Rpc::with(method, &request);
                let opened = KvClient::new(channel).range_stream(envelope.map(|()| request)).await;
                pump(rpc, opened, Part::Range, &parts).await;
            }
            Opening::Observe(request) => {
                let rpc = Rpc::with(method, &request);
                let opened = ElectionClient::new(channel).observe(envelope.map(|()| request)).await;
                pump(rpc, opened, Part::reply, &parts).await;
            }
            Opening::Snapshot => {
                let (rpc, request) = (Rpc::with(method, &()), envelope.map(|()| pb::SnapshotRequest {}));
                pump(rpc, MaintenanceClient::new(channel).snapshot(request).await, Part::Snapshot, &parts)
                    .await;
            }
            Opening::IdleWatch => {
                let opened = WatchClient::new(channel).watch(envelope.map(|()| stream::pending())).await;
                pump(Rpc::of(method), opened, Part::Watch, &parts).await;
            }
            Opening::IdleKeepAlive => {
                let opened =
                    LeaseClient::new(channel).lease_keep_alive(envelope.map(|()| stream::pending())).await;
                pump(Rpc::of(method), opened, Part::reply, &parts).await;
            }
        }
    };
    while_read(&parts, reading).await;
}

/// Watches over a stream with the member at an address.
pub(super) async fn watch(
    address: Address,
    proof: Option<Proof>,
    requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
    responses: mpsc::Sender<Result<pb::WatchResponse, Status>>,
) {
    let rpc = Rpc::of("Watch");
    match open_watch(channel(address), proof, rpc.sending(Requests(requests))).await {
        // Who drops the responses drops the requests too, and their end is the stream's.
        Ok(stream) => forward(stream.inspect(|answer| rpc.answered(answer)), responses).await,
        Err(status) => forward(stream::iter([Err(status)]), responses).await,
    }
}

async fn open_watch(
    channel: Result<Channel, Status>,
    proof: Option<Proof>,
    requests: impl Stream<Item = pb::WatchRequest> + Send + Sync + 'static,
) -> Result<Streaming<pb::WatchResponse>, Status> {
    Ok(WatchClient::new(channel?).watch(with_proof(requests, proof.as_ref())).await?.into_inner())
}

/// Requests as they come.
struct Requests(mpsc::UnboundedReceiver<pb::WatchRequest>);

impl Stream for Requests {
    type Item = pb::WatchRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
    }
}
