//! Tables in memory, for unit tests.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::{
    error::Fault,
    sync::{Mutex, lock},
    table::{Batch, OneMoment, RowFn, Scan, Table, Tables, Write},
};

type Rows = BTreeMap<(Table, Bytes), Bytes>;

/// Tables that a test can write to. Clones share their rows.
#[derive(Clone, Debug, Default)]
pub struct MemTables(Arc<Mutex<Snapshot>>);

/// The rows of all tables at one moment.
#[derive(Clone, Debug, Default)]
pub struct Snapshot(Arc<Rows>);

impl MemTables {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn write(&self, batch: Batch) -> Result<(), Fault> {
        let mut current = lock(&self.0);
        let rows = Arc::make_mut(&mut current.0);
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
        Ok(())
    }

    pub fn snapshot(&self) -> Snapshot {
        lock(&self.0).clone()
    }
}

impl Tables for MemTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.snapshot().get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.snapshot().scan(table, start, end, row)
    }
}

impl Tables for Snapshot {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        Ok(self.0.get(&(table, Bytes::copy_from_slice(key))).cloned())
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        for ((row_table, key), value) in self.0.range((table, Bytes::copy_from_slice(start))..) {
            let is_past_the_end = *row_table != table || end.is_some_and(|end| **key >= *end);
            if is_past_the_end || row(key, value)? == Scan::Stop {
                break;
            }
        }
        Ok(())
    }
}

impl OneMoment for Snapshot {}
