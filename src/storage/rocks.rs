//! Tables in RocksDB, one column family each.
//!
//! RocksDB's own write-ahead log is off, because raft's log does the same work. With atomic flush, a crash leaves a
//! prefix of the batches across all column families; `tests/backend_crash.rs` proves this with a killed process. Tables
//! from a snapshot get a database of their own beside the old one (`tables_dir`).
//!
//! The options are tuned for appends in order of revision. Files of the revision table do not overlap, so compaction
//! mostly moves them.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

use bytes::Bytes;
use rocksdb::{
    BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DBCompressionType, DBRawIterator, DBWithThreadMode, ErrorKind, FlushOptions, LogLevel,
    Options, ReadOptions, SingleThreaded, SnapshotWithThreadMode, WriteBatch, WriteOptions, properties,
};
use self_cell::self_cell;

use super::{Backend, Done, OsDisk, tables_dir::TablesDir};
use crate::{
    error::Fault,
    table::{Batch, OneMoment, RowFn, Scan, Table, Tables, Write},
};

type Db = DBWithThreadMode<SingleThreaded>;

/// How much memory and how many threads RocksDB may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RocksOptions {
    /// Bytes of the block cache, which all tables share.
    pub block_cache_max: usize,
    /// Bytes of one memtable of the revision table. Up to three are in memory while they are flushed.
    pub write_buffer_max: usize,
    /// How many flushes and compactions may run at once.
    pub background_jobs_max: i32,
    /// How many files RocksDB keeps open.
    pub open_files_max: i32,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self {
            block_cache_max: 64 << 20,
            write_buffer_max: 32 << 20,
            background_jobs_max: 2,
            open_files_max: 512,
        }
    }
}

/// After this many written bytes, [`Backend::size`] measures again. Until then it adds the written bytes to the last
/// result.
const SIZE_MEASURE_BYTES: u64 = 1 << 20;

/// Tables in a directory of RocksDB. Clones share it; it is closed when the last one is dropped.
#[derive(Clone)]
pub struct RocksBackend {
    inner: Arc<Inner>,
}

struct Inner {
    /// None only while this is being dropped.
    db: Option<Db>,
    place: TablesDir,
    path: PathBuf,
    /// The options and the cache, which the tables that replace these use, too.
    means: Means,
    size: SizeCache,
    /// Who waits for the next defragmentation; None while none is under way.
    defragmenting: Mutex<Option<Vec<Done>>>,
    /// Whether newer tables have replaced these.
    replaced: AtomicBool,
}

/// What all databases of a member share.
#[derive(Clone)]
struct Means {
    options: RocksOptions,
    cache: Cache,
}

/// The last measured size. Measuring takes the database's lock for each table, and the quota asks before every write.
#[derive(Default)]
struct SizeCache {
    measured: AtomicU64,
    written: AtomicU64,
    stale: AtomicBool,
}

impl RocksBackend {
    /// Opens the tables in `path` and creates the directory if it is missing.
    ///
    /// Returns [`Fault::Refused`] if another process has the directory open, and [`Fault::Corrupt`] if files are
    /// damaged.
    pub fn open(path: &Path, options: &RocksOptions) -> Result<Self, Fault> {
        let means = Means { options: *options, cache: Cache::new_lru_cache(options.block_cache_max) };
        let place = TablesDir::current(&OsDisk, path)
            .map_err(|error| Fault::io(format!("look for tables in {}", path.display()), error))?;
        let backend = Self::open_at(place, means)?;
        // The tables are open, so no other process uses this directory.
        if let Err(error) = backend.inner.place.tidy(&OsDisk) {
            tracing::warn!(%error, "replaced tables could not be removed from {}", path.display());
        }
        Ok(backend)
    }

    fn open_at(place: TablesDir, means: Means) -> Result<Self, Fault> {
        let path = place.path();
        let db = Some(means.open(&path)?);
        let size = SizeCache { stale: AtomicBool::new(true), ..SizeCache::default() };
        let (defragmenting, replaced) = (Mutex::default(), AtomicBool::new(false));
        let inner = Inner { db, place, path, means, size, defragmenting, replaced };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The directory of the database.
    pub fn path(&self) -> &Path {
        &self.inner.path
    }
}

impl Means {
    fn open(&self, path: &Path) -> Result<Db, Fault> {
        let Self { options, cache } = self;
        let families = Table::ALL
            .map(|table| ColumnFamilyDescriptor::new(table.name(), family_options(table, options, cache)));
        Db::open_cf_descriptors(&db_options(options), path, families)
            .map_err(|error| fault("open", path, error))
    }
}

/// Writes all of `batches` to a new database and closes it. Durable on return.
fn fill(
    path: &Path,
    means: &Means,
    batches: &mut dyn Iterator<Item = Result<Batch, Fault>>,
) -> Result<(), Fault> {
    let db = means.open(path)?;
    assert!(db.latest_sequence_number() == 0, "a snapshot fills tables that nobody has written to");
    for batch in batches {
        write(&db, path, rocks_batch(&db, &batch?))?;
    }
    flush(&db, path)
}

/// Closes and removes replaced tables in a thread of its own: the last reader is often a task that must not wait.
impl Drop for Inner {
    fn drop(&mut self) {
        if !*self.replaced.get_mut() {
            return;
        }
        let (db, place) = (self.db.take(), self.place.clone());
        let close = move || {
            drop(db);
            if let Err(error) = place.remove(&OsDisk) {
                tracing::warn!(%error, "replaced tables stay in {} until the next start", place.path().display());
            }
        };
        // If no thread can be started, the tables are closed here, and the next start removes them.
        drop(thread::Builder::new().name("old tables".into()).spawn(close));
    }
}

fn db_options(options: &RocksOptions) -> Options {
    let mut db = Options::default();
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    db.set_atomic_flush(true);
    db.set_max_background_jobs(options.background_jobs_max);
    db.set_max_open_files(options.open_files_max);
    db.set_paranoid_checks(true);
    // Writes data back steadily, so that a flush's fsync does not delay the log's fsync on the same disk.
    db.set_bytes_per_sync(1 << 20);
    db.set_keep_log_file_num(2);
    db.set_max_log_file_size(4 << 20);
    db.set_log_level(LogLevel::Warn);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db.set_skip_stats_update_on_db_open(true);
    db
}

fn family_options(table: Table, options: &RocksOptions, cache: &Cache) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_block_size(16 << 10);
    blocks.set_format_version(5);
    // Index blocks count against the cache's budget instead of taking memory outside it.
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // No bloom filters: the index in memory asks only for revisions that exist.
    let mut family = Options::default();
    family.set_block_based_table_factory(&blocks);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_level_compaction_dynamic_level_bytes(true);
    match table {
        Table::Rev => {
            family.set_write_buffer_size(options.write_buffer_max);
            family.set_max_write_buffer_number(3);
            family.set_target_file_size_base(64 << 20);
            family.set_max_bytes_for_level_base(256 << 20);
        }
        Table::Alarm
        | Table::Auth
        | Table::AuthRoles
        | Table::AuthUsers
        | Table::Cluster
        | Table::Lease
        | Table::Members
        | Table::MembersRemoved
        | Table::Meta => {
            // These tables are small. They are flushed together with the revisions, and rarely alone.
            family.set_write_buffer_size(8 << 20);
            family.set_max_write_buffer_number(3);
            family.set_arena_block_size(64 << 10);
        }
    }
    family
}

fn family(db: &Db, table: Table) -> &ColumnFamily {
    db.cf_handle(table.name()).expect("open makes a column family for each table")
}

fn rocks_batch(db: &Db, batch: &Batch) -> WriteBatch {
    let mut rocks = WriteBatch::default();
    for write in &batch.writes {
        match write {
            Write::Put(table, key, value) => rocks.put_cf(family(db, *table), key, value),
            Write::Delete(table, key) => rocks.delete_cf(family(db, *table), key),
            Write::DeleteRange(table, start, end) if start < end => {
                rocks.delete_range_cf(family(db, *table), start, end);
            }
            Write::DeleteRange(..) => {}
        }
    }
    rocks
}

fn write(db: &Db, path: &Path, batch: WriteBatch) -> Result<(), Fault> {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    db.write_opt(batch, &options).map_err(|error| fault("write to", path, error))
}

fn flush(db: &Db, path: &Path) -> Result<(), Fault> {
    let mut options = FlushOptions::default();
    options.set_wait(true);
    let families = Table::ALL.map(|table| family(db, table));
    db.flush_cfs_opt(&families, &options).map_err(|error| fault("flush", path, error))
}

impl Inner {
    fn db(&self) -> &Db {
        self.db.as_ref().expect("only the drop takes it")
    }

    fn family(&self, table: Table) -> &ColumnFamily {
        family(self.db(), table)
    }

    /// Ignores that a thread panicked with the lock: that stops the process anyway.
    fn waiting_for_defragmentation(&self) -> MutexGuard<'_, Option<Vec<Done>>> {
        self.defragmenting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Defragments until nobody waits any more. What was deleted before somebody asked is given back to them.
    fn defragment(&self) {
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        // Automatic compactions may run meanwhile, so that this one delays nobody.
        options.set_exclusive_manual_compaction(false);
        loop {
            let mut waiting = self.waiting_for_defragmentation();
            assert!(waiting.is_some(), "one thread defragments at a time");
            let served = waiting.as_mut().map(std::mem::take).unwrap_or_default();
            if served.is_empty() {
                *waiting = None;
                return;
            }
            drop(waiting);
            for table in Table::ALL {
                self.db().compact_range_cf_opt(self.family(table), None::<&[u8]>, None::<&[u8]>, &options);
            }
            self.size.stale.store(true, Ordering::Relaxed);
            served.into_iter().for_each(|done| done());
        }
    }

    fn fault(&self, doing: &str, error: rocksdb::Error) -> Fault {
        fault(doing, &self.path, error)
    }

    fn write(&self, batch: WriteBatch) -> Result<(), Fault> {
        write(self.db(), &self.path, batch)
    }

    fn flush(&self) -> Result<(), Fault> {
        flush(self.db(), &self.path)?;
        self.size.stale.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The first key after all keys of the table; None if the table is empty.
    fn past_last_key(&self, table: Table) -> Result<Option<Vec<u8>>, Fault> {
        let mut rows = self.db().raw_iterator_cf(self.family(table));
        rows.seek_to_last();
        let end = rows.key().map(|key| [key, &[0]].concat());
        rows.status().map_err(|error| self.fault("read", error))?;
        Ok(end)
    }

    /// Adds up a numeric property over all tables.
    fn sum(&self, property: &properties::PropName) -> Result<u64, Fault> {
        let mut sum = 0;
        for table in Table::ALL {
            let value = self.db().property_int_value_cf(self.family(table), property);
            sum += value.map_err(|error| self.fault("measure", error))?.unwrap_or(0);
        }
        Ok(sum)
    }

    fn memtables(&self) -> Result<u64, Fault> {
        self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)
    }

    fn get(&self, table: Table, key: &[u8], options: &ReadOptions) -> Result<Option<Bytes>, Fault> {
        let value = self.db().get_pinned_cf_opt(self.family(table), key, options);
        let value = value.map_err(|error| self.fault("read", error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
        mut options: ReadOptions,
        row: &mut RowFn<'_>,
    ) -> Result<(), Fault> {
        if end.is_some_and(|end| start >= end) {
            return Ok(());
        }
        if let Some(end) = end {
            options.set_iterate_upper_bound(end);
        }
        let mut rows: DBRawIterator<'_> = self.db().raw_iterator_cf_opt(self.family(table), options);
        rows.seek(start);
        while let Some((key, value)) = rows.item() {
            match row(key, value)? {
                Scan::Continue => rows.next(),
                Scan::Stop => break,
            }
        }
        // An iterator also stops when a read fails.
        rows.status().map_err(|error| self.fault("read", error))
    }
}

/// Turns an error of RocksDB into a fault that tells the operator what to do. RocksDB's text names the file if there is
/// one.
fn fault(doing: &str, path: &Path, error: rocksdb::Error) -> Fault {
    let dir = path.display();
    let text = error.to_string();
    match error.kind() {
        ErrorKind::Corruption => Fault::corrupt(format!(
            "{dir}: the tables are damaged ({text}). Stop this member, move the directory {dir} away and start \
             again: the tables are rebuilt, if the log still has all entries. If it has not, remove this member from \
             the cluster and add it again with an empty data directory."
        )),
        ErrorKind::IOError if is_locked(&text) => Fault::Refused(format!(
            "{dir} is in use by another process ({text}). Stop that process, or give this member a data directory \
             of its own."
        )),
        ErrorKind::NotFound
        | ErrorKind::NotSupported
        | ErrorKind::InvalidArgument
        | ErrorKind::IOError
        | ErrorKind::MergeInProgress
        | ErrorKind::Incomplete
        | ErrorKind::ShutdownInProgress
        | ErrorKind::TimedOut
        | ErrorKind::Aborted
        | ErrorKind::Busy
        | ErrorKind::Expired
        | ErrorKind::TryAgain
        | ErrorKind::CompactionTooLarge
        | ErrorKind::ColumnFamilyDropped
        | ErrorKind::Unknown => Fault::io(format!("{doing} {dir}"), io::Error::new(io_kind(&text), text)),
    }
}

/// RocksDB has no error code for a lock that is held, only two sentences: one for this process, one for another.
fn is_locked(text: &str) -> bool {
    text.contains("lock hold by current process") || text.contains("While lock file")
}

fn io_kind(text: &str) -> io::ErrorKind {
    if text.contains("No space left on device") { io::ErrorKind::StorageFull } else { io::ErrorKind::Other }
}

type DbSnapshot<'d> = SnapshotWithThreadMode<'d, Db>;

self_cell! {
    /// A consistent view of RocksDB at one moment. It keeps its database open.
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
        self.with_dependent(|inner, snapshot| inner.get(table, key, &options_at(snapshot)))
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.with_dependent(|inner, snapshot| inner.scan(table, start, end, options_at(snapshot), row))
    }
}

impl OneMoment for RocksView {}

impl Tables for RocksBackend {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.inner.get(table, key, &ReadOptions::default())
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.inner.scan(table, start, end, ReadOptions::default(), row)
    }
}

impl Backend for RocksBackend {
    type View = RocksView;

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let rocks = rocks_batch(self.inner.db(), &batch);
        let written = rocks.size_in_bytes() as u64;
        self.inner.write(rocks)?;
        self.inner.size.written.fetch_add(written, Ordering::Relaxed);
        Ok(())
    }

    fn flush(&self) -> Result<(), Fault> {
        self.inner.flush()
    }

    fn snapshot(&self) -> Result<RocksView, Fault> {
        Ok(RocksView::new(self.inner.clone(), |inner| inner.db().snapshot()))
    }

    fn replace(&self, batches: &mut dyn Iterator<Item = Result<Batch, Fault>>) -> Result<Self, Fault> {
        let Inner { place, means, replaced, .. } = &*self.inner;
        assert!(
            !replaced.load(Ordering::Acquire),
            "tables are replaced once; who comes later replaces the newer"
        );
        let next = place.next();
        let cannot = |error| Fault::io(format!("replace the tables in {}", self.path().display()), error);
        let staging = next.stage(&OsDisk).map_err(cannot)?;
        if let Err(fault) = fill(&staging, means, batches) {
            // If this fails, the next start removes the directory.
            let _ = next.give_up(&OsDisk);
            return Err(fault);
        }
        next.establish(&OsDisk).map_err(cannot)?;
        replaced.store(true, Ordering::Release);
        Self::open_at(next, means.clone())
    }

    fn clear(&self) -> Result<(), Fault> {
        let inner = &*self.inner;
        assert!(!inner.replaced.load(Ordering::Acquire), "replaced tables stay as their readers know them");
        let mut batch = WriteBatch::default();
        for table in Table::ALL {
            if let Some(end) = inner.past_last_key(table)? {
                batch.delete_range_cf(inner.family(table), Vec::new(), end);
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        inner.write(batch)?;
        inner.flush()?;
        for table in Table::ALL {
            inner.db().compact_range_cf(inner.family(table), None::<&[u8]>, None::<&[u8]>);
            assert!(inner.past_last_key(table)?.is_none(), "no row is left in {table:?}");
        }
        Ok(())
    }

    fn size(&self) -> Result<u64, Fault> {
        let cache = &self.inner.size;
        let written = cache.written.load(Ordering::Relaxed);
        if written < SIZE_MEASURE_BYTES && !cache.stale.swap(false, Ordering::Relaxed) {
            return Ok(cache.measured.load(Ordering::Relaxed) + written);
        }
        // Reset before measuring: bytes written meanwhile may count twice, but are never missed.
        cache.written.store(0, Ordering::Relaxed);
        let measured = self.inner.sum(properties::LIVE_SST_FILES_SIZE)? + self.inner.memtables()?;
        cache.measured.store(measured, Ordering::Relaxed);
        Ok(measured)
    }

    fn size_in_use(&self) -> Result<u64, Fault> {
        let live = self.inner.sum(properties::ESTIMATE_LIVE_DATA_SIZE)? + self.inner.memtables()?;
        Ok(live.min(self.size()?))
    }

    fn defragment(&self, done: Done) -> Result<(), Fault> {
        let mut waiting = self.inner.waiting_for_defragmentation();
        if let Some(waiting) = &mut *waiting {
            waiting.push(done);
            return Ok(());
        }
        let inner = Arc::clone(&self.inner);
        let started = thread::Builder::new().name("defragment".into()).spawn(move || inner.defragment());
        started.map_err(|error| Fault::io("start the thread that compacts", error))?;
        *waiting = Some(vec![done]);
        Ok(())
    }
}
