//! Clears lease checkpoints in a mixed cluster, in which some members run etcd.
//!
//! etcd applies lease checkpoints, but without its `LeaseCheckpoint` feature a renewal does not clear them. That
//! expires leases early in two ways: an etcd leader renews a lease only to its checkpointed TTL, and a later Kontiki
//! leader would rely on a checkpoint that is older than the last renewal. So checkpoints are cleared as soon as an etcd
//! member is seen, and a new leader ignores any that remain.

use std::collections::BTreeSet;

use super::Node;
use crate::{
    node::Effect,
    types::{Instant, NodeId, Term},
};

/// The maximum number of log entries per election timeout that are proposed to clear lease checkpoints. Each covers a
/// batch of leases.
const CLEARED_BATCHES_MAX: usize = 64;

/// Tracks which members run etcd, and the progress of clearing lease checkpoints for them.
#[derive(Debug, Default)]
pub(super) struct EtcdMembers {
    /// The members that ran etcd when they were last connected.
    ids: BTreeSet<NodeId>,
    /// The last term in which no lease checkpoint was left to clear. If that term's leader writes new ones, it also
    /// clears them.
    cleared_in: Term,
    /// The earliest time of the next attempt to clear the remaining lease checkpoints.
    retry_at: Instant,
}

impl<W> Node<W> {
    /// Records whether a connected member runs etcd rather than Kontiki.
    pub fn set_runs_etcd(&mut self, member: NodeId, etcd: bool) {
        let members = self.raft.configuration();
        self.etcd.ids.retain(|id| *id != member && members.contains(*id));
        if etcd {
            self.etcd.ids.insert(member);
        }
    }

    pub(super) fn has_etcd_members(&self) -> bool {
        self.etcd.ids.iter().any(|id| self.raft.configuration().contains(*id))
    }

    /// Proposes clearing the lease checkpoints if this member leads a cluster with etcd members, or follows a leader
    /// that runs etcd.
    pub(super) fn clear_lease_checkpoints(&mut self) {
        let term = self.raft.term();
        let responsible = match self.raft.leader() {
            Some(_) if self.is_leader() => self.has_etcd_members(),
            Some(leader) => self.etcd.ids.contains(&leader) && self.etcd.cleared_in != term,
            None => false,
        };
        let up_to_date = self.raft.term_at(self.raft.applied()) == Some(term);
        if !responsible || !up_to_date || self.now < self.etcd.retry_at {
            return;
        }

        let batch_size = self.options.expirer.checkpoint_leases_max;
        let cleared: Vec<_> =
            self.leases.checkpointed().take(batch_size * CLEARED_BATCHES_MAX).map(|id| (id, 0)).collect();
        if cleared.is_empty() {
            self.etcd.cleared_in = term;
            return;
        }
        self.etcd.retry_at = self.now.after(self.options.election_ms());
        for batch in cleared.chunks(batch_size) {
            self.effects.push(Effect::CheckpointLeases(term, batch.to_vec()));
        }
    }
}
