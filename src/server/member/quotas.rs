//! Sets quotas by prefix, and checks writes against them before they are proposed.
//!
//! A member does not know the others' writes in flight. So each keeps its own within an equal part of a fortieth of the
//! quota, or to one write: by no more than that can all together exceed it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::context::Handle;
use crate::{
    auth::Who,
    error::Refusal,
    go,
    mvcc::{Amount, Quota},
    runtime::{PeerNet as _, Runtime},
    server::api::{MemberApi as _, WriteError},
    state::{Command, QuotaChange, needs_of},
    sync::lock,
    types::NodeId,
};

/// The writes in flight on all members are at most this part of a quota.
const OVERSHOOT_PART: u128 = 40;

/// Writes that create no key may use this part more of the bytes. Kubernetes updates a Pod before it deletes it.
const UPDATES_PART: u64 = 40;

/// The permits of one member's part.
const PERMITS: u32 = 1 << 24;

/// The permits that a write needs, if it `adds` so much.
fn weight(quota: &Quota, adds: Amount, members: usize) -> u32 {
    let part = |adds: u64, limit: Option<u64>| {
        let scaled = u128::from(adds) * u128::from(PERMITS) * OVERSHOOT_PART * members as u128;
        limit.map_or(0, |limit| scaled.div_ceil(limit.max(1).into()).min(PERMITS.into()) as u32)
    };
    part(adds.keys, quota.limits.keys).max(part(adds.bytes, quota.limits.bytes))
}

/// Why a quota has no room for a write.
fn excess((prefix, quota, adds): &(Bytes, Quota, Amount)) -> Option<String> {
    let is_update = adds.keys == 0;
    let over = |used: u64, adds: u64, limit: Option<u64>, unit: &str, advice: &str| {
        let limit = limit.filter(|limit| {
            adds > 0 && used + adds > limit + if is_update { limit / UPDATES_PART } else { 0 }
        })?;
        let prefix = go::quote(prefix);
        Some(format!(
            "etcdserver: quota of prefix {prefix} exceeded: {used} of {limit} {unit} are used, and the write adds {adds}; {advice}, or raise the quota"
        ))
    };
    over(quota.used.keys, adds.keys, quota.limits.keys, "keys", "delete keys").or_else(|| {
        over(quota.used.bytes, adds.bytes, quota.limits.bytes, "bytes", "delete keys and compact the history")
    })
}

impl<R: Runtime> Handle<R> {
    /// A member that is known to skip the entries of quotas.
    pub(crate) fn member_without_quotas(&self) -> Option<NodeId> {
        self.view().roster.members().map(|member| member.id).find(|id| {
            let peer = self.shared.peers.capabilities(*id);
            *id != self.shared.me && (peer.lacks_quotas || peer.etcd_version.is_some())
        })
    }

    /// Commits a change. It has no effect if it would make too many quotas.
    pub(crate) async fn change_quota(&self, change: &QuotaChange) -> Result<(), Refusal> {
        let (id, request) = self.announcement();
        self.submit(id, change.append_to(&request)).await.map(drop)
    }

    /// Refuses a command that may exceed a quota. The caller keeps the permits until the command is applied.
    pub(super) async fn check_quotas(
        &self,
        who: &Who,
        command: &Command,
    ) -> Result<Vec<OwnedSemaphorePermit>, WriteError> {
        let growth = || match command {
            Command::Put(put) => self.shared.state().store().growth_by_put(put),
            Command::Txn(txn) => self.shared.state().store().growth_by_txn(txn),
            _ => Vec::new(),
        };
        let (mut permits, mut is_large) = (Vec::new(), false);
        // In the order of the prefixes, so that no two writes wait for each other.
        for (prefix, quota, adds) in growth() {
            let weight = weight(&quota, adds, self.view().roster.voters().count());
            is_large |= weight == PERMITS;
            if weight > 0 {
                permits.extend(self.in_flight_under(prefix).acquire_many_owned(weight).await);
            }
        }
        if permits.is_empty() || !is_large && growth().iter().find_map(excess).is_none() {
            return Ok(permits);
        }
        // A write through another member may have made room, or taken it.
        self.catch_up().await?;
        let Some(text) = growth().iter().find_map(excess) else { return Ok(permits) };
        if self.auth_revision().is_some() {
            self.permits(who, &needs_of(command)).await?;
        }
        self.shared.stats.quota_refusals.add(1);
        if self.shared.quota_warnings.admit(self, None) {
            tracing::warn!(
                user = who.user,
                error = text,
                "refused a write that exceeds the quota of its prefix"
            );
        }
        Err(WriteError::OverQuota(text))
    }

    fn in_flight_under(&self, prefix: Bytes) -> Arc<Semaphore> {
        let mut all = lock(&self.shared.quota_writes);
        if !all.contains_key(&prefix) {
            all.retain(|_, writes| Arc::strong_count(writes) > 1);
        }
        all.entry(prefix).or_insert_with(|| Arc::new(Semaphore::new(PERMITS as usize))).clone()
    }
}
