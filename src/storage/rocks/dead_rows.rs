//! Records where the dead rows of the revision table lie: rows that are deleted, but still take space in SST files.
//! RocksDB's own counts of a file's deletions say nothing about their bytes, and are lost at a restart.
//!
//! The record is a sample. Each time that the deleted rows add up to a quantum, the last one's key is stored with their
//! size. The samples are rows of the default column family, and are written in the batch of their deletions. An earlier
//! release ignores them, and a sample that it has made stale costs one needless rewrite.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use rocksdb::{Direction, IteratorMode, WriteBatch};

use super::{database::Database, layout::Span};
use crate::error::Fault;

/// The start of the keys of the sample rows. The key of the sampled revision follows, and the value is the sample's
/// size as 8 big-endian bytes.
const ROW_PREFIX: &[u8] = b"dead/";

/// The smallest quantum, in bytes.
const QUANTUM_MIN: u64 = 32 << 10;

/// The number of quanta in a large store. It limits the number of samples, since the dead rows of a store are rewritten
/// before they outgrow the live ones.
const QUANTA_MAX: u64 = 8192;

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    bytes: u64,
    /// RocksDB's sequence number after the deletion, or 0 if that happened before the database was opened. A view from
    /// before this number can still read the rows.
    sequence: u64,
}

/// The samples of the revision table's dead rows. All sizes are uncompressed.
#[derive(Debug, Default)]
pub(super) struct DeadRows {
    samples: BTreeMap<Bytes, Sample>,
    /// The sum of the samples' sizes.
    bytes: u64,
    /// The size of the rows that were deleted since the last sample.
    unsampled_bytes: u64,
}

impl DeadRows {
    pub fn load(database: &Database) -> Result<Self, Fault> {
        let mut dead = Self::default();
        let from_prefix = IteratorMode::From(ROW_PREFIX, Direction::Forward);
        for row in database.db.iterator_cf(database.default_family(), from_prefix) {
            let (key, value) = row.map_err(|error| database.fault("read", error))?;
            let Some(key) = key.strip_prefix(ROW_PREFIX) else { break };
            let bytes = (&value[..]).try_get_u64().unwrap_or(0);
            dead.samples.insert(Bytes::copy_from_slice(key), Sample { bytes, sequence: 0 });
            dead.bytes += bytes;
        }
        Ok(dead)
    }

    /// Returns the size of all dead rows.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size of the dead rows in `span` that were deleted up to RocksDB's sequence number `sequence`.
    pub fn bytes_in(&self, span: &Span, sequence: u64) -> u64 {
        self.samples
            .range(span.clone())
            .filter(|(_, sample)| sample.sequence <= sequence)
            .map(|(_, sample)| sample.bytes)
            .sum()
    }

    /// Counts a deleted row of `bytes` bytes in a store of `store_bytes`. Returns the size of the sample that is due at
    /// this row, if one is.
    pub fn count(&mut self, bytes: u64, store_bytes: u64) -> Option<u64> {
        self.unsampled_bytes += bytes;
        let quantum = QUANTUM_MIN.max(store_bytes / QUANTA_MAX);
        if self.unsampled_bytes < quantum {
            return None;
        }
        Some(std::mem::take(&mut self.unsampled_bytes))
    }

    /// Adds a sample of `bytes` at `key`, and puts its row into `batch`.
    pub fn add(
        &mut self,
        key: Bytes,
        bytes: u64,
        sequence: u64,
        database: &Database,
        batch: &mut WriteBatch,
    ) {
        let row_key = [ROW_PREFIX, &key].concat();
        let sample = self.samples.entry(key).or_default();
        *sample = Sample { bytes: sample.bytes + bytes, sequence };
        self.bytes += bytes;
        batch.put_cf(database.default_family(), row_key, sample.bytes.to_be_bytes());
    }

    /// Removes the samples for whose key and sequence number `is_freed` holds, and deletes their rows in `batch`.
    pub fn remove(
        &mut self,
        is_freed: impl Fn(&Bytes, u64) -> bool,
        database: &Database,
        batch: &mut WriteBatch,
    ) {
        for (key, sample) in self.samples.extract_if(.., |key, sample| is_freed(key, sample.sequence)) {
            self.bytes -= sample.bytes;
            batch.delete_cf(database.default_family(), [ROW_PREFIX, &key].concat());
        }
    }
}
