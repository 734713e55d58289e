//! Supports sending the backend to another member as RocksDB's own files. The sender hard-links the files into a
//! directory; the receiver verifies its copy and installs it as its backend.
//!
//! The links are made by this module because `tools/build-rocksdb` leaves out RocksDB's checkpoint utility.

use std::{collections::BTreeSet, io, path::Path, sync::atomic::Ordering};

use super::{Inner, RocksBackend, RocksView, current, database::Database, files, usage};
use crate::{
    error::Fault,
    raft::LogId,
    state,
    storage::{
        Backend as _, Disk as _, DiskFile as _, OpenMode, OsDisk, read_all, snapshot_inbox::FILES_MAX,
    },
    table::Table,
};

impl RocksBackend {
    /// Flushes the database, hard-links its files into `dir`, and returns a read-only view of them. Returns `None` if
    /// the file system has no hard links, or if there are too many files for one snapshot.
    pub(super) fn checkpoint(&self, dir: &Path) -> Result<Option<RocksView>, Fault> {
        let database = self.inner.database();
        let shared = self.inner.shared.clone();
        let link_error = |error| Fault::io(format!("link the backend's files in {}", dir.display()), error);
        database.flush()?;
        OsDisk.create_dir_all(dir).map_err(link_error)?;

        database.db.disable_file_deletions().map_err(|error| database.fault("keep the files of", error))?;
        let link_result = link_all(self.path(), dir);
        // Allow deletions again even if linking has failed.
        database.db.enable_file_deletions().map_err(|error| database.fault("release the files of", error))?;
        let is_linked = link_result.map_err(link_error)?;
        if !is_linked {
            OsDisk.remove_dir_all(dir).map_err(link_error)?;
            return Ok(None);
        }

        let Some(linked) = Database::open_read_only(dir, &shared)? else {
            return Err(link_error(io::Error::other("they are no database")));
        };
        // Remove the SST files that the MANIFEST does not list: they are obsolete, or still being written.
        let live_files = linked.db.live_files().map_err(|error| linked.fault("list", error))?;
        let live: BTreeSet<&str> = live_files.iter().map(|file| file.name.trim_start_matches('/')).collect();
        for name in files::table_files(dir)?.iter().filter(|name| !live.contains(name.as_str())) {
            OsDisk.remove_file(&dir.join(name)).map_err(link_error)?;
        }
        Self::read_only(linked, current(dir)?, shared).snapshot().map(Some)
    }

    /// Checks that the received snapshot files in `dir` are a RocksDB database whose last applied entry is `last`.
    /// Reads all blocks, so that corruption on the sender's disk does not spread. The error describes the problem.
    pub(crate) fn check_files(dir: &Path, last: LogId) -> Result<(), String> {
        Self::verify_received(dir, last).map_err(|fault| fault.to_string())
    }

    /// Does the work of [`Self::check_files`].
    fn verify_received(dir: &Path, last: LogId) -> Result<(), Fault> {
        let Some(tables) = Self::open_read_only(dir, &Default::default())? else {
            return Err(Fault::corrupt("there is no database"));
        };
        let found = state::position(&tables)?.last;
        if found != last {
            return Err(Fault::corrupt(format!("the database is at {found:?}, not at {last:?}")));
        }
        for table in Table::ALL {
            tables.inner.database().read_through(table)?;
        }
        tables.check_openable()
    }

    /// Installs the RocksDB database in `dir` as the replacement of this backend: renames `dir` to the next `tables-N`
    /// directory, and opens it.
    pub(super) fn adopt(&self, dir: &Path) -> Result<Self, Fault> {
        let Inner { location, replaced, .. } = &*self.inner;
        assert!(!replaced.load(Ordering::Acquire), "backend was already replaced through this handle");
        let next = location.next();
        let upgraded = usage::is_upgraded(self.inner.database())?;
        next.adopt(&OsDisk, dir)
            .map_err(|error| Fault::io(format!("replace the backend in {}", self.path().display()), error))?;
        replaced.store(true, Ordering::Release);
        let new = self.open_successor(next)?;
        // The sender's size counter is valid for its files, but whether the quota counts compressed bytes is a local
        // setting.
        if usage::is_upgraded(new.inner.database())? != upgraded {
            new.inner.usage()?.set_upgraded(new.inner.database(), upgraded)?;
            new.flush()?;
        }
        Ok(new)
    }
}

/// Copies `CURRENT` and the MANIFEST from `from` to `to`, and then hard-links all SST files, so that `to` holds a state
/// that a crash could leave in `from`. RocksDB's file deletions must be disabled meanwhile. Returns `false` if linking
/// fails, or if there are too many files for a snapshot.
fn link_all(from: &Path, to: &Path) -> io::Result<bool> {
    let current = read_file(&from.join("CURRENT"))?;
    let manifest_name = String::from_utf8_lossy(&current).trim_end().to_owned();
    let manifest = read_file(&from.join(&manifest_name))?;
    if !files::ends_with_a_record(&manifest) {
        return Err(io::Error::other("RocksDB was writing its MANIFEST"));
    }
    write_file(&to.join("CURRENT"), &current)?;
    write_file(&to.join(&manifest_name), &manifest)?;

    let mut tables = OsDisk.list(from)?;
    tables.retain(|name| name.ends_with(".sst"));
    // A snapshot also has CURRENT, the MANIFEST and the key index.
    if tables.len() + 3 > FILES_MAX {
        return Ok(false);
    }
    for name in &tables {
        match OsDisk.link(&from.join(name), &to.join(name)) {
            Ok(()) => {}
            // A file that is gone was obsolete before the MANIFEST was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(_) => return Ok(false),
        }
    }
    Ok(true)
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    read_all(&OsDisk.open(path, OpenMode::Read)?)
}

fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    OsDisk.open(path, OpenMode::Truncate)?.write_at(0, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        raft::SnapshotMeta,
        table::{Batch, Tables as _},
        types::{Index, Term},
    };

    const LAST: LogId = LogId { term: Term(2), index: Index(7) };

    fn filled(home: &Path) -> RocksBackend {
        let backend = RocksBackend::open(home, &Default::default()).expect("a new database");
        let mut batch = Batch::default();
        (0..2000_u64)
            .for_each(|n| batch.put(Table::Rev, n.to_be_bytes().to_vec(), format!("{:x}", n * n * n)));
        state::put_position(&SnapshotMeta { last: LAST, ..SnapshotMeta::default() }, None, &mut batch);
        backend.write(batch).expect("no fault");
        backend
    }

    #[test]
    fn linked_files_include_unflushed_rows_and_can_replace_a_backend() {
        let temp = tempfile::tempdir().expect("a directory");
        let sender = filled(&temp.path().join("a"));
        let home = temp.path().join("b");
        let old = RocksBackend::open(&home, &Default::default()).expect("a new database");
        let dir = home.join("transfer-7");
        let view = sender.link_files(&dir).expect("no fault").expect("links are supported");
        assert_eq!(state::position(&view).expect("no fault").last, LAST);
        drop(view);
        RocksBackend::check_files(&dir, LAST).expect("they are whole");
        let other = RocksBackend::check_files(&dir, LogId { index: Index(8), ..LAST });
        assert!(other.is_err_and(|why| why.contains("the database is at")));
        let new = old.replace_with_files(&dir).expect("no fault");
        assert_eq!(new.size_in_use().expect("no fault"), sender.size_in_use().expect("no fault"));
        assert!(new.get(Table::Rev, &5_u64.to_be_bytes()).expect("no fault").is_some());
        assert_eq!(old.get(Table::Rev, &5_u64.to_be_bytes()).expect("no fault"), None);
    }

    #[test]
    fn a_block_that_was_damaged_at_the_sender_is_found() {
        let temp = tempfile::tempdir().expect("a directory");
        let dir = temp.path().join("linked");
        drop(filled(&temp.path().join("a")).link_files(&dir).expect("no fault"));
        let names = files::table_files(&dir).expect("no fault");
        let files = names.iter().map(|name| OsDisk.open(&dir.join(name), OpenMode::Write).expect("a file"));
        let mut largest = files.max_by_key(|file| file.len().expect("no fault")).expect("a table file");
        largest.write_at(100, b"damage").expect("no fault");
        let why = RocksBackend::check_files(&dir, LAST).expect_err("a block is damaged");
        assert!(why.contains("checksum mismatch"), "{why}");
    }
}
