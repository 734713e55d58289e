//! Fakes for testing the MVCC store in isolation: a backend in an ordered map, and a lease table in which only the
//! leases 1 and 2 exist.

use std::{
    collections::BTreeMap,
    sync::{Arc, RwLock},
};

use bytes::Bytes;
use kontiki_core::{
    error::Fault,
    mvcc::Leases,
    table::{Batch, RowFn, Scan, Table, Tables, Write},
    types::LeaseId,
};

type Rows = BTreeMap<(Table, Vec<u8>), Bytes>;

/// A minimal in-memory implementation of `Tables` for the MVCC store's tests. Clones share the rows.
#[derive(Clone, Default)]
pub struct MapTables(Arc<RwLock<Rows>>);

impl MapTables {
    /// Returns the number of rows in `table`.
    pub fn rows(&self, table: Table) -> usize {
        self.0.read().expect("no test panics in here").keys().filter(|(of, _)| *of == table).count()
    }

    pub fn write(&self, batch: Batch) {
        let mut rows = self.0.write().expect("no test panics in here");
        for write in batch.writes {
            match write {
                Write::Put(table, key, value) => drop(rows.insert((table, key.to_vec()), value)),
                Write::Delete(table, key) => {
                    rows.remove(&(table, key.to_vec())).expect("compaction removes only what is there");
                }
                Write::DeleteRange(..) => panic!("the store removes no ranges"),
            }
        }
    }
}

impl Tables for MapTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        Ok(self.0.read().expect("no test panics in here").get(&(table, key.to_vec())).cloned())
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        let rows = self.0.read().expect("no test panics in here").clone();
        for ((_, key), value) in rows
            .range((table, start.to_vec())..)
            .take_while(|((of, key), _)| *of == table && end.is_none_or(|end| key.as_slice() < end))
        {
            if row(key, value)? == Scan::Stop {
                break;
            }
        }
        Ok(())
    }
}

/// A fake lease table in which only the leases 1 and 2 exist. It records which lease each key is attached to.
#[derive(Default)]
pub struct FakeLeases {
    pub held: BTreeMap<Bytes, LeaseId>,
}

impl FakeLeases {
    pub fn has(lease: LeaseId) -> bool {
        matches!(lease.0, 1 | 2)
    }
}

impl Leases for FakeLeases {
    fn exists(&self, lease: LeaseId) -> bool {
        Self::has(lease)
    }

    fn attach(&mut self, lease: LeaseId, key: &Bytes) {
        assert!(self.held.insert(key.clone(), lease).is_none(), "it was detached first");
    }

    fn detach(&mut self, lease: LeaseId, key: &Bytes) {
        assert_eq!(self.held.remove(key), Some(lease));
    }
}
