//! An in-memory layer of changes over a read-only backend. The `utl` commands use it to apply a stopped member's WAL
//! without writing to that member's disk.

use std::{
    collections::{BTreeMap, btree_map::Range},
    iter::Peekable,
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    error::Fault,
    sync::RwLock,
    table::{Batch, RowFn, Scan, Table, Tables, Write},
};

/// The rows that an `Overlay` has changed, by table and key. A value of `None` marks a deleted row.
type Changes = BTreeMap<Table, BTreeMap<Bytes, Option<Bytes>>>;

/// A view of the backend `base` with write batches applied on top. The changes are kept in memory, and `base` is never
/// modified.
pub(crate) struct Overlay {
    base: Arc<dyn Tables>,
    changes: RwLock<Changes>,
}

impl Overlay {
    pub fn new(base: impl Tables + 'static) -> Arc<Self> {
        Arc::new(Self { base: Arc::new(base), changes: RwLock::default() })
    }

    pub fn write(&self, batch: Batch) -> Result<(), Fault> {
        for write in batch.writes {
            match write {
                Write::Put(table, key, value) => self.set(table, key, Some(value)),
                Write::Delete(table, key) => self.set(table, key, None),
                Write::DeleteRange(table, start, end) => {
                    // The scan holds the read lock, so the keys can be deleted only after it.
                    let mut keys = Vec::new();
                    self.scan(table, &start, Some(&end), &mut |key, _| {
                        keys.push(Bytes::copy_from_slice(key));
                        Ok(Scan::Continue)
                    })?;
                    for key in keys {
                        self.set(table, key, None);
                    }
                }
            }
        }
        Ok(())
    }

    /// Records the new `value` of a row, or its deletion if that is `None`.
    fn set(&self, table: Table, key: Bytes, value: Option<Bytes>) {
        let mut changes = self.changes.write();
        changes.entry(table).or_default().insert(key, value);
    }
}

impl Tables for Overlay {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let changes = self.changes.read();
        match changes.get(&table).and_then(|rows| rows.get(key)) {
            Some(changed) => Ok(changed.clone()),
            None => self.base.get(table, key),
        }
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        let changes = self.changes.read();
        let Some(rows) = changes.get(&table) else {
            return self.base.scan(table, start, end, row);
        };
        // `BTreeMap::range` panics if its start is beyond its end.
        if end.is_some_and(|end| start >= end) {
            return self.base.scan(table, start, end, row);
        }

        let bounds = (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded));
        let mut changed = rows.range::<[u8], _>(bounds).peekable();
        let mut last_result = Scan::Continue;
        self.base.scan(table, start, end, &mut |key, value| {
            last_result = merge_base_row(&mut changed, key, value, row)?;
            Ok(last_result)
        })?;
        if last_result == Scan::Stop {
            return Ok(());
        }

        // The remaining changes come after the last row of the base.
        for (key, value) in changed {
            if let Some(value) = value
                && row(key, value)? == Scan::Stop
            {
                break;
            }
        }
        Ok(())
    }
}

/// Calls `row` with the `changed` rows up to `base_key`, and then with the base's row unless that was changed.
fn merge_base_row(
    changed: &mut Peekable<Range<'_, Bytes, Option<Bytes>>>,
    base_key: &[u8],
    base_value: &[u8],
    row: &mut RowFn<'_>,
) -> Result<Scan, Fault> {
    let mut is_overridden = false;
    while let Some((key, value)) = changed.next_if(|(key, _)| key[..] <= *base_key) {
        is_overridden = key[..] == *base_key;
        if let Some(value) = value
            && row(key, value)? == Scan::Stop
        {
            return Ok(Scan::Stop);
        }
    }
    if is_overridden {
        return Ok(Scan::Continue);
    }
    row(base_key, base_value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::storage::{Backend as _, MemBackend};

    fn any_key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(0u8..3, 0..3).prop_map(Bytes::from)
    }

    fn any_batch() -> impl Strategy<Value = Batch> {
        let write = (any_key(), any_key(), 0..6u8).prop_map(|(key, other, kind)| match kind {
            0 => Write::DeleteRange(Table::Rev, key, other),
            1 | 2 => Write::Delete(Table::Rev, key),
            _ => Write::Put(Table::Rev, key, other),
        });
        prop::collection::vec(write, 0..12).prop_map(|writes| Batch { writes })
    }

    proptest! {
        #[test]
        fn overlay_reads_like_a_backend_that_applied_the_batch(
            first in any_batch(), second in any_batch(), start in any_key(), end in prop::option::of(any_key()), most in 1..9usize
        ) {
            let base = MemBackend::new();
            let model = MemBackend::new();
            base.write(first.clone())?;
            let overlay = Overlay::new(base);
            overlay.write(second.clone())?;
            model.write(first)?;
            model.write(second)?;
            let read = |tables: &dyn Tables| {
                let mut rows = Vec::new();
                let scanned = tables.scan(Table::Rev, &start, end.as_deref(), &mut |key, value| {
                    rows.push((key.to_vec(), value.to_vec()));
                    Ok(if rows.len() < most { Scan::Continue } else { Scan::Stop })
                });
                scanned.and_then(|()| Ok((rows, tables.get(Table::Rev, &start)?))).expect("it is in memory")
            };
            prop_assert_eq!(read(&overlay), read(&model));
        }
    }
}
