//! The options with which RocksDB is opened. RocksDB's defaults suit a large database on a large disk that is restarted
//! now and then, so each option that is set here says why.

use rocksdb::{BlockBasedOptions, Cache, DBCompressionType, LogLevel, Options};

use super::layout::CHUNK_BYTES_MIN;
use crate::table::Table;

/// Limits on the memory, background threads and open files that RocksDB may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RocksOptions {
    /// The size in bytes of RocksDB's block cache, which is shared by all tables except the revision table.
    pub block_cache_max: usize,
    /// The largest size in bytes of one memtable of the revision table, which a large store reaches. During
    /// flushes, that table's memtables take up to three times this size.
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
        let file_bytes = (bytes / FILES) as usize;
        Self { write_buffer_max: file_bytes.clamp(2 << 20, usual.write_buffer_max), ..usual }
    }
}

pub(super) fn db_options(options: &RocksOptions) -> Options {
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
    db.set_max_log_file_size(256 << 10);
    db.set_log_level(LogLevel::Warn);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db.set_skip_stats_update_on_db_open(true);
    // Each start and each check replays the MANIFEST, which by default grows to 1 GiB. In a large store, RocksDB raises
    // this limit to six times the size of the list of files.
    db.set_max_manifest_file_size(256 << 10);
    // RocksDB would preallocate more than each new file needs, which fails on a small disk. btrfs does not give the
    // surplus back, and ZFS can't preallocate.
    db.get_options_from_string("allow_fallocate=false").expect("RocksDB lacks an option")
}

pub(super) fn family_options(table: Table, options: &RocksOptions, cache: &Cache) -> Options {
    let mut blocks = BlockBasedOptions::default();
    if table == Table::Rev {
        // The store caches the values that are read often, and the system caches the files.
        blocks.disable_cache();
        // SST files with a compaction's deletions span older revisions. Without a filter, every read would load a block
        // from each of them.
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

    let mut family =
        if table == Table::Rev { revision_options(options) } else { small_table_options(options) };
    family.set_block_based_table_factory(&blocks);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_level_compaction_dynamic_level_bytes(true);
    // By default, RocksDB rewrites files that are 30 days old, although nothing in them has changed.
    family.set_ttl(0);
    family.set_periodic_compaction_seconds(0);
    family
}

fn revision_options(options: &RocksOptions) -> Options {
    let sizes = for_chunks(CHUNK_BYTES_MIN, u64::MAX, options).map(|(name, value)| format!("{name}={value}"));
    let mut family =
        Options::default().get_options_from_string(sizes.join(";")).expect("RocksDB lacks an option");
    // The module `rewriter` does this work.
    family.set_disable_auto_compactions(true);
    // Beyond the base size, RocksDB puts levels between the first and the last. With this multiplier, one is enough for
    // any store: the pending files of the module `layout`.
    family.set_max_bytes_for_level_base(1 << 20);
    family.set_max_bytes_for_level_multiplier(1e7);
    // The key index asks only for revisions that exist, so the last level needs no filter.
    family.set_optimize_filters_for_hits(true);
    // Most reads are of older rows. With a filter, they don't search the memtables first.
    family.set_memtable_whole_key_filtering(true);
    family.set_memtable_prefix_bloom_ratio(0.005);
    family
}

/// Returns the options of the tables other than the revisions. They are flushed together with the revisions, and rarely
/// alone.
fn small_table_options(options: &RocksOptions) -> Options {
    const MEMTABLE_BYTES_MAX: usize = 4 << 20;
    // Each flush replaces files. By default their blocks stay in the cache until it is full, which takes weeks.
    let mut family = Options::default()
        .get_options_from_string("uncache_aggressiveness=300")
        .expect("RocksDB lacks an option");
    family.set_write_buffer_size(MEMTABLE_BYTES_MAX.min(options.write_buffer_max / 4));
    // Each memtable of the revisions has one of these beside it, which is nearly empty.
    family.set_max_write_buffer_number(memtables_max(CHUNK_BYTES_MIN, u64::MAX, options) as i32);
    family.set_arena_block_size(64 << 10);
    family
}

/// Returns the size of a memtable of the revision table. Each becomes one file, and RocksDB moves a file without a
/// rewrite only if it is smaller than a chunk.
pub(super) fn memtable_bytes(chunk_bytes: u64, options: &RocksOptions) -> u64 {
    (chunk_bytes / 4 * 3).min(options.write_buffer_max as u64)
}

/// Returns how many memtables of the revision table may exist before writes wait, on a disk with `free_bytes` free.
///
/// A flush takes several syncs, so on a slow disk three small memtables can't absorb a burst of writes. More of them
/// are flushed together, into one file that is larger than a chunk. That needs a disk with the space to copy it.
fn memtables_max(chunk_bytes: u64, free_bytes: u64, options: &RocksOptions) -> u64 {
    const MEMTABLES_MIN: u64 = 3;
    let total_bytes = MEMTABLES_MIN * options.write_buffer_max as u64;
    if free_bytes < 8 * total_bytes {
        return MEMTABLES_MIN;
    }
    let memtables = total_bytes / memtable_bytes(chunk_bytes, options).max(1);
    memtables.max(MEMTABLES_MIN)
}

/// The names and values of options of the revision table.
pub(super) type ChunkOptions = [(&'static str, u64); 4];

/// Returns the revision table's options that follow the size of a chunk, and the disk's `free_bytes`.
pub(super) fn for_chunks(chunk_bytes: u64, free_bytes: u64, options: &RocksOptions) -> ChunkOptions {
    [
        ("write_buffer_size", memtable_bytes(chunk_bytes, options)),
        ("max_write_buffer_number", memtables_max(chunk_bytes, free_bytes, options)),
        ("target_file_size_base", chunk_bytes),
        // This limits both the input of a job and the settled files that one pending file overlaps.
        ("max_compaction_bytes", chunk_bytes),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_memtables_may_fill_the_memory_of_three_large_ones_unless_the_disk_is_tight() {
        let options = RocksOptions::default();
        assert_eq!(memtables_max(8 << 20, 10 << 30, &options), 16);
        assert_eq!(memtables_max(8 << 20, 500 << 20, &options), 3);
        assert_eq!(memtables_max(64 << 20, 10 << 30, &options), 3);
    }
}
