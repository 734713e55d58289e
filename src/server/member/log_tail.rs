//! Loads the end of the WAL for Raft, within the log's share of the memory budget.
//!
//! Of the applied entries a start keeps as many as a running member does. If the backend lacks more committed entries than the share
//! holds, as after it was lost, the oldest are applied straight from the WAL.

use super::{history_file::Known, stop_reason::StopReason};
use crate::{
    error::Fault,
    mvcc::Hashing,
    node::CATCH_UP_SHARE,
    raft::{Entry, SnapshotMeta},
    state::Machine,
    storage::{Backend, Disk, wal::StoredLog},
    wire,
};

/// About so many bytes of entries are read for one apply batch.
const BATCH_BYTES: usize = 256 << 10;

/// How many revisions a compaction removes at once.
const COMPACTION_BATCH: usize = 1_000;

/// Returns the base of Raft's log and the entries after it. The caller must lock the WAL again.
pub(super) fn load<B: Backend>(
    disk: &impl Disk,
    log: &StoredLog,
    machine: &mut Machine<B>,
    history: Known,
    share_bytes: u64,
) -> Result<(SnapshotMeta, Vec<Entry>), StopReason> {
    let excess = log.start_of_tail(share_bytes).min(log.summary.hard_state.commit);
    // Only the apply worker notes the first command of a history.
    if excess > machine.applied() && !matches!(history, Known::Pending) {
        tracing::info!(applied = %machine.applied(), until = %excess, "applying WAL entries that exceed the memory budget");
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for entry in
            log.entries_after(disk, machine.applied()).take((excess.0 - machine.applied().0) as usize)
        {
            let entry = entry?;
            bytes += size_of::<Entry>() + entry.payload.size();
            let is_full = bytes >= BATCH_BYTES || entry.index == excess;
            batch.push(entry);
            if is_full {
                apply(machine, &batch).map_err(StopReason::of_backend)?;
                (batch, bytes) = (Vec::new(), 0);
            }
        }
    }
    let base = log.start_of_tail(share_bytes / CATCH_UP_SHARE).min(machine.applied());
    let entries = log.entries_after(disk, base).collect::<Result<_, _>>()?;
    // Raft takes its configuration from the backend, and not from the base.
    Ok((SnapshotMeta { last: log.id_at(base), ..log.summary.start.clone() }, entries))
}

/// Applies entries whose results nobody waits for.
fn apply<B: Backend>(machine: &mut Machine<B>, entries: &[Entry]) -> Result<(), Fault> {
    while entries.last().is_some_and(|last| machine.applied() < last.index) {
        machine.defer_reads();
        let (batch, _) = machine.apply_until_auth(entries, &wire::command::decode)?;
        machine.tables().write(batch)?;
        machine.publish();
        drop((machine.take_deferred(), machine.take_check(), machine.take_v2_outcomes()));
        machine.state().v2().write().shed_history();
        // Otherwise the key index would hold all history of the WAL.
        while let Some((batch, lengths)) =
            machine.store().compact_step_with(COMPACTION_BATCH, Hashing::IfCheap)?
        {
            if !batch.is_empty() {
                machine.tables().write_with_lengths(batch, &lengths)?;
            }
        }
    }
    Ok(())
}
