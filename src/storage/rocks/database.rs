//! A thin wrapper around one RocksDB database, on which `RocksBackend` is built. It sets the tuning options, provides
//! the ways to open a database, and converts RocksDB's errors to `Fault`s.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rocksdb::{
    BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DBCompressionType, DBRawIterator, DBWithThreadMode, DEFAULT_COLUMN_FAMILY_NAME,
    ErrorKind, FlushOptions, LiveFile, LogLevel, Options, ReadOptions, SingleThreaded, WaitForCompactOptions,
    WriteBatch, WriteOptions,
    properties::{self, PropName},
};

use super::files::{self, damaged};
use crate::{
    error::{Fault, MEDIA_ERRORS},
    storage::{Disk as _, OsDisk},
    table::{Batch, RowFn, Scan, Table, Write},
};

pub(super) type Db = DBWithThreadMode<SingleThreaded>;

/// Limits on the memory, background threads and open files that RocksDB may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RocksOptions {
    /// The size in bytes of RocksDB's block cache, which is shared by all tables except the revision table.
    pub block_cache_max: usize,
    /// The size in bytes of one memtable of the revision table. Up to three memtables are in memory during flushes.
    pub write_buffer_max: usize,
    /// The maximum number of RocksDB flushes and compactions that run concurrently.
    pub background_jobs_max: i32,
    /// The maximum number of files that RocksDB keeps open.
    pub open_files_max: i32,
}

impl Default for RocksOptions {
    fn default() -> Self {
        Self {
            block_cache_max: 16 << 20,
            write_buffer_max: 32 << 20,
            background_jobs_max: 2,
            open_files_max: 512,
        }
    }
}

impl RocksOptions {
    /// Returns options for loading about `bytes` of data into a new database with little memory. Each memtable becomes
    /// one SST file, so more data get larger memtables.
    ///
    /// `SstFileWriter` would need no memtable. But files that it writes through RocksDB's C API don't record their
    /// column family, which `utl salvage` needs.
    #[cfg(feature = "cli")]
    pub(crate) fn for_loading(bytes: u64) -> Self {
        const FILES: u64 = 256;
        let usual = Self::default();
        Self { write_buffer_max: ((bytes / FILES) as usize).clamp(2 << 20, usual.write_buffer_max), ..usual }
    }
}

/// The RocksDB options and block cache that are shared by all of a member's databases: the current one, and those of
/// snapshots.
#[derive(Clone)]
pub(super) struct SharedOptions {
    pub options: RocksOptions,
    pub cache: Cache,
}

impl SharedOptions {
    pub fn new(options: &RocksOptions) -> Self {
        Self { options: *options, cache: Cache::new_lru_cache(options.block_cache_max) }
    }

    fn families(&self) -> impl Iterator<Item = ColumnFamilyDescriptor> {
        let tables = Table::ALL.map(|table| (table.name(), table));
        // The default column family has one row, which changes as often as those of the meta table.
        let all = tables.into_iter().chain([(DEFAULT_COLUMN_FAMILY_NAME, Table::Meta)]);
        all.map(|(name, like)| {
            ColumnFamilyDescriptor::new(name, family_options(like, &self.options, &self.cache))
        })
    }
}

/// An open RocksDB database, with one column family for each backend table, and its directory.
pub(super) struct Database {
    pub db: Db,
    pub path: PathBuf,
}

impl Database {
    /// Creates a RocksDB database in `path`, or completes one whose creation was interrupted. `path` must contain no
    /// SST files, because RocksDB deletes those that the new database does not list.
    pub fn create(path: &Path, shared: &SharedOptions) -> Result<Self, Fault> {
        assert!(files::table_files(path)?.is_empty(), "creating a database over existing SST files");
        OsDisk
            .create_dir_all(path)
            .map_err(|error| Fault::io(format!("create {}", path.display()), error))?;
        let mut options = db_options(&shared.options);
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        Self::opened(path, Db::open_cf_descriptors(&options, path, shared.families()))
    }

    /// Opens an existing database for writing.
    pub fn open(path: &Path, shared: &SharedOptions) -> Result<Self, Fault> {
        files::check_current(path)?;
        Self::opened(path, Db::open_cf_descriptors(&db_options(&shared.options), path, shared.families()))
    }

    /// Opens the database in `path` read-only, without writing anything, not even a lock file. Returns `None` if `path`
    /// holds no database, or only one whose creation was interrupted.
    pub fn open_read_only(path: &Path, shared: &SharedOptions) -> Result<Option<Self>, Fault> {
        let blank = files::table_files(path)?.is_empty();
        match files::check_current(path) {
            Err(Fault::Corrupt(_)) if blank => return Ok(None),
            checked => checked?,
        }
        let options = db_options(&shared.options);
        match Db::open_cf_descriptors_read_only(&options, path, shared.families(), false) {
            Err(error) if blank && lacks_a_table(&error) => Ok(None),
            opened => Self::opened(path, opened).map(Some),
        }
    }

    /// Returns whether opening the database in `path` fails with an error that names an SST file.
    pub fn fails_at_a_table_file(path: &Path, shared: &SharedOptions) -> bool {
        let opened =
            Db::open_cf_descriptors_read_only(&db_options(&shared.options), path, shared.families(), false);
        opened.is_err_and(|error| error.as_ref().contains(".sst"))
    }

    /// Runs RocksDB's repair, which writes a new MANIFEST that lists the readable SST files in `path`, and opens the
    /// result. RocksDB moves unreadable files to `path/lost`.
    pub fn repair(path: &Path, shared: &SharedOptions) -> Result<Self, Fault> {
        let mut options = db_options(&shared.options);
        Db::repair(&options, path).map_err(|error| fault("repair", path, error))?;
        // An empty column family has no SST file, so the repair does not recreate it.
        options.create_missing_column_families(true);
        let mut family = Options::default();
        family.set_disable_auto_compactions(true);
        let families = Table::ALL.map(|table| (table.name(), family.clone()));
        Self::opened(path, Db::open_cf_with_opts(&options, path, families))
    }

    fn opened(path: &Path, db: Result<Db, rocksdb::Error>) -> Result<Self, Fault> {
        Ok(Self { db: db.map_err(|error| fault("open", path, error))?, path: path.to_owned() })
    }

    pub fn family(&self, table: Table) -> &ColumnFamily {
        family(&self.db, table)
    }

    /// Returns RocksDB's default column family, which holds the backend's size counter and none of etcd's buckets.
    pub fn default_family(&self) -> &ColumnFamily {
        self.db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME).expect("default column family is missing")
    }

    pub fn fault(&self, doing: &str, error: rocksdb::Error) -> Fault {
        fault(doing, &self.path, error)
    }

    pub fn encode(&self, batch: &Batch) -> WriteBatch {
        rocks_batch(&self.db, batch)
    }

    pub fn write(&self, batch: WriteBatch) -> Result<(), Fault> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db.write_opt(batch, &options).map_err(|error| self.fault("write to", error))
    }

    pub fn flush(&self) -> Result<(), Fault> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let mut families = Table::ALL.map(|table| self.family(table)).to_vec();
        families.push(self.default_family());
        self.db.flush_cfs_opt(&families, &options).map_err(|error| self.fault("flush", error))
    }

    /// Runs a manual RocksDB compaction of `table` from the key `start` to `end`, which drops deleted rows from its
    /// files. RocksDB's call returns no error, so use [`Database::check`] to detect a failure.
    pub fn compact(&self, table: Table, start: Option<&[u8]>, end: Option<&[u8]>) {
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        // Automatic compactions may run meanwhile, so that this one delays nobody.
        options.set_exclusive_manual_compaction(false);
        self.db.compact_range_cf_opt(self.family(table), start, end, &options);
    }

    /// Sets the size in bytes of the revision table's future memtables.
    pub fn set_memtable_bytes(&self, bytes: usize) -> Result<(), Fault> {
        let set =
            self.db.set_options_cf(self.family(Table::Rev), &[("write_buffer_size", &bytes.to_string())]);
        set.map_err(|error| self.fault("set the options of", error))
    }

    /// Returns an error if a RocksDB flush or compaction has failed since the database was opened.
    pub fn check(&self) -> Result<(), Fault> {
        // RocksDB forgets an error from which it has recovered, such as a full disk, but it keeps the count. The count is
        // read first, so that an error which comes meanwhile is not reported without its cause.
        let failed = self.db.property_int_value(properties::BACKGROUND_ERRORS);
        // This call returns the error at once if there is one. Otherwise there is no need to wait.
        let mut options = WaitForCompactOptions::default();
        options.set_timeout(1);
        match self.db.wait_for_compact(&options) {
            Err(error) if error.kind() != ErrorKind::TimedOut => return Err(self.fault("compact", error)),
            Ok(()) | Err(_) => {}
        }
        if failed.map_err(|error| self.fault("measure", error))?.unwrap_or(0) == 0 {
            return Ok(());
        }
        let why = format!(
            "a RocksDB flush or compaction failed; see {} for the cause",
            self.path.join("LOG").display()
        );
        Err(Fault::io(format!("compact {}", self.path.display()), io::Error::other(why)))
    }

    /// Checks that the data needed to open the backend are readable: the newest revision and the stored size counter.
    pub fn check_openable(&self) -> Result<(), Fault> {
        self.last_key(Table::Rev)?;
        let mut rows = self.db.iterator_cf(self.default_family(), rocksdb::IteratorMode::Start);
        rows.try_for_each(|row| row.map(drop)).map_err(|error| self.fault("read", error))
    }

    /// Returns the greatest key in `table`, or `None` if the table is empty.
    pub fn last_key(&self, table: Table) -> Result<Option<Bytes>, Fault> {
        let mut rows = self.db.raw_iterator_cf(self.family(table));
        rows.seek_to_last();
        let last = rows.key().map(Bytes::copy_from_slice);
        rows.status().map_err(|error| self.fault("read", error))?;
        Ok(last)
    }

    /// Returns the total size in bytes of the database's SST files, which are compressed, and its memtables.
    pub fn allocated(&self) -> Result<u64, Fault> {
        Ok(self.sum(properties::LIVE_SST_FILES_SIZE)? + self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)?)
    }

    /// Returns the metadata of the live SST files of `table`.
    pub fn files_of(&self, table: Table) -> Result<impl Iterator<Item = LiveFile>, Fault> {
        let files = self.db.live_files().map_err(|error| self.fault("list", error))?;
        Ok(files.into_iter().filter(move |file| file.column_family_name == table.name()))
    }

    /// Returns whether a view (RocksDB snapshot) is open that was taken before the write with the RocksDB sequence
    /// number `sequence`.
    pub fn has_view_before(&self, sequence: u64) -> bool {
        // Without any view, the property is 0.
        let oldest = self.db.property_int_value("rocksdb.oldest-snapshot-sequence");
        oldest.ok().flatten().is_some_and(|oldest| (1..sequence).contains(&oldest))
    }

    /// Returns the sum of an integer RocksDB `property` over the column families of all backend tables.
    pub fn sum(&self, property: &PropName) -> Result<u64, Fault> {
        let of = |table| {
            self.db.property_int_value_cf(self.family(table), property).map(Option::unwrap_or_default)
        };
        Table::ALL.into_iter().map(of).sum::<Result<_, _>>().map_err(|error| self.fault("measure", error))
    }

    pub fn get(&self, table: Table, key: &[u8], options: &ReadOptions) -> Result<Option<Bytes>, Fault> {
        let value = self.db.get_pinned_cf_opt(self.family(table), key, options);
        let value = value.map_err(|error| self.fault("read", error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    pub fn scan(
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
        if table == Table::Rev {
            options.set_readahead_size(128 << 10);
        }
        let mut rows: DBRawIterator<'_> = self.db.raw_iterator_cf_opt(self.family(table), options);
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

fn db_options(options: &RocksOptions) -> Options {
    let mut db = Options::default();
    db.set_atomic_flush(true);
    // There is only one writer at a time, and it is faster without concurrent memtable writes.
    db.set_allow_concurrent_memtable_write(false);
    db.set_max_background_jobs(options.background_jobs_max);
    db.set_max_open_files(options.open_files_max);
    // The open-files limit is divided among the table cache's shards. With the default of 64 shards, some close files
    // while others have spare capacity.
    db.set_table_cache_num_shard_bits(2);
    // The default of 16 reserves 128 MiB for stacks, which `RLIMIT_DATA` counts.
    db.set_max_file_opening_threads(options.background_jobs_max);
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
    if table == Table::Rev {
        // The store caches the values that are read often, and the system caches the files.
        blocks.disable_cache();
        // SST files with a compaction's deletions span all older revisions. Without a filter, every read would load a
        // block from each of them.
        blocks.set_bloom_filter(8.0, false);
    } else {
        blocks.set_block_cache(cache);
    }
    // A read of one value decompresses a whole block.
    blocks.set_block_size(4 << 10);
    blocks.set_format_version(5);
    // The indexes of open files stay in memory, outside the cache. With this restart interval, they take about eight
    // bytes per block.
    blocks.set_index_block_restart_interval(16);
    let mut family = if table == Table::Rev { append_only_options() } else { Options::default() };
    family.set_block_based_table_factory(&blocks);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_level_compaction_dynamic_level_bytes(true);
    match table {
        Table::Rev => {
            family.set_write_buffer_size(options.write_buffer_max);
            family.set_max_write_buffer_number(3);
            family.set_target_file_size_base(4 * options.write_buffer_max as u64);
            family.set_max_bytes_for_level_base(16 * options.write_buffer_max as u64);
            // When a file with deletions leaves level 0, the whole next level is rewritten. Other files are only moved.
            family.set_level_zero_file_num_compaction_trigger(8);
            // Deletions that reach the last level cause its files to be rewritten. A large level above it lets many
            // arrive together.
            family.set_max_bytes_for_level_multiplier(3.0);
            // The key index asks only for revisions that exist, so the last level needs no filter.
            family.set_optimize_filters_for_hits(true);
            // Most reads are of older rows. With a filter, they don't search the memtables first.
            family.set_memtable_whole_key_filtering(true);
            family.set_memtable_prefix_bloom_ratio(0.005);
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
            family.set_write_buffer_size(options.write_buffer_max / 4);
            family.set_max_write_buffer_number(3);
            family.set_arena_block_size(64 << 10);
        }
    }
    family
}

/// Returns column family options that postpone RocksDB's bottommost-file compaction for as long as possible. Otherwise,
/// whenever a view is dropped, RocksDB rewrites each file that overlaps no older one, only to zero its sequence
/// numbers. In an append-only table, that means all files.
fn append_only_options() -> Options {
    let text = format!("bottommost_file_compaction_delay={}", u32::MAX);
    Options::default().get_options_from_string(text).expect("RocksDB lacks an option")
}

fn family(db: &Db, table: Table) -> &ColumnFamily {
    db.cf_handle(table.name()).expect("column family is missing")
}

fn rocks_batch(db: &Db, batch: &Batch) -> WriteBatch {
    /// The estimated bytes that each write adds to a RocksDB batch besides its data: the tag, column family and
    /// lengths. `BATCH_OVERHEAD` covers the batch's header and the size counter row that `usage` adds.
    const WRITE_OVERHEAD: usize = 12;
    const BATCH_OVERHEAD: usize = 64;
    let bytes = batch.writes.iter().map(|write| match write {
        Write::Put(_, first, second) | Write::DeleteRange(_, first, second) => {
            WRITE_OVERHEAD + first.len() + second.len()
        }
        Write::Delete(_, key) => WRITE_OVERHEAD + key.len(),
    });
    let mut rocks = WriteBatch::with_capacity_bytes(BATCH_OVERHEAD + bytes.sum::<usize>());
    let revisions = family(db, Table::Rev);
    for write in &batch.writes {
        match write {
            Write::Put(Table::Rev, key, value) => rocks.put_cf(revisions, key, value),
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

/// Converts a RocksDB error from the operation `doing` on the database at `path` into a `Fault`: corruption, a database
/// in use, or an I/O error. Keeps RocksDB's message, which names the affected file if there is one.
fn fault(doing: &str, path: &Path, error: rocksdb::Error) -> Fault {
    let dir = path.display();
    let text = error.to_string();
    if is_damage(&error.kind(), &text) {
        damaged(path, &text)
    } else if is_locked(&text) {
        Fault::Refused(format!("{dir} is in use by another process ({text}). Stop that process first."))
    } else {
        Fault::io(format!("{doing} {dir}"), io::Error::new(io_kind(&text), text))
    }
}

/// Returns whether a RocksDB error indicates corruption: a file is missing, or does not read back as it was written. A
/// lack of resources or a failed write does not count.
fn is_damage(kind: &ErrorKind, text: &str) -> bool {
    let says = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    // RocksDB reports any SST file that it can't open as corrupt, so rule out the other causes first.
    if says(&["Permission denied", "Too many open files", "Cannot allocate memory", "No space left"]) {
        return false;
    }
    match kind {
        // Options never change, so an unknown version, checksum type or column family was read from a file.
        ErrorKind::Corruption
        | ErrorKind::NotSupported
        | ErrorKind::InvalidArgument
        | ErrorKind::NotFound => true,
        ErrorKind::IOError => {
            let reads =
                says(&["While pread", "While reading", "random read", "sequentially reading", "stat a file"]);
            says(&["No such file"]) || reads && says(&MEDIA_ERRORS.map(|(_, text)| text))
        }
        _ => false,
    }
}

fn lacks_a_table(error: &rocksdb::Error) -> bool {
    error.as_ref().contains("Column family not found")
}

/// Returns whether the RocksDB error message `text` says that the database is already locked. RocksDB has no error code
/// for that, only two messages: one for this process, and one for another.
fn is_locked(text: &str) -> bool {
    text.contains("lock hold by current process") || text.contains("While lock file")
}

fn io_kind(text: &str) -> io::ErrorKind {
    if text.contains("No space left on device") {
        io::ErrorKind::StorageFull
    } else if text.contains("Permission denied") {
        io::ErrorKind::PermissionDenied
    } else {
        io::ErrorKind::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_errors_and_failed_writes_do_not_count_as_corruption() {
        for (kind, text, expected) in [
            (ErrorKind::Corruption, "block checksum mismatch", true),
            (ErrorKind::NotSupported, "Unsupported compression method", true),
            (ErrorKind::IOError, "While pread offset 0 len 53: 9.sst: Input/output error", true),
            (ErrorKind::IOError, "While open a file for random read: 9.sst: No such file or directory", true),
            (ErrorKind::IOError, "While fdatasync: 9.sst: Input/output error", false),
            (ErrorKind::Corruption, "While open a file for random read: 9.sst: Too many open files", false),
        ] {
            assert_eq!(is_damage(&kind, text), expected, "{text}");
        }
    }
}
