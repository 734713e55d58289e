//! Frees the disk space of deleted rows, in a thread of its own: of all tables for a defragmentation, and of the
//! revisions after an MVCC compaction.
//!
//! RocksDB flushes a compaction's deletions into one file, and merges that with all files that it overlaps. So a rewrite copies
//! the rows from the oldest deleted revision on. It begins when it frees at least as much as it copies, or while a copy still
//! fits on a disk that is filling up. RocksDB's own merge may come earlier. It makes the same copy, and fails on a full disk.

use std::{sync::Arc, thread};

use super::{
    Inner, RocksBackend,
    usage::{Deletions, Reclaimable},
};
use crate::{
    error::Fault,
    storage::{Backend as _, Disk as _, Done, OsDisk},
    sync::{MutexGuard, lock},
    table::Table,
    types::{Revision, SubRevision},
};

/// Fewer deleted bytes are not worth a rewrite.
const DELETED_MIN: u64 = 1 << 20;

/// No rewrite is put off unless the disk has room for so many copies of the backend: one for the rewrite, and one for writes meanwhile.
const ROOM_COPIES_MIN: u64 = 2;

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
        let end = SubRevision { main: compacted.next(), sub: 0 }.to_key(false);
        let mut waiting = self.inner.waiting_for_defragmentation();
        if waiting.is_none() && self.is_rewrite_due(&end, || self.room())? {
            self.check_room()?;
            self.start_thread(Some(end))?;
            *waiting = Some(Vec::new());
        }
        Ok(())
    }

    /// Whether the files with deleted revisions, which are all before the key `end`, should be rewritten now. `room` gives the
    /// free bytes of the disk.
    fn is_rewrite_due(&self, end: &[u8], room: impl FnOnce() -> Result<u64, Fault>) -> Result<bool, Fault> {
        let (usage, database) = (self.inner.usage()?, self.inner.database());
        let (bytes, mut deletions) = (usage.deleted(), usage.deletions());
        let sequence = deletions.sequence;
        if deletions.due.is_none() && bytes >= DELETED_MIN {
            let is_due = room()? < ROOM_COPIES_MIN * database.allocated()?
                || deletions.weighed.replace(sequence) != Some(sequence)
                    && self.frees_half(deletions.first_key.as_deref(), end)?;
            deletions.due = is_due.then_some(Reclaimable { sequence, bytes });
        }
        Ok(deletions.due.is_some_and(|due| !database.has_view_before(due.sequence)))
    }

    /// Whether half of the rows are deleted in the files that a rewrite from the key `start` to `end` reads.
    fn frees_half(&self, start: Option<&[u8]>, end: &[u8]) -> Result<bool, Fault> {
        let (usage, database) = (self.inner.usage()?, self.inner.database());
        let files = database.files_of(Table::Rev)?;
        let untouched =
            files.filter(|file| file.end_key.as_deref() < start || file.start_key.as_deref() >= Some(end));
        // The sizes of the files are compressed, so they give only the share of all rows that a rewrite reads.
        let share =
            1.0 - untouched.map(|file| file.size as f64).sum::<f64>() / database.allocated()?.max(1) as f64;
        Ok(2.0 * usage.deleted() as f64 >= share * (usage.bytes() + usage.deleted()) as f64)
    }

    /// The free bytes of the backend's disk.
    fn room(&self) -> Result<u64, Fault> {
        let path = self.path();
        OsDisk.room(path).map_err(|error| Fault::io(format!("statfs {}", path.display()), error))
    }

    /// Refuses a rewrite that may fill the disk, which would stop the member.
    fn check_room(&self) -> Result<(), Fault> {
        let (path, room) = (self.path(), self.room()?);
        let needed = self.inner.database().allocated()?.min(self.size_in_use()?);
        if room >= needed {
            return Ok(());
        }
        Err(Fault::Refused(format!(
            "defragmenting {} needs up to {needed} bytes, but its disk has only {room} free: free up disk \
             space",
            path.display()
        )))
    }

    /// Rewrites the revisions before the key `end`, if that is given, and then defragments for whoever has asked.
    fn start_thread(&self, end: Option<Vec<u8>>) -> Result<(), Fault> {
        let inner = Arc::clone(&self.inner);
        let work = move || {
            if let Some(end) = end {
                inner.rewrite_revisions(&end);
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
            self.rewrite_all();
            served.into_iter().for_each(|done| done());
        }
    }

    fn rewrite_revisions(&self, end: &[u8]) {
        let Some(usage) = &self.usage else { return };
        let (mut freed, mut deletions) = (usage.deleted(), usage.deletions());
        let (start, due) = (deletions.first_key.clone(), deletions.due.take());
        if self.database().has_view_before(deletions.sequence) {
            freed = due.map_or(0, |due| due.bytes);
        } else {
            *deletions = Deletions::default();
        }
        drop(deletions);
        self.database().compact(Table::Rev, start.as_deref(), Some(end));
        usage.freed(freed);
    }

    /// It does not wait for views. The rows that they keep are left to [`RocksBackend::reclaim`].
    fn rewrite_all(&self) {
        let Some(usage) = &self.usage else { return };
        let (mut freed, mut deletions) = (usage.deleted(), usage.deletions());
        if self.database().has_view_before(deletions.sequence) {
            deletions.due =
                Some(Reclaimable { sequence: deletions.sequence, bytes: std::mem::take(&mut freed) });
        } else {
            *deletions = Deletions::default();
        }
        drop(deletions);
        Table::ALL.into_iter().for_each(|table| self.database().compact(table, None, None));
        usage.freed(freed);
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, ops::Range};

    use tempfile::TempDir;

    use super::*;
    use crate::{storage::RocksOptions, table::Batch};

    const ROW_BYTES: usize = 512 << 10;

    fn key(revision: i64) -> Vec<u8> {
        SubRevision { main: Revision(revision), sub: 0 }.to_key(false)
    }

    fn ample_room() -> Result<u64, Fault> {
        Ok(u64::MAX)
    }

    /// A backend with the revisions from 0 to 31, four in each file.
    fn filled() -> Result<(TempDir, RocksBackend), Fault> {
        let dir = tempfile::tempdir().expect("a directory");
        let backend = RocksBackend::open(dir.path(), &RocksOptions::default())?;
        let mut value = vec![0_u8; ROW_BYTES];
        rand::fill(&mut value[..]);
        for file in 0..8 {
            let mut batch = Batch::default();
            (0..4).for_each(|row| batch.put(Table::Rev, key(4 * file + row), value.clone()));
            backend.write(batch)?;
            backend.flush()?;
        }
        assert_eq!(files(&backend).len(), 8);
        Ok((dir, backend))
    }

    fn delete(backend: &RocksBackend, revisions: Range<i64>) -> Result<(), Fault> {
        let mut batch = Batch::default();
        revisions.for_each(|revision| batch.delete(Table::Rev, key(revision)));
        backend.write(batch)
    }

    /// The names and sizes of the files of revisions, once RocksDB has no work left.
    fn files(backend: &RocksBackend) -> BTreeSet<(String, usize)> {
        let db = &backend.inner.database().db;
        db.wait_for_compact(&Default::default()).expect("no fault");
        let all = db.live_files().expect("no fault").into_iter();
        all.filter(|file| file.column_family_name == Table::Rev.name())
            .map(|file| (file.name, file.size))
            .collect()
    }

    fn stored_rows(backend: &RocksBackend) -> usize {
        files(backend).iter().map(|(_, bytes)| bytes).sum::<usize>() / ROW_BYTES
    }

    #[test]
    fn dropping_a_view_rewrites_no_file() -> Result<(), Fault> {
        let (_dir, backend) = filled()?;
        let before = files(&backend);
        drop(backend.snapshot()?);
        assert_eq!(files(&backend), before);
        Ok(())
    }

    #[test]
    fn a_rewrite_leaves_older_files_alone() -> Result<(), Fault> {
        let (_dir, backend) = filled()?;
        let before = files(&backend);
        delete(&backend, 25..31)?;
        assert!(backend.is_rewrite_due(&key(32), ample_room)?);
        backend.inner.rewrite_revisions(&key(32));
        assert_eq!((files(&backend).intersection(&before).count(), stored_rows(&backend)), (6, 26));
        assert!(!backend.is_rewrite_due(&key(32), ample_room)?);
        Ok(())
    }

    #[test]
    fn scattered_deletions_wait_until_half_of_the_rows_are_deleted() -> Result<(), Fault> {
        let (dir, backend) = filled()?;
        delete(&backend, 0..1)?;
        backend.flush()?;
        drop(backend);
        let backend = RocksBackend::open(dir.path(), &RocksOptions::default())?;
        delete(&backend, 17..31)?;
        assert!(!backend.is_rewrite_due(&key(32), ample_room)?);
        delete(&backend, 15..17)?;
        assert!(backend.is_rewrite_due(&key(32), ample_room)?);
        backend.inner.rewrite_revisions(&key(32));
        assert_eq!(stored_rows(&backend), 15);
        Ok(())
    }

    #[test]
    fn a_disk_that_is_filling_up_has_no_rewrite_put_off() -> Result<(), Fault> {
        let (_dir, backend) = filled()?;
        delete(&backend, 0..4)?;
        let stored_bytes = 32 * ROW_BYTES as u64;
        assert!(!backend.is_rewrite_due(&key(32), || Ok(3 * stored_bytes))?);
        assert!(backend.is_rewrite_due(&key(32), || Ok(3 * stored_bytes / 2))?);
        backend.inner.rewrite_revisions(&key(32));
        assert_eq!(stored_rows(&backend), 28);
        assert!(!backend.is_rewrite_due(&key(32), || Ok(0))?);
        Ok(())
    }

    #[test]
    fn overlapping_views_do_not_put_a_rewrite_off() -> Result<(), Fault> {
        let (_dir, backend) = filled()?;
        let older = backend.snapshot()?;
        delete(&backend, 0..20)?;
        assert!(!backend.is_rewrite_due(&key(32), ample_room)?);
        let newer = backend.snapshot()?;
        delete(&backend, 20..30)?;
        for (view, rows) in [(older, 12), (newer, 2)] {
            drop(view);
            assert!(backend.is_rewrite_due(&key(32), ample_room)?);
            backend.inner.rewrite_revisions(&key(32));
            assert_eq!(stored_rows(&backend), rows);
        }
        Ok(())
    }

    #[test]
    fn rows_that_a_view_keeps_from_a_defragmentation_are_freed_after_it() -> Result<(), Fault> {
        let (_dir, backend) = filled()?;
        let older = backend.snapshot()?;
        delete(&backend, 0..3)?;
        let _newer = backend.snapshot()?;
        backend.inner.rewrite_all();
        assert_eq!((stored_rows(&backend), backend.is_rewrite_due(&key(32), ample_room)?), (32, false));
        drop(older);
        assert!(backend.is_rewrite_due(&key(32), ample_room)?);
        backend.inner.rewrite_revisions(&key(32));
        assert_eq!(stored_rows(&backend), 29);
        Ok(())
    }
}
