//! Checks that the disk has space for a snapshot before it is written, so that a snapshot never fills the disk under
//! the running member.
//!
//! | form | the sender needs | the receiver needs, beside its old backend |
//! |---|---|---|
//! | table files | nothing: they are hard links | the files, which become its backend |
//! | rows, or etcd's database | the body | the body, and the backend that is built from it |
//!
//! Whoever writes a snapshot also leaves [`MARGIN_BYTES`] free.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{Disk, DiskFile, OpenMode, Paths, damaged_dirs};

/// The free disk space, in bytes, that a snapshot must leave for the member's other writes.
pub(crate) const MARGIN_BYTES: u64 = 32 << 20;

/// Returns the disk space that a received body of rows, or etcd's database, takes until it is installed. The backend
/// that is built from the body is compressed, so it is about as large at most.
pub(crate) fn to_install(body_bytes: u64) -> u64 {
    body_bytes.saturating_mul(2)
}

/// Returns whether `bytes` can be written to `dir` without touching the margin.
pub(crate) fn fits(disk: &impl Disk, dir: &Path, bytes: u64) -> bool {
    disk.room(dir).is_ok_and(|free_bytes| free_bytes >= bytes.saturating_add(MARGIN_BYTES))
}

/// Fails with `StorageFull` unless `bytes` of a snapshot can be written to `dir`, which is `member/snap` or
/// `member/kontiki`. If they don't fit, it first deletes the files that repairs have replaced.
pub(crate) fn require(disk: &impl Disk, dir: &Path, bytes: u64) -> io::Result<()> {
    let needed = bytes.saturating_add(MARGIN_BYTES);
    if disk.room(dir)? >= needed {
        return Ok(());
    }
    if let Some(data) = dir.parent().and_then(Path::parent) {
        damaged_dirs::free_up_space(disk, &Paths::new(data, None), needed, None);
    }
    if fits(disk, dir, bytes) { Ok(()) } else { Err(shortage_error(disk, dir, bytes)) }
}

/// Frees the space beyond the end of a growing `file`. XFS sets aside as much again as the file has, and does not count
/// that as free. So a writer calls this before it concludes that the rest of its file does not fit.
pub(crate) fn trim(file: &mut impl DiskFile) -> io::Result<()> {
    file.set_len(file.len()?)
}

/// Returns whether `error` says that there is no disk space, whether it comes from [`require`] or from a write.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns the error for a snapshot whose `bytes` don't fit into `dir`.
pub(crate) fn shortage_error(disk: &impl Disk, dir: &Path, bytes: u64) -> io::Error {
    let needed_bytes = bytes.saturating_add(MARGIN_BYTES);
    let free_bytes = disk.room(dir).unwrap_or(0);
    io::Error::new(io::ErrorKind::StorageFull, Shortage { needed_bytes, dir: dir.to_owned(), free_bytes })
}

/// Returns the free space that the snapshot needs, if `error` is from [`shortage_error`].
pub(crate) fn needed_bytes(error: &io::Error) -> Option<u64> {
    let shortage = error.get_ref()?.downcast_ref::<Shortage>()?;
    Some(shortage.needed_bytes)
}

#[derive(Debug, thiserror::Error)]
#[error("not enough disk space: the snapshot needs {needed_bytes} bytes in {}, and {free_bytes} are free", dir.display())]
struct Shortage {
    needed_bytes: u64,
    dir: PathBuf,
    free_bytes: u64,
}

/// Returns the total length of the files at or below `path`. Files that can't be read count as empty.
pub(crate) fn bytes_below(disk: &impl Disk, path: &Path) -> u64 {
    match disk.list(path) {
        Ok(names) => names.iter().map(|name| bytes_below(disk, &path.join(name))).sum(),
        // Closing RocksDB's lock file would release this process's lock on it.
        Err(_) if path.ends_with("LOCK") => 0,
        Err(_) => disk.open(path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0),
    }
}
