//! A backend in memory that counts the revisions read from it, so that tests can see which reads the store avoids.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use kontiki_core::{
    error::Fault,
    table::{Batch, OneMoment, RowFn, Scan, Table, Tables, Write},
};

type Rows = BTreeMap<(Table, Bytes), Bytes>;

/// What has been read from the table of revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reads {
    pub looked_up_rows: usize,
    pub scanned_rows: usize,
    pub bytes: usize,
}

#[derive(Default)]
struct Shared {
    rows: Arc<Rows>,
    reads: Reads,
}

/// Clones share the rows and the counts.
#[derive(Clone, Default)]
pub struct Backend(Arc<Mutex<Shared>>);

impl Backend {
    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().expect("nothing panics under the lock")
    }

    pub fn write(&self, batch: Batch) {
        let mut shared = self.lock();
        let rows = Arc::make_mut(&mut shared.rows);
        for write in batch.writes {
            match write {
                Write::Put(table, key, value) => drop(rows.insert((table, key), value)),
                Write::Delete(table, key) => drop(rows.remove(&(table, key))),
                Write::DeleteRange(table, start, end) => {
                    let deleted = (table, start)..(table, end);
                    rows.retain(|key, _| !deleted.contains(key));
                }
            }
        }
    }

    /// Returns a separate backend with the same rows.
    pub fn copy(&self) -> Self {
        let rows = Arc::clone(&self.lock().rows);
        Self(Arc::new(Mutex::new(Shared { rows, reads: Reads::default() })))
    }

    /// Returns what has been read since the last call.
    pub fn take_reads(&self) -> Reads {
        std::mem::take(&mut self.lock().reads)
    }
}

impl Tables for Backend {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let mut shared = self.lock();
        let value = shared.rows.get(&(table, Bytes::copy_from_slice(key))).cloned();
        if table == Table::Rev {
            shared.reads.looked_up_rows += 1;
            shared.reads.bytes += value.as_ref().map_or(0, Bytes::len);
        }
        Ok(value)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        let rows = Arc::clone(&self.lock().rows);
        for ((row_table, key), value) in rows.range((table, Bytes::copy_from_slice(start))..) {
            if *row_table != table || end.is_some_and(|end| **key >= *end) {
                break;
            }
            if table == Table::Rev {
                let mut shared = self.lock();
                shared.reads.scanned_rows += 1;
                shared.reads.bytes += value.len();
            }
            if row(key, value)? == Scan::Stop {
                break;
            }
        }
        Ok(())
    }
}

// The tests take a `copy` where they need a fixed view, and do not write to it.
impl OneMoment for Backend {}

/// Returns the keys and values of `table` in `[start, end)`.
pub fn rows(tables: &impl Tables, table: Table, start: &[u8], end: Option<&[u8]>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let scanned = tables.scan(table, start, end, &mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        Ok(Scan::Continue)
    });
    scanned.expect("the table is read");
    rows
}
