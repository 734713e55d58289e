//! What the entries that a leader has not applied yet do to leases.
//!
//! A leader decides by what it has applied that a lease has expired, or how much time it has left. Its entry goes behind
//! all others, and names the lease only by its id. If those others revoke the lease and grant the id again, the entry
//! would hit the new lease. So the leader proposes nothing for such an id. If the lease is still there when these
//! entries are applied, it is due again.

use std::collections::BTreeSet;

use crate::{state::Command, types::LeaseId};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct PendingLeases {
    /// The ids that are revoked, and then granted again.
    replaced: BTreeSet<LeaseId>,
    /// The leases whose checkpoints are cleared.
    cleared: BTreeSet<LeaseId>,
}

impl PendingLeases {
    pub fn of(commands: impl Iterator<Item = Command>) -> Self {
        let (mut pending, mut revoked) = (Self::default(), BTreeSet::new());
        for command in commands {
            if let Command::LeaseRevoke { id } = command {
                revoked.insert(id);
            } else if let Command::LeaseGrant { id, .. } = command {
                pending.replaced.extend(revoked.get(&id));
            } else if let Command::LeaseCheckpoint(left) = command {
                pending.cleared.extend(left.iter().filter(|(_, seconds)| *seconds == 0).map(|(id, _)| *id));
            }
        }
        pending
    }

    /// Whether the expiry of a lease may be proposed now.
    pub fn may_revoke(&self, id: LeaseId) -> bool {
        !self.replaced.contains(&id)
    }

    /// Keeps those of the seconds `left` that may be proposed as checkpoints. A member of etcd that leads later would renew a
    /// lease only to its checkpoint, and so end it early. So unless `all_run_kontiki`, checkpoints are only cleared.
    pub fn retain_checkpoints(
        left: &mut Vec<(LeaseId, i64)>,
        all_run_kontiki: bool,
        pending: impl FnOnce() -> Self,
    ) {
        let pending = (all_run_kontiki && left.iter().any(|(_, seconds)| *seconds > 0)).then(pending);
        left.retain(|(id, seconds)| {
            *seconds == 0 || pending.as_ref().is_some_and(|pending| pending.may_checkpoint(*id))
        });
    }

    /// Whether a lease's remaining time may be proposed now. Not behind an entry that clears its checkpoint: once that
    /// is applied, renewals are answered without the log, and the new checkpoint would take them back.
    fn may_checkpoint(&self, id: LeaseId) -> bool {
        self.may_revoke(id) && !self.cleared.contains(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: LeaseId = LeaseId(7);

    /// Whether the lease may be revoked, and checkpointed, behind these commands.
    fn behind(commands: &[&Command]) -> (bool, bool) {
        let pending = PendingLeases::of(commands.iter().copied().cloned());
        assert!(pending.may_checkpoint(LeaseId(8)));
        (pending.may_revoke(ID), pending.may_checkpoint(ID))
    }

    #[test]
    fn an_id_that_is_granted_again_is_left_alone() {
        let (revoke, grant) = (Command::LeaseRevoke { id: ID }, Command::LeaseGrant { id: ID, ttl: 5 });
        assert_eq!(behind(&[&revoke, &grant]), (false, false));
        // Who keeps asking for an id that is taken does not keep its lease alive.
        assert_eq!(behind(&[&grant, &revoke]), (true, true));
    }

    #[test]
    fn beside_etcd_checkpoints_are_only_cleared() {
        for (all_run_kontiki, kept) in [(true, 2), (false, 1)] {
            let mut left = vec![(ID, 0), (LeaseId(8), 5)];
            PendingLeases::retain_checkpoints(&mut left, all_run_kontiki, PendingLeases::default);
            assert_eq!((left.len(), left[0]), (kept, (ID, 0)));
        }
    }

    #[test]
    fn no_checkpoint_follows_one_that_is_being_cleared() {
        assert_eq!(behind(&[&Command::LeaseCheckpoint(vec![(ID, 0)])]), (true, false));
        assert_eq!(behind(&[&Command::LeaseCheckpoint(vec![(ID, 3)])]), (true, true));
    }
}
