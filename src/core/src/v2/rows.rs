//! Persists the v2 store in the backend's meta table, under a prefix of Kontiki's own, and loads it at startup. Numbers
//! are big endian.
//!
//! ```text
//!   kontiki_v2/head            index u64 | index up to which the history is cleared u64 | index state u8
//!   kontiki_v2/event<index>    the event's JSON
//!   kontiki_v2/node<path>      created u64 | modified u64 | expiration i64, or 0 | 1 and the value, or 0 for a directory
//! ```

use bytes::{Buf as _, BufMut as _};

use super::{Event, IndexState, Store, Timestamp, tree::Stored};
use crate::{
    error::Fault,
    table::{Batch, Scan, Table, Tables},
};

const HEAD: &[u8] = b"kontiki_v2/head";
const EVENT: &[u8] = b"kontiki_v2/event";
const NODE: &[u8] = b"kontiki_v2/node";

/// All [`IndexState`] variants, each at the position of the number that encodes it in the head row.
const INDEX_STATES: [IndexState; 4] =
    [IndexState::Counted, IndexState::Uncounted, IndexState::Written, IndexState::Diverged];

impl Store {
    /// Loads the v2 store from the backend. If the backend has no v2 rows, the store is empty: `new` means that the
    /// backend is fresh, and otherwise it is taken to come from a release without a v2 store.
    pub fn load(tables: &impl Tables, new: bool) -> Result<Self, Fault> {
        Self::load_with(tables, new, |_| {})
    }

    /// Loads the v2 store like [`Store::load`], but leaves the values of large history events in the backend, to save a
    /// running member's memory.
    pub fn open(tables: &impl Tables, new: bool) -> Result<Self, Fault> {
        Self::load_with(tables, new, Self::shed_history)
    }

    /// Drops the values of large history events from memory. The rows of all events must already be in the backend.
    pub fn shed_history(&mut self) {
        self.history.shed();
    }

    /// Returns a history event with its values, reading them from the backend if they were dropped from memory. The
    /// event's row can't be deleted while the caller holds the store's lock.
    pub fn event_with_values(&self, event: Event, tables: &impl Tables) -> Result<Event, Fault> {
        if !self.history.is_shed(event.index()) {
            return Ok(event);
        }
        let key = event_key(event.index());
        let stored = tables.get(Table::Meta, &key)?.and_then(|row| serde_json::from_slice(&row).ok());
        Ok(Event { etcd_index: event.etcd_index, ..stored.ok_or_else(|| unreadable(&key))? })
    }

    fn load_with(tables: &impl Tables, new: bool, after_event: fn(&mut Self)) -> Result<Self, Fault> {
        let mut store = Self::load_head(tables, new)?;
        scan(tables, NODE, |path, row| store.restore(std::str::from_utf8(path).ok()?, node(row)?))?;
        scan(tables, EVENT, |_, row| {
            store.history.push(serde_json::from_slice(row).ok()?);
            after_event(&mut store);
            Some(())
        })?;
        Ok(store)
    }

    /// Loads only the v2 store's head row, with its index and [`IndexState`], leaving nodes and history empty. `new` is
    /// as for [`Store::load`].
    pub fn load_head(tables: &impl Tables, new: bool) -> Result<Self, Fault> {
        let mut store = Self::default();
        let Some(mut row) = tables.get(Table::Meta, HEAD)? else {
            return Ok(if new { store } else { Self { index_state: IndexState::Uncounted, ..store } });
        };
        let mut read = || {
            let index = row.try_get_u64().ok()?;
            let cleared = row.try_get_u64().ok()?;
            Some((index, cleared, *INDEX_STATES.get(usize::from(row.try_get_u8().ok()?))?))
        };
        (store.index, store.history.cleared, store.index_state) = read().ok_or_else(|| unreadable(HEAD))?;
        Ok(store)
    }

    /// Returns a batch that writes the whole v2 store to a backend which has no v2 rows yet.
    pub fn to_rows(&self) -> Batch {
        let mut batch = Batch::default();
        self.put_head(&mut batch);
        self.history.since(0).for_each(|event| put_event(event, &mut batch));
        self.tree.below("/").for_each(|(path, node)| put_node(path, node, &mut batch));
        batch
    }

    pub fn put_head(&self, batch: &mut Batch) {
        let mut row = [self.index, self.history.cleared].map(u64::to_be_bytes).concat();
        row.extend(
            INDEX_STATES.iter().position(|index_state| *index_state == self.index_state).map(|at| at as u8),
        );
        batch.put(Table::Meta, HEAD, row);
    }
}

pub(super) fn put_node(path: &str, node: &Stored, batch: &mut Batch) {
    let mut row = [node.created, node.modified].map(u64::to_be_bytes).concat();
    row.put_i64(node.expiration.unwrap_or_default().0);
    row.put_u8(node.value.is_some().into());
    row.put_slice(node.value.as_deref().unwrap_or_default().as_bytes());
    batch.put(Table::Meta, [NODE, path.as_bytes()].concat(), row);
}

fn node(mut row: &[u8]) -> Option<Stored> {
    let created = row.try_get_u64().ok()?;
    let modified = row.try_get_u64().ok()?;
    let expiration = Some(Timestamp(row.try_get_i64().ok()?)).filter(|at| at.0 != 0);
    let value = match row {
        [0] => None,
        [1, value @ ..] => Some(String::from_utf8(value.to_vec()).ok()?),
        _ => return None,
    };
    Some(Stored { created, modified, expiration, value })
}

pub(super) fn delete_node(path: &str, batch: &mut Batch) {
    batch.delete(Table::Meta, [NODE, path.as_bytes()].concat());
}

pub(super) fn put_event(event: &Event, batch: &mut Batch) {
    let json = serde_json::to_vec(event).expect("failed to encode a v2 event as JSON");
    batch.put(Table::Meta, event_key(event.index()), json);
}

pub(super) fn delete_event(index: u64, batch: &mut Batch) {
    batch.delete(Table::Meta, event_key(index));
}

fn event_key(index: u64) -> Vec<u8> {
    [EVENT, &index.to_be_bytes()[..]].concat()
}

/// Calls `take` for each meta row under `prefix`, with the key after the prefix and the value. If `take` returns
/// `None`, the row is reported as corrupt.
fn scan(
    tables: &impl Tables,
    prefix: &[u8],
    mut take: impl FnMut(&[u8], &[u8]) -> Option<()>,
) -> Result<(), Fault> {
    tables.scan(Table::Meta, prefix, None, &mut |key, row| match key.strip_prefix(prefix) {
        Some(rest) => take(rest, row).map(|()| Scan::Continue).ok_or_else(|| unreadable(key)),
        None => Ok(Scan::Stop),
    })
}

fn unreadable(key: &[u8]) -> Fault {
    Table::Meta.unreadable(key, "invalid row of the v2 store")
}
