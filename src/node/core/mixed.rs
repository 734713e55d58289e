//! Lease checkpoints in a cluster that has members of etcd.
//!
//! etcd applies checkpoints, but without its `LeaseCheckpoint` feature a renewal does not clear them. That ends leases
//! early in two ways: a leader of etcd renews a lease only to its checkpoint; and a later leader here would go by a
//! checkpoint that is older than the last renewal. So checkpoints are cleared as soon as a member of etcd is seen, and
//! a new leader ignores those that are left.

use std::collections::BTreeSet;

use super::Node;
use crate::{
    node::Effect,
    types::{Instant, NodeId, Term},
};

/// How many batches of checkpoints are cleared in one election timeout.
const CLEARED_BATCHES_MAX: usize = 64;

/// What a node knows about members that run etcd.
#[derive(Debug, Default)]
pub(super) struct EtcdMembers {
    /// The members that ran etcd when they were last connected.
    ids: BTreeSet<NodeId>,
    /// The last term in which no checkpoint was left. If its leader writes new ones, it also clears them.
    cleared_in: Term,
    /// When checkpoints that are left may be cleared again.
    retry_at: Instant,
}

impl<W> Node<W> {
    /// Records whether a member that is connected runs etcd.
    pub fn set_runs_etcd(&mut self, member: NodeId, etcd: bool) {
        let members = self.raft.configuration();
        self.etcd.ids.retain(|id| *id != member && members.contains(*id));
        self.etcd.ids.extend(etcd.then_some(member));
    }

    pub(super) fn has_etcd_members(&self) -> bool {
        self.etcd.ids.iter().any(|id| self.raft.configuration().contains(*id))
    }

    /// Clears checkpoints as the leader of members of etcd, or as the follower of one.
    pub(super) fn clear_lease_checkpoints(&mut self) {
        let term = self.raft.term();
        let responsible = match self.raft.leader() {
            Some(_) if self.leads() => self.has_etcd_members(),
            Some(leader) => self.etcd.ids.contains(&leader) && self.etcd.cleared_in != term,
            None => false,
        };
        let up_to_date = self.raft.term_at(self.raft.applied()) == Some(term);
        if !responsible || !up_to_date || self.now < self.etcd.retry_at {
            return;
        }
        let batch = self.options.expirer.checkpoint_leases_max;
        let cleared: Vec<_> =
            self.leases.checkpointed().take(batch * CLEARED_BATCHES_MAX).map(|id| (id, 0)).collect();
        if cleared.is_empty() {
            self.etcd.cleared_in = term;
            return;
        }
        self.etcd.retry_at = self.now.after(self.options.election_ms());
        self.effects.extend(cleared.chunks(batch).map(|some| Effect::CheckpointLeases(term, some.to_vec())));
    }
}
