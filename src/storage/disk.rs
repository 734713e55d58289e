//! The files that the log and the snapshots use: real ones, or those of a simulated disk that loses bytes.
//!
//! All calls block. In production the log's thread makes them. In the simulator a call returns at once, and the driver
//! delays its completion. A crash may lose any sectors that were not synced. A name (create, rename, remove) is durable
//! only after its directory was synced.

use std::{
    io,
    path::{Path, PathBuf},
};

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// To read; it must exist.
    Read,
    /// To read and write; it must exist.
    Write,
    /// To read and write. A missing file is created; an existing one keeps its bytes.
    Create,
    /// To read and write, empty. A missing file is created; an existing one is cut to length 0.
    Truncate,
}

/// A directory tree of files.
pub trait Disk: Clone + Send + Sync + 'static {
    /// An open file.
    type File: DiskFile;

    /// Makes a directory with mode 0700, and its missing parents. Does nothing if the directory exists. Fails at a
    /// dangling link. The names that it makes are durable on return.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// The names in a directory, sorted. A missing directory is `NotFound`.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Opens a file; a new one has mode 0600.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Self::File>;

    /// Whether a file or directory exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Renames a file or directory, replacing a file that has the new name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and all in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// How many more bytes the disk with this directory can take.
    fn room(&self, path: &Path) -> io::Result<u64>;

    /// The place that `path` names, without links and `..`, so that two names of one place are equal. It need not
    /// exist. The default is for a disk that has neither.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }
}

/// An open file. Dropping it closes it and releases its lock.
pub trait DiskFile: Send + Sync + 'static {
    /// Its length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// A number that a copy of the file does not share. None if there is none, or if `sync` promises nothing.
    #[doc(hidden)]
    fn identity(&self) -> Option<u64> {
        None
    }

    /// Its length without the zeros at its end. The default reads them, backwards, into a small buffer.
    fn used_len(&self) -> io::Result<u64> {
        const CHUNK: u64 = 256 << 10;
        let mut end = self.len()?;
        let mut chunk = vec![0; end.min(CHUNK) as usize];
        while end > 0 {
            let start = end.saturating_sub(CHUNK);
            let read = self.read_at(start, &mut chunk[..(end - start) as usize])?;
            match used(&chunk[..read]) {
                0 => end = start,
                len => return Ok(start + len as u64),
            }
        }
        Ok(0)
    }

    /// Reads up to `buf.len()` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Like [`DiskFile::read_at`], but from the device, whatever the system has cached. No other read of this handle may
    /// run meanwhile. The default is for a disk without a cache.
    fn read_device_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.read_at(offset, buf)
    }

    /// Writes all of `bytes` at `offset`; the file grows as needed.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Cuts or extends (with zeros) to `len` bytes.
    fn set_len(&mut self, len: u64) -> io::Result<()>;

    /// Reserves space up to `len` bytes and extends the file to it with zeros.
    fn allocate(&mut self, len: u64) -> io::Result<()>;

    /// Makes its bytes and length durable (fdatasync). Do not try again after a failure: nobody knows then what is
    /// durable.
    fn sync(&mut self) -> io::Result<()>;

    /// A hint to begin writing a range to the disk, so that the next sync is short. It does not wait.
    fn start_writeback(&mut self, _offset: u64, _len: u64) {}

    /// Takes the file's exclusive lock. Returns false if another process has it. This process may lose the lock when it
    /// closes another handle of the same file; it can then take the lock again.
    fn try_lock(&mut self) -> io::Result<bool>;
}

/// Removes a file, and syncs its directory.
pub(crate) fn remove_durably(disk: &impl Disk, path: &Path) -> io::Result<()> {
    disk.remove_file(path)?;
    sync_parent(disk, path)
}

pub(super) fn sync_parent(disk: &impl Disk, entry: &Path) -> io::Result<()> {
    entry.parent().map_or(Ok(()), |dir| disk.sync_dir(dir))
}

/// A file's bytes from its start to its end.
pub fn read_all<F: DiskFile>(file: &F) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    let n = file.read_at(0, &mut bytes)?;
    bytes.truncate(n);
    Ok(bytes)
}

/// The length of `bytes` without the zeros at the end.
pub(super) fn used(bytes: &[u8]) -> usize {
    // A WAL segment is mostly reserved zeros, so whole blocks of them are skipped at once.
    const BLOCK: usize = 1024;
    let zeros = bytes.rchunks_exact(BLOCK).take_while(|block| *block == [0; BLOCK]);
    let rest = &bytes[..bytes.len() - zeros.count() * BLOCK];
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
}
