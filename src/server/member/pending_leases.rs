//! What the entries that a leader has not applied yet do to leases.
//!
//! A leader decides by what it has applied that a lease has expired, or how much time it has left. Its entry goes behind
//! all others, and names the lease only by its id. If those others revoke the lease and grant the id again, the entry
//! would hit the new lease. So the leader proposes nothing for such an id. If the lease is still there when these
//! entries are applied, it is due again.

use std::collections::BTreeSet;

use crate::{
    raft::{Entry, Payload},
    state::Command,
    types::LeaseId,
    wire::command,
};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct PendingLeases {
    /// The ids that are revoked, and then granted again.
    replaced: BTreeSet<LeaseId>,
    /// The leases whose checkpoints are cleared.
    cleared: BTreeSet<LeaseId>,
}

impl PendingLeases {
    pub fn of<'a>(entries: impl Iterator<Item = &'a Entry>) -> Self {
        let (mut pending, mut revoked) = (Self::default(), BTreeSet::new());
        for entry in entries {
            let Payload::Command(bytes) = &entry.payload else { continue };
            // An entry that does not decode stops the member when it is applied.
            match command::decode(bytes).map(|request| request.command) {
                Ok(Command::LeaseRevoke { id }) => _ = revoked.insert(id),
                Ok(Command::LeaseGrant { id, .. }) if revoked.contains(&id) => {
                    _ = pending.replaced.insert(id)
                }
                Ok(Command::LeaseCheckpoint(left)) => {
                    pending
                        .cleared
                        .extend(left.iter().filter(|(_, seconds)| *seconds == 0).map(|(id, _)| *id));
                }
                Ok(_) | Err(_) => {}
            }
        }
        pending
    }

    /// Whether the expiry of a lease may be proposed now.
    pub fn may_revoke(&self, id: LeaseId) -> bool {
        !self.replaced.contains(&id)
    }

    /// Whether a lease's remaining time may be proposed now. Not behind an entry that clears its checkpoint: once that
    /// is applied, renewals are answered without the log, and the new checkpoint would take them back.
    pub fn may_checkpoint(&self, id: LeaseId) -> bool {
        self.may_revoke(id) && !self.cleared.contains(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        state::Request,
        types::{Index, Term},
    };

    const ID: LeaseId = LeaseId(7);

    /// Whether the lease may be revoked, and checkpointed, behind these commands.
    fn behind(commands: &[&Command]) -> (bool, bool) {
        let entry = |command: &&Command| {
            let request =
                Request { id: 1, user: String::new(), auth_revision: 0, command: (*command).clone() };
            Entry { term: Term(1), index: Index(1), payload: Payload::Command(command::encode(&request)) }
        };
        let entries: Vec<Entry> = commands.iter().map(entry).collect();
        let pending = PendingLeases::of(entries.iter());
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
    fn no_checkpoint_follows_one_that_is_being_cleared() {
        assert_eq!(behind(&[&Command::LeaseCheckpoint(vec![(ID, 0)])]), (true, false));
        assert_eq!(behind(&[&Command::LeaseCheckpoint(vec![(ID, 3)])]), (true, true));
    }
}
