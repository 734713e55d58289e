//! Injects corruption into a running member's backend, which the member's consistency checks and scrubber must detect.
//!
//! The corruption is hidden from clients. A client that read a wrong row before the next consistency check would get a
//! response that is not linearizable, through no fault of the server.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use kontiki::{
    error::Fault,
    storage::{Backend, MemBackend},
    table::{Batch, Scan, Table, Tables},
    wire::RawKeyValue,
};

use crate::base::{lock::lock, rng::Rng};

/// Bogus rows to inject, as (table, key, value): one for each table that consistency checks compare. No log entry
/// writes them.
const EXTRA_ROWS: [(Table, &[u8], &[u8]); 5] = [
    (Table::AuthRoles, b"wrong", b"\x0a\x05wrong"),
    (Table::AuthUsers, b"wrong", b"\x0a\x05wrong"),
    (Table::Auth, b"wrong", &[1]),
    (Table::Lease, b"\0\0\0wrong", b"\x10\x01"),
    // The revision is above those of an aged cluster. A check ignores a stray row below the compact revision.
    (Table::Rev, b"\x7f\0\0wrong_\0\0\0\0\0\0\0\0", b"\x0a\x05wrong"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// A row is extra, missing or changed, but its checksum is valid. The number seeds the choice of row; 0 adds an
    /// extra role.
    WrongRow(u64),
    /// One of the backend's files fails its checksum when the scrubber verifies it.
    Unreadable,
    /// Like `Unreadable`, and making a snapshot from the backend's table files fails too.
    BadBlock,
}

/// The corruption, if any, that is injected into one member's backend. It survives restarts, and is cleared when the
/// backend is replaced.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flawed(Arc<Mutex<Option<Flaw>>>);

impl Flawed {
    pub fn get(&self) -> Option<Flaw> {
        *lock(&self.0)
    }

    pub fn set(&self, flaw: Option<Flaw>) {
        *lock(&self.0) = flaw;
    }

    /// Returns the view of `tables` that a consistency check reads: a copy with one wrong row if that flaw is injected,
    /// and otherwise a plain snapshot.
    pub fn view(&self, tables: &MemBackend) -> Result<<MemBackend as Backend>::View, Fault> {
        let Some(Flaw::WrongRow(number)) = self.get() else { return tables.snapshot() };
        let copy = tables.crash(usize::MAX);
        copy.write(corrupting_batch(&copy, number)?)?;
        copy.snapshot()
    }

    pub fn verify(&self) -> Result<(), Fault> {
        match self.get() {
            Some(Flaw::Unreadable | Flaw::BadBlock) => {
                Err(Fault::corrupt("/data/member/kontiki: the backend is corrupt"))
            }
            Some(Flaw::WrongRow(_)) | None => Ok(()),
        }
    }
}

/// Builds a batch that adds, changes or deletes one row of `tables`. `number` seeds the choice.
fn corrupting_batch(tables: &MemBackend, number: u64) -> Result<Batch, Fault> {
    let rng = Rng::of(number, "wrong row");
    let mut batch = Batch::default();
    // Half of all numbers select the revision table.
    let (table, extra_key, extra_value) = EXTRA_ROWS[(number % 8).min(4) as usize];
    let rows = if number == 0 { Vec::new() } else { compared_rows(tables, table)? };
    // An encoded protobuf field to append to the row: a different value, an additional role or an additional
    // permission.
    let field: &[u8] = match table {
        Table::Rev => b"\x2a\x05wrong",
        Table::AuthUsers => b"\x1a\x05wrong",
        Table::AuthRoles => b"\x12\x07\x12\x05wrong",
        _ => b"",
    };
    let action = rng.below(4);
    let row = rows.get(rng.below(rows.len() as u64) as usize);
    match (action, row) {
        (0, _) | (_, None) => batch.put(table, extra_key, extra_value),
        (1 | 2, Some((key, value))) if !field.is_empty() => {
            batch.put(table, key.clone(), [value, field].concat())
        }
        (_, Some((key, _))) => batch.delete(table, key.clone()),
    }
    Ok(batch)
}

/// Returns the rows of `table` on which all members must agree. This excludes rows that a scheduled compaction is about
/// to remove.
fn compared_rows(tables: &MemBackend, table: Table) -> Result<Vec<(Bytes, Bytes)>, Fault> {
    let compacted = tables.get(Table::Meta, b"scheduledCompactRev")?.unwrap_or_default();
    let mut rows = Vec::new();
    // For each key, the row that survives the compaction: its newest one, unless that is a tombstone.
    let mut survivors = BTreeMap::new();
    tables.scan(table, &[], None, &mut |key, value| {
        let row = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        if table == Table::Rev && value.is_empty() {
            // The row of a revision bump belongs to no key, and is compacted from the start.
            return Ok(Scan::Continue);
        }
        if table == Table::Rev && key.get(..8) <= compacted.get(..8) {
            let name = RawKeyValue(row.1.clone()).decode_kv().ok().map(|kv| kv.key);
            let is_tombstone = key.len() > 17;
            if is_tombstone {
                survivors.remove(&name);
            } else {
                survivors.insert(name, row);
            }
        } else if table != Table::Auth || value == [1] {
            rows.push(row);
        }
        Ok(Scan::Continue)
    })?;
    rows.extend(survivors.into_values());
    Ok(rows)
}

/// Returns whether `tables` contain one of the injected extra rows, which means that corrupt data was copied into them.
/// Missing or changed rows need no such check, because clients would notice them.
pub(crate) fn has_spread_to(tables: &MemBackend) -> bool {
    EXTRA_ROWS.iter().any(|(table, key, _)| tables.get(*table, key).is_ok_and(|row| row.is_some()))
}
