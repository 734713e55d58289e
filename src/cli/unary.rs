//! Unary gRPC calls for the command-line tools. The type of a request determines the method to call and the type of the
//! response.
//!
//! Messages are sent and received as encoded bytes ([`call`]), so the compiler generates one client for all methods
//! instead of one for each.

use bytes::Bytes;
use prost::Message;
use tonic::{Request, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel};

use crate::wire::{codec::Raw, etcdserverpb as pb, kontikipb as own};

/// The request message of a unary gRPC method, linked to that method's path and response type.
pub trait Unary: Message {
    /// The type of the method's response message.
    type Response: Message + Default;
    /// The gRPC path of the method, such as `/etcdserverpb.KV/Range`.
    const PATH: &'static str;
}

macro_rules! unary {
    ($($service:literal { $($method:ident $request:path => $response:path,)+ })+) => {$($(
        impl Unary for $request {
            type Response = $response;
            const PATH: &'static str = concat!("/", $service, "/", stringify!($method));
        }
    )+)+};
}

unary! {
    "etcdserverpb.KV" {
        Range pb::RangeRequest => pb::RangeResponse,
        Put pb::PutRequest => pb::PutResponse,
        DeleteRange pb::DeleteRangeRequest => pb::DeleteRangeResponse,
        Txn pb::TxnRequest => pb::TxnResponse,
        Compact pb::CompactionRequest => pb::CompactionResponse,
    }
    "etcdserverpb.Lease" {
        LeaseGrant pb::LeaseGrantRequest => pb::LeaseGrantResponse,
        LeaseRevoke pb::LeaseRevokeRequest => pb::LeaseRevokeResponse,
        LeaseTimeToLive pb::LeaseTimeToLiveRequest => pb::LeaseTimeToLiveResponse,
        LeaseLeases pb::LeaseLeasesRequest => pb::LeaseLeasesResponse,
    }
    "etcdserverpb.Cluster" {
        MemberAdd pb::MemberAddRequest => pb::MemberAddResponse,
        MemberRemove pb::MemberRemoveRequest => pb::MemberRemoveResponse,
        MemberUpdate pb::MemberUpdateRequest => pb::MemberUpdateResponse,
        MemberList pb::MemberListRequest => pb::MemberListResponse,
        MemberPromote pb::MemberPromoteRequest => pb::MemberPromoteResponse,
    }
    "etcdserverpb.Maintenance" {
        Alarm pb::AlarmRequest => pb::AlarmResponse,
        Status pb::StatusRequest => pb::StatusResponse,
        Defragment pb::DefragmentRequest => pb::DefragmentResponse,
        HashKV pb::HashKvRequest => pb::HashKvResponse,
        MoveLeader pb::MoveLeaderRequest => pb::MoveLeaderResponse,
        Downgrade pb::DowngradeRequest => pb::DowngradeResponse,
    }
    "etcdserverpb.Auth" {
        AuthEnable pb::AuthEnableRequest => pb::AuthEnableResponse,
        AuthDisable pb::AuthDisableRequest => pb::AuthDisableResponse,
        AuthStatus pb::AuthStatusRequest => pb::AuthStatusResponse,
        Authenticate pb::AuthenticateRequest => pb::AuthenticateResponse,
        UserAdd pb::AuthUserAddRequest => pb::AuthUserAddResponse,
        UserGet pb::AuthUserGetRequest => pb::AuthUserGetResponse,
        UserList pb::AuthUserListRequest => pb::AuthUserListResponse,
        UserDelete pb::AuthUserDeleteRequest => pb::AuthUserDeleteResponse,
        UserChangePassword pb::AuthUserChangePasswordRequest => pb::AuthUserChangePasswordResponse,
        UserGrantRole pb::AuthUserGrantRoleRequest => pb::AuthUserGrantRoleResponse,
        UserRevokeRole pb::AuthUserRevokeRoleRequest => pb::AuthUserRevokeRoleResponse,
        RoleAdd pb::AuthRoleAddRequest => pb::AuthRoleAddResponse,
        RoleGet pb::AuthRoleGetRequest => pb::AuthRoleGetResponse,
        RoleList pb::AuthRoleListRequest => pb::AuthRoleListResponse,
        RoleDelete pb::AuthRoleDeleteRequest => pb::AuthRoleDeleteResponse,
        RoleGrantPermission pb::AuthRoleGrantPermissionRequest => pb::AuthRoleGrantPermissionResponse,
        RoleRevokePermission pb::AuthRoleRevokePermissionRequest => pb::AuthRoleRevokePermissionResponse,
    }
    "kontikipb.Archive" {
        Timeline own::ArchiveTimelineRequest => own::ArchiveTimelineResponse,
        Snapshot own::ArchiveSnapshotRequest => own::ArchiveSnapshotResponse,
    }
    "kontikipb.Browse" {
        WhoAmI own::WhoAmIRequest => own::WhoAmIResponse,
    }
    "kontikipb.Overview" {
        Get own::OverviewRequest => own::OverviewResponse,
    }
    "kontikipb.Quotas" {
        Set own::QuotaSetRequest => own::PrefixQuota,
        Remove own::QuotaRemoveRequest => own::QuotaRemoveResponse,
        List own::QuotaListRequest => own::QuotaListResponse,
    }
    "kontikipb.Usage" {
        Sizes own::SizesRequest => own::SizesResponse,
        Load own::LoadRequest => own::LoadResponse,
        Watches own::WatchesRequest => own::WatchesResponse,
    }
}

/// Calls the unary gRPC method at `path` with an encoded request, and returns the encoded response. Fails if the
/// response is larger than `bytes_max` bytes.
pub async fn call(
    channel: Channel,
    path: &'static str,
    request: Request<Bytes>,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(bytes_max);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    client.unary(request, PathAndQuery::from_static(path), Raw).await.map(tonic::Response::into_inner)
}
