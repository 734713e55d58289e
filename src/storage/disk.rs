//! Defines `Disk` and `DiskFile`, the file system traits that the WAL and the snapshot code use. Production implements
//! them with real files, and the simulator with an in-memory disk that loses data in crashes.
//!
//! All calls block. In production, the log worker's thread makes the WAL's calls. In the simulator a call returns at
//! once, and the driver delays its completion. A crash may lose any sectors that were not synced. A create, rename or
//! removal is durable only after its directory is synced.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::error::Fault;

/// The access mode for opening a file, which also says whether the file is created or truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading only.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Opens a file for reading and writing, and creates it if it is missing. An existing file keeps its contents.
    Create,
    /// Opens a file for reading and writing, and creates it if it is missing. An existing file is truncated to length
    /// 0.
    Truncate,
}

/// A file system with blocking operations: the real one in production, or an in-memory one in the simulator.
pub trait Disk: Clone + Send + Sync + 'static {
    /// The type of handle for a file that is open on this file system.
    type File: DiskFile;

    /// Creates a directory and any missing parents with mode 0700, and makes their directory entries durable. Does
    /// nothing if the directory exists. Fails if the path has a dangling symbolic link.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Returns the sorted names of the entries in a directory. Fails with `NotFound` if the directory does not exist.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Opens the file at `path`. A newly created file gets the permissions 0600.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Self::File>;

    /// Returns whether a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Renames a file or directory, replacing a file that has the new name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and all its contents.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Syncs a directory, which makes the creations, renames and removals of its entries durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Returns the free space in bytes on the file system that contains the directory `path`, or `u64::MAX` if
    /// the file system reports no size.
    fn room(&self, path: &Path) -> io::Result<u64>;

    /// Returns the canonical form of `path`, with symbolic links and `..` resolved, so that two paths to the same
    /// location compare equal. The path need not exist. The default returns `path` unchanged, for file systems that
    /// have neither links nor `..`.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }
}

/// An open file. Dropping it closes it and releases its lock.
pub trait DiskFile: Send + Sync + 'static {
    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Returns a number that identifies this file and differs for any copy of it, so that a copied data directory can
    /// be detected. Returns `None` if there is no such number, or if `sync` does not guarantee durability.
    #[doc(hidden)]
    fn identity(&self) -> Option<u64> {
        None
    }

    /// Returns the file's length in bytes without its trailing zeros. The default implementation reads backwards from
    /// the end through a small buffer.
    fn used_len(&self) -> io::Result<u64> {
        const CHUNK: u64 = 256 << 10;
        let mut end = self.len()?;
        let mut chunk = vec![0; end.min(CHUNK) as usize];
        while end > 0 {
            let start = end.saturating_sub(CHUNK);
            let read = self.read_at(start, &mut chunk[..(end - start) as usize])?;
            let used_bytes = len_without_trailing_zeros(&chunk[..read]);
            if used_bytes > 0 {
                return Ok(start + used_bytes as u64);
            }
            end = start;
        }
        Ok(0)
    }

    /// Reads up to `buf.len()` bytes at `offset`, and returns the number read, which is smaller only at the end of the
    /// file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;

    /// Reads like [`DiskFile::read_at`], but from the storage device, bypassing the page cache. No other read may use
    /// this handle concurrently. The default calls `read_at`, for disks without a cache.
    fn read_device_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.read_at(offset, buf)
    }

    /// Writes all of `bytes` at `offset`; the file grows as needed.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates the file to `len` bytes, or extends it with zeros.
    fn set_len(&mut self, len: u64) -> io::Result<()>;

    /// Preallocates disk space for the first `len` bytes of the file, extending it with zeros if it is shorter.
    fn allocate(&mut self, len: u64) -> io::Result<()>;

    /// Makes the file's contents and length durable (`fdatasync`). Do not retry after a failure, because it is then
    /// unknown which bytes are durable.
    fn sync(&mut self) -> io::Result<()>;

    /// Hints that the system should start writing a byte range to the disk, so that the next sync is short. Does not
    /// wait for the write.
    fn start_writeback(&mut self, _offset: u64, _len: u64) {}

    /// Tries to lock the file exclusively, and returns `false` if another process holds the lock. This process may lose
    /// the lock by closing another handle of the same file, and can then acquire it again.
    fn try_lock(&mut self) -> io::Result<bool>;
}

/// Removes a file, and syncs its directory.
pub(crate) fn remove_durably(disk: &impl Disk, path: &Path) -> io::Result<()> {
    disk.remove_file(path)?;
    sync_parent(disk, path)
}

/// Returns a function that converts an error of the operation `doing` on `path` to a `Fault`.
pub(crate) fn io_fault_mapper(doing: &str, path: &Path) -> impl Fn(io::Error) -> Fault + use<> {
    let what = format!("{doing} {}", path.display());
    move |error| Fault::io(what.clone(), error)
}

/// Returns the `result` of a removal or a rename, or success if the file was not there.
pub(super) fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Syncs the directory that contains `entry`, which makes its creation, rename or removal durable.
pub(super) fn sync_parent(disk: &impl Disk, entry: &Path) -> io::Result<()> {
    match entry.parent() {
        Some(dir) => disk.sync_dir(dir),
        None => Ok(()),
    }
}

/// Reads the entire contents of `file` into memory.
pub fn read_all<F: DiskFile>(file: &F) -> io::Result<Vec<u8>> {
    let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];
    let read = file.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Returns the length of `bytes` without trailing zeros.
pub(super) fn len_without_trailing_zeros(bytes: &[u8]) -> usize {
    // A WAL segment is mostly reserved zeros, so whole blocks of them are skipped at once.
    const BLOCK: usize = 1024;
    let zero_blocks = bytes.rchunks_exact(BLOCK).take_while(|block| *block == [0; BLOCK]).count();
    let rest = &bytes[..bytes.len() - zero_blocks * BLOCK];
    rest.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
}
