//! Spreads long reads of the RocksDB backend (batched lookups and whole-table checks) over several threads. RocksDB
//! reads, verifies and decompresses one block at a time, while a disk can serve several reads at once.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "RocksDB is not simulated")]

use std::{
    sync::{LazyLock, mpsc},
    thread::{self, Scope},
    time::{Duration, Instant},
};

use rocksdb::ReadOptions;

use super::database::Database;
use crate::{
    error::Fault,
    table::{RowFn, Scan, Table},
};

/// The maximum number of threads, including the caller's, that work on one long read of the backend.
static THREADS: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, |n| n.get().min(4)));

/// The number of keys in one group, which is looked up with a single RocksDB `MultiGet` call.
const GROUP_KEYS: usize = 32;

/// The minimum number of key groups (`MultiGet` calls) per thread for which starting another reader thread is
/// worthwhile.
const THREAD_GROUPS_MIN: usize = 2;

/// The longest that a lookup of one group of keys takes when the files are in the page cache. A slower lookup has
/// waited for the disk, so the remaining groups are read on several threads; for cached files, that would only cost
/// more CPU.
const CACHED_GROUP_MAX: Duration = Duration::from_millis(1);

impl Database {
    /// Looks up the sorted `keys` in `table`, and calls `row` in order for each one that exists, as
    /// [`Tables::get_sorted`](crate::table::Tables::get_sorted) requires. Uses several threads once a lookup has had to
    /// wait for the disk.
    pub fn get_sorted(
        &self,
        table: Table,
        keys: &[Vec<u8>],
        options: &ReadOptions,
        row: &mut RowFn<'_>,
    ) -> Result<(), Fault> {
        let groups: Vec<_> = keys.chunks(GROUP_KEYS).collect();
        let read =
            &|keys: &&[Vec<u8>]| self.db.batched_multi_get_cf_opt(self.family(table), *keys, true, options);
        let mut unread = &groups[..];
        thread::scope(|scope| {
            let mut shared = None;
            let values = std::iter::from_fn(|| {
                let Some(group) = unread.split_off_first() else {
                    return shared.as_mut().and_then(Iterator::next);
                };
                let began = Instant::now();
                let values = read(group);
                if began.elapsed() > CACHED_GROUP_MAX {
                    let threads = THREADS.min(unread.len() / THREAD_GROUPS_MIN);
                    shared = Some(map_in_parallel(scope, threads, std::mem::take(&mut unread), read));
                }
                Some(values)
            });
            for (key, value) in keys.iter().zip(values.flatten()) {
                if let Some(value) = value.map_err(|error| self.fault("read", error))?
                    && row(key, &value)? == Scan::Stop
                {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Reads every row of `table`, on several threads, so that RocksDB verifies the checksum of each block.
    pub fn read_through(&self, table: Table) -> Result<(), Fault> {
        let files = self.files_of(table)?;
        let mut starts: Vec<Vec<u8>> = files.filter_map(|file| file.start_key).chain([Vec::new()]).collect();
        starts.sort();
        let ends = starts.iter().skip(1).map(|end| Some(&end[..])).chain([None]);
        let parts: Vec<_> = starts.iter().zip(ends).collect();
        let read = |(start, end): &(&Vec<u8>, Option<&[u8]>)| {
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            self.scan(table, start, *end, options, &mut |_, _| Ok(Scan::Continue))
        };
        thread::scope(|scope| map_in_parallel(scope, THREADS.min(parts.len()), &parts, &read).collect())
    }
}

/// Runs `work` on all `jobs` with up to `threads` threads, including the caller's, and yields the results in order.
/// Jobs are assigned round-robin, and each thread runs at most two jobs ahead. If a thread can't be started, the caller
/// runs its jobs.
fn map_in_parallel<'s, J: Sync, R: Send + 's>(
    scope: &'s Scope<'s, '_>,
    threads: usize,
    jobs: &'s [J],
    work: &'s (impl Fn(&J) -> R + Sync),
) -> impl Iterator<Item = R> {
    let start = |turn| {
        let (results, taken) = mpsc::sync_channel(1);
        let run =
            move || jobs.iter().skip(turn).step_by(threads).try_for_each(|job| results.send(work(job)).ok());
        thread::Builder::new().name("reader".into()).spawn_scoped(scope, run).ok().map(|_| taken)
    };
    let others: Vec<_> = [None].into_iter().chain((1..threads).map(start)).collect();
    jobs.iter().enumerate().map(move |(n, job)| {
        let done = others[n % others.len()].as_ref().and_then(|results| results.recv().ok());
        done.unwrap_or_else(|| work(job))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        storage::{Backend as _, RocksBackend},
        table::{Batch, Tables as _},
    };

    #[test]
    fn results_come_in_order_and_a_caller_may_stop() {
        let jobs: Vec<u32> = (0..100).collect();
        for (threads, taken) in [(0, 100), (1, 100), (3, 100), (4, 5)] {
            let results: Vec<u32> = thread::scope(|scope| {
                map_in_parallel(scope, threads, &jobs, &|n: &u32| n * 2).take(taken).collect()
            });
            assert!(results.into_iter().eq((0..200).step_by(2).take(taken)), "{threads} threads");
        }
    }

    #[test]
    fn get_sorted_returns_the_existing_rows_in_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let backend = RocksBackend::open(dir.path(), &Default::default()).expect("a new database");
        let keys: Vec<Vec<u8>> = (0..600_u32).map(|n| n.to_be_bytes().to_vec()).collect();
        for half in keys.chunks(300) {
            // The first half is read from a file, the second from the memtable.
            backend.flush().expect("no fault");
            let mut batch = Batch::default();
            half.iter().step_by(2).for_each(|key| batch.put(Table::Rev, key.clone(), key.repeat(3)));
            backend.write(batch).expect("no fault");
        }
        for wanted in [1, 100, 300] {
            let mut found = Vec::new();
            let mut row = |key: &[u8], value: &[u8]| {
                assert_eq!(value, key.repeat(3));
                found.push(key.to_vec());
                Ok(if found.len() < wanted { Scan::Continue } else { Scan::Stop })
            };
            backend.get_sorted(Table::Rev, &keys, &mut row).expect("no fault");
            assert!(found.iter().eq(keys.iter().step_by(2).take(wanted)));
        }
    }
}
