//! An in-memory `Backend`. The simulator uses it in place of RocksDB, and tests use it as the model that RocksDB is
//! compared with.
//!
//! It keeps two states, the one that reads see and the one that was last flushed, and the batches written between the
//! two. A simulated crash chooses how many of those batches survive, which covers every outcome that the `Backend`
//! contract allows.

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

/// A `Backend` that keeps its tables in memory and can simulate crashes. Clones share the same data.
#[derive(Clone, Debug)]
pub struct MemBackend {
    state: Arc<Mutex<State>>,
    /// The backend state that a restart would find: this handle's own state, or the newest one that has replaced it
    /// through `Backend::replace`.
    current: Arc<Mutex<Arc<Mutex<State>>>>,
}

impl Default for MemBackend {
    fn default() -> Self {
        Self::with_state(State::default())
    }
}

#[derive(Debug, Default)]
struct State {
    visible: Contents,
    durable: Contents,
    /// The writes since the last flush, oldest first. A crash may lose any suffix of them.
    pending: VecDeque<Pending>,
}

#[derive(Clone, Debug)]
enum Pending {
    Batch(Batch),
    Clear,
}

/// The contents of all tables of a `MemBackend` at one point in time. Clones share their rows until one of them is
/// modified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    tables: BTreeMap<Table, Arc<Rows>>,
    /// The total size in bytes of the keys and values in all tables.
    size: u64,
}

impl MemBackend {
    /// Creates an empty in-memory backend.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of batches written since the last flush, which a crash could lose.
    pub fn unflushed(&self) -> usize {
        lock(&self.current_state()).pending.len()
    }

    /// Simulates a crash, and returns the backend that the restarted process finds: everything flushed, plus at most
    /// the first `keep` batches written since. If the backend was replaced, starts from the newest replacement. The
    /// result shares no state with `self`, so tasks of the crashed process that still write can't change it.
    pub fn crash(&self, keep: usize) -> Self {
        let current = self.current_state();
        let state = lock(&current);
        let mut survivor = state.durable.clone();
        for pending in state.pending.iter().take(keep) {
            survivor.apply(pending.clone());
        }
        Self::with_state(State { visible: survivor.clone(), durable: survivor, pending: VecDeque::new() })
    }

    fn with_state(state: State) -> Self {
        let state = Arc::new(Mutex::new(state));
        Self { current: Arc::new(Mutex::new(state.clone())), state }
    }

    /// Returns the state that a restart would find.
    fn current_state(&self) -> Arc<Mutex<State>> {
        lock(&self.current).clone()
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

/// Converts `[start, end)` to bounds for `BTreeMap::range`. Returns `None` if the range is empty, because `range` may
/// panic on it.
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
        let Some(rows) = self.tables.get(&table) else { return Ok(()) };
        let Some(bounds) = bounds(start, end) else { return Ok(()) };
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
        assert!(
            Arc::ptr_eq(&self.current_state(), &self.state),
            "backend was already replaced through this handle"
        );
        let new = Self { state: Arc::default(), current: self.current.clone() };
        for batch in batches {
            new.write(batch?)?;
        }
        new.flush()?;
        *lock(&self.current) = new.state.clone();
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
