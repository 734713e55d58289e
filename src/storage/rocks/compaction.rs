//! Reclaims the disk space of deleted rows by rewriting RocksDB's SST files on a background thread. A defragmentation
//! rewrites the files of all tables; an MVCC compaction leads to a rewrite of the revision table only.
//!
//! ```text
//!   deleted ── worth a rewrite, or a defragmentation ──▶ scheduled ── no older view is open ──▶ rewritten
//! ```
//!
//! RocksDB flushes the deletions of an MVCC compaction into one file, and merges that file with all files that it
//! overlaps. So a rewrite copies all rows from the oldest deleted revision on. That is worthwhile when it frees at
//! least as much as it copies, or when the disk is filling up. RocksDB may merge the files earlier by itself; that
//! makes the same copy, and fails on a full disk.

use std::{sync::Arc, thread};

use super::{Inner, Rewrites, RocksBackend, usage::Deletions};
use crate::{
    error::Fault,
    storage::{Backend as _, Disk as _, Done, OsDisk},
    sync::lock,
    table::Table,
    types::{Revision, SubRevision},
};

/// The minimum size in bytes of deleted rows for which SST files are rewritten to reclaim the space.
const DELETED_MIN: u64 = 1 << 20;

/// The free disk space, as a multiple of the backend's size, below which reclaiming deleted rows is no longer
/// postponed. One copy is for the rewrite of the files, and one for writes in the meantime.
const FREE_COPIES_MIN: u64 = 2;

impl RocksBackend {
    pub(super) fn start_defragmentation(&self, done: Done) -> Result<(), Fault> {
        self.check_free_space()?;
        let mut rewrites = lock(&self.inner.rewrites);
        if !rewrites.is_running {
            self.start_thread(&mut rewrites, None)?;
        }
        rewrites.defragmentations.push(done);
        Ok(())
    }

    /// Starts a background rewrite of SST files to free the revisions deleted by an MVCC compaction to `compacted`, if
    /// enough space would be gained. Does not block. Call it repeatedly, because the rewrite may have to wait for open
    /// views to close.
    pub(crate) fn reclaim(&self, compacted: Revision) -> Result<(), Fault> {
        let end = SubRevision { main: compacted.next(), sub: 0 }.to_key(false);
        let mut rewrites = lock(&self.inner.rewrites);
        if rewrites.is_running {
            return Ok(());
        }
        let is_due = self.schedule(&mut rewrites, &end, || self.room())?;
        if rewrites.scheduled.is_some() {
            self.check_free_space()?;
        }
        if is_due {
            self.start_thread(&mut rewrites, Some(end))?;
        }
        Ok(())
    }

    /// Schedules the deleted revisions, whose keys all sort before `end`, for a rewrite of their SST files if that is
    /// worthwhile with `room()` bytes of free disk space. Returns whether a scheduled rewrite can run now.
    fn schedule(&self, rewrites: &mut Rewrites, end: &[u8], room: impl Fn() -> u64) -> Result<bool, Fault> {
        let (usage, database) = (self.inner.usage()?, self.inner.database());
        if rewrites.scheduled.is_none() && usage.deleted() >= DELETED_MIN {
            // Listing the files is slow, so do it only after further deletions.
            let sequence = usage.last_deletion();
            let is_new = rewrites.evaluated_at.replace(sequence) != Some(sequence);
            if room() < FREE_COPIES_MIN * database.allocated()? || is_new && self.frees_half(end)? {
                rewrites.scheduled = Some(usage.take_deletions());
            }
        }
        Ok(rewrites.scheduled.as_ref().is_some_and(|deletions| self.inner.can_free(deletions)))
    }

    /// Returns whether a rewrite of the revision table up to the key `end` would free at least half of the bytes that
    /// it reads, by estimate.
    fn frees_half(&self, end: &[u8]) -> Result<bool, Fault> {
        let (usage, database) = (self.inner.usage()?, self.inner.database());
        let start = usage.first_deleted_key();
        let untouched = database.files_of(Table::Rev)?.filter(|file| {
            file.end_key.as_deref() < start.as_deref() || file.start_key.as_deref() >= Some(end)
        });
        // The sizes of the files are compressed, so they give only the share of all rows that a rewrite reads.
        let share =
            1.0 - untouched.map(|file| file.size as f64).sum::<f64>() / database.allocated()?.max(1) as f64;
        Ok(2.0 * usage.deleted() as f64 >= share * (usage.bytes() + usage.deleted()) as f64)
    }

    /// Returns the free space in bytes on the backend's disk, or `u64::MAX` if the file system does not report it.
    fn room(&self) -> u64 {
        OsDisk.room(self.path()).unwrap_or(u64::MAX)
    }

    /// Returns an error if the disk has too little free space to rewrite the backend's files. Filling the disk would
    /// stop the member.
    fn check_free_space(&self) -> Result<(), Fault> {
        let (path, room) = (self.path(), self.room());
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

    /// Starts the thread that rewrites SST files to reclaim space, which runs until no work is left. `end`, if given,
    /// is an upper bound on the keys of the deleted rows that are scheduled.
    fn start_thread(&self, rewrites: &mut Rewrites, end: Option<Vec<u8>>) -> Result<(), Fault> {
        let inner = Arc::clone(&self.inner);
        let work = move || {
            let mut end = end;
            while inner.rewrite(end.take().as_deref()) {}
        };
        let started = thread::Builder::new().name("defragment".into()).spawn(work);
        rewrites.is_running = started.is_ok();
        started.map(drop).map_err(|error| Fault::io("spawn the compaction thread", error))
    }
}

impl Inner {
    /// Returns whether the space of `deletions` can be reclaimed, which requires that no open view predates them.
    fn can_free(&self, deletions: &Deletions) -> bool {
        !self.database().has_view_before(deletions.sequence)
    }

    /// Runs one rewrite of SST files: a defragmentation if one was requested, and otherwise a rewrite of the scheduled
    /// deletions, whose keys sort before `end`. Returns `false` if there is nothing to do now. A defragmentation does
    /// not wait for open views; deleted rows that they can still read stay scheduled.
    fn rewrite(&self, end: Option<&[u8]>) -> bool {
        let mut rewrites = lock(&self.rewrites);
        let callers = std::mem::take(&mut rewrites.defragmentations);
        if !callers.is_empty()
            && let Some(usage) = &self.usage
        {
            rewrites.scheduled = Some(usage.take_deletions().including(rewrites.scheduled.take()));
        }
        let freed = rewrites.scheduled.take_if(|deletions| self.can_free(deletions));
        rewrites.is_running = !callers.is_empty() || freed.is_some();
        drop(rewrites);
        match &freed {
            _ if !callers.is_empty() => {
                Table::ALL.into_iter().for_each(|table| self.database().compact(table, None, None));
            }
            Some(deletions) => self.database().compact(Table::Rev, deletions.first_key.as_deref(), end),
            None => return false,
        }
        if let Some((usage, deletions)) = self.usage.as_ref().zip(freed) {
            usage.freed(deletions.bytes);
        }
        callers.into_iter().for_each(|done| done());
        true
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, ops::Range};

    use tempfile::TempDir;

    use super::*;
    use crate::{storage::RocksOptions, table::Batch};

    const ROW_BYTES: usize = 512 << 10;
    const AMPLE_SPACE: u64 = u64::MAX;

    fn key(revision: i64) -> Vec<u8> {
        SubRevision { main: Revision(revision), sub: 0 }.to_key(false)
    }

    /// Reclaims deleted revisions like [`RocksBackend::reclaim`], but on the calling thread and as if the disk had
    /// `room` free bytes. Returns whether it rewrote files.
    fn reclaim(backend: &RocksBackend, room: u64) -> Result<bool, Fault> {
        let is_due = backend.schedule(&mut lock(&backend.inner.rewrites), &key(32), || room)?;
        Ok(is_due && backend.inner.rewrite(Some(&key(32))))
    }

    /// Creates a backend with the revisions 0 to 31, stored four to an SST file.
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

    /// Waits for RocksDB's background compactions to finish, and returns the name and size of each SST file of the
    /// revision table.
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
        assert!(reclaim(&backend, AMPLE_SPACE)?);
        assert_eq!((files(&backend).intersection(&before).count(), stored_rows(&backend)), (6, 26));
        assert!(!reclaim(&backend, AMPLE_SPACE)?);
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
        assert!(!reclaim(&backend, AMPLE_SPACE)?);
        delete(&backend, 15..17)?;
        assert!(reclaim(&backend, AMPLE_SPACE)?);
        assert_eq!(stored_rows(&backend), 15);
        Ok(())
    }

    #[test]
    fn rewrite_is_not_postponed_when_the_disk_is_filling_up() -> Result<(), Fault> {
        let (_dir, backend) = filled()?;
        delete(&backend, 0..4)?;
        let stored_bytes = 32 * ROW_BYTES as u64;
        assert!(!reclaim(&backend, 3 * stored_bytes)?);
        assert!(reclaim(&backend, 3 * stored_bytes / 2)?);
        assert_eq!(stored_rows(&backend), 28);
        assert!(!reclaim(&backend, 0)?);
        Ok(())
    }

    #[test]
    fn overlapping_views_do_not_postpone_a_rewrite_forever() -> Result<(), Fault> {
        let (_dir, backend) = filled()?;
        let older = backend.snapshot()?;
        delete(&backend, 0..20)?;
        assert!(!reclaim(&backend, AMPLE_SPACE)?);
        let newer = backend.snapshot()?;
        delete(&backend, 20..30)?;
        for (view, rows) in [(older, 12), (newer, 2)] {
            drop(view);
            assert!(reclaim(&backend, AMPLE_SPACE)?);
            assert_eq!(stored_rows(&backend), rows);
        }
        Ok(())
    }

    #[test]
    fn rows_pinned_during_defragmentation_are_freed_when_the_view_closes() -> Result<(), Fault> {
        let (_dir, backend) = filled()?;
        let older = backend.snapshot()?;
        delete(&backend, 0..3)?;
        let _newer = backend.snapshot()?;
        lock(&backend.inner.rewrites).defragmentations.push(Box::new(|| {}));
        assert!(backend.inner.rewrite(None));
        assert_eq!((stored_rows(&backend), reclaim(&backend, AMPLE_SPACE)?), (32, false));
        drop(older);
        assert!(reclaim(&backend, AMPLE_SPACE)?);
        assert_eq!(stored_rows(&backend), 29);
        Ok(())
    }
}
