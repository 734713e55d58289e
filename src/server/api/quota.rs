//! Refuses writes before they reach the log when the store has grown to its quota.

use super::LocalMember;
use crate::{
    auth::Who,
    error::Refusal,
    state::{Alarm, AlarmAction, AlarmKind, Command},
    wire::etcdserverpb::{TxnRequest, request_op},
};

/// How many bytes a put counts besides its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;

/// How many bytes a lease counts.
pub(super) const LEASE_BYTES: u64 = 64;

/// How many bytes a put counts.
pub(crate) fn put(key: &[u8], value: &[u8]) -> u64 {
    PUT_OVERHEAD_BYTES + key.len() as u64 + value.len() as u64
}

/// How many bytes the larger branch of a transaction counts. None if neither branch puts.
pub(super) fn txn(request: &TxnRequest) -> Option<u64> {
    let cost = |ops: &[crate::wire::etcdserverpb::RequestOp]| {
        ops.iter()
            .map(|op| match &op.request {
                Some(request_op::Request::RequestPut(request)) => put(&request.key, &request.value),
                Some(request_op::Request::RequestTxn(nested)) => txn(nested).unwrap_or(0),
                Some(request_op::Request::RequestRange(_))
                | Some(request_op::Request::RequestDeleteRange(_))
                | None => 0,
            })
            .sum::<u64>()
    };
    let dearer = cost(&request.success).max(cost(&request.failure));
    (dearer > 0).then_some(dearer)
}

/// Refuses a write that would fill the store up to its quota. Raises this member's NOSPACE alarm if it is not
/// raised yet.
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
        // The write is refused even if this fails. The alarm tells the other members; the next write tries to raise
        // it again.
        let _ = member.propose(Who::default(), Command::Alarm { action: AlarmAction::Activate, alarm }).await;
    }
}
