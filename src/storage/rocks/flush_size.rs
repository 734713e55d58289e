//! Estimates the disk space that the next flush needs.
//!
//! That is at most the size of the memtables, which usually is small. But one deletion can write a million tombstones
//! in one batch, and their keys mostly compress well. Counting them in full would stall a member that has space.

use crate::{
    mvcc::tombstone_bytes,
    storage::row_bytes,
    table::{Batch, Table, Write},
};

/// The bytes that a row takes in a memtable beyond [`row_bytes`], at least.
const MEMTABLE_OVERHEAD_BYTES: u64 = 4;

/// A batch with fewer writes than this is counted in full.
const LARGE_BATCH_WRITES: usize = 1024;

/// The size of the rows that a large batch puts.
#[derive(Debug, Default)]
pub(super) struct LargeBatch {
    /// The bytes that they take on disk.
    pub flushed_bytes: u64,
    /// The bytes that the tombstones among them take less on disk than in a memtable.
    pub saved_bytes: u64,
}

impl LargeBatch {
    /// Measures `batch`. Both sizes are 0 if it is not large.
    pub fn measure(batch: &Batch) -> Self {
        let mut size = Self::default();
        if batch.writes.len() < LARGE_BATCH_WRITES {
            return size;
        }
        let mut previous: &[u8] = &[];
        for write in &batch.writes {
            let Write::Put(table, key, value) = write else { continue };
            let in_memtable = row_bytes(key, value) + MEMTABLE_OVERHEAD_BYTES;
            let mut on_disk = in_memtable;
            if *table == Table::Rev && key.ends_with(b"t") {
                on_disk = tombstone_bytes(previous, value).min(in_memtable);
                previous = value;
            }
            size.flushed_bytes += on_disk;
            size.saved_bytes += in_memtable - on_disk;
        }
        size
    }
}

/// By how much the next flush will be smaller than the memtables.
#[derive(Debug, Default)]
pub(super) struct FlushSize {
    saved_bytes: u64,
    /// The size of the memtables at the last estimate.
    memtable_bytes: u64,
}

impl FlushSize {
    /// Records a batch that saves `bytes`, after which the memtables have `memtable_bytes`.
    pub fn note_saving(&mut self, bytes: u64, memtable_bytes: u64) {
        self.estimate(memtable_bytes);
        self.saved_bytes += bytes;
    }

    /// Returns the disk space that a flush of memtables with `memtable_bytes` needs.
    pub fn estimate(&mut self, memtable_bytes: u64) -> u64 {
        // Only a flush makes the memtables smaller.
        if memtable_bytes < self.memtable_bytes {
            self.saved_bytes = 0;
        }
        self.memtable_bytes = memtable_bytes;
        memtable_bytes.saturating_sub(self.saved_bytes)
    }
}
