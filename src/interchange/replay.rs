//! Applies entries to tables without a running member.

use crate::{
    error::Fault,
    raft::{Entry, Payload},
    state::{self, Machine, MachineOptions},
    table::{Batch, Tables},
    types::Index,
    wire::command,
};

const RUN_ENTRIES: usize = 1_000;

/// The entries that a copy of the member gets. Those after `commit` count, too, up to the first change of the members:
/// clients may have been told that they succeeded.
pub(crate) fn acknowledged(entries: &[Entry], commit: Index) -> &[Entry] {
    let undecided = |entry: &Entry| entry.index > commit && matches!(entry.payload, Payload::Change(_));
    &entries[..entries.iter().position(undecided).unwrap_or(entries.len())]
}

/// Applies those of `entries` that `tables` lack. They must follow without a gap. `write` writes to `tables`.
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
    for run in entries.chunks(RUN_ENTRIES) {
        let (batch, _) = machine.apply(run, &command::decode)?;
        write(machine.tables(), batch)?;
        machine.publish();
    }
    Ok(())
}
