//! Sets quotas for key prefixes, and checks writes against them before they are proposed.
//!
//! A member keeps its writes in flight within its [share](super::quota_rules::fits_share) of a quota's remaining
//! capacity. Beyond that it proposes one write at a time, after it has caught up with the other members.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use super::{
    context::Handle,
    quota_rules::{Excess, Space, check, is_terminating, unused_by_other_quotas},
    quota_writes::{Obstacle, Reservation},
    write_window::Admitted,
};
use crate::{
    auth::Who,
    error::Refusal,
    go,
    mvcc::Growth,
    runtime::{PeerNet as _, Runtime},
    server::api::{Connection, LocalMember as _, WriteError},
    state::{Command, QuotaChange, Request, needs_of},
    types::NodeId,
};

/// How many times a write that exceeds a prefix's byte quota is rechecked, `COMPACTION_PAUSE` apart, while a running
/// compaction may free space.
const COMPACTION_CHECKS_MAX: usize = 60;
const COMPACTION_PAUSE: Duration = Duration::from_millis(50);

impl<R: Runtime> Handle<R> {
    /// Returns a member that is known to ignore the log entries for prefix quotas, because it runs etcd or an earlier
    /// release.
    pub(crate) fn member_without_quotas(&self) -> Option<NodeId> {
        self.view().roster.members().map(|member| member.id).find(|id| {
            let peer = self.shared.peers.capabilities(*id);
            *id != self.shared.me && (peer.lacks_quotas || peer.etcd_version.is_some())
        })
    }

    /// Commits a change to a prefix quota. The change has no effect if it would exceed the maximum number of quotas.
    pub(crate) async fn change_quota(&self, change: &QuotaChange) -> Result<(), Refusal> {
        let (id, request) = self.announcement();
        self.submit(id, change.append_to(&request)).await.map(drop)
    }

    /// Waits until a write has both a slot in the write window, which `admit` acquires, and a reservation under its
    /// prefix quotas. Fails if the write would exceed a quota.
    pub(super) async fn within_quotas<F: Future<Output = Result<Admitted, Refusal>>>(
        &self,
        write: &Request,
        connection: &Connection,
        admit: impl Fn() -> F,
    ) -> Result<Admitted, WriteError> {
        // While a member replays its log, its earlier writes count neither as used nor as in flight.
        if self.shared.quota_writes.caught_up.get().is_none() {
            self.catch_up().await?;
            let _ = self.shared.quota_writes.caught_up.set(());
        }
        let mut has_caught_up = false;
        let mut turn = None;
        let mut compaction_checks = 0;
        loop {
            // The slot comes first, because a write may grow while it waits: an update may become a creation.
            let mut admitted = admit().await?;
            // Created before the attempt, so that a release in between is not missed.
            let released = self.shared.quota_writes.released.notified();
            let finished = *self.shared.facts.compacted.borrow();
            let is_compacting = finished < self.shared.state().store().compacted();
            let obstacle = match self.reserve(&write.command, turn.is_some()) {
                Ok(reservation) => {
                    admitted.quotas = reservation;
                    return Ok(admitted);
                }
                Err(obstacle) => obstacle,
            };
            drop(admitted);

            if !has_caught_up {
                // A write through another member may have freed or used up capacity.
                self.catch_up().await?;
                has_caught_up = true;
                // Check permissions first: the error reveals the prefix, and holding the exclusive permit delays
                // others.
                if self.auth_revision().is_some() {
                    let who = Who { user: write.user.clone(), revision: write.auth_revision };
                    self.permits(&who, &needs_of(&write.command)).await?;
                }
                continue;
            }
            match obstacle {
                Obstacle::Share(queue) if turn.is_none() => {
                    turn = Some(queue.take(&write.user, connection).await)
                }
                Obstacle::Share(_) => released.await,
                Obstacle::Full(.., Excess::Bytes(_))
                    if is_compacting && compaction_checks < COMPACTION_CHECKS_MAX =>
                {
                    turn = None;
                    compaction_checks += 1;
                    self.sleep(COMPACTION_PAUSE).await;
                }
                Obstacle::Full(prefix, growth, excess) => {
                    return Err(self.over_quota_error(&write.user, describe_excess(&prefix, &growth, excess)));
                }
            }
        }
    }

    fn reserve(&self, command: &Command, has_turn: bool) -> Result<Option<Reservation>, Obstacle> {
        let state = self.shared.state();
        let voters = self.view().roster.voters().count() as u64;
        let growths = || match command {
            Command::Put(put) => state.store().growth_by_put(put),
            Command::Txn(txn) => state.store().growth_by_txn(txn),
            _ => BTreeMap::new(),
        };
        let check_quota = |prefix: &Bytes, growth: &Growth| {
            check(growth, || is_terminating(command), || self.space_beside(prefix))
        };
        self.shared.quota_writes.reserve(growths, check_quota, voters, has_turn)
    }

    fn space_beside(&self, prefix: &[u8]) -> Space {
        Space {
            free_bytes: self.limits().quota_bytes_max.saturating_sub(self.db_size()),
            promised_bytes: unused_by_other_quotas(prefix, &self.shared.state().store().quotas()),
        }
    }

    fn over_quota_error(&self, user: &str, text: String) -> WriteError {
        self.shared.stats.quota_refusals.add(1);
        if self.shared.quota_warnings.admit(self, None) {
            tracing::warn!(user, error = text, "refused a write that exceeds the quota of its prefix");
        }
        WriteError::OverQuota(text)
    }
}

/// Formats the error message for a write that exceeds a prefix quota. It does not advise a compaction, which would
/// destroy the revisions that a rejected `ctl undo` still needs.
fn describe_excess(prefix: &[u8], Growth { quota, adds, .. }: &Growth, excess: Excess) -> String {
    let (used, limit, adds, unit) = match excess {
        Excess::Keys(limit) => (quota.used.keys, limit, adds.keys, "keys"),
        Excess::Bytes(limit) => (quota.used.bytes, limit, adds.bytes, "bytes"),
    };
    let prefix = go::quote(prefix);
    format!(
        "etcdserver: quota of prefix {prefix} exceeded: {used} of {limit} {unit} are used, and the write adds {adds}; raise the quota"
    )
}
