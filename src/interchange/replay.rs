//! Applies WAL entries to a backend without a running member, for the offline commands that read or salvage a stopped
//! member's data.

use crate::{
    error::Fault,
    raft::{Entry, Payload},
    state::{self, Machine, MachineOptions},
    table::{Batch, Tables},
    types::Index,
    wire::command,
};

const BATCH_ENTRIES: usize = 1_000;

/// Returns the prefix of `entries` to apply to an offline copy of a member. It includes entries after `commit`, up to
/// the first membership change, because they may have been acknowledged to clients.
pub(crate) fn acknowledged_entries(entries: &[Entry], commit: Index) -> &[Entry] {
    for (position, entry) in entries.iter().enumerate() {
        if entry.index > commit && matches!(entry.payload, Payload::Change(_)) {
            return &entries[..position];
        }
    }
    entries
}

/// Applies the `entries` after the applied index of `tables`, which they must follow without a gap. Calls `write` to
/// store each resulting batch in `tables`.
pub(crate) fn replay<T: Tables>(
    tables: T,
    entries: &[Entry],
    write: impl Fn(&T, Batch) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let applied = state::position(&tables)?.last.index;
    if entries.last().is_none_or(|last| last.index <= applied) {
        return Ok(());
    }
    let mut machine = Machine::open(tables, MachineOptions::default())?;
    for chunk in entries.chunks(BATCH_ENTRIES) {
        let (batch, _) = machine.apply(chunk, &command::decode)?;
        write(machine.tables(), batch)?;
        machine.publish();
    }
    Ok(())
}
