//! The handlers of etcd's `Lock` gRPC service, built on `wait_queue`. The client with the oldest key under a lock's
//! name holds the lock.

use tonic::Status;

use super::{
    client::{Client, OnLearner},
    convert, error,
    wait_queue::{self, Claim},
};
use crate::{
    error::Refusal,
    mvcc::DeleteRequest,
    state::{Command, Reply},
    types::{KeyRange, LeaseId},
    wire::v3lockpb as pb,
};

pub(super) async fn lock(client: Client, request: pb::LockRequest) -> Result<pb::LockResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let pb::LockRequest { name, lease } = request;
    let claim = Claim {
        name,
        lease: LeaseId(lease),
        value: bytes::Bytes::new(),
        overwrite: false,
        _delays_stop: client.services().claims.subscribe(),
        key_deleted_error: Refusal::SessionExpired,
    };
    let acquired = wait_queue::acquire(&client, claim).await?;
    let header = Some(convert::response_header(acquired.found_first));
    Ok(pb::LockResponse { header, key: acquired.position.key })
}

pub(super) async fn unlock(client: Client, request: pb::UnlockRequest) -> Result<pb::UnlockResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let key = request.key;
    if key.is_empty() {
        return Err(error::without_code(Refusal::EmptyKey));
    }
    let delete = DeleteRequest { range: KeyRange::single(key), prev_kv: false };
    let (reply, header) = client.propose(Command::Delete(delete)).await.map_err(error::without_code)?;
    let Reply::Delete(result) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
    Ok(pb::UnlockResponse { header: convert::header_at_revision(header, result.revision) })
}
