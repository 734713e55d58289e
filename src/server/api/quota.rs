//! Enforces the backend quota (`--quota-backend-bytes`). The write handlers estimate each write's size here, and reject
//! it before it reaches the Raft log if the store is full.

use super::LocalMember;
use crate::{
    auth::Who,
    error::Refusal,
    state::{Alarm, AlarmAction, AlarmKind, Command},
    wire::etcdserverpb::{RequestOp, TxnRequest, request_op},
};

/// The bytes that a put counts against the backend quota, in addition to its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;

/// The bytes that a lease grant counts against the backend quota.
pub(super) const LEASE_BYTES: u64 = 64;

/// Returns the bytes that a put of `key` and `value` counts against the backend quota.
pub(crate) fn put(key: &[u8], value: &[u8]) -> u64 {
    PUT_OVERHEAD_BYTES + key.len() as u64 + value.len() as u64
}

/// Returns the bytes that a transaction counts against the backend quota: the puts in its larger branch. Returns `None`
/// if neither branch has a put.
pub(super) fn txn(request: &TxnRequest) -> Option<u64> {
    let bytes = branch(&request.success).max(branch(&request.failure));
    if bytes > 0 { Some(bytes) } else { None }
}

/// Returns the bytes that the puts in one branch of a transaction count against the backend quota.
fn branch(ops: &[RequestOp]) -> u64 {
    ops.iter()
        .map(|op| match &op.request {
            Some(request_op::Request::RequestPut(request)) => put(&request.key, &request.value),
            Some(request_op::Request::RequestTxn(nested)) => txn(nested).unwrap_or(0),
            Some(request_op::Request::RequestRange(_))
            | Some(request_op::Request::RequestDeleteRange(_))
            | None => 0,
        })
        .sum()
}

/// Rejects a write of `cost` bytes with `NoSpace` if the store would reach the backend quota. In that case, also raises
/// this member's NOSPACE alarm, unless it is already active.
pub(crate) async fn check(member: &dyn LocalMember, cost: u64) -> Result<(), Refusal> {
    if member.db_size().saturating_add(cost) < member.limits().quota_bytes_max {
        return Ok(());
    }
    // Boxed, since it is rare and large.
    Box::pin(raise_alarm(member)).await;
    Err(Refusal::NoSpace)
}

async fn raise_alarm(member: &dyn LocalMember) {
    let alarm = Alarm { member: member.header().member, kind: AlarmKind::NoSpace };
    if !member.status().alarms.contains(&alarm) {
        tracing::warn!(
            db_size_in_use = member.db_size(),
            quota_backend_bytes = member.limits().quota_bytes_max,
            "message exceeded backend quota; raising alarm"
        );
        // The write is rejected even if this proposal fails. The alarm informs the other members; the next write tries
        // to raise it again.
        let _ = member.propose(Who::default(), Command::Alarm { action: AlarmAction::Activate, alarm }).await;
    }
}
