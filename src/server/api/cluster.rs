//! The handlers of etcd's `Cluster` gRPC service, which lists, adds, removes, updates and promotes members. They check
//! permissions, and leave the membership change itself to the member.

use tonic::Status;

use super::{
    Stage,
    client::{Client, OnLearner},
    convert, error,
};
use crate::{
    auth::Need,
    error::Refusal,
    membership::urls,
    types::NodeId,
    wire::etcdserverpb::{self as pb, ResponseHeader},
};

fn cluster_header(client: &Client) -> Option<ResponseHeader> {
    convert::header_without_revision(client.header())
}

pub(super) async fn member_add(
    client: Client,
    request: pb::MemberAddRequest,
) -> Result<pb::MemberAddResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let urls = urls::normalize(&request.peer_ur_ls).map_err(|_| Refusal::BadMemberUrls)?;
    client.authorize(&[Need::Root]).await?;
    let (added, members) =
        client.time_stage(Stage::Commit, client.member().member_add(urls, request.is_learner)).await?;
    let Some(added) = added else { return Err(error::internal("MemberAdd response has no member")) };
    Ok(pb::MemberAddResponse {
        header: cluster_header(&client),
        member: Some(convert::member(added)),
        members: convert::members(members),
    })
}

pub(super) async fn member_remove(
    client: Client,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let (_, members) =
        client.time_stage(Stage::Commit, client.member().member_remove(NodeId(request.id))).await?;
    let members = convert::members(members);
    Ok(pb::MemberRemoveResponse { header: cluster_header(&client), members })
}

pub(super) async fn member_update(
    client: Client,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let pb::MemberUpdateRequest { id, peer_ur_ls } = request;
    let (_, members) =
        client.time_stage(Stage::Commit, client.member().member_update(NodeId(id), peer_ur_ls)).await?;
    let members = convert::members(members);
    Ok(pb::MemberUpdateResponse { header: cluster_header(&client), members })
}

pub(super) async fn member_list(
    client: Client,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    if request.linearizable {
        client.read_barrier().await?;
    }
    client.authorize(&[Need::User]).await?;
    let members = convert::members(client.member().members());
    Ok(pb::MemberListResponse { header: cluster_header(&client), members })
}

pub(super) async fn member_promote(
    client: Client,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let id = NodeId(request.id);
    let (_, members) =
        client.time_stage(Stage::Commit, client.member().member_promote(id, client.token())).await?;
    let members = convert::members(members);
    Ok(pb::MemberPromoteResponse { header: cluster_header(&client), members })
}
