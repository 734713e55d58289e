//! Finds damage that an open database hides: it has the MANIFEST, the indexes of its files and the blocks of the small
//! tables in memory.

use rocksdb::ReadOptions;

use super::{
    RocksBackend, RocksOptions,
    database::{Database, SharedOptions},
    files::damaged,
};
use crate::{
    error::Fault,
    table::{Scan, Table},
};

impl RocksBackend {
    /// Opens the database a second time, read-only. Reads the small tables, and the beginning of each file of revisions.
    pub(super) fn reopen(&self) -> Result<(), Fault> {
        let open = self.inner.database();
        open.db.disable_file_deletions().map_err(|error| open.fault("keep the files of", error))?;
        let read = self.read_reopened();
        open.db.enable_file_deletions().map_err(|error| open.fault("release the files of", error))?;
        read
    }

    fn read_reopened(&self) -> Result<(), Fault> {
        // A cache of its own, and few file descriptors.
        let options =
            RocksOptions { block_cache_max: 1 << 20, open_files_max: 32, ..RocksOptions::default() };
        let again = Database::open_read_only(self.path(), &SharedOptions::new(&options))?;
        let again = again.ok_or_else(|| damaged(self.path(), "the SST files are missing"))?;
        for table in Table::ALL.into_iter().filter(|table| *table != Table::Rev) {
            again.scan(table, b"", None, ReadOptions::default(), &mut |_, _| Ok(Scan::Continue))?;
        }
        for first in again.files_of(Table::Rev)?.filter_map(|file| file.start_key) {
            // With a bound, the read does not go on through deleted rows.
            let end = [&first[..], &[0]].concat();
            again.scan(Table::Rev, &first, Some(&end), ReadOptions::default(), &mut |_, _| Ok(Scan::Stop))?;
        }
        again.check_openable()
    }
}
