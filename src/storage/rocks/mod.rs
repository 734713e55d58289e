//! The production `Backend`, on RocksDB, with one column family for each of etcd's buckets.
//!
//! RocksDB's own write-ahead log is off, because the Raft log does the same work. With atomic flush, a crash leaves a
//! prefix of the batches across all column families; `tests/storage/backend_crash.rs` verifies this by killing a
//! process. An installed snapshot gets a RocksDB database of its own beside the old one (see `tables_dir`).
//!
//! Revisions are appended in order, so the SST files with new rows don't overlap, and are written only once. To free
//! the space of compacted revisions, `rewriter` rewrites those files in small steps: `dead_rows` knows where the space
//! is, `layout` divides the files into chunks, and `rewrite_rule` picks the next one.

mod checkpoint;
mod closer;
mod database;
mod dead_rows;
mod files;
mod flush_size;
mod layout;
mod options;
mod parallel;
mod reopen;
mod rewrite_rule;
mod rewriter;
mod usage;
mod writer;

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use rocksdb::{ReadOptions, SnapshotWithThreadMode, WriteBatch, properties};
use self_cell::self_cell;

pub use self::options::RocksOptions;
use self::{
    closer::Closer,
    database::{Database, Db, SettledFiles, SharedOptions},
    usage::Usage,
    writer::Writer,
};
use super::{Backend, Done, OsDisk, tables_dir::TablesDir};
use crate::{
    error::Fault,
    table::{Batch, Lengths, OneMoment, RowFn, Table, Tables},
};

/// A `Backend` stored in a RocksDB directory. Clones share the database, which is closed when the last clone is
/// dropped.
#[derive(Clone)]
pub struct RocksBackend {
    inner: Arc<Inner>,
}

/// RocksDB's memory usage in bytes, by component.
pub(crate) struct RocksMemory {
    pub block_cache: u64,
    pub memtables: u64,
    pub table_indexes: u64,
}

struct Inner {
    /// The parts that only a writable database has. They come first, so that their thread ends before the database is
    /// closed.
    writer: Option<Writer>,
    /// The open RocksDB database. It is `None` only while the backend is being dropped.
    database: Option<Arc<Database>>,
    location: TablesDir,
    /// The RocksDB options and block cache, shared with any backend that later replaces this one.
    shared: SharedOptions,
    /// Whether an installed snapshot has replaced this backend, in which case its files are removed when it is dropped.
    replaced: AtomicBool,
    closer: Arc<Closer>,
}

fn current(home: &Path) -> Result<TablesDir, Fault> {
    TablesDir::current(&OsDisk, home)
        .map_err(|error| Fault::io(format!("look for the backend in {}", home.display()), error))
}

impl RocksBackend {
    /// Opens the backend in `path` for reading and writing. Creates a new database only if `path` is missing or holds
    /// no data.
    ///
    /// Returns [`Fault::Refused`] if another process has the directory open, and [`Fault::Corrupt`] if files are
    /// damaged.
    pub fn open(path: &Path, options: &RocksOptions) -> Result<Self, Fault> {
        Self::open_with(path, SharedOptions::new(options))
    }

    /// Opens the backend like [`RocksBackend::open`], for a running member. Its writes wait while the disk has no space
    /// to flush them, where those of a command fail.
    pub(crate) fn open_for_member(path: &Path, options: &RocksOptions) -> Result<Self, Fault> {
        Self::open_with(path, SharedOptions { stalls_when_full: true, ..SharedOptions::new(options) })
    }

    fn open_with(path: &Path, shared: SharedOptions) -> Result<Self, Fault> {
        let location = current(path)?;
        let dir = location.path();
        let is_new = dir == path && files::table_files(path)?.is_empty();
        let database = if is_new {
            Database::create(path, &shared)?
        } else {
            files::keep_if_manifest_is_cut(&dir, &path.with_extension("broken"))?;
            Database::open(&dir, &shared)?
        };
        let backend = Self::writable(database, location, shared, Arc::default())?;
        // The database is open and locked, so no other process uses this directory.
        if let Err(error) = backend.inner.location.remove_other_generations(&OsDisk) {
            tracing::warn!(%error, "failed to remove the old backend from {}", path.display());
        }
        Ok(backend)
    }

    /// Opens the backend in `path` without modifying any file, or returns `None` if it holds no data. Reads may fail if
    /// another process writes to the backend meanwhile; [`RocksBackend::lock_shared`] prevents that.
    pub(crate) fn open_read_only(path: &Path, options: &RocksOptions) -> Result<Option<Self>, Fault> {
        let location = current(path)?;
        let shared = SharedOptions::new(options);
        let dir = location.path();
        match Database::open_read_only(&dir, &shared)? {
            Some(database) => Ok(Some(Self::read_only(database, location, shared))),
            None if dir == path => Ok(None),
            None => Err(files::corruption_fault(&dir, "the SST files are missing")),
        }
    }

    /// Returns whether opening the backend in `path` fails because of a missing or damaged SST file.
    pub(crate) fn fails_at_a_table_file(path: &Path) -> bool {
        let shared = SharedOptions::new(&RocksOptions::default());
        current(path).is_ok_and(|location| Database::fails_at_a_table_file(&location.path(), &shared))
    }

    /// Opens a damaged backend by running RocksDB's repair on links to the SST files in `path`, ignoring their
    /// MANIFEST. The links are made in the empty directory `scratch`, so `path` is not modified. Returns the backend,
    /// and the names of the SST files that can't be read.
    pub(crate) fn open_repaired(path: &Path, scratch: &Path) -> Result<(Self, Vec<String>), Fault> {
        let shared = SharedOptions::new(&RocksOptions::default());
        files::link_table_files(&current(path)?.path(), scratch)?;
        let database = Database::repair(scratch, &shared)?;
        let unreadable = files::table_files(&scratch.join("lost"))?;
        Ok((Self::read_only(database, current(scratch)?, shared), unreadable))
    }

    /// Takes a shared lock that keeps servers from opening the backend in `path` until the returned file is dropped.
    /// Fails if a server is running there. Writes nothing, and returns `None` if there is no lock file to lock.
    pub(crate) fn lock_shared(path: &Path) -> Result<Option<File>, Fault> {
        files::lock_shared(&current(path)?.path())
    }

    fn writable(
        database: Database,
        location: TablesDir,
        shared: SharedOptions,
        closer: Arc<Closer>,
    ) -> Result<Self, Fault> {
        let database = Arc::new(database);
        let writer = Writer::start(&database, &shared)?;
        Ok(Self::new(database, Some(writer), location, shared, closer))
    }

    fn read_only(database: Database, location: TablesDir, shared: SharedOptions) -> Self {
        Self::new(Arc::new(database), None, location, shared, Arc::default())
    }

    fn new(
        database: Arc<Database>,
        writer: Option<Writer>,
        location: TablesDir,
        shared: SharedOptions,
        closer: Arc<Closer>,
    ) -> Self {
        let replaced = AtomicBool::new(false);
        let inner = Inner { writer, database: Some(database), location, shared, replaced, closer };
        Self { inner: Arc::new(inner) }
    }

    /// Opens the database at `location`, which replaces this backend.
    fn open_successor(&self, location: TablesDir) -> Result<Self, Fault> {
        let database = Database::open(&location.path(), &self.inner.shared)?;
        Self::writable(database, location, self.inner.shared.clone(), Arc::clone(&self.inner.closer))
    }

    /// Returns the directory that holds the files of the open RocksDB database.
    pub fn path(&self) -> &Path {
        &self.inner.database().path
    }

    /// Fails if the MANIFEST of the backend in `path` is truncated inside a record, because RocksDB would then silently
    /// revert to an earlier state.
    pub(crate) fn check_manifest(path: &Path) -> Result<(), Fault> {
        files::check_manifest(&current(path)?.path())
    }

    /// Checks that [`RocksBackend::open`] would succeed, by reading what it reads: the stored size counter and the
    /// newest revision.
    pub(crate) fn check_openable(&self) -> Result<(), Fault> {
        self.inner.database().check_openable()
    }

    /// Returns the memory that RocksDB uses for its block cache, memtables and SST indexes.
    pub(crate) fn memory(&self) -> Result<RocksMemory, Fault> {
        let database = self.inner.database();
        Ok(RocksMemory {
            block_cache: self.inner.shared.cache.get_usage() as u64,
            memtables: database.sum(properties::SIZE_ALL_MEM_TABLES)?,
            table_indexes: database.sum(properties::ESTIMATE_TABLE_READERS_MEM)?,
        })
    }

    /// Fails if RocksDB's `CURRENT` file, which names the MANIFEST, has been removed.
    pub(crate) fn check_present(&self) -> Result<(), Fault> {
        files::check_current(self.path())
    }

    /// Returns the backend's compressed size in bytes, which is what earlier releases counted against the quota.
    /// Returns `None` if no such release wrote this backend, or after [`RocksBackend::forget_compressed_size`].
    pub(crate) fn compressed_size(&self) -> Result<Option<u64>, Fault> {
        let database = self.inner.database();
        if !usage::is_upgraded(database)? {
            return Ok(None);
        }
        Ok(Some(database.sst_bytes()?))
    }

    /// Clears the mark that says that an earlier release, whose quota counted compressed bytes, wrote this backend.
    /// From then on, only the uncompressed size counts against the quota.
    pub(crate) fn forget_compressed_size(&self) -> Result<(), Fault> {
        self.inner.usage()?.set_upgraded(self.inner.database(), false)
    }

    /// Copies to the backend `to`, which replaces this one, the mark that makes [`RocksBackend::compressed_size`]
    /// report a size for the quota.
    pub(crate) fn pass_on_compressed_size(&self, to: &Self) -> Result<(), Fault> {
        let new_usage = to.inner.usage()?;
        let upgraded = usage::is_upgraded(self.inner.database())?;
        new_usage.set_upgraded(to.inner.database(), upgraded)
    }
}

impl Inner {
    fn database(&self) -> &Database {
        self.database.as_ref().expect("database used after it was closed")
    }

    fn writer(&self) -> Result<&Writer, Fault> {
        match &self.writer {
            Some(writer) => Ok(writer),
            None => Err(Fault::Refused(format!("{} is open read-only", self.location.path().display()))),
        }
    }

    fn usage(&self) -> Result<&Usage, Fault> {
        Ok(&self.writer()?.usage)
    }

    /// Creates a RocksDB database at `path`, writes all `batches` to it, then flushes and closes it.
    fn fill(
        &self,
        path: &Path,
        batches: &mut dyn Iterator<Item = Result<Batch, Fault>>,
    ) -> Result<(), Fault> {
        let database = Arc::new(Database::create(path, &self.shared)?);
        let writer = Writer::start(&database, &self.shared)?;
        for batch in batches {
            writer.write(&database, &batch?, &Lengths::new())?;
        }
        let upgraded = usage::is_upgraded(self.database())?;
        writer.usage.set_upgraded(&database, upgraded)?;
        database.flush()
    }
}

/// Closes and deletes a backend that a snapshot has replaced.
impl Drop for Inner {
    fn drop(&mut self) {
        if !*self.replaced.get_mut() {
            return;
        }
        let db = self.database.take();
        let location = self.location.clone();
        let writer = self.writer.take();
        // If no thread can be started, the database is closed here, and the next startup removes its files.
        self.closer.start(move || {
// The rewriter's thread also holds the database, so it must end first.
drop(writer);
            drop(db);
            if let Err(error) = location.remove(&OsDisk) {
                tracing::warn!(%error, "the old backend remains in {} until the next start", location.path().display());
            }
        });
    }
}

type DbSnapshot<'d> = SnapshotWithThreadMode<'d, Db>;

self_cell! {
    /// A consistent view of the backend at one point in time (a RocksDB snapshot). It keeps the database open until it
    /// is dropped.
    pub struct RocksView {
        owner: Arc<Inner>,
        #[not_covariant]
        dependent: DbSnapshot,
    }
}

fn options_at(snapshot: &DbSnapshot<'_>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_snapshot(snapshot);
    // One long read must not evict the blocks that others read often.
    options.fill_cache(false);
    options
}

impl Tables for RocksView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.with_dependent(|inner, snapshot| inner.database().get(table, key, &options_at(snapshot)))
    }

    fn get_sorted(&self, table: Table, keys: &[Vec<u8>], row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.with_dependent(|inner, snapshot| {
            inner.database().get_sorted(table, keys, &options_at(snapshot), row)
        })
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.with_dependent(|inner, snapshot| {
            inner.database().scan(table, start, end, options_at(snapshot), row)
        })
    }
}

impl OneMoment for RocksView {}

impl Tables for RocksBackend {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.inner.database().get(table, key, &ReadOptions::default())
    }

    fn get_sorted(&self, table: Table, keys: &[Vec<u8>], row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.inner.database().get_sorted(table, keys, &ReadOptions::default(), row)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.inner.database().scan(table, start, end, ReadOptions::default(), row)
    }
}

impl Backend for RocksBackend {
    type View = RocksView;

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.write_with_lengths(batch, &Lengths::new())
    }

    fn write_with_lengths(&self, batch: Batch, deleted: &Lengths) -> Result<(), Fault> {
        self.inner.writer()?.write(self.inner.database(), &batch, deleted)
    }

    fn flush(&self) -> Result<(), Fault> {
        self.inner.database().flush()?;
        if let Some(writer) = &self.inner.writer {
            writer.rewriter.wake();
        }
        Ok(())
    }

    fn snapshot(&self) -> Result<RocksView, Fault> {
        Ok(RocksView::new(self.inner.clone(), |inner| inner.database().db.snapshot()))
    }

    fn replace(&self, batches: &mut dyn Iterator<Item = Result<Batch, Fault>>) -> Result<Self, Fault> {
        let Inner { location, replaced, .. } = &*self.inner;
        assert!(!replaced.load(Ordering::Acquire), "backend was already replaced through this handle");
        let next = location.next();
        let replace_error =
            |error| Fault::io(format!("replace the backend in {}", self.path().display()), error);
        let staging = next.stage(&OsDisk).map_err(replace_error)?;
        if let Err(fault) = self.inner.fill(&staging, batches) {
            // If this fails, the next start removes the directory.
            let _ = next.discard_staging(&OsDisk);
            return Err(fault);
        }

        next.activate(&OsDisk).map_err(replace_error)?;
        replaced.store(true, Ordering::Release);
        self.open_successor(next)
    }

    fn link_files(&self, dir: &Path) -> Result<Option<RocksView>, Fault> {
        self.checkpoint(dir)
    }

    fn replace_with_files(&self, dir: &Path) -> Result<Self, Fault> {
        self.adopt(dir)
    }

    fn clear(&self) -> Result<(), Fault> {
        let inner = &*self.inner;
        let database = self.inner.database();
        assert!(!inner.replaced.load(Ordering::Acquire), "write to a replaced backend");
        let mut batch = WriteBatch::default();
        for table in Table::ALL {
            if let Some(last) = database.last_key(table)? {
                batch.delete_range_cf(database.family(table), Bytes::new(), layout::key_after(&last));
            }
        }
        if batch.is_empty() {
            return Ok(());
        }

        inner.usage()?.clear(database, batch)?;
        database.flush()?;
        for table in Table::ALL {
            database.compact(table, None, None, SettledFiles::All);
            assert!(database.last_key(table)?.is_none(), "{table:?} is not empty after it was cleared");
        }
        database.check()
    }

    fn size(&self) -> Result<u64, Fault> {
        let allocated = self.inner.database().sst_bytes()?;
        Ok(allocated.max(self.size_in_use()?))
    }

    fn size_in_use(&self) -> Result<u64, Fault> {
        match &self.inner.writer {
            Some(writer) => Ok(writer.usage.bytes()),
            None => usage::measure(self.inner.database()),
        }
    }

    fn defragment(&self, done: Done) -> Result<(), Fault> {
        self.inner.writer()?.rewriter.defragment(self.inner.database(), done)
    }

    fn file_bytes(&self) -> Result<u64, Fault> {
        self.inner.database().sst_bytes()
    }

    fn unflushed_bytes(&self) -> Result<u64, Fault> {
        self.inner.database().unflushed()
    }

    fn rewrite_bytes(&self) -> u64 {
        self.inner.writer.as_ref().map_or(0, |writer| writer.rewriter.step_bytes())
    }

    fn verify(&self) -> Result<(), Fault> {
        // A first failure may come from a MANIFEST that was being written.
        self.reopen().or_else(|_| self.reopen())
    }

    fn live_files(&self) -> Result<Vec<PathBuf>, Fault> {
        let database = self.inner.database();
        let tables = database.db.live_files().map_err(|error| database.fault("list", error))?;
        let mut names = files::manifests(self.path())?;
        names.extend(tables.into_iter().map(|file| file.name));
        Ok(names.iter().map(|name| self.path().join(name.trim_start_matches('/'))).collect())
    }

    fn check(&self) -> Result<(), Fault> {
        self.inner.database().check()?;
        if let Some(writer) = &self.inner.writer {
            writer.rewriter.check()?;
        }
        Ok(())
    }
}
