//! Computes the store's revision after each entry of a member's WAL, for `utl log`. The WAL does not record revisions:
//! an entry increments the revision only if it changes a key.
//!
//! - If the WAL goes back to the cluster's bootstrap, its entries are applied to an empty store.
//! - Otherwise the backend gives the revision at its applied index. Later entries are applied on top of the backend in
//!   memory, and the revisions of earlier entries are [inferred](backward).
//!
//! A revision that can't be determined with certainty is left out.

mod backward;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use super::{source::etcd_database, stopped::Stopped};
use crate::{
    error::Fault,
    interchange::bbolt::Database,
    mvcc::StoreOptions,
    raft::{Entry, Payload},
    state::{Command, Machine, MachineOptions},
    storage::{MemBackend, OsFile, Overlay, Paths, wal::Recovered},
    types::{Index, Revision, Term},
    wire::command,
};

/// A read-only view of the backend of a Kontiki or etcd member, which may be running.
pub struct Backend {
    tables: Arc<Overlay>,
    /// A second handle on etcd's database file, used to detect whether etcd changed it during the read. `None` for a
    /// Kontiki member.
    probe: Option<Database<OsFile>>,
}

impl Backend {
    /// Opens the backend of the member at `paths`. Call this before reading the WAL, so that the WAL contains every
    /// entry that the backend has applied.
    pub fn open(paths: &Paths) -> Result<Self, Fault> {
        if paths.backend.is_dir() {
            return Ok(Self { tables: Stopped::open_unlocked(paths)?.flushed(), probe: None });
        }
        let probe = Some(etcd_database(paths)?);
        Ok(Self { tables: Overlay::new(etcd_database(paths)?), probe })
    }
}

/// Returns the store's revision after each entry of `log`, in order, with `None` where it is uncertain. The list ends
/// early, at the last entry that is known to be committed.
pub fn of_log(log: &Recovered, backend: Result<Backend, Fault>) -> Result<Vec<Option<Revision>>, Fault> {
    let opened = backend.and_then(|backend| Ok((open(backend.tables)?, backend.probe)));
    let applied = opened.as_ref().map_or(Index(0), |(machine, _)| machine.applied());
    let committed = applied.max(log.hard_state.commit);
    let committed_count = log.entries.partition_point(|entry| entry.index <= committed);
    let entries = &log.entries[..committed_count];

    if begins_empty(log) {
        let mut empty = open(Overlay::new(MemBackend::new()))?;
        let revisions = replay_forward(&mut empty, entries)?;
        // Here the backend only serves to check the replay, so it need not be readable.
        if let Ok((machine, _)) = opened
            && let Some(position) = applied.0.checked_sub(1)
            && let Some(&Some(replayed)) = revisions.get(position as usize)
            && replayed != machine.store().revision()
        {
            return Err(mismatch_fault());
        }
        return Ok(revisions);
    }

    let (mut machine, probe) = opened?;
    if log.snapshot_records.iter().any(|record| record.last.index > applied) {
        return Err(Fault::Refused("the backend is older than the WAL's latest snapshot".into()));
    }
    let (before, after) = entries.split_at(entries.partition_point(|entry| entry.index <= applied));
    let (index, term) = match before.last() {
        Some(last) => (last.index, last.term),
        None => (log.start.last.index, log.start.last.term),
    };
    // etcd before 3.5 stores no term.
    if index != applied || ![term, Term(0)].contains(&machine.term()) {
        return Err(mismatch_fault());
    }

    let mut revisions = backward::infer(&machine, before)?;
    revisions.extend(replay_forward(&mut machine, after)?);
    if let Some(mut probe) = probe
        && probe.refresh()?
    {
        return Err(Fault::Refused("etcd has changed its database meanwhile: stop it first".into()));
    }
    Ok(revisions)
}

fn mismatch_fault() -> Fault {
    Fault::corrupt("the WAL's entries do not lead to the contents of the backend")
}

fn open(tables: Arc<Overlay>) -> Result<Machine<Arc<Overlay>>, Fault> {
    let store = StoreOptions { unread_bytes_max: 0, ..Default::default() };
    Machine::open(tables, MachineOptions { store, ..Default::default() })
}

/// Returns whether the store was empty before the first entry of `log`. That is not so in a restored member, which has
/// a snapshot record right after the entries that add the initial members.
fn begins_empty(log: &Recovered) -> bool {
    let members = log.entries.iter().take_while(|entry| matches!(entry.payload, Payload::Change(_))).count();
    let restored =
        log.snapshot_records.iter().any(|record| (1..=members as u64).contains(&record.last.index.0));
    log.start.last.index == Index(0) && !restored
}

/// Applies `entries` to `machine`, and returns the revision after each. Stops at the first entry that can't be decoded.
fn replay_forward(
    machine: &mut Machine<Arc<Overlay>>,
    entries: &[Entry],
) -> Result<Vec<Option<Revision>>, Fault> {
    let mut revisions = Vec::new();
    for entry in entries {
        let may_change_keys = match &entry.payload {
            Payload::Command(bytes) => match command::decode(bytes) {
                Ok(request) => !matches!(request.command, Command::Nothing),
                Err(_) => break,
            },
            Payload::Empty | Payload::Change(_) => false,
        };
        // Skip membership changes and v2 requests: they don't affect revisions, and their state in etcd's database may
        // be out of date.
        let payload = if may_change_keys { entry.payload.clone() } else { Payload::Empty };
        let (batch, applied) = machine.apply(&[Entry { payload, ..*entry }], &command::decode)?;
        machine.tables().write(batch)?;
        machine.publish();
        revisions.push(Some(applied.revision));
    }
    Ok(revisions)
}
