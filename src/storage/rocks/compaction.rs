//! Frees the disk space of deleted rows, in a thread of its own: of all tables for a defragmentation, and of the
//! revisions after an MVCC compaction.

use std::{sync::Arc, thread};

use super::{Inner, RocksBackend};
use crate::{
    error::Fault,
    storage::{Backend as _, Disk as _, Done, OsDisk},
    sync::{MutexGuard, lock},
    table::Table,
    types::{Revision, SubRevision},
};

/// Fewer deleted bytes are not worth a rewrite.
const DELETED_MIN: u64 = 1 << 20;

/// A rewrite copies the rows that stay. It begins when it frees one byte for this many of those.
const COPIED_PER_FREED_MAX: u64 = 4;

impl RocksBackend {
    pub(super) fn start_defragmentation(&self, done: Done) -> Result<(), Fault> {
        self.check_room()?;
        let mut waiting = self.inner.waiting_for_defragmentation();
        if waiting.is_none() {
            self.start_thread(None)?;
        }
        waiting.get_or_insert_default().push(done);
        Ok(())
    }

    /// Frees the space of the revisions that a compaction to `compacted` has deleted, if that is worth it. Returns at
    /// once.
    pub(crate) fn reclaim(&self, compacted: Revision) -> Result<(), Fault> {
        let usage = self.inner.usage()?;
        if usage.deleted() < DELETED_MIN.max(usage.bytes() / COPIED_PER_FREED_MAX) {
            return Ok(());
        }
        let mut waiting = self.inner.waiting_for_defragmentation();
        if waiting.is_none() {
            self.check_room()?;
            self.start_thread(Some(compacted))?;
            *waiting = Some(Vec::new());
        }
        Ok(())
    }

    /// Refuses a rewrite that may fill the disk, which would stop the member.
    fn check_room(&self) -> Result<(), Fault> {
        let path = self.path();
        let needed = self.inner.database().allocated()?.min(self.size_in_use()?);
        let room =
            OsDisk.room(path).map_err(|error| Fault::io(format!("statfs {}", path.display()), error))?;
        if room >= needed {
            return Ok(());
        }
        Err(Fault::Refused(format!(
            "defragmenting {} needs up to {needed} bytes, but its disk has only {room} free: free up disk \
             space",
            path.display()
        )))
    }

    fn start_thread(&self, compacted: Option<Revision>) -> Result<(), Fault> {
        let inner = Arc::clone(&self.inner);
        let work = move || {
            if let Some(compacted) = compacted {
                let end = SubRevision { main: compacted.next(), sub: 0 }.to_key(false);
                inner.rewrite(&[Table::Rev], Some(&end));
            }
            inner.defragment();
        };
        let started = thread::Builder::new().name("defragment".into()).spawn(work);
        started.map(drop).map_err(|error| Fault::io("spawn the compaction thread", error))
    }
}

impl Inner {
    /// Ignores that a thread panicked with the lock: that stops the process anyway.
    fn waiting_for_defragmentation(&self) -> MutexGuard<'_, Option<Vec<Done>>> {
        lock(&self.defragmenting)
    }

    /// Defragments until nobody waits any more. What was deleted before somebody asked is given back to them.
    fn defragment(&self) {
        loop {
            let mut waiting = self.waiting_for_defragmentation();
            assert!(waiting.is_some(), "concurrent defragmentation");
            let served = waiting.as_mut().map(std::mem::take).unwrap_or_default();
            if served.is_empty() {
                *waiting = None;
                return;
            }
            drop(waiting);
            self.rewrite(&Table::ALL, None);
            served.into_iter().for_each(|done| done());
        }
    }

    fn rewrite(&self, tables: &[Table], end: Option<&[u8]>) {
        let Some(usage) = &self.usage else { return };
        let deleted = usage.deleted();
        tables.iter().for_each(|table| self.database().compact(*table, end));
        usage.freed(deleted);
    }
}
