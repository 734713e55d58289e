//! A test replica: the real state machine on an in-memory backend, with helpers that build encoded log entries for it.
//! The state machine's tests and fuzz targets use it.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki::{
    auth::Who,
    error::{Fault, Refusal},
    membership::Change,
    raft::{Entry, Payload},
    state::{Applied, Command, Machine, MachineOptions, Reply, Request},
    storage::{Backend, MemBackend},
    table::{Scan, Table, Tables},
    types::{Index, Term},
    wire::command,
};

pub struct Replica {
    pub tables: MemBackend,
    pub machine: Machine<MemBackend>,
}

impl Default for Replica {
    fn default() -> Self {
        Self::new()
    }
}

impl Replica {
    pub fn new() -> Self {
        Self::open(MemBackend::new())
    }

    pub fn open(tables: MemBackend) -> Self {
        let machine = Machine::open(tables.clone(), MachineOptions::default()).unwrap();
        Self { tables, machine }
    }

    /// Applies `entries` as one apply batch, as the apply worker does: writes the changes to the backend, and then
    /// publishes them to readers.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<Applied, Fault> {
        let (batch, applied) = self.machine.apply(entries, &command::decode)?;
        self.tables.write(batch)?;
        self.machine.publish();
        Ok(applied)
    }

    /// Reopens the state machine from its backend, as after a clean restart.
    pub fn restart(&mut self) {
        *self = Self::open(self.tables.clone());
    }

    /// Reopens the state machine as after a crash. The backend keeps what was flushed, plus the first `keep` batches
    /// written since.
    pub fn crash(&mut self, keep: usize) {
        *self = Self::open(self.tables.crash(keep));
    }

    /// Runs the MVCC store's pending physical compaction to completion.
    pub fn compact(&mut self) {
        while let Some(batch) = self.machine.store().compact_step(2).unwrap() {
            self.tables.write(batch).unwrap();
        }
    }
}

/// Returns all rows of all backend tables, keyed by table and key.
pub fn rows(tables: &impl Tables) -> BTreeMap<(Table, Bytes), Bytes> {
    let mut rows = BTreeMap::new();
    for table in Table::ALL {
        let mut row = |key: &[u8], value: &[u8]| {
            rows.insert((table, Bytes::copy_from_slice(key)), Bytes::copy_from_slice(value));
            Ok(Scan::Continue)
        };
        tables.scan(table, b"", None, &mut row).unwrap();
    }
    rows
}

/// Returns a log entry of term 1 at `index` that holds `command` without a user. The request id equals the index.
pub fn command_entry(index: u64, command: Command) -> Entry {
    let user = Who::default();
    entry_of(index, user, command)
}

/// Returns a log entry of term 1 at `index` that holds `command` on behalf of the user `who`. The request id equals the
/// index.
pub fn entry_of(index: u64, who: Who, command: Command) -> Entry {
    let request = Request { id: index, user: who.user, auth_revision: who.revision, command };
    let bytes = command::encode(&request);
    assert_eq!(command::decode(&bytes).unwrap(), request);
    Entry { term: Term(1), index: Index(index), payload: Payload::Command(bytes) }
}

pub fn change_entry(index: u64, change: Change) -> Entry {
    Entry { term: Term(1), index: Index(index), payload: Payload::Change(change) }
}

/// Returns the only reply in the result of an apply batch. Panics unless there is exactly one.
pub fn only(applied: &Applied) -> &Result<Reply, Refusal> {
    assert_eq!(applied.replies.len(), 1);
    &applied.replies[0].reply
}
