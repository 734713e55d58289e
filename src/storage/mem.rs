//! Tables in memory: the simulator's backend, and the model that RocksDB is compared with.
//!
//! It keeps two states: what reads see, and what was flushed last. It also keeps the batches written between the two. A
//! crash picks how many of those batches survive; the prefix contract leaves nothing else open.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;

use super::{Backend, Done};
use crate::{
    error::Fault,
    sync::{Mutex, MutexGuard, lock},
    table::{Batch, OneMoment, RowFn, Scan, Table, Tables, Write},
};

type Rows = BTreeMap<Bytes, Bytes>;
type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Ordered tables in memory. Clones share them.
#[derive(Clone, Debug)]
pub struct MemBackend {
    state: Arc<Mutex<State>>,
    /// The tables that a start finds: these, or the ones that replaced them.
    found: Arc<Mutex<Arc<Mutex<State>>>>,
}

impl Default for MemBackend {
    fn default() -> Self {
        let state: Arc<Mutex<State>> = Arc::default();
        Self { found: Arc::new(Mutex::new(state.clone())), state }
    }
}

#[derive(Debug, Default)]
struct State {
    visible: Contents,
    durable: Contents,
    /// What was written since the last flush, in order.
    pending: VecDeque<Pending>,
}

#[derive(Clone, Debug)]
enum Pending {
    Batch(Batch),
    Clear,
}

/// All tables at one moment. A copy shares their rows until one of the two is written to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    tables: BTreeMap<Table, Arc<Rows>>,
    /// Bytes of all keys and values.
    size: u64,
}

impl MemBackend {
    /// Empty tables.
    pub fn new() -> Self {
        Self::default()
    }

    /// How many batches a crash could lose now.
    pub fn unflushed(&self) -> usize {
        lock(&self.found()).pending.len()
    }

    /// The tables that a process finds when it starts after a crash: all that was flushed, and the first `keep` batches
    /// written since (all, if there are fewer). If tables were replaced, these are the newest ones. They share nothing
    /// with this backend, so tasks of the crashed process that still write can't change them.
    pub fn crash(&self, keep: usize) -> Self {
        let found = self.found();
        let state = lock(&found);
        let mut survivor = state.durable.clone();
        for pending in state.pending.iter().take(keep) {
            survivor.apply(pending.clone());
        }
        let state = State { visible: survivor.clone(), durable: survivor, pending: VecDeque::new() };
        let state = Arc::new(Mutex::new(state));
        Self { found: Arc::new(Mutex::new(state.clone())), state }
    }

    fn found(&self) -> Arc<Mutex<State>> {
        lock(&self.found).clone()
    }

    #[track_caller]
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn view(&self) -> Contents {
        self.lock().visible.clone()
    }
}

impl State {
    fn apply(&mut self, pending: Pending) {
        self.visible.apply(pending.clone());
        self.pending.push_back(pending);
    }

    fn flush(&mut self) {
        while let Some(pending) = self.pending.pop_front() {
            self.durable.apply(pending);
        }
        assert_eq!(self.durable.size, self.visible.size, "durable and visible sizes differ after a flush");
    }
}

impl Contents {
    fn apply(&mut self, pending: Pending) {
        match pending {
            Pending::Batch(batch) => {
                for write in batch.writes {
                    self.write(write);
                }
            }
            Pending::Clear => *self = Self::default(),
        }
    }

    fn write(&mut self, write: Write) {
        match write {
            Write::Put(table, key, value) => {
                let added = row_size(&key, &value);
                let key_size = key.len() as u64;
                let old = self.rows(table).insert(key, value);
                self.size += added;
                if let Some(old) = old {
                    self.size -= key_size + old.len() as u64;
                }
            }
            Write::Delete(table, key) => {
                if let Some(old) = self.rows(table).remove(&key) {
                    self.size -= row_size(&key, &old);
                }
            }
            Write::DeleteRange(table, start, end) => {
                let Some(bounds) = bounds(&start, Some(&end)) else { return };
                let rows = self.rows(table);
                let keys: Vec<Bytes> = rows.range::<[u8], _>(bounds).map(|(key, _)| key.clone()).collect();
                for key in keys {
                    self.write(Write::Delete(table, key));
                }
            }
        }
    }

    fn rows(&mut self, table: Table) -> &mut Rows {
        Arc::make_mut(self.tables.entry(table).or_default())
    }
}

fn row_size(key: &Bytes, value: &Bytes) -> u64 {
    (key.len() + value.len()) as u64
}

/// `[start, end)` as bounds of a map. None if the range is empty, because a map's `range` may panic on it.
fn bounds<'a>(start: &'a [u8], end: Option<&'a [u8]>) -> Option<Bounds<'a>> {
    match end {
        Some(end) if start >= end => None,
        Some(end) => Some((Bound::Included(start), Bound::Excluded(end))),
        None => Some((Bound::Included(start), Bound::Unbounded)),
    }
}

impl Tables for Contents {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        Ok(self.tables.get(&table).and_then(|rows| rows.get(key)).cloned())
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        let (Some(rows), Some(bounds)) = (self.tables.get(&table), bounds(start, end)) else { return Ok(()) };
        for (key, value) in rows.range::<[u8], _>(bounds) {
            match row(key, value)? {
                Scan::Continue => {}
                Scan::Stop => break,
            }
        }
        Ok(())
    }
}

impl OneMoment for Contents {}

impl Tables for MemBackend {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.lock().visible.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        // Scans a copy, without the lock, so that `row` may call the backend.
        self.view().scan(table, start, end, row)
    }
}

impl Backend for MemBackend {
    type View = Contents;

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.lock().apply(Pending::Batch(batch));
        Ok(())
    }

    fn flush(&self) -> Result<(), Fault> {
        self.lock().flush();
        Ok(())
    }

    fn snapshot(&self) -> Result<Contents, Fault> {
        Ok(self.view())
    }

    fn replace(&self, batches: &mut dyn Iterator<Item = Result<Batch, Fault>>) -> Result<Self, Fault> {
        assert!(Arc::ptr_eq(&self.found(), &self.state), "backend was already replaced through this handle");
        let new = Self { state: Arc::default(), found: self.found.clone() };
        for batch in batches {
            new.write(batch?)?;
        }
        new.flush()?;
        *lock(&self.found) = new.state.clone();
        Ok(new)
    }

    fn clear(&self) -> Result<(), Fault> {
        let mut state = self.lock();
        state.apply(Pending::Clear);
        state.flush();
        Ok(())
    }

    fn size(&self) -> Result<u64, Fault> {
        Ok(self.lock().visible.size)
    }

    fn size_in_use(&self) -> Result<u64, Fault> {
        self.size()
    }

    fn defragment(&self, done: Done) -> Result<(), Fault> {
        done();
        Ok(())
    }
}
