//! Implements the tonic-generated server traits of etcd's gRPC services for [`Api`]. Each method encodes its request,
//! passes it to the member's gRPC router, and decodes the response.

use bytes::Bytes;
use prost::{DecodeError, Message};
use tonic::{Request, Response, Status, Streaming};

use super::{
    calls::{Api, single_body},
    member_api::MemberApi,
};
use crate::{
    server::api::Messages,
    wire::{
        etcdserverpb::{self as pb, response_op},
        v3electionpb as election, v3lockpb as lock,
    },
};

/// Implements a gRPC service trait for `Api`. It generates the unary methods that are listed in braces, and copies the
/// items after the list verbatim.
macro_rules! service {
    ($trait:ty, $service:literal { $($name:literal $method:ident($request:ty) -> $response:ty;)* } $($others:tt)*) => {
        #[tonic::async_trait]
        impl<M: MemberApi> $trait for Api<M> {
            $(async fn $method(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                let response = self.response(concat!("/", $service, "/", $name), request.map(single_body)).await?;
                decoded(Message::decode(response))
            })*
            $($others)*
        }
    };
}

fn decoded<T>(message: Result<T, DecodeError>) -> Result<Response<T>, Status> {
    message.map(Response::new).map_err(|error| Status::internal(error.to_string()))
}

/// A partly decoded `TxnResponse`, in which the responses of the individual operations are still encoded.
#[derive(Message)]
struct TxnLevel {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    responses: Vec<Bytes>,
}

/// A partly decoded `ResponseOp`, which has only the still encoded response of a nested transaction, if the operation
/// is one.
#[derive(Message)]
struct NestedTxn {
    #[prost(bytes = "bytes", optional, tag = "4")]
    txn: Option<Bytes>,
}

/// Decodes a `TxnResponse` one nesting level at a time, because it may be nested deeper than the recursion limit of the
/// generated decoder.
fn txn_response(bytes: Bytes) -> Result<pb::TxnResponse, DecodeError> {
    let TxnLevel { header, succeeded, responses } = TxnLevel::decode(bytes)?;
    let operation = |bytes: Bytes| match NestedTxn::decode(bytes.clone())?.txn {
        Some(txn) => {
            Ok(pb::ResponseOp { response: Some(response_op::Response::ResponseTxn(txn_response(txn)?)) })
        }
        None => pb::ResponseOp::decode(bytes),
    };
    Ok(pb::TxnResponse {
        header,
        succeeded,
        responses: responses.into_iter().map(operation).collect::<Result<_, _>>()?,
    })
}

service! {
    pb::kv_server::Kv, "etcdserverpb.KV" {
        "Range" range(pb::RangeRequest) -> pb::RangeResponse;
        "Put" put(pb::PutRequest) -> pb::PutResponse;
        "DeleteRange" delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse;
        "Compact" compact(pb::CompactionRequest) -> pb::CompactionResponse;
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        decoded(txn_response(self.response("/etcdserverpb.KV/Txn", request.map(single_body)).await?))
    }

    type RangeStreamStream = Messages<pb::RangeStreamResponse>;

    async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Result<Response<Messages<pb::RangeStreamResponse>>, Status> {
        self.responses("/etcdserverpb.KV/RangeStream", request.map(single_body)).await
    }
}

service! {
    pb::watch_server::Watch, "etcdserverpb.Watch" {
    }

    type WatchStream = Messages<pb::WatchResponse>;

    async fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Result<Response<Messages<pb::WatchResponse>>, Status> {
        self.watch_over(request).await
    }
}

service! {
    pb::lease_server::Lease, "etcdserverpb.Lease" {
        "LeaseGrant" lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        "LeaseRevoke" lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        "LeaseTimeToLive" lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
        "LeaseLeases" lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    }

    type LeaseKeepAliveStream = Messages<pb::LeaseKeepAliveResponse>;

    async fn lease_keep_alive(&self, request: Request<Streaming<pb::LeaseKeepAliveRequest>>) -> Result<Response<Messages<pb::LeaseKeepAliveResponse>>, Status> {
        self.keep_alive_over(request).await
    }
}

service! {
    pb::cluster_server::Cluster, "etcdserverpb.Cluster" {
        "MemberAdd" member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
        "MemberRemove" member_remove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
        "MemberUpdate" member_update(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
        "MemberList" member_list(pb::MemberListRequest) -> pb::MemberListResponse;
        "MemberPromote" member_promote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
    }
}

service! {
    pb::maintenance_server::Maintenance, "etcdserverpb.Maintenance" {
        "Alarm" alarm(pb::AlarmRequest) -> pb::AlarmResponse;
        "Status" status(pb::StatusRequest) -> pb::StatusResponse;
        "Defragment" defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
        "Hash" hash(pb::HashRequest) -> pb::HashResponse;
        "HashKV" hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
        "MoveLeader" move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
        "Downgrade" downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse;
    }

    type SnapshotStream = Messages<pb::SnapshotResponse>;

    async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> Result<Response<Messages<pb::SnapshotResponse>>, Status> {
        self.responses("/etcdserverpb.Maintenance/Snapshot", request.map(single_body)).await
    }
}

service! {
    pb::auth_server::Auth, "etcdserverpb.Auth" {
        "AuthEnable" auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        "AuthDisable" auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        "AuthStatus" auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
        "Authenticate" authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
        "UserAdd" user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        "UserGet" user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
        "UserList" user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
        "UserDelete" user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        "UserChangePassword" user_change_password(pb::AuthUserChangePasswordRequest) -> pb::AuthUserChangePasswordResponse;
        "UserGrantRole" user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
        "UserRevokeRole" user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
        "RoleAdd" role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        "RoleGet" role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
        "RoleList" role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
        "RoleDelete" role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        "RoleGrantPermission" role_grant_permission(pb::AuthRoleGrantPermissionRequest) -> pb::AuthRoleGrantPermissionResponse;
        "RoleRevokePermission" role_revoke_permission(pb::AuthRoleRevokePermissionRequest) -> pb::AuthRoleRevokePermissionResponse;
    }
}

service! {
    lock::lock_server::Lock, "v3lockpb.Lock" {
        "Lock" lock(lock::LockRequest) -> lock::LockResponse;
        "Unlock" unlock(lock::UnlockRequest) -> lock::UnlockResponse;
    }
}

service! {
    election::election_server::Election, "v3electionpb.Election" {
        "Campaign" campaign(election::CampaignRequest) -> election::CampaignResponse;
        "Proclaim" proclaim(election::ProclaimRequest) -> election::ProclaimResponse;
        "Leader" leader(election::LeaderRequest) -> election::LeaderResponse;
        "Resign" resign(election::ResignRequest) -> election::ResignResponse;
    }

    type ObserveStream = Messages<election::LeaderResponse>;

    async fn observe(&self, request: Request<election::LeaderRequest>) -> Result<Response<Messages<election::LeaderResponse>>, Status> {
        self.responses("/v3electionpb.Election/Observe", request.map(single_body)).await
    }
}
