//! The parts of a RocksDB backend that exist only while it is open for writing, and the path of a batch through them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use super::{
    database::{Database, SharedOptions},
    flush_size::LargeBatch,
    rewriter::{Rewriter, free_bytes},
    usage::Usage,
};
use crate::{
    error::Fault,
    storage::marks::AFTER_FLUSH_BYTES,
    sync::lock,
    table::{Batch, Lengths},
};

/// After this many bytes of changes, the rewriter is woken, and the space for a flush is checked.
const CHECK_AFTER_BYTES: u64 = 1 << 20;

/// How often a stalled write checks for free space.
const STALL_POLL: Duration = Duration::from_millis(200);

pub(super) struct Writer {
    /// The counter of the backend's uncompressed size, for the quota.
    pub usage: Arc<Usage>,
    pub rewriter: Rewriter,
    stalls_when_full: bool,
    /// The bytes that were written or deleted since the last check.
    changed_bytes_since_check: AtomicU64,
}

impl Writer {
    pub fn start(database: &Arc<Database>, shared: &SharedOptions) -> Result<Self, Fault> {
        let usage = Arc::new(Usage::open(database)?);
        let rewriter = Rewriter::start(database.clone(), usage.clone(), shared.options)?;
        Ok(Self {
            usage,
            rewriter,
            stalls_when_full: shared.stalls_when_full,
            changed_bytes_since_check: AtomicU64::new(0),
        })
    }

    pub fn write(&self, database: &Database, batch: &Batch, deleted: &Lengths) -> Result<(), Fault> {
        let LargeBatch { flushed_bytes, saved_bytes } = LargeBatch::measure(batch);
        if flushed_bytes >= CHECK_AFTER_BYTES {
            // Another thread may request a flush while this batch is written, and would not know its size.
            self.wait_for_space(database, flushed_bytes)?;
        } else if self.changed_bytes_since_check.load(Relaxed) >= CHECK_AFTER_BYTES {
            let may_flush_soon =
                database.memtable_bytes()? + CHECK_AFTER_BYTES >= self.rewriter.memtable_bytes_max();
            if may_flush_soon {
                self.wait_for_space(database, 0)?;
            }
            self.changed_bytes_since_check.store(0, Relaxed);
        }

        let changed_bytes = self.usage.write(database, batch, deleted)?;

        if saved_bytes > 0 {
            lock(&database.flush_size).note_saving(saved_bytes, database.memtable_bytes()?);
        }
        let changed_since_check =
            self.changed_bytes_since_check.fetch_add(changed_bytes, Relaxed) + changed_bytes;
        if changed_since_check >= CHECK_AFTER_BYTES {
            self.rewriter.wake();
        }
        Ok(())
    }

    /// Waits until the disk has space to flush the memtables and `batch_bytes` more. The entries are committed, so a
    /// flush that fails would fail again after each restart.
    fn wait_for_space(&self, database: &Database, batch_bytes: u64) -> Result<(), Fault> {
        if !self.stalls_when_full {
            return Ok(());
        }
        let mut has_warned = false;
        loop {
            let flush_bytes = database.unflushed()? + batch_bytes;
            let needs_bytes = (flush_bytes + AFTER_FLUSH_BYTES).saturating_sub(free_bytes(database));
            if needs_bytes == 0 {
                return Ok(());
            }
            if !has_warned {
                has_warned = true;
                tracing::error!(
                    needs_bytes,
                    "the disk has no room to flush the backend, so its writes wait for space"
                );
            }
            #[allow(
                clippy::disallowed_methods,
                reason = "it stalls its caller, as RocksDB does on a slow disk"
            )]
            thread::sleep(STALL_POLL);
        }
    }
}
