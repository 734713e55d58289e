//! Decides from the free space of the voters whether a client's write may be proposed. Each member decides for its own
//! clients, from the headroom that its peers report on their streams. Nothing is replicated, so a refusal raises no
//! alarm and needs no operator to end it.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use tokio::sync::OwnedSemaphorePermit;

use super::status::IN_FLIGHT_BYTES_MAX;
use crate::{
    error::Refusal,
    membership::majority,
    mvcc::{Op, PutRequest, Store, TxnRequest, tombstone_bytes},
    runtime::{Headroom, PeerNet as _, Runtime},
    server::{api::WriteError, member::context::Handle},
    state::Command,
    table::Tables,
    types::{KeyRange, NodeId, RangeEnd},
};

/// Kubernetes puts a revision at this key before each compaction, and does not compact if that fails.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";
const COMPACTION_VALUE_BYTES_MAX: usize = 20;

/// Returns whether `command` may add data, and is not needed to free any.
fn adds_data(command: &Command) -> bool {
    match command {
        Command::Put(put) => !precedes_compaction(put),
        Command::Txn(txn) => txn_adds_data(txn),
        Command::LeaseGrant { .. } => true,
        _ => false,
    }
}

fn txn_adds_data(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Put(put) => !precedes_compaction(put),
        Op::Txn(nested) => txn_adds_data(nested),
        Op::Range(_) | Op::Delete(_) | Op::Missing => false,
    })
}

fn precedes_compaction(put: &PutRequest) -> bool {
    // A proxy may have put its namespace before the key.
    put.key.ends_with(COMPACTION_KEY) && put.value.len() <= COMPACTION_VALUE_BYTES_MAX
}

/// Estimates the disk space of the tombstones that `command` would write.
fn deletion_bytes(store: &Store<impl Tables>, command: &Command) -> u64 {
    match command {
        Command::Delete(delete) => range_deletion_bytes(store, &delete.range),
        Command::Txn(txn) => txn_deletion_bytes(store, txn),
        _ => 0,
    }
}

fn txn_deletion_bytes(store: &Store<impl Tables>, txn: &TxnRequest) -> u64 {
    branch_deletion_bytes(store, &txn.success).max(branch_deletion_bytes(store, &txn.failure))
}

fn branch_deletion_bytes(store: &Store<impl Tables>, ops: &[Op]) -> u64 {
    ops.iter()
        .map(|op| match op {
            Op::Delete(delete) => range_deletion_bytes(store, &delete.range),
            Op::Txn(nested) => txn_deletion_bytes(store, nested),
            Op::Put(_) | Op::Range(_) | Op::Missing => 0,
        })
        .sum()
}

fn range_deletion_bytes(store: &Store<impl Tables>, range: &KeyRange) -> u64 {
    if range.end == RangeEnd::Single {
        tombstone_bytes(&[], &range.start)
    } else {
        store.deletion_bytes(range)
    }
}

/// Returns the headroom of the best quorum that the `connected` ones of `voters` voters can form. Without a quorum it
/// is ample, because a write then fails for that reason.
fn best_quorum_headroom(mut connected: Vec<Headroom>, voters: usize) -> Headroom {
    connected.sort_by(|one, other| other.cmp(one));
    connected.get(majority(voters) - 1).copied().unwrap_or(Headroom::Ample)
}

/// Subtracts `bytes` from `allowance`. If that is too small, it stays unchanged, and the error is its value.
fn try_take(allowance: &AtomicU64, bytes: u64) -> Result<(), u64> {
    allowance.fetch_update(Relaxed, Relaxed, |available| available.checked_sub(bytes))?;
    Ok(())
}

impl<R: Runtime> Handle<R> {
    /// Returns the voters that this member is connected to, itself included, with their headroom. A peer without an
    /// entry in `reports` has ample space, or runs etcd or a release that reports none.
    pub(super) fn connected_voters(&self, reports: &BTreeMap<NodeId, Headroom>) -> Vec<(Headroom, NodeId)> {
        let mut connected = Vec::new();
        for voter in self.view().roster.voters() {
            if voter.id == self.id() {
                connected.push((self.shared.disk.headroom(), voter.id));
            } else if self.shared.peers.active_since(voter.id).is_some() {
                connected.push((reports.get(&voter.id).copied().unwrap_or(Headroom::Ample), voter.id));
            }
        }
        connected
    }

    /// Returns the headroom that each member of the best quorum has at least.
    pub(in crate::server::member) fn quorum_headroom(&self) -> Headroom {
        let reports = self.shared.peers.short_of_space();
        if reports.is_empty() && self.shared.disk.headroom() == Headroom::Ample {
            return Headroom::Ample;
        }
        let connected = self.connected_voters(&reports).into_iter().map(|(headroom, _)| headroom);
        best_quorum_headroom(connected.collect(), self.view().roster.voters().count())
    }

    /// Returns whether this member's own disks have plenty of free space.
    pub(crate) fn has_ample_disk_space(&self) -> bool {
        self.shared.disk.headroom() == Headroom::Ample
    }

    /// Fails with `NoSpace` if no quorum has space for a write that adds data.
    pub(in crate::server::member) fn check_disk_space(&self) -> Result<(), Refusal> {
        if self.quorum_headroom() > Headroom::Low {
            return Ok(());
        }
        if self.shared.disk.refusal_warnings.admit(self, None) {
            tracing::warn!("refused a write, because no quorum of the members has enough free disk space");
        }
        Err(Refusal::NoSpace)
    }

    /// Fails if the tombstones of `command` would fill the disks. The compaction that frees their space could then not
    /// be stored. This member's own disk stands for those of the quorum, unless it is fuller.
    pub(in crate::server::member) fn admit_deletion(&self, command: &Command) -> Result<(), WriteError> {
        let status = &self.shared.disk;
        if status.for_deletions.load(Relaxed) == u64::MAX
            || !matches!(command, Command::Delete(_) | Command::Txn(_))
        {
            return Ok(());
        }
        let bytes = deletion_bytes(self.shared.state().store(), command);
        if bytes == 0 || status.headroom() < self.quorum_headroom() {
            return Ok(());
        }

        let Err(left) = try_take(&status.for_deletions, bytes) else { return Ok(()) };
        if try_take(&status.for_small_deletions, bytes).is_ok() {
            return Ok(());
        }
        Err(WriteError::OverQuota(format!(
            "{}: the tombstones of this deletion need about {bytes} bytes, and the disk can spare {left}. Delete fewer \
             keys at a time, and compact in between",
            Refusal::NoSpace
        )))
    }

    /// Waits until the disks have space for `command`, whose entry has `bytes`, and fails with `NoSpace` if they are
    /// low. The permit, if there is one, must be held until the entry is applied.
    pub(in crate::server::member) async fn admit_to_disks(
        &self,
        command: &Command,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, Refusal> {
        if !adds_data(command) || self.quorum_headroom() == Headroom::Ample {
            return Ok(None);
        }
        self.check_disk_space()?;
        let in_flight = self.shared.disk.in_flight.clone();
        let acquired = in_flight.acquire_many_owned(bytes.min(IN_FLIGHT_BYTES_MAX) as u32);
        let permit = Box::pin(self.while_log_advances(acquired)).await?;
        // The writes before this one may have used the space up.
        self.check_disk_space()?;
        Ok(permit.ok())
    }
}

#[cfg(test)]
mod tests {
    use super::{Headroom::*, *};

    #[test]
    fn writes_are_refused_only_if_no_connected_quorum_has_room() {
        assert_eq!(best_quorum_headroom(vec![Low], 1), Low);
        assert_eq!(best_quorum_headroom(vec![Low, Ample, Scarce], 3), Scarce);
        assert_eq!(best_quorum_headroom(vec![Low, Ample, Low], 3), Low);
        assert_eq!(best_quorum_headroom(vec![Low, Low, Ample, Ample, Ample], 5), Ample);
        // The low member would become full, and the cluster could then not even delete.
        assert_eq!(best_quorum_headroom(vec![Low, Ample], 3), Low);
        assert_eq!(best_quorum_headroom(vec![Low], 3), Ample);
    }
}
