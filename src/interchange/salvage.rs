//! Recovers what it can from a damaged member, for `utl salvage`: it combines the readable rows of the backend with the
//! readable entries of the WAL, and reports what is missing.
//!
//! Entries are applied only as far as they follow without a gap, so an intact backend yields a state that the store
//! once had. A backend with unreadable rows does not: a key may be missing, have an older value, or reappear after its
//! deletion.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::replay::{acknowledged_entries, replay};
use crate::{
    error::Fault,
    mvcc::{self, SCHEDULED},
    raft::Entry,
    state,
    storage::{Overlay, wal::SalvagedLog},
    sync::{Mutex, MutexGuard, lock},
    table::{RowFn, Scan, Table, Tables},
    types::{Index, Revision, SubRevision},
};

/// The state recovered from one possibly damaged backend and the WAL entries that follow it.
pub(crate) struct Salvaged {
    pub tables: Arc<Overlay>,
    /// The index of the last log entry whose effects are in the salvaged state.
    pub applied: Index,
    pub revision: Revision,
    /// Descriptions, for the operator, of the rows that could not be recovered. Empty if the backend is intact.
    pub lost: Vec<String>,
}

impl Salvaged {
    /// Salvages the readable rows of the backend `tables`, and applies the entries of `log` that follow its applied
    /// index. `lost` describes rows that are already known to be missing. No entries are applied if `lost` is not
    /// empty, or if rows other than revisions are unreadable.
    pub fn of(
        tables: impl Tables + 'static,
        mut lost: Vec<String>,
        log: &SalvagedLog,
    ) -> Result<Self, Fault> {
        // Scan every table once, so that all unreadable ranges are recorded.
        let readable = Arc::new(Readable { tables, holes: Mutex::default() });
        for table in Table::ALL {
            readable.scan(table, b"", None, &mut |_, _| Ok(Scan::Continue))?;
        }
        let holes = readable.holes().clone();
        let tables = Overlay::new(readable);

        // If leases, users or the applied index are missing, applying an entry could have the wrong effect.
        if lost.is_empty() && holes.keys().all(|(table, _)| *table == Table::Rev) {
            let applied = state::position(&tables)?.last.index;
            let entries = consecutive_entries(log, applied.next());
            replay(tables.clone(), acknowledged_entries(&entries, log.commit), |to, batch| to.write(batch))?;
        }
        for ((table, after), next) in holes {
            lost.push(describe(table, &after, next));
        }

        let mut revision = mvcc::compaction_revision(&tables, SCHEDULED)?.max(Revision(1));
        tables.scan(Table::Rev, b"", None, &mut |row, _| {
            revision = revision.max(parse_main_revision(row));
            Ok(Scan::Continue)
        })?;
        Ok(Self { applied: state::position(&tables)?.last.index, tables, revision, lost })
    }
}

/// Returns the entries of `log` from the index `first` up to the first gap.
fn consecutive_entries(log: &SalvagedLog, first: Index) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut index = first;
    while let Some(entry) = log.entries.get(&index) {
        entries.push(entry.clone());
        index = index.next();
    }
    entries
}

fn parse_main_revision(row: &[u8]) -> Revision {
    SubRevision::from_key(row).map_or(Revision(0), |(at, _)| at.main)
}

fn describe(table: Table, after: &[u8], next: Option<Revision>) -> String {
    let what = match table {
        Table::Rev => {
            let until = match next {
                Some(next) => format!(" and before revision {next}"),
                None => String::new(),
            };
            return format!("changes of keys after revision {}{until}", parse_main_revision(after));
        }
        Table::Auth => "whether authentication is on: check it before clients connect",
        Table::AuthRoles => "roles",
        Table::AuthUsers => "users",
        Table::Lease => "leases: their keys will not expire",
        Table::Alarm => "alarms",
        Table::Meta => "the applied index and the compact revision",
        Table::Cluster | Table::Members | Table::MembersRemoved => "members, which a restore replaces anyway",
    };
    format!("rows of bucket {} ({what})", table.name())
}

/// The unreadable ranges of a backend. Maps (table, last key read before the range) to the revision at which reading
/// resumes, or to `None` if the rest of the table is lost.
type Holes = BTreeMap<(Table, Vec<u8>), Option<Revision>>;

/// A view of a damaged backend that skips unreadable rows instead of failing, and records the ranges that it skipped.
struct Readable<T> {
    tables: T,
    holes: Mutex<Holes>,
}

impl<T: Tables> Readable<T> {
    fn holes(&self) -> MutexGuard<'_, Holes> {
        lock(&self.holes)
    }

    /// Searches for a revision after `damaged` at which a scan succeeds, and returns `None` if there is none. If only
    /// one range is damaged, the result is the first such revision.
    fn next_readable(&self, damaged: Revision) -> Option<Revision> {
        // Double the step until a scan succeeds, and then bisect the last step.
        let mut bad = damaged.0;
        let mut step = 1_i64;
        let mut good = loop {
            let candidate = bad.checked_add(step)?;
            if self.can_scan_from(candidate) {
                break candidate;
            }
            bad = candidate;
            step = step.checked_mul(2)?;
        };
        while good - bad > 1 {
            let middle = bad.midpoint(good);
            if self.can_scan_from(middle) {
                good = middle;
            } else {
                bad = middle;
            }
        }
        Some(Revision(good))
    }

    /// Returns whether the first row at or after the main revision `main` is readable.
    fn can_scan_from(&self, main: i64) -> bool {
        self.tables.scan(Table::Rev, &key_of(main), None, &mut |_, _| Ok(Scan::Stop)).is_ok()
    }
}

fn key_of(main: i64) -> Vec<u8> {
    SubRevision { main: Revision(main), sub: 0 }.to_key(false)
}

impl<T: Tables> Tables for Readable<T> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        // Errors are ignored here, because the initial scan has already recorded the unreadable range.
        Ok(self.tables.get(table, key).unwrap_or(None))
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        let mut from = start.to_vec();
        loop {
            let mut last = from.clone();
            // An error of the callback is kept apart, so that it is not taken for damage of the backend.
            let mut callback_result = Ok(());
            let read = self.tables.scan(table, &from, end, &mut |key, value| {
                key.clone_into(&mut last);
                match row(key, value) {
                    Ok(scan) => Ok(scan),
                    Err(fault) => {
                        callback_result = Err(fault);
                        Ok(Scan::Stop)
                    }
                }
            });
            if read.is_ok() {
                return callback_result;
            }
            // Only revision keys are predictable, so only a scan of revisions can resume after the damage.
            let next = if table == Table::Rev {
                self.next_readable(parse_main_revision(&last).next())
            } else {
                None
            };
            self.holes().insert((table, last), next);
            let Some(next) = next else { return Ok(()) };
            from = key_of(next.0);
        }
    }
}
