//! Makes the calls of simulated clients through an [`Api`], for both drivers. With the event-loop driver, the `Api` is
//! a member's router, and these functions run in the member's process. With the madsim driver it is a connection, and
//! they run in the clients' process.

use std::any::type_name_of_val;

use futures_util::{Stream, StreamExt, stream};
use kontiki::{
    server::api::{Api, MemberApi},
    wire::{
        etcdserverpb::{
            self as pb, auth_server::Auth, cluster_server::Cluster, kv_server::Kv, lease_server::Lease,
            maintenance_server::Maintenance,
        },
        v3electionpb::election_server::Election,
        v3lockpb::lock_server::Lock,
    },
};
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Status};

use crate::{
    drivers::{
        holds,
        host::{Host, Process, Proof, Renewed, connection_reset, only_renewal, renewals, with_proof},
        reach::Rpc,
        streams::{Opening, Part, Parts, forward_responses, run_until_receiver_drops},
    },
    history::{Call, Reply},
};

/// Runs `handler` as a task of `process`, and returns its result, or "connection reset" if the process exits first.
/// Dropping the future cancels the handler.
pub(crate) async fn run_in<H: Host, T: Send + 'static>(
    host: &H,
    process: Process,
    handler: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    run_as(host, process, type_name_of_val(&handler), handler).await
}

/// Runs `handler` as a task of `process`, as [`run_in`] does. `name` identifies the kind of task for injected pauses
/// and traces.
pub(super) async fn run_as<H: Host, T: Send + 'static>(
    host: &H,
    process: Process,
    name: &'static str,
    handler: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    let (mut reply, replied) = oneshot::channel();
    let handling = async move {
        // As with a real connection, the handler is cancelled when its client goes away.
        let result = tokio::select! {
            biased;
            () = reply.closed() => return,
            result = handler => result,
        };
        drop(reply.send(result));
    };
    host.spawn(process, holds::task(host, name, handling));
    replied.await.unwrap_or_else(|_| Err(connection_reset()))
}

/// Opens a watch stream on `api`, sends it `requests`, and forwards its responses to `responses` until either side
/// closes.
pub(super) async fn serve_watch<M: MemberApi>(
    api: Api<M>,
    proof: Option<Proof>,
    requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
    responses: mpsc::Sender<Result<pb::WatchResponse, Status>>,
) {
    let requests =
        stream::unfold(requests, |mut receiver| async { Some((receiver.recv().await?, receiver)) });
    let rpc = Rpc::of("Watch");
    let requests = rpc.sending(requests).map(Ok);
    match api.watch_over(with_proof(Box::pin(requests), proof.as_ref())).await {
        Ok(served) => {
            forward(served.into_inner().inspect(|result| rpc.record_response(result)), responses).await
        }
        Err(status) => drop(responses.send(Err(status)).await),
    }
}

/// Makes the call or opens the stream that `opening` describes, with the metadata of `envelope`, and forwards each
/// response to `parts`. It is cancelled when the receiver of `parts` is dropped.
pub(super) async fn open<M: MemberApi>(api: Api<M>, opening: Opening, envelope: Request<()>, parts: Parts) {
    let method = opening.name();
    let serving = async {
        match opening {
            Opening::Call(call) => {
                let result = dispatch(&api, call, envelope).await;
                drop(parts.send(result.map(Part::Reply)).await);
            }
            Opening::RangeStream(request) => {
                let rpc = Rpc::with(method, &request);
                forward_responses(
                    rpc,
                    api.range_stream(envelope.map(|()| request)).await,
                    Part::Range,
                    &parts,
                )
                .await;
            }
            Opening::Observe(request) => {
                let rpc = Rpc::with(method, &request);
                forward_responses(rpc, api.observe(envelope.map(|()| request)).await, Part::reply, &parts)
                    .await;
            }
            Opening::Snapshot => {
                let rpc = Rpc::with(method, &());
                let request = envelope.map(|()| pb::SnapshotRequest {});
                forward_responses(rpc, api.snapshot(request).await, Part::Snapshot, &parts).await;
            }
            Opening::IdleWatch => {
                let opened = api.watch_over(envelope.map(|()| stream::pending())).await;
                forward_responses(Rpc::of(method), opened, Part::Watch, &parts).await;
            }
            Opening::IdleKeepAlive => {
                let opened = api.keep_alive_over(envelope.map(|()| stream::pending())).await;
                forward_responses(Rpc::of(method), opened, Part::reply, &parts).await;
            }
        }
    };
    run_until_receiver_drops(&parts, serving).await;
}

/// Forwards the items of `from` to `to`, until the stream ends or the channel's receiver is dropped.
pub async fn forward<T>(mut from: impl Stream<Item = T> + Unpin, to: mpsc::Sender<T>) {
    while let Some(next) = from.next().await {
        if to.send(next).await.is_err() {
            return;
        }
    }
}

macro_rules! dispatch {
    ($api:ident, $call:ident, $envelope:ident; $($name:ident => $service:ident::$method:ident;)* ; $($other:pat => $other_body:expr,)*) => {
        match $call {
            $(Call::$name(request) => {
                let rpc = Rpc::with(stringify!($name), &request);
                let result = $service::$method($api, $envelope.map(|()| request)).await;
                rpc.record_response(&result);
                result.map(|response| Reply::from(response.into_inner()))
            })*
            $($other => $other_body,)*
        }
    };
}

/// Calls the gRPC method of `api` that matches `call`, with the metadata of `envelope`, and returns its reply.
pub(super) async fn dispatch<M: MemberApi>(
    api: &Api<M>,
    call: Call,
    envelope: Request<()>,
) -> Result<Reply, Status> {
    dispatch! { api, call, envelope;
        Range => Kv::range;
        Put => Kv::put;
        DeleteRange => Kv::delete_range;
        Txn => Kv::txn;
        Compact => Kv::compact;
        LeaseGrant => Lease::lease_grant;
        LeaseRevoke => Lease::lease_revoke;
        LeaseTimeToLive => Lease::lease_time_to_live;
        LeaseLeases => Lease::lease_leases;
        MemberAdd => Cluster::member_add;
        MemberRemove => Cluster::member_remove;
        MemberUpdate => Cluster::member_update;
        MemberList => Cluster::member_list;
        MemberPromote => Cluster::member_promote;
        Alarm => Maintenance::alarm;
        Status => Maintenance::status;
        Defragment => Maintenance::defragment;
        Hash => Maintenance::hash;
        HashKv => Maintenance::hash_kv;
        MoveLeader => Maintenance::move_leader;
        Downgrade => Maintenance::downgrade;
        AuthEnable => Auth::auth_enable;
        AuthDisable => Auth::auth_disable;
        AuthStatus => Auth::auth_status;
        Authenticate => Auth::authenticate;
        UserAdd => Auth::user_add;
        UserGet => Auth::user_get;
        UserList => Auth::user_list;
        UserDelete => Auth::user_delete;
        UserChangePassword => Auth::user_change_password;
        UserGrantRole => Auth::user_grant_role;
        UserRevokeRole => Auth::user_revoke_role;
        RoleAdd => Auth::role_add;
        RoleGet => Auth::role_get;
        RoleList => Auth::role_list;
        RoleDelete => Auth::role_delete;
        RoleGrantPermission => Auth::role_grant_permission;
        RoleRevokePermission => Auth::role_revoke_permission;
        Lock => Lock::lock;
        Unlock => Lock::unlock;
        Campaign => Election::campaign;
        Proclaim => Election::proclaim;
        Leader => Election::leader;
        Resign => Election::resign;
        ;
        Call::LeaseKeepAlive(request) => only_renewal(renew(api, vec![request.id], envelope).await?),
    }
}

/// Renews `leases` on one keep-alive stream, and returns up to one response per lease.
pub(super) async fn renew<M: MemberApi>(
    api: &Api<M>,
    leases: Vec<i64>,
    envelope: Request<()>,
) -> Result<Renewed, Status> {
    let count = leases.len();
    let rpc = Rpc::of("LeaseKeepAlive");
    let requests = rpc.sending(renewals(leases)).map(Ok).boxed();
    let responses = api.keep_alive_over(envelope.map(|()| requests)).await?.into_inner();
    Ok(responses.take(count).inspect(|result| rpc.record_response(result)).collect().await)
}
