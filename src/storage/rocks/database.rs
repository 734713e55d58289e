//! A thin wrapper around one RocksDB database, on which `RocksBackend` is built. It provides the ways to open a
//! database, and converts RocksDB's errors to `Fault`s.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rocksdb::{
    BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DBRawIterator,
    DBWithThreadMode, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, FlushOptions, LiveFile, Options, ReadOptions,
    SingleThreaded, WaitForCompactOptions, WriteBatch, WriteOptions,
    properties::{self, PropName},
};

use super::{
    files::{self, corruption_fault},
    flush_size::FlushSize,
    layout::{Extent, Layout},
    options::{RocksOptions, db_options, family_options},
};
use crate::{
    error::{Fault, MEDIA_ERRORS},
    storage::{Disk as _, OsDisk},
    sync::{Mutex, lock},
    table::{Batch, RowFn, Scan, Table, Write},
};

/// The texts of `ENOSPC` and `EDQUOT`, as RocksDB's errors contain them.
const OUT_OF_SPACE: [&str; 2] = ["No space left", "Disk quota exceeded"];

pub(super) type Db = DBWithThreadMode<SingleThreaded>;

/// The RocksDB options and block cache that are shared by all of a member's databases: the current one, and those of
/// snapshots.
#[derive(Clone)]
pub(super) struct SharedOptions {
    pub options: RocksOptions,
    pub cache: Cache,
    /// Whether a write waits for disk space instead of starting a flush that would fail.
    pub stalls_when_full: bool,
}

impl SharedOptions {
    pub fn new(options: &RocksOptions) -> Self {
        Self {
            options: *options,
            cache: Cache::new_lru_cache(options.block_cache_max),
            stalls_when_full: false,
        }
    }

    fn families(&self) -> impl Iterator<Item = ColumnFamilyDescriptor> {
        let tables = Table::ALL.map(|table| (table.name(), table));
        // The default column family is small, and changes as often as the meta table.
        let default_family = (DEFAULT_COLUMN_FAMILY_NAME, Table::Meta);
        tables.into_iter().chain([default_family]).map(|(name, table)| {
            ColumnFamilyDescriptor::new(name, family_options(table, &self.options, &self.cache))
        })
    }
}

/// Which files of the last level a manual compaction rewrites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SettledFiles {
    /// Only those that a file from a higher level overlaps.
    Overlapped,
    All,
}

/// An open RocksDB database, with one column family for each backend table, and its directory.
pub(super) struct Database {
    pub db: Db,
    pub path: PathBuf,
    pub flush_size: Mutex<FlushSize>,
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
        Self::from_open_result(path, Db::open_cf_descriptors(&options, path, shared.families()))
    }

    /// Opens an existing database for writing.
    pub fn open(path: &Path, shared: &SharedOptions) -> Result<Self, Fault> {
        files::check_current(path)?;
        Self::from_open_result(
            path,
            Db::open_cf_descriptors(&db_options(&shared.options), path, shared.families()),
        )
    }

    /// Opens the database in `path` read-only, without writing anything, not even a lock file. Returns `None` if `path`
    /// holds no database, or only one whose creation was interrupted.
    pub fn open_read_only(path: &Path, shared: &SharedOptions) -> Result<Option<Self>, Fault> {
        let has_no_data = files::table_files(path)?.is_empty();
        match files::check_current(path) {
            Err(Fault::Corrupt(_)) if has_no_data => return Ok(None),
            checked => checked?,
        }
        let options = db_options(&shared.options);
        match Db::open_cf_descriptors_read_only(&options, path, shared.families(), false) {
            Err(error) if has_no_data && lacks_a_table(&error) => Ok(None),
            opened => Self::from_open_result(path, opened).map(Some),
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
        Self::from_open_result(path, Db::open_cf_with_opts(&options, path, families))
    }

    fn from_open_result(path: &Path, db: Result<Db, rocksdb::Error>) -> Result<Self, Fault> {
        let db = db.map_err(|error| fault("open", path, error))?;
        Ok(Self { db, path: path.to_owned(), flush_size: Mutex::default() })
    }

    pub fn family(&self, table: Table) -> &ColumnFamily {
        family(&self.db, table)
    }

    /// Returns RocksDB's default column family, which holds the backend's size counter and the samples of dead rows,
    /// and none of etcd's buckets.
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
    pub fn compact(&self, table: Table, start: Option<&[u8]>, end: Option<&[u8]>, settled: SettledFiles) {
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(match settled {
            SettledFiles::Overlapped => BottommostLevelCompaction::Skip,
            SettledFiles::All => BottommostLevelCompaction::ForceOptimized,
        });
        // Automatic compactions may run meanwhile, so that this one delays nobody.
        options.set_exclusive_manual_compaction(false);
        self.db.compact_range_cf_opt(self.family(table), start, end, &options);
    }

    /// Changes options of the revision table, given by their names in RocksDB.
    pub fn set_revision_options(&self, options: &[(&str, u64)]) -> Result<(), Fault> {
        let owned: Vec<(&str, String)> =
            options.iter().map(|(name, value)| (*name, value.to_string())).collect();
        let borrowed: Vec<(&str, &str)> = owned.iter().map(|(name, value)| (*name, value.as_str())).collect();
        self.db
            .set_options_cf(self.family(Table::Rev), &borrowed)
            .map_err(|error| self.fault("set the options of", error))
    }

    /// Returns an error if a RocksDB flush or compaction has failed since the database was opened.
    pub fn check(&self) -> Result<(), Fault> {
        // RocksDB forgets an error from which it has recovered, but it keeps the count. The count is read first, so
        // that an error which comes meanwhile is not reported without its cause.
        let error_count = self.db.property_int_value(properties::BACKGROUND_ERRORS);

        // `wait_for_compact` returns a background error at once. Only that error is of interest, so use a minimal
        // timeout.
        let mut options = WaitForCompactOptions::default();
        options.set_timeout(1);
        if let Err(error) = self.db.wait_for_compact(&options)
            && error.kind() != ErrorKind::TimedOut
        {
            return Err(self.fault("compact", error));
        }

        let error_count = error_count.map_err(|error| self.fault("measure", error))?;
        if error_count.unwrap_or(0) == 0 {
            return Ok(());
        }
        // A full disk is the only error from which RocksDB recovers by itself.
        let error = io::Error::new(io::ErrorKind::StorageFull, "No space left on device");
        Err(Fault::io(format!("flush or compact {}", self.path.display()), error))
    }

    /// Checks that the data needed to open the backend are readable: the newest revision and the stored size counter.
    pub fn check_openable(&self) -> Result<(), Fault> {
        self.last_key(Table::Rev)?;
        for row in self.db.iterator_cf(self.default_family(), rocksdb::IteratorMode::Start) {
            row.map_err(|error| self.fault("read", error))?;
        }
        Ok(())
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
    pub fn sst_bytes(&self) -> Result<u64, Fault> {
        Ok(self.sum(properties::LIVE_SST_FILES_SIZE)? + self.memtable_bytes()?)
    }

    /// Returns the size in bytes of the memtables that are not flushed yet.
    pub fn memtable_bytes(&self) -> Result<u64, Fault> {
        self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)
    }

    /// Returns the disk space in bytes that a flush may need.
    pub fn unflushed(&self) -> Result<u64, Fault> {
        // Measure under the lock, so that an older size is not mistaken for a flush.
        let mut flush_size = lock(&self.flush_size);
        Ok(flush_size.estimate(self.memtable_bytes()?))
    }

    /// Returns the metadata of the live SST files of `table`.
    pub fn files_of(&self, table: Table) -> Result<impl Iterator<Item = LiveFile>, Fault> {
        let files = self.db.live_files().map_err(|error| self.fault("list", error))?;
        Ok(files.into_iter().filter(move |file| file.column_family_name == table.name()))
    }

    /// Lists the SST files of the revision table by level.
    pub fn layout(&self) -> Result<Layout, Fault> {
        let files = self.files_of(Table::Rev)?.map(|file| {
            let first = Bytes::from(file.start_key.unwrap_or_default());
            let last = Bytes::from(file.end_key.unwrap_or_default());
            (file.level, Extent { span: first..=last, bytes: file.size as u64 })
        });
        Ok(Layout::new(files))
    }

    /// Returns the sequence number of the oldest open view (RocksDB snapshot), or `u64::MAX` if none is open.
    pub fn oldest_view(&self) -> u64 {
        match self.db.property_int_value("rocksdb.oldest-snapshot-sequence") {
            // Without any view, the property is 0.
            Ok(Some(sequence)) if sequence > 0 => sequence,
            Ok(_) | Err(_) => u64::MAX,
        }
    }

    /// Returns an integer RocksDB `property` of the revision table.
    pub fn revision_property(&self, property: &PropName) -> Result<u64, Fault> {
        self.property(Table::Rev, property)
    }

    /// Returns an integer RocksDB `property` of `table`, or 0 if it has no value.
    fn property(&self, table: Table, property: &PropName) -> Result<u64, Fault> {
        let value = self
            .db
            .property_int_value_cf(self.family(table), property)
            .map_err(|error| self.fault("measure", error))?;
        Ok(value.unwrap_or(0))
    }

    /// Returns the sum of an integer RocksDB `property` over the column families of all backend tables.
    pub fn sum(&self, property: &PropName) -> Result<u64, Fault> {
        Table::ALL.into_iter().map(|table| self.property(table, property)).sum()
    }

    pub fn get(&self, table: Table, key: &[u8], options: &ReadOptions) -> Result<Option<Bytes>, Fault> {
        let value = self
            .db
            .get_pinned_cf_opt(self.family(table), key, options)
            .map_err(|error| self.fault("read", error))?;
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

fn family(db: &Db, table: Table) -> &ColumnFamily {
    db.cf_handle(table.name()).expect("column family is missing")
}

fn rocks_batch(db: &Db, batch: &Batch) -> WriteBatch {
    /// The estimated bytes that each write adds to a RocksDB batch besides its data: the tag, column family and
    /// lengths. `BATCH_OVERHEAD` covers the batch's header and the size counter row that `usage` adds.
    const WRITE_OVERHEAD: usize = 12;
    const BATCH_OVERHEAD: usize = 64;
    let mut capacity = BATCH_OVERHEAD;
    for write in &batch.writes {
        let data_bytes = match write {
            Write::Put(_, key, value) => key.len() + value.len(),
            Write::Delete(_, key) => key.len(),
            Write::DeleteRange(_, start, end) => start.len() + end.len(),
        };
        capacity += WRITE_OVERHEAD + data_bytes;
    }

    let mut rocks = WriteBatch::with_capacity_bytes(capacity);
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
        corruption_fault(path, &text)
    } else if is_locked(&text) {
        Fault::Refused(format!("{dir} is in use by another process ({text}). Stop that process first."))
    } else {
        Fault::io(format!("{doing} {dir}"), io::Error::new(io_kind(&text), text))
    }
}

/// Returns whether a RocksDB error indicates corruption: a file is missing, or does not read back as it was written. A
/// lack of resources or a failed write does not count.
fn is_damage(kind: &ErrorKind, text: &str) -> bool {
    const RESOURCE_ERRORS: [&str; 3] = ["Permission denied", "Too many open files", "Cannot allocate memory"];
    const READ_OPERATIONS: [&str; 5] =
        ["While pread", "While reading", "random read", "sequentially reading", "stat a file"];

    // RocksDB reports any SST file that it can't open as corrupt, so rule out the other causes first.
    if contains_any(text, &RESOURCE_ERRORS) || contains_any(text, &OUT_OF_SPACE) {
        return false;
    }
    match kind {
        // Options never change, so an unknown version, checksum type or column family was read from a file.
        ErrorKind::Corruption
        | ErrorKind::NotSupported
        | ErrorKind::InvalidArgument
        | ErrorKind::NotFound => true,
        ErrorKind::IOError => {
            let is_read = contains_any(text, &READ_OPERATIONS);
            let is_media_error = MEDIA_ERRORS.iter().any(|(_, message)| text.contains(message));
            text.contains("No such file") || (is_read && is_media_error)
        }
        _ => false,
    }
}

fn contains_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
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
    if contains_any(text, &OUT_OF_SPACE) {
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
