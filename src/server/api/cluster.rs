//! The cluster service: lists and changes the members.

use prost::Message as _;
use tonic::{Request, Response, Status};

use super::{
    Api, MemberApi,
    client::{Client, OnLearner},
    convert, error,
};
use crate::{
    auth::Need,
    error::Refusal,
    membership::urls,
    types::NodeId,
    wire::etcdserverpb::{self as pb, ResponseHeader, cluster_server::Cluster},
};

impl<M: MemberApi> Api<M> {
    fn cluster_header(&self) -> Option<ResponseHeader> {
        convert::without_revision(self.member.header())
    }
}

#[tonic::async_trait]
impl<M: MemberApi> Cluster for Api<M> {
    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let urls = urls::normalize(&request.get_ref().peer_ur_ls).map_err(|_| Refusal::BadMemberUrls)?;
        client.need(&[Need::Root]).await?;
        let (added, members) = self.member.member_add(urls, request.get_ref().is_learner).await?;
        let Some(added) = added else { return Err(error::internal("MemberAdd response has no member")) };
        Ok(Response::new(pb::MemberAddResponse {
            header: self.cluster_header(),
            member: Some(convert::member(added)),
            members: convert::members(members),
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        client.need(&[Need::Root]).await?;
        let (_, members) = self.member.member_remove(NodeId(request.get_ref().id)).await?;
        let members = convert::members(members);
        Ok(Response::new(pb::MemberRemoveResponse { header: self.cluster_header(), members }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        client.need(&[Need::Root]).await?;
        let pb::MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
        let (_, members) = self.member.member_update(NodeId(id), peer_ur_ls).await?;
        let members = convert::members(members);
        Ok(Response::new(pb::MemberUpdateResponse { header: self.cluster_header(), members }))
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        if request.get_ref().linearizable {
            self.unless_stuck(&client, || request.get_ref().encode_to_vec(), self.member.read_barrier())
                .await?;
        }
        client.need(&[Need::User]).await?;
        let members = convert::members(self.member.members());
        Ok(Response::new(pb::MemberListResponse { header: self.cluster_header(), members }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        client.need(&[Need::Root]).await?;
        let id = NodeId(request.get_ref().id);
        let (_, members) = self.member.member_promote_with_token(id, client.token()).await?;
        let members = convert::members(members);
        Ok(Response::new(pb::MemberPromoteResponse { header: self.cluster_header(), members }))
    }
}
