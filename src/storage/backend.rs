//! Where the state machine stores its tables: in RocksDB, or in memory.

use std::path::{Path, PathBuf};

use crate::{
    error::Fault,
    table::{Batch, Lengths, OneMoment, Tables},
};

/// What the quota counts for an empty store: a new member of etcd has a file of five or six pages. This stands for the
/// meta table, too, whose rows are not counted.
pub(crate) const EMPTY_BYTES: u64 = 22 << 10;

/// What the quota counts for a row: its size in a page of bbolt.
pub(crate) fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    const HEADER_BYTES: u64 = 16;
    HEADER_BYTES + (key.len() + value.len()) as u64
}

/// What is called when something has ended.
pub type Done = Box<dyn FnOnce() + Send>;

/// Ordered tables with atomic batches.
///
/// The prefix contract: batches are atomic; after a crash some prefix of the batches written survives, at
/// least up to the last finished [`Backend::flush`]. The backend has no log of its own: raft's log replays
/// what was lost.
pub trait Backend: Tables + Clone + 'static {
    /// A consistent view of all tables at one moment.
    type View: OneMoment + 'static;

    /// Applies a batch; reads see it when this returns. It is durable only after a flush.
    fn write(&self, batch: Batch) -> Result<(), Fault>;

    /// Like [`Backend::write`], with the exact lengths of some revisions that the batch deletes. A backend that counts its
    /// bytes need not read those.
    fn write_with_lengths(&self, batch: Batch, _deleted: &Lengths) -> Result<(), Fault> {
        self.write(batch)
    }

    /// Makes all batches written before the call durable. Writes may go on meanwhile.
    fn flush(&self) -> Result<(), Fault>;

    /// Takes a view of the tables as they are now, for long reads such as snapshots. While the view lives, its rows
    /// take space.
    fn snapshot(&self) -> Result<Self::View, Fault>;

    /// Fills new tables beside these with `batches`, then replaces these by them. Whenever a crash comes, the next
    /// start finds either the old tables or the new ones, complete. Durable on return. If `batches` yields a fault,
    /// this returns the fault, and the old tables stay in place.
    ///
    /// Readers that hold the old tables go on reading them. The old tables take space until the last reader drops them.
    fn replace(&self, batches: &mut dyn Iterator<Item = Result<Batch, Fault>>) -> Result<Self, Fault>;

    /// Makes the directory `dir` with hard links to files that hold all batches written before the call, and returns a
    /// view of what they hold. None, as by default, if the backend can't do that: a snapshot is then sent as rows.
    fn link_files(&self, _dir: &Path) -> Result<Option<Self::View>, Fault> {
        Ok(None)
    }

    /// Like [`Backend::replace`], with a durable copy of what [`Backend::link_files`] has made. It takes over `dir`.
    fn replace_with_files(&self, dir: &Path) -> Result<Self, Fault> {
        Err(Fault::Refused(format!(
            "{} holds files of RocksDB, but this member has another backend",
            dir.display()
        )))
    }

    /// Empties all tables durably and frees their space. A start calls this before it replaces the tables, so that the
    /// disk does not need room for both.
    fn clear(&self) -> Result<(), Fault>;

    /// etcd's `dbSize`: the bytes on disk and in memory, and at least [`Backend::size_in_use`].
    fn size(&self) -> Result<u64, Fault>;

    /// The uncompressed bytes of all rows. The quota is checked against this number before each write.
    fn size_in_use(&self) -> Result<u64, Fault>;

    /// Gives unused space back in the background, and then calls `done`; [`Backend::check`] says whether it failed.
    /// Returns [`Fault::Refused`] if the disk has no room for that.
    fn defragment(&self, done: Done) -> Result<(), Fault>;

    /// Checks the files as the next start would find them, without its own caches. It need not read the revisions: the
    /// caller reads those through a view.
    fn verify(&self) -> Result<(), Fault> {
        Ok(())
    }

    /// The files that the next start would read, to be compared with the device. They may grow or be removed, but their
    /// bytes never change.
    fn live_files(&self) -> Result<Vec<PathBuf>, Fault> {
        Ok(Vec::new())
    }

    /// Returns the fault of work in the background, if any has failed.
    fn check(&self) -> Result<(), Fault> {
        Ok(())
    }
}
