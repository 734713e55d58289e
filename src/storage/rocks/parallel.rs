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
        let read_group =
            &|keys: &&[Vec<u8>]| self.db.batched_multi_get_cf_opt(self.family(table), *keys, true, options);
        let mut unread = &groups[..];
        thread::scope(|scope| {
            // Groups are read on this thread until one is slow. Then all unread ones move to `parallel_reads`.
            let mut parallel_reads = None;
            let group_values = std::iter::from_fn(|| {
                let Some(group) = unread.split_off_first() else {
                    return parallel_reads.as_mut().and_then(Iterator::next);
                };
                let started_at = Instant::now();
                let values = read_group(group);
                if started_at.elapsed() > CACHED_GROUP_MAX {
                    let threads = THREADS.min(unread.len() / THREAD_GROUPS_MIN);
                    let remaining = std::mem::take(&mut unread);
                    parallel_reads = Some(map_in_parallel(scope, threads, remaining, read_group));
                }
                Some(values)
            });

            for (key, value) in keys.iter().zip(group_values.flatten()) {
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
        // Split the table into parts at the first key of each file.
        let mut starts: Vec<Vec<u8>> = self.files_of(table)?.filter_map(|file| file.start_key).collect();
        starts.push(Vec::new());
        starts.sort();
        let ends = starts.iter().skip(1).map(|end| Some(&end[..])).chain([None]);
        let parts: Vec<_> = starts.iter().zip(ends).collect();

        let read_part = |(start, end): &(&Vec<u8>, Option<&[u8]>)| {
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            self.scan(table, start, *end, options, &mut |_, _| Ok(Scan::Continue))
        };
        let threads = THREADS.min(parts.len());
        thread::scope(|scope| map_in_parallel(scope, threads, &parts, &read_part).collect())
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
    // The channel from each thread, or `None` where the caller runs the jobs. The first turn is always the caller's.
    let mut receivers = Vec::with_capacity(threads.max(1));
    receivers.push(None);
    for turn in 1..threads {
        let (sender, receiver) = mpsc::sync_channel(1);
        let spawned = thread::Builder::new().name("reader".into()).spawn_scoped(scope, move || {
            for job in jobs.iter().skip(turn).step_by(threads) {
                // The caller may stop before it has taken all results.
                if sender.send(work(job)).is_err() {
                    return;
                }
            }
        });
        receivers.push(if spawned.is_ok() { Some(receiver) } else { None });
    }

    jobs.iter().enumerate().map(move |(position, job)| {
        if let Some(receiver) = &receivers[position % receivers.len()]
            && let Ok(result) = receiver.recv()
        {
            return result;
        }
        work(job)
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
