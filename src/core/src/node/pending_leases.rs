//! Keeps a leader from proposing a lease revocation or checkpoint that conflicts with entries it has not applied yet.
//!
//! A leader decides from its applied state that a lease has expired, or how much time it has left. The entry that it
//! proposes follows all unapplied entries, and names the lease only by id. If those entries revoke the lease and grant
//! the same id again, the leader's entry would hit the new lease. So the leader proposes nothing for such an id. If the
//! old lease still exists after those entries are applied, it becomes due again.

use std::collections::BTreeSet;

use crate::{state::Command, types::LeaseId};

/// The lease changes in a leader's unapplied entries, which determine whether it may propose a revocation or checkpoint
/// for a lease.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct PendingLeases {
    /// The lease ids that unapplied entries revoke and then grant again.
    replaced: BTreeSet<LeaseId>,
    /// The leases whose checkpoints are cleared by unapplied entries.
    cleared: BTreeSet<LeaseId>,
}

impl PendingLeases {
    pub fn of(commands: impl Iterator<Item = Command>) -> Self {
        let mut pending = Self::default();
        let mut revoked = BTreeSet::new();
        for command in commands {
            match command {
                Command::LeaseRevoke { id } => {
                    revoked.insert(id);
                }
                Command::LeaseGrant { id, .. } if revoked.contains(&id) => {
                    pending.replaced.insert(id);
                }
                Command::LeaseCheckpoint(checkpoints) => {
                    let cleared = checkpoints.iter().filter(|(_, seconds)| *seconds == 0).map(|(id, _)| *id);
                    pending.cleared.extend(cleared);
                }
                _ => {}
            }
        }
        pending
    }

    /// Whether revoking the expired lease `id` may be proposed. It may not if unapplied entries revoke the lease and
    /// grant its id again.
    pub fn may_revoke(&self, id: LeaseId) -> bool {
        !self.replaced.contains(&id)
    }

    /// Filters `checkpoints` (lease ids with remaining seconds) to those that may be proposed. Unless
    /// `all_run_kontiki`, only those that clear a checkpoint (0 seconds) are kept: a later etcd leader would renew a
    /// lease only to its checkpoint, and so expire it early.
    pub fn retain_checkpoints(
        checkpoints: &mut Vec<(LeaseId, i64)>,
        all_run_kontiki: bool,
        pending: impl FnOnce() -> Self,
    ) {
        if all_run_kontiki && checkpoints.iter().any(|(_, seconds)| *seconds > 0) {
            let pending = pending();
            checkpoints.retain(|(id, seconds)| *seconds == 0 || pending.may_checkpoint(*id));
        } else {
            checkpoints.retain(|(_, seconds)| *seconds == 0);
        }
    }

    /// Whether a checkpoint of the lease's remaining TTL may be proposed. It must not follow an unapplied entry that
    /// clears the checkpoint: once that is applied, renewals are answered without the log, and the new checkpoint would
    /// undo them.
    fn may_checkpoint(&self, id: LeaseId) -> bool {
        self.may_revoke(id) && !self.cleared.contains(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: LeaseId = LeaseId(7);

    /// Returns whether lease `ID` may be revoked, and whether it may be checkpointed, while `commands` are unapplied.
    fn behind(commands: &[&Command]) -> (bool, bool) {
        let pending = PendingLeases::of(commands.iter().copied().cloned());
        assert!(pending.may_checkpoint(LeaseId(8)));
        (pending.may_revoke(ID), pending.may_checkpoint(ID))
    }

    #[test]
    fn regranted_lease_id_is_neither_revoked_nor_checkpointed() {
        let revoke = Command::LeaseRevoke { id: ID };
        let grant = Command::LeaseGrant { id: ID, ttl: 5 };
        assert_eq!(behind(&[&revoke, &grant]), (false, false));
        // A client that keeps requesting an id that is in use must not keep that lease alive.
        assert_eq!(behind(&[&grant, &revoke]), (true, true));
    }

    #[test]
    fn mixed_cluster_only_clears_lease_checkpoints() {
        for (all_run_kontiki, kept) in [(true, 2), (false, 1)] {
            let mut left = vec![(ID, 0), (LeaseId(8), 5)];
            PendingLeases::retain_checkpoints(&mut left, all_run_kontiki, PendingLeases::default);
            assert_eq!((left.len(), left[0]), (kept, (ID, 0)));
        }
    }

    #[test]
    fn lease_is_not_checkpointed_while_its_checkpoint_is_being_cleared() {
        assert_eq!(behind(&[&Command::LeaseCheckpoint(vec![(ID, 0)])]), (true, false));
        assert_eq!(behind(&[&Command::LeaseCheckpoint(vec![(ID, 3)])]), (true, true));
    }
}
