//! Implements `Backend::verify` for RocksDB by opening the database a second time. The running database keeps its
//! MANIFEST, SST indexes and the blocks of the small tables in memory, so it would not notice corruption of these on
//! disk.

use rocksdb::ReadOptions;

use super::{
    RocksBackend, RocksOptions,
    database::{Database, SharedOptions},
    files::corruption_fault,
};
use crate::{
    error::Fault,
    table::{Scan, Table},
};

impl RocksBackend {
    /// Checks the files on disk by opening the database a second time, read-only. Reads all tables in full except the
    /// revision table, of which it reads the start of each SST file.
    pub(super) fn reopen(&self) -> Result<(), Fault> {
        let database = self.inner.database();
        // The running database would otherwise delete files that the second one has yet to read.
        database.db.disable_file_deletions().map_err(|error| database.fault("keep the files of", error))?;
        let result = self.read_reopened();
        database.db.enable_file_deletions().map_err(|error| database.fault("release the files of", error))?;
        result
    }

    fn read_reopened(&self) -> Result<(), Fault> {
        // Use a separate cache, so that blocks come from the files, and few file descriptors.
        let options =
            RocksOptions { block_cache_max: 1 << 20, open_files_max: 32, ..RocksOptions::default() };
        let Some(reopened) = Database::open_read_only(self.path(), &SharedOptions::new(&options))? else {
            return Err(corruption_fault(self.path(), "the SST files are missing"));
        };

        for table in Table::ALL.into_iter().filter(|table| *table != Table::Rev) {
            reopened.scan(table, b"", None, ReadOptions::default(), &mut |_, _| Ok(Scan::Continue))?;
        }
        for first in reopened.files_of(Table::Rev)?.filter_map(|file| file.start_key) {
            // The upper bound keeps the read from continuing through deleted rows.
            let end = [&first[..], &[0]].concat();
            let read_options = ReadOptions::default();
            reopened.scan(Table::Rev, &first, Some(&end), read_options, &mut |_, _| Ok(Scan::Stop))?;
        }
        reopened.check_openable()
    }
}
