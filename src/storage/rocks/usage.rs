//! Tracks the uncompressed size of all rows in the RocksDB backend. That size is etcd's `dbSizeInUse`, which the quota
//! limits, and is roughly the size of a backup.
//!
//! The counter is a row in the default column family that is written with each batch, so it is exact after a crash. It
//! records the applied index that it belongs to. If a release that does not maintain the counter has written since, the
//! rows are counted again.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::{Buf as _, Bytes};
use rocksdb::{ReadOptions, WriteBatch, properties};

use super::{database::Database, dead_rows::DeadRows, layout::Span};
use crate::{
    error::Fault,
    state::{self, meta::INDEX_KEY},
    storage::{EMPTY_BYTES, row_bytes},
    sync::{Mutex, lock},
    table::{Batch, Lengths, Scan, Table, Write},
};

const KEY: &[u8] = b"usage";

/// The backend's size counter, as stored in the `usage` row: these fields in order, each as 8 big-endian bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    applied: u64,
    rows: u64,
    /// The size in bytes of deleted revisions that still occupy space in the SST files. Release 0.5 and earlier keep
    /// only this sum, and no samples of where they lie.
    deleted_bytes: u64,
    /// Whether the backend was written by an earlier release whose quota counted compressed bytes.
    upgraded: bool,
}

impl Count {
    /// Reads the size counter from the database. Returns `None` if it is missing, or is stale because it belongs to a
    /// different applied index.
    fn read_stored(database: &Database) -> Result<Option<Self>, Fault> {
        // Read the counter and the applied index from the same RocksDB snapshot.
        let view = database.db.snapshot();
        let read_error = |error| database.fault("read", error);
        let Some(row) = view.get_cf(database.default_family(), KEY).map_err(read_error)? else {
            return Ok(None);
        };
        let index_row = view.get_cf(database.family(Table::Meta), INDEX_KEY).map_err(read_error)?;

        let applied = decode_index(index_row.as_deref());
        Ok(Self::decode(&row).filter(|count| count.applied == applied))
    }

    /// Returns the stored size counter if it is current, and otherwise recomputes it by scanning all rows.
    fn load(database: &Database) -> Result<Self, Fault> {
        if let Some(count) = Self::read_stored(database)? {
            return Ok(count);
        }

        let mut rows = 0;
        for table in Table::ALL.into_iter().filter(|table| *table != Table::Meta) {
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            database.scan(table, b"", None, options, &mut |key, value| {
                rows += row_bytes(key, value);
                Ok(Scan::Continue)
            })?;
        }

        let index_row = database.get(Table::Meta, INDEX_KEY, &ReadOptions::default())?;
        let applied = decode_index(index_row.as_deref());
        let deleted_bytes = database.sum(properties::LIVE_SST_FILES_SIZE)?.saturating_sub(rows);
        Ok(Self { applied, rows, deleted_bytes, upgraded: rows > 0 })
    }

    fn encode(self) -> Vec<u8> {
        [self.applied, self.rows, self.deleted_bytes, self.upgraded.into()].map(u64::to_be_bytes).concat()
    }

    fn decode(mut row: &[u8]) -> Option<Self> {
        let applied = row.try_get_u64().ok()?;
        let rows = row.try_get_u64().ok()?;
        let deleted_bytes = row.try_get_u64().ok()?;
        let upgraded = row.try_get_u64().ok()? != 0;
        Some(Self { applied, rows, deleted_bytes, upgraded })
    }
}

/// Decodes the row with the backend's applied index. Returns 0 if the row is missing or too short.
fn decode_index(row: Option<&[u8]>) -> u64 {
    let Some(mut row) = row else { return 0 };
    row.try_get_u64().unwrap_or(0)
}

/// Returns the uncompressed size in bytes (`dbSizeInUse`) of a database that is open read-only.
pub(super) fn measure(database: &Database) -> Result<u64, Fault> {
    Ok(EMPTY_BYTES + Count::load(database)?.rows)
}

/// Returns whether the database was written by an earlier release whose quota counted compressed bytes. A missing or
/// stale size counter is taken to mean that it was.
pub(super) fn is_upgraded(database: &Database) -> Result<bool, Fault> {
    Ok(Count::read_stored(database)?.is_none_or(|count| count.upgraded))
}

/// Maintains the size counter of a database that is open for writing. All writes must go through it to keep the counter
/// exact.
pub(super) struct Usage {
    /// The current size counter. It stays locked while a batch is written, so that its updates reach the database in
    /// order.
    count: Mutex<Count>,
    /// An upper bound on the keys in the revision table. A greater key is new, so writing it needs no lookup of the
    /// size of a row that it might replace.
    last_revision: Mutex<Bytes>,
    /// A lock-free copy of [`Count::rows`], the total size of the rows in bytes. The quota check reads it before each
    /// write.
    rows: AtomicU64,
    /// The samples of the dead rows. To hold both locks, take that of `count` first.
    dead: Mutex<DeadRows>,
    /// See [`Usage::deleted_bytes`].
    deleted_bytes: AtomicU64,
}

impl Usage {
    pub fn open(database: &Database) -> Result<Self, Fault> {
        let count = Count::load(database)?;
        let dead = DeadRows::load(database)?;
        let unsampled = count.deleted_bytes.saturating_sub(dead.bytes());
        let usage = Self {
            count: Mutex::new(count),
            last_revision: Mutex::new(database.last_key(Table::Rev)?.unwrap_or_default()),
            rows: AtomicU64::new(count.rows),
            deleted_bytes: AtomicU64::new(dead.bytes() + unsampled),
            dead: Mutex::new(dead),
        };
        if unsampled > 0 {
            usage.spread_over_files(database, unsampled)?;
        } else if Count::read_stored(database)?.is_none() {
            usage.commit(database, WriteBatch::default(), |_, _| {})?;
        }
        Ok(usage)
    }

    /// Records `bytes` of dead rows that an earlier release has left, as if each file had the same share of them.
    fn spread_over_files(&self, database: &Database, bytes: u64) -> Result<(), Fault> {
        let layout = database.layout()?;
        self.commit(database, WriteBatch::default(), |count, batch| {
            let mut dead = lock(&self.dead);
            for file in layout.files() {
                let share = u128::from(bytes) * u128::from(file.bytes) / u128::from(layout.bytes().max(1));
                dead.add(file.span.end().clone(), share as u64, 0, database, batch);
            }
            count.deleted_bytes = dead.bytes();
        })
    }

    pub fn bytes(&self) -> u64 {
        EMPTY_BYTES + self.rows.load(Ordering::Relaxed)
    }

    /// Returns the size in bytes of the revisions that were dead when the database was opened, or have been deleted
    /// since. It never decreases.
    pub fn deleted_bytes(&self) -> u64 {
        self.deleted_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size in bytes of the deleted revisions that no rewrite of SST files has freed yet.
    pub fn dead_bytes(&self) -> u64 {
        lock(&self.dead).bytes()
    }

    /// Returns the part of [`Usage::dead_bytes`] that lies in `span`, and was deleted up to RocksDB's sequence number
    /// `sequence`.
    pub fn dead_bytes_in(&self, span: &Span, sequence: u64) -> u64 {
        lock(&self.dead).bytes_in(span, sequence)
    }

    /// Records that the dead rows are gone for whose key and sequence number `is_freed` holds.
    pub fn forget_dead(
        &self,
        database: &Database,
        is_freed: impl Fn(&Bytes, u64) -> bool,
    ) -> Result<(), Fault> {
        self.commit(database, WriteBatch::default(), |count, batch| {
            let mut dead = lock(&self.dead);
            dead.remove(is_freed, database, batch);
            count.deleted_bytes = dead.bytes();
        })
    }

    pub fn set_upgraded(&self, database: &Database, upgraded: bool) -> Result<(), Fault> {
        self.commit(database, WriteBatch::default(), |count, _| count.upgraded = upgraded)
    }

    /// Writes `batch`, which must delete all rows, and resets the size counter with it.
    pub fn clear(&self, database: &Database, batch: WriteBatch) -> Result<(), Fault> {
        self.commit(database, batch, |count, batch| {
            lock(&self.dead).remove(|_, _| true, database, batch);
            *count = Count { upgraded: count.upgraded, ..Count::default() };
        })
    }

    /// Writes `batch` atomically with the updated size counter. `known` has the value lengths of revisions that the
    /// batch deletes, which saves reading them. Concurrent batches must not change the same row. Returns the size in
    /// bytes of the rows that were added or removed.
    pub fn write(&self, database: &Database, batch: &Batch, known: &Lengths) -> Result<u64, Fault> {
        let appended = self.appended_bytes(batch);
        let mut added = appended.unwrap_or(0);
        let mut removed = 0;
        let mut deleted_revisions = Vec::new();
        for ((table, key), bytes) in sizes_after(database, batch, appended.is_some())? {
            added += bytes;
            if table == Table::Rev && self.is_new_revision(&key) {
                continue;
            }
            let before = if table == Table::Rev
                && let Some(length) = known.get(&key)
            {
                row_bytes(&key, &[]) + length
            } else {
                stored_row_bytes(database, table, &key)?
            };
            removed += before;
            if table == Table::Rev {
                deleted_revisions.push((key, before));
            }
        }

        let applied = state::index_in(batch);
        let deleted_bytes = deleted_revisions.iter().map(|(_, bytes)| bytes).sum();
        self.commit(database, database.encode(batch), |count, batch| {
            if let Some(applied) = applied {
                count.applied = applied.0;
            }
            count.rows = (count.rows + added).saturating_sub(removed);
            if !deleted_revisions.is_empty() {
                count.deleted_bytes = self.sample(deleted_revisions, database, batch);
            }
        })?;
        self.deleted_bytes.fetch_add(deleted_bytes, Ordering::Relaxed);
        Ok(added + removed)
    }

    /// Samples the `revisions` that `batch` deletes, given with their sizes, and returns the new size of all dead rows.
    /// The caller must hold the lock of the size counter, so that `batch` is the next one to be written.
    fn sample(&self, revisions: Vec<(Bytes, u64)>, database: &Database, batch: &mut WriteBatch) -> u64 {
        // RocksDB numbers each write of a batch, and a view has all of a batch or none.
        let sequence = database.db.latest_sequence_number() + 1;
        let mut dead = lock(&self.dead);
        for (key, bytes) in revisions {
            if let Some(sampled) = dead.count(bytes, self.bytes()) {
                // The key may share a large buffer.
                dead.add(Bytes::copy_from_slice(&key), sampled, sequence, database, batch);
            }
        }
        dead.bytes()
    }

    /// If `batch` only appends to the revision table in key order, as applying log entries does, returns the size in
    /// bytes of the appended rows and records the new last key. Otherwise returns `None`.
    fn appended_bytes(&self, batch: &Batch) -> Option<u64> {
        let mut last_revision = lock(&self.last_revision);
        let mut last = &*last_revision;
        let mut bytes = 0;
        for write in &batch.writes {
            match write {
                Write::Put(Table::Rev, key, value) if key > last => {
                    last = key;
                    bytes += row_bytes(key, value);
                }
                Write::Put(Table::Rev, ..)
                | Write::Delete(Table::Rev, _)
                | Write::DeleteRange(Table::Rev, ..) => return None,
                Write::Put(..) | Write::Delete(..) | Write::DeleteRange(..) => {}
            }
        }
        *last_revision = last.clone();
        Some(bytes)
    }

    /// Returns whether `key` is beyond all keys in the revision table, and if so records it as the last one.
    fn is_new_revision(&self, key: &Bytes) -> bool {
        let mut last = lock(&self.last_revision);
        let is_new = *key > *last;
        if is_new {
            *last = key.clone();
        }
        is_new
    }

    /// Lets `change` update the size counter and add to `batch`, and then writes both atomically.
    fn commit(
        &self,
        database: &Database,
        mut batch: WriteBatch,
        change: impl FnOnce(&mut Count, &mut WriteBatch),
    ) -> Result<(), Fault> {
        let mut count = lock(&self.count);
        change(&mut count, &mut batch);
        batch.put_cf(database.default_family(), KEY, count.encode());
        database.write(batch)?;
        self.rows.store(count.rows, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns the size in bytes of the row at `key` in `table`, or 0 if there is none.
fn stored_row_bytes(database: &Database, table: Table, key: &[u8]) -> Result<u64, Fault> {
    match database.db.get_pinned_cf(database.family(table), key) {
        Ok(Some(value)) => Ok(row_bytes(key, &value)),
        Ok(None) => Ok(0),
        Err(error) => Err(database.fault("read", error)),
    }
}

/// Returns the size in bytes that each row changed by `batch` will have afterwards, which is 0 for a deleted row. Omits
/// `meta` rows, which the quota does not count, and written revisions if `skips_revisions` is set.
fn sizes_after(
    database: &Database,
    batch: &Batch,
    skips_revisions: bool,
) -> Result<BTreeMap<(Table, Bytes), u64>, Fault> {
    let mut sizes = BTreeMap::new();
    for write in &batch.writes {
        match write {
            Write::Put(Table::Rev, ..) if skips_revisions => {}
            Write::Put(Table::Meta, ..)
            | Write::Delete(Table::Meta, _)
            | Write::DeleteRange(Table::Meta, ..) => {}
            Write::Put(table, key, value) => _ = sizes.insert((*table, key.clone()), row_bytes(key, value)),
            Write::Delete(table, key) => _ = sizes.insert((*table, key.clone()), 0),
            Write::DeleteRange(table, start, end) if start < end => {
                // The range also deletes rows that this batch has put, which the scan does not see.
                let range = (*table, start.clone())..(*table, end.clone());
                for (_, bytes) in sizes.range_mut(range) {
                    *bytes = 0;
                }
                database.scan(*table, start, Some(end), ReadOptions::default(), &mut |key, _| {
                    sizes.insert((*table, Bytes::copy_from_slice(key)), 0);
                    Ok(Scan::Continue)
                })?;
            }
            Write::DeleteRange(..) => {}
        }
    }
    Ok(sizes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Backend as _, RocksBackend};

    #[test]
    fn a_deleted_row_counts_the_same_whether_its_length_is_known_or_read() -> Result<(), Fault> {
        let dir = tempfile::tempdir().expect("a directory");
        let backend = RocksBackend::open(dir.path(), &Default::default())?;
        let mut puts = Batch::default();
        let mut deletes = Batch::default();
        for key in ["known", "read"] {
            puts.put(Table::Rev, key, "value");
            deletes.delete(Table::Rev, key);
        }
        puts.put(Table::Rev, "stays", "value");
        backend.write(puts)?;
        backend.write_with_lengths(deletes, &[("known".into(), 5)].into())?;
        assert_eq!(backend.size_in_use()?, EMPTY_BYTES + row_bytes(b"stays", b"value"));
        Ok(())
    }
}
