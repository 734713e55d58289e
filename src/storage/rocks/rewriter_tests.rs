//! Tests of the rewrites on a real RocksDB database. They take the steps on the test's thread, with a pretended amount
//! of free space.

use std::collections::BTreeSet;

use tempfile::TempDir;

use super::*;
use crate::{
    storage::{Disk as _, marks::low_mark, rocks::database::SharedOptions},
    table::{Batch, Lengths},
};

const MIB: u64 = 1 << 20;
const ROW_BYTES: u64 = 64 << 10;
const ROWS: u64 = 1024;
const AMPLE: u64 = u64::MAX;

fn low() -> u64 {
    low_mark(0, 2 * CHUNK_BYTES_MIN)
}

struct Store {
    worker: Worker,
    dir: TempDir,
    /// The most bytes of new files that one step has left.
    largest_step: u64,
    /// The bytes of new files that all steps have left.
    rewritten: u64,
}

impl Store {
    fn open(dir: TempDir, options: RocksOptions) -> Result<Self, Fault> {
        let shared_options = SharedOptions::new(&options);
        let database = match dir.path().join("CURRENT").exists() {
            true => Database::open(dir.path(), &shared_options)?,
            false => Database::create(dir.path(), &shared_options)?,
        };
        let usage = Usage::open(&database)?;
        let shared = Shared {
            is_stopping: AtomicBool::new(false),
            defragmentations: Mutex::new(Some(Vec::new())),
            step_bytes: AtomicU64::new(0),
            memtable_bytes_max: AtomicU64::new(0),
            failure: Mutex::new(None),
        };
        let worker = Worker::new(Arc::new(database), Arc::new(usage), options, Arc::new(shared));
        Ok(Self { worker, dir, largest_step: 0, rewritten: 0 })
    }

    /// Returns a store with 64 MiB of rows that don't compress, in files of 4 MiB.
    fn filled() -> Result<Self, Fault> {
        let mut store = Self::open(tempfile::tempdir().expect("a directory"), RocksOptions::default())?;
        for first in (0..ROWS).step_by(64) {
            store.put(first..first + 64)?;
            store.worker.database.flush()?;
            store.settle(AMPLE)?;
        }
        assert_eq!(store.rewritten, 0, "new rows are written once");
        Ok(store)
    }

    fn restarted(self) -> Result<Self, Fault> {
        self.worker.database.flush()?;
        let options = self.worker.options;
        drop(self.worker);
        Self::open(self.dir, options)
    }

    fn put(&self, rows: impl Iterator<Item = u64>) -> Result<(), Fault> {
        let mut batch = Batch::default();
        let mut value = vec![0_u8; ROW_BYTES as usize];
        rand::fill(&mut value[..]);
        rows.for_each(|row| batch.put(Table::Rev, row.to_be_bytes().to_vec(), value.clone()));
        self.write(&batch)
    }

    fn delete(&self, rows: impl Iterator<Item = u64>) -> Result<(), Fault> {
        let mut batch = Batch::default();
        rows.for_each(|row| batch.delete(Table::Rev, row.to_be_bytes().to_vec()));
        self.write(&batch)
    }

    fn write(&self, batch: &Batch) -> Result<(), Fault> {
        self.worker.usage.write(&self.worker.database, batch, &Lengths::new()).map(drop)
    }

    fn files(&self) -> BTreeSet<(String, u64)> {
        let files = self.worker.database.files_of(Table::Rev).expect("no fault");
        files.map(|file| (file.name, file.size as u64)).collect()
    }

    fn stored_rows(&self) -> u64 {
        self.files().iter().map(|(_, bytes)| bytes).sum::<u64>() / ROW_BYTES
    }

    /// Takes steps until none is left.
    fn settle(&mut self, free_bytes: u64) -> Result<(), Fault> {
        for _ in 0..1000 {
            let before = self.files();
            let has_more = self.worker.step(free_bytes)?;
            let written = self.files().difference(&before).map(|(_, bytes)| bytes).sum();
            self.largest_step = self.largest_step.max(written);
            self.rewritten += written;
            if !has_more {
                return Ok(());
            }
        }
        panic!("the steps do not end");
    }
}

#[test]
fn dropping_a_view_rewrites_no_file() -> Result<(), Fault> {
    let mut store = Store::filled()?;
    let before = store.files();
    drop(store.worker.database.db.snapshot());
    store.settle(AMPLE)?;
    assert_eq!(store.files(), before);
    Ok(())
}

#[test]
fn scattered_deletions_on_a_small_disk_are_freed_in_small_steps() -> Result<(), Fault> {
    let mut store = Store::filled()?;
    store.delete((0..ROWS).step_by(8))?;
    store.settle(low())?;
    assert!(store.stored_rows() < ROWS - ROWS / 8 + MIB / ROW_BYTES, "{}", store.stored_rows());
    assert!(store.largest_step <= CHUNK_BYTES_MIN, "{}", store.largest_step);
    assert!(store.worker.usage.dead_bytes() < MIB);
    Ok(())
}

#[test]
fn with_ample_space_a_rewrite_copies_less_than_it_frees() -> Result<(), Fault> {
    let mut store = Store::filled()?;
    store.delete((0..ROWS / 2).step_by(8))?;
    store.delete((ROWS / 2..ROWS).filter(|row| row % 4 != 0))?;
    store.put(ROWS..ROWS + 1)?;
    store.settle(AMPLE)?;
    assert_eq!(store.stored_rows(), ROWS / 2 + ROWS / 8 + 1);
    assert!(store.rewritten < 12 * MIB, "{}", store.rewritten);
    Ok(())
}

#[test]
fn dead_rows_are_found_again_after_a_restart() -> Result<(), Fault> {
    let store = Store::filled()?;
    store.delete(128..192)?;
    store.put(ROWS..ROWS + 1)?;
    let mut store = store.restarted()?;
    store.settle(AMPLE)?;
    assert_eq!(store.stored_rows(), ROWS - 64 + 1);
    assert!(store.rewritten < MIB, "{}", store.rewritten);
    Ok(())
}

#[test]
fn overlapping_views_keep_their_rows_and_do_not_postpone_a_rewrite_forever() -> Result<(), Fault> {
    let mut store = Store::filled()?;
    let database = store.worker.database.clone();
    let older = database.db.snapshot();
    store.delete(0..256)?;
    let newer = database.db.snapshot();
    store.delete(512..768)?;
    store.put(ROWS..ROWS + 1)?;
    store.settle(low())?;
    assert!(store.rewritten < MIB, "{}", store.rewritten);
    for (view, row, rows_left) in [(older, 0_u64, ROWS - 256), (newer, 512, ROWS - 512)] {
        assert!(view.get_cf(database.family(Table::Rev), row.to_be_bytes()).expect("no fault").is_some());
        drop(view);
        store.settle(low())?;
        assert_eq!(store.stored_rows(), rows_left + 1);
    }
    Ok(())
}

#[test]
fn dead_files_are_freed_with_less_space_than_a_chunk() -> Result<(), Fault> {
    let mut store = Store::filled()?;
    store.delete((0..ROWS).filter(|row| row % 128 != 0))?;
    store.settle(2 * FULL_BYTES + 2 * MIB)?;
    assert_eq!(store.stored_rows(), ROWS / 128);
    Ok(())
}

#[test]
fn low_member_does_not_rewrite_files_that_a_snapshot_links() -> Result<(), Fault> {
    let mut store = Store::filled()?;
    let links = tempfile::tempdir().expect("a directory");
    for (name, _) in store.files() {
        let name = name.trim_start_matches('/');
        OsDisk.link(&store.dir.path().join(name), &links.path().join(name)).expect("a link");
    }
    store.delete((0..ROWS).step_by(8))?;
    store.put(ROWS..ROWS + 1)?;
    store.settle(low())?;
    // The newest chunk moves down together with the new row.
    assert!(store.rewritten < CHUNK_BYTES_MIN, "{}", store.rewritten);
    drop(links);
    store.settle(low())?;
    assert!(store.stored_rows() < ROWS - ROWS / 8 + MIB / ROW_BYTES, "{}", store.stored_rows());
    Ok(())
}

#[test]
fn defragmentation_frees_all_dead_rows_in_small_steps() -> Result<(), Fault> {
    let mut store = Store::filled()?;
    store.delete((0..ROWS).step_by(128))?;
    let (done, is_done) = std::sync::mpsc::channel();
    *lock(&store.worker.shared.defragmentations) = Some(vec![Box::new(move || _ = done.send(()))]);
    store.settle(AMPLE)?;
    assert_eq!(is_done.try_recv(), Ok(()));
    assert_eq!(store.stored_rows(), ROWS - ROWS / 128);
    assert!(store.largest_step <= 2 * CHUNK_BYTES_MIN, "{}", store.largest_step);
    Ok(())
}

#[test]
fn files_and_manifest_do_not_grow_with_the_number_of_flushes() -> Result<(), Fault> {
    let mut store = Store::open(tempfile::tempdir().expect("a directory"), RocksOptions::default())?;
    for row in 0..1000_u64 {
        let mut batch = Batch::default();
        batch.put(Table::Rev, row.to_be_bytes().to_vec(), "value");
        store.write(&batch)?;
        store.worker.database.flush()?;
        store.settle(AMPLE)?;
        assert!(store.files().len() < 32, "after {row} flushes");
    }
    let names = OsDisk.list(store.dir.path()).expect("a listing");
    let manifests = names.iter().filter(|name| name.starts_with("MANIFEST"));
    let bytes: u64 =
        manifests.map(|name| store.dir.path().join(name).metadata().expect("a file").len()).sum();
    assert!(bytes < 300 << 10, "{bytes}");
    Ok(())
}

#[test]
fn table_has_no_more_files_than_it_may_keep_open() -> Result<(), Fault> {
    let options = RocksOptions { open_files_max: 24, ..RocksOptions::default() };
    let mut store = Store::open(tempfile::tempdir().expect("a directory"), options)?;
    for first in (0..512).step_by(16) {
        store.put(first..first + 16)?;
        store.worker.database.flush()?;
        store.settle(AMPLE)?;
    }
    assert!(store.files().len() <= 24, "{:?}", store.files());
    Ok(())
}
