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
        let row = tables.get(Table::Meta, &key)?.ok_or_else(|| unreadable(&key))?;
        let stored: Event = serde_json::from_slice(&row).map_err(|_| unreadable(&key))?;
        Ok(Event { etcd_index: event.etcd_index, ..stored })
    }

    fn load_with(tables: &impl Tables, new: bool, after_event: fn(&mut Self)) -> Result<Self, Fault> {
        let mut store = Self::load_head(tables, new)?;
        scan(tables, NODE, |path, row| {
            let path = std::str::from_utf8(path).ok()?;
            let node = decode_node(row)?;
            store.restore(path, node)
        })?;
        scan(tables, EVENT, |_, row| {
            let event = serde_json::from_slice(row).ok()?;
            store.history.push(event);
            after_event(&mut store);
            Some(())
        })?;
        Ok(store)
    }

    /// Loads only the v2 store's head row, with its index and [`IndexState`], leaving nodes and history empty. `new` is
    /// as for [`Store::load`].
    pub fn load_head(tables: &impl Tables, new: bool) -> Result<Self, Fault> {
        let Some(row) = tables.get(Table::Meta, HEAD)? else {
            let index_state = if new { IndexState::Counted } else { IndexState::Uncounted };
            return Ok(Self { index_state, ..Self::default() });
        };
        Self::decode_head(&row).ok_or_else(|| unreadable(HEAD))
    }

    /// Decodes the head row into a store without nodes and events. Returns `None` if the row is malformed.
    fn decode_head(mut row: &[u8]) -> Option<Self> {
        let index = row.try_get_u64().ok()?;
        let cleared = row.try_get_u64().ok()?;
        let state_number = row.try_get_u8().ok()?;
        let index_state = *INDEX_STATES.get(usize::from(state_number))?;

        let mut store = Self { index, index_state, ..Self::default() };
        store.history.cleared_through = cleared;
        Some(store)
    }

    /// Returns a batch that writes the whole v2 store to a backend which has no v2 rows yet.
    pub fn to_rows(&self) -> Batch {
        let mut batch = Batch::default();
        self.put_head(&mut batch);
        for event in self.history.since(0) {
            put_event(event, &mut batch);
        }
        for (path, node) in self.tree.below("/") {
            put_node(path, node, &mut batch);
        }
        batch
    }

    pub fn put_head(&self, batch: &mut Batch) {
        let mut row = [self.index, self.history.cleared_through].map(u64::to_be_bytes).concat();
        let state_number = INDEX_STATES
            .iter()
            .position(|state| *state == self.index_state)
            .expect("index state is not in INDEX_STATES");
        row.put_u8(state_number as u8);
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

fn decode_node(mut row: &[u8]) -> Option<Stored> {
    let created = row.try_get_u64().ok()?;
    let modified = row.try_get_u64().ok()?;
    let expiration = match row.try_get_i64().ok()? {
        0 => None,
        nanos => Some(Timestamp(nanos)),
    };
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

/// Calls `visit` for each meta row under `prefix`, with the key after the prefix and the value. If `visit` returns
/// `None`, the row is reported as corrupt.
fn scan(
    tables: &impl Tables,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Option<()>,
) -> Result<(), Fault> {
    tables.scan(Table::Meta, prefix, None, &mut |key, row| {
        let Some(suffix) = key.strip_prefix(prefix) else { return Ok(Scan::Stop) };
        visit(suffix, row).ok_or_else(|| unreadable(key))?;
        Ok(Scan::Continue)
    })
}

fn unreadable(key: &[u8]) -> Fault {
    Table::Meta.unreadable(key, "invalid row of the v2 store")
}
