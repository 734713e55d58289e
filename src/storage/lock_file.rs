//! Provides an inter-process lock file, which keeps two commands (such as two restores into one directory) from working
//! on the same temporary files.

use std::{
    io,
    path::{Path, PathBuf},
};

use rustix::io::Errno;

use super::{Disk, DiskFile as _, OpenMode, remove_durably};

/// Returns whether `errno` from a lock call means that the file system does not support locks.
pub(super) fn means_no_locks(errno: Errno) -> bool {
    matches!(errno, Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP)
}

/// An exclusive lock between processes, held on a file. Dropping the lock removes the file; a file left by a crash is
/// simply locked again.
pub(crate) struct LockFile<D: Disk> {
    disk: D,
    path: PathBuf,
    /// The two open handles of the lock file. Both are kept, because closing either would release the `fcntl` lock.
    _handles: [D::File; 2],
}

impl<D: Disk> LockFile<D> {
    /// Creates and locks the file `path`, or returns `None` if another process holds the lock. Always succeeds on a
    /// file system that does not support locks.
    pub fn try_acquire(disk: &D, path: &Path) -> io::Result<Option<Self>> {
        let mut locked = disk.open(path, OpenMode::Create)?;
        match locked.try_lock() {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(error) if Errno::from_io_error(&error).is_some_and(means_no_locks) => {}
            Err(error) => return Err(error),
        }

        // The previous holder may have removed the file after it was opened here. A lock on that file would exclude
        // nobody.
        let reopened = match disk.open(path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        if reopened.identity() != locked.identity() {
            return Ok(None);
        }
        Ok(Some(Self { disk: disk.clone(), path: path.to_owned(), _handles: [locked, reopened] }))
    }
}

impl<D: Disk> Drop for LockFile<D> {
    fn drop(&mut self) {
        // The handles are closed after this, so the file is never removed while another process holds the lock.
        let _ = remove_durably(&self.disk, &self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemDisk;

    #[test]
    fn the_lock_has_one_holder_and_leaves_no_file() -> io::Result<()> {
        let disk = MemDisk::new();
        let path = Path::new("lock");
        let held = LockFile::try_acquire(&disk, path)?;
        assert!(held.is_some() && LockFile::try_acquire(&disk, path)?.is_none());
        assert!(disk.exists(path)?, "a refused process leaves the holder's file alone");
        drop(held);
        assert!(!disk.exists(path)?);
        assert!(LockFile::try_acquire(&disk, path)?.is_some());
        Ok(())
    }
}
