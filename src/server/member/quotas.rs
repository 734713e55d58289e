//! Sets quotas by prefix, and checks writes against them before they are proposed.
//!
//! A member does not know the others' writes in flight. So each keeps its own within an equal part of a fortieth of the
//! quota, or to one write: by no more than that can all together exceed it. One that replays its log may know no voter yet.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::context::Handle;
use crate::{
    auth::Who,
    error::Refusal,
    go,
    mvcc::Growth,
    runtime::{PeerNet as _, Runtime},
    server::api::{Connection, LocalMember as _, Permit, Pool, Resource, WriteError},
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

/// The permits that a write needs. A value that it keeps may have any size up to `value_bytes_max` by then.
fn weight(Growth { quota, adds, kept_values, .. }: &Growth, members: usize, value_bytes_max: u64) -> u32 {
    let part = |adds: u64, limit: Option<u64>| {
        let scaled = u128::from(adds) * u128::from(PERMITS) * OVERSHOOT_PART * members.max(1) as u128;
        limit.map_or(0, |limit| scaled.div_ceil(limit.max(1).into()).min(PERMITS.into()) as u32)
    };
    part(adds.keys, quota.limits.keys)
        .max(part(adds.bytes + kept_values * value_bytes_max, quota.limits.bytes))
}

/// Why a quota has no room for a write.
fn excess(Growth { prefix, quota, adds, .. }: &Growth) -> Option<String> {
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

    /// Waits for a command's turn under its quotas, and then for `admit`, unless it would exceed one. The caller keeps the
    /// permits until the command is applied.
    pub(super) async fn within_quotas<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        who: &Who,
        connection: &Connection,
        command: &Command,
        admit: impl Fn() -> F,
    ) -> Result<(T, Vec<Permit>), WriteError> {
        let (members, value_bytes_max) =
            (self.view().roster.voters().count(), self.limits().request_bytes_max as u64);
        let look = || {
            let growth = match command {
                Command::Put(put) => self.shared.state().store().growth_by_put(put),
                Command::Txn(txn) => self.shared.state().store().growth_by_txn(txn),
                _ => Vec::new(),
            };
            let weights =
                growth.iter().map(|growth| (growth.prefix.clone(), weight(growth, members, value_bytes_max)));
            (
                growth.iter().find_map(excess),
                weights.filter(|(_, weight)| *weight > 0).collect::<BTreeMap<_, _>>(),
            )
        };
        let mut is_fresh = false;
        loop {
            let (excess, weights) = look();
            // The error names the prefix, and a turn delays others.
            let denied = match self.auth_revision().is_some() && !weights.is_empty() {
                true => self.permits(who, &needs_of(command)).await.err(),
                false => None,
            };
            if !is_fresh
                && (denied.is_some() || excess.is_some() || weights.values().any(|weight| *weight == PERMITS))
            {
                // A write through another member may have made room, or taken it.
                self.catch_up().await?;
                is_fresh = true;
                continue;
            }
            if let Some(error) = denied.map(Into::into).or_else(|| Some(self.over_quota(who, excess?))) {
                return Err(error);
            }
            let mut permits = Vec::new();
            // The longest prefix first, so that a queue under it holds nothing that its siblings need.
            for (prefix, weight) in weights.iter().rev() {
                permits.push(
                    self.in_flight_under(prefix.clone())
                        .acquire(&who.user, connection, *weight as usize)
                        .await,
                );
            }
            let admitted = admit().await?;
            // An update may have become a creation while it waited.
            if let (None, needed) = look()
                && needed.iter().all(|(prefix, weight)| weights.get(prefix) >= Some(&(weight - weight / 8)))
            {
                return Ok((admitted, permits));
            }
        }
    }

    fn over_quota(&self, who: &Who, text: String) -> WriteError {
        self.shared.stats.quota_refusals.add(1);
        if self.shared.quota_warnings.admit(self, None) {
            tracing::warn!(
                user = who.user,
                error = text,
                "refused a write that exceeds the quota of its prefix"
            );
        }
        WriteError::OverQuota(text)
    }

    fn in_flight_under(&self, prefix: Bytes) -> Arc<Pool> {
        let mut all = lock(&self.shared.quota_writes);
        if !all.contains_key(&prefix) {
            all.retain(|_, writes| Arc::strong_count(writes) > 1);
        }
        all.entry(prefix).or_insert_with(|| Pool::new(Resource::Quotas, PERMITS as usize)).clone()
    }
}
