//! Gives a member's disk a size. The member's files, its backend and another program share that space.
//!
//! The backend is not stored in files, so its use of space is modelled on RocksDB's: writes collect in a memtable, a
//! flush needs room for all of them, and deleted rows are freed by a rewrite that needs room too.

use std::{
    io,
    sync::{Arc, Mutex},
};

use kontiki::{
    error::Fault,
    storage::MemDisk,
    table::{Batch, Write},
};

use crate::base::lock::lock;

/// The free space that the backend needs to free deleted rows.
pub(crate) const REWRITE_BYTES: u64 = 4 << 20;

/// The backend flushes by itself once it has this many unflushed bytes.
const MEMTABLE_BYTES: u64 = 4 << 20;

/// A member's disk with a size. Clones share the accounts.
#[derive(Clone, Debug)]
pub(crate) struct Volume {
    disk: MemDisk,
    accounts: Arc<Mutex<Accounts>>,
}

/// The uses of a volume besides the member's files, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Accounts {
    size: u64,
    /// The files of another program.
    foreign: u64,
    /// The flushed backend, including rows that were deleted since the last flush.
    backend: u64,
    /// The writes that the next flush adds to the backend.
    unflushed_bytes: u64,
}

impl Accounts {
    fn left_for_files(self) -> u64 {
        self.size.saturating_sub(self.foreign + self.backend)
    }
}

impl Volume {
    pub fn new(disk: MemDisk, size: u64) -> Self {
        let volume = Self { disk, accounts: Arc::default() };
        volume.change(|accounts| accounts.size = size);
        volume
    }

    fn accounts(&self) -> Accounts {
        *lock(&self.accounts)
    }

    fn change(&self, change: impl FnOnce(&mut Accounts)) {
        change(&mut lock(&self.accounts));
        self.disk.set_capacity(self.accounts().left_for_files());
    }

    /// Returns the free bytes.
    pub fn free_bytes(&self) -> u64 {
        let files = self.disk.used_bytes();
        self.accounts().left_for_files().saturating_sub(files)
    }

    pub fn unflushed_bytes(&self) -> u64 {
        self.accounts().unflushed_bytes
    }

    /// Lets another program take all free space except `free_bytes`.
    pub fn fill_to(&self, free_bytes: u64) {
        let taken = self.free_bytes().saturating_sub(free_bytes);
        self.change(|accounts| accounts.foreign += taken);
    }

    /// Removes the files of the other program.
    pub fn remove_other_files(&self) {
        self.change(|accounts| accounts.foreign = 0);
    }

    /// Fails as a full disk does unless the backend can store `bytes` more.
    pub(super) fn check_free_bytes(&self, bytes: u64) -> Result<(), Fault> {
        if bytes > self.free_bytes() {
            return Err(Fault::io("write the tables", io::ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    /// Records that the backend has written `bytes`, and returns whether it now flushes by itself. It does so for a
    /// full memtable, and if there is space for a rewrite after a write that `deletes_revisions`.
    pub(super) fn note_write(&self, bytes: u64, deletes_revisions: bool) -> bool {
        self.change(|accounts| accounts.unflushed_bytes += bytes);
        let unflushed = self.unflushed_bytes();
        if unflushed >= MEMTABLE_BYTES {
            return true;
        }
        deletes_revisions && self.free_bytes() >= unflushed + REWRITE_BYTES
    }

    /// Records that the backend has `bytes` on the disk and nothing unflushed, as after a flush or a crash.
    pub(super) fn note_stored(&self, bytes: u64) {
        self.change(|accounts| {
            accounts.backend = bytes;
            accounts.unflushed_bytes = 0;
        });
    }
}

/// Returns the bytes that `batch` takes in a memtable.
pub(super) fn bytes_of(batch: &Batch) -> u64 {
    let bytes = batch.writes.iter().map(|write| match write {
        Write::Put(_, key, value) => key.len() + value.len(),
        Write::Delete(_, key) => key.len(),
        Write::DeleteRange(_, start, end) => start.len() + end.len(),
    });
    bytes.sum::<usize>() as u64
}
