//! Loads the tail of the WAL into Raft's in-memory log at startup, within the log's share of the memory budget. `boot`
//! calls it.
//!
//! Startup keeps as many already applied entries as a running member does. If the backend lacks more committed entries
//! than fit into the share, as after the backend was lost, the oldest are applied directly from the WAL.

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

/// The approximate size, in bytes, of one batch of entries that startup applies directly from the WAL.
const BATCH_BYTES: usize = 256 << 10;

/// The number of revisions that one compaction step removes while startup applies entries directly from the WAL.
const COMPACTION_BATCH: usize = 1_000;

/// Loads Raft's in-memory log from the WAL, first applying to `machine` the committed entries that exceed
/// `share_bytes`. Returns the snapshot metadata at which the log starts, and the entries after it. The caller must lock
/// the WAL again afterwards.
pub(super) fn load<B: Backend>(
    disk: &impl Disk,
    log: &StoredLog,
    machine: &mut Machine<B>,
    history: Known,
    share_bytes: u64,
) -> Result<(SnapshotMeta, Vec<Entry>), StopReason> {
    let excess = log.start_of_tail(share_bytes).min(log.summary.hard_state.commit);
    // While the history id is pending, leave all entries to the apply worker, which derives the id from the first
    // command.
    if excess > machine.applied() && !matches!(history, Known::Pending) {
        tracing::info!(applied = %machine.applied(), until = %excess, "applying WAL entries that exceed the memory budget");
        let mut batch = Vec::new();
        let mut bytes = 0;
        let count = (excess.0 - machine.applied().0) as usize;
        for entry in log.entries_after(disk, machine.applied()).take(count) {
            let entry = entry?;
            bytes += size_of::<Entry>() + entry.payload.size();
            let is_full = bytes >= BATCH_BYTES || entry.index == excess;
            batch.push(entry);
            if is_full {
                apply(machine, &batch).map_err(StopReason::of_backend)?;
                batch = Vec::new();
                bytes = 0;
            }
        }
    }
    let base = log.start_of_tail(share_bytes / CATCH_UP_SHARE).min(machine.applied());
    let entries = log.entries_after(disk, base).collect::<Result<_, _>>()?;
    // Raft takes its configuration from the backend, and not from the base.
    Ok((SnapshotMeta { last: log.id_at(base), ..log.summary.start.clone() }, entries))
}

/// Applies log entries to `machine` during startup. Their results are discarded, because no request waits for them.
fn apply<B: Backend>(machine: &mut Machine<B>, entries: &[Entry]) -> Result<(), Fault> {
    while entries.last().is_some_and(|last| machine.applied() < last.index) {
        machine.defer_reads();
        let (batch, _) = machine.apply_until_auth(entries, &wire::command::decode)?;
        machine.tables().write(batch)?;
        machine.publish();
        let _ = machine.take_deferred();
        let _ = machine.take_check();
        let _ = machine.take_v2_outcomes();
        machine.state().v2().write().shed_history();
        // Compact as the entries demand, or the key index would hold every revision in the WAL.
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
