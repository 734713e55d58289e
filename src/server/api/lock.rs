//! The lock service. The client with the oldest key under a name holds the lock.

use tonic::{Request, Response, Status};

use super::{
    Api, MemberApi,
    client::{Client, OnLearner},
    convert, error,
    wait_queue::{self, Claim},
};
use crate::{
    error::Refusal,
    mvcc::DeleteRequest,
    state::{Command, Reply},
    types::{KeyRange, LeaseId},
    wire::v3lockpb::{self as pb, lock_server::Lock},
};

#[tonic::async_trait]
impl<M: MemberApi> Lock for Api<M> {
    async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let joined = request.extensions().get().cloned().unwrap_or_default();
        let pb::LockRequest { name, lease } = request.into_inner();
        let claim = Claim {
            name,
            lease: LeaseId(lease),
            value: bytes::Bytes::new(),
            overwrite: false,
            joined,
            _delays_stop: self.claims.subscribe(),
            lost: Refusal::SessionExpired,
        };
        let acquired = wait_queue::acquire(&client, claim).await?;
        let header = Some(convert::full(acquired.found_first));
        Ok(Response::new(pb::LockResponse { header, key: acquired.place.key }))
    }

    async fn unlock(
        &self,
        request: Request<pb::UnlockRequest>,
    ) -> Result<Response<pb::UnlockResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let key = request.into_inner().key;
        if key.is_empty() {
            return Err(error::without_code(Refusal::EmptyKey));
        }
        let delete = DeleteRequest { range: KeyRange::single(key), prev_kv: false };
        let answer = client.propose(Command::Delete(delete)).await;
        let (reply, header) = answer.map_err(error::without_code)?;
        let Reply::Delete(done) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
        Ok(Response::new(pb::UnlockResponse { header: convert::at(header, done.revision) }))
    }
}
