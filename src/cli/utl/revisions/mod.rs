//! The store's revision after each entry of a log. The log does not record it: an entry adds one if it changes a key.
//!
//! - A log that begins with its cluster is applied to an empty store.
//! - Otherwise the backend has the revision of one entry. Later entries are applied to it in memory, and the revisions
//!   of earlier ones are [inferred](backward).
//!
//! A revision that is not certain is left out.

mod backward;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use super::{source::etcds_database, stopped::Stopped};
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

/// The backend of a member of Kontiki or etcd, which may be running.
pub struct Backend {
    tables: Arc<Overlay>,
    /// etcd's database once more, to see whether it changes while it is read.
    probe: Option<Database<OsFile>>,
}

impl Backend {
    /// Call it before the log is read, so that the log has all that the backend has applied.
    pub fn open(paths: &Paths) -> Result<Self, Fault> {
        if paths.backend.is_dir() {
            return Ok(Self { tables: Stopped::open_unlocked(paths)?.flushed(), probe: None });
        }
        let probe = Some(etcds_database(paths)?);
        Ok(Self { tables: Overlay::new(etcds_database(paths)?), probe })
    }
}

/// The revision after each of the log's first entries. Those that are not known to be committed have none.
pub fn of_log(log: &Recovered, backend: Result<Backend, Fault>) -> Result<Vec<Option<Revision>>, Fault> {
    let opened = backend.and_then(|backend| Ok((open(backend.tables)?, backend.probe)));
    let applied = opened.as_ref().map_or(Index(0), |(machine, _)| machine.applied());
    let decided = applied.max(log.hard_state.commit);
    let entries = &log.entries[..log.entries.partition_point(|entry| entry.index <= decided)];
    if begins_empty(log) {
        let revisions = forward(&mut open(Overlay::new(MemBackend::new()))?, entries)?;
        let replayed = applied.0.checked_sub(1).and_then(|at| *revisions.get(at as usize)?);
        let stored = opened.ok().map(|(machine, _)| machine.store().revision());
        return match replayed.zip(stored) {
            Some((replayed, stored)) if replayed != stored => Err(mismatch()),
            Some(_) | None => Ok(revisions),
        };
    }
    let (mut machine, probe) = opened?;
    if log.snapshot_records.iter().any(|record| record.last.index > applied) {
        return Err(Fault::Refused("the backend is older than the WAL's latest snapshot".into()));
    }
    let (before, after) = entries.split_at(entries.partition_point(|entry| entry.index <= applied));
    let (index, term) =
        before.last().map_or((log.start.last.index, log.start.last.term), |last| (last.index, last.term));
    // etcd before 3.5 stores no term.
    if index != applied || ![term, Term(0)].contains(&machine.term()) {
        return Err(mismatch());
    }
    let revisions = [backward::infer(&machine, before)?, forward(&mut machine, after)?].concat();
    if probe.map_or(Ok(false), |mut probe| probe.refresh())? {
        return Err(Fault::Refused("etcd has changed its database meanwhile: stop it first".into()));
    }
    Ok(revisions)
}

fn mismatch() -> Fault {
    Fault::corrupt("the WAL's entries do not lead to the contents of the backend")
}

fn open(tables: Arc<Overlay>) -> Result<Machine<Arc<Overlay>>, Fault> {
    let store = StoreOptions { unread_bytes_max: 0, ..Default::default() };
    Machine::open(tables, MachineOptions { store, ..Default::default() })
}

/// Whether the store was empty before the first entry. A restore puts a snapshot right after the initial members.
fn begins_empty(log: &Recovered) -> bool {
    let members = log.entries.iter().take_while(|entry| matches!(entry.payload, Payload::Change(_))).count();
    let restored =
        log.snapshot_records.iter().any(|record| (1..=members as u64).contains(&record.last.index.0));
    log.start.last.index == Index(0) && !restored
}

/// Applies entries, up to the first that can't be decoded.
fn forward(machine: &mut Machine<Arc<Overlay>>, entries: &[Entry]) -> Result<Vec<Option<Revision>>, Fault> {
    let mut revisions = Vec::new();
    for entry in entries {
        let matters = match &entry.payload {
            Payload::Command(bytes) => match command::decode(bytes) {
                Ok(request) => !matches!(request.command, Command::Nothing),
                Err(_) => break,
            },
            Payload::Empty | Payload::Change(_) => false,
        };
        // Members and v2 keys have no effect on revisions, and etcd's database is not up to date about them.
        let payload = if matters { entry.payload.clone() } else { Payload::Empty };
        let (batch, applied) = machine.apply(&[Entry { payload, ..*entry }], &command::decode)?;
        machine.tables().write(batch)?;
        machine.publish();
        revisions.push(Some(applied.revision));
    }
    Ok(revisions)
}
