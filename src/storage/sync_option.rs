//! Implements `--unsafe-no-fsync` as a `Disk` wrapper that can skip all syncs. That is meant for tests and disposable
//! clusters.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{Disk, DiskFile, OpenMode};

/// A `Disk` wrapper that either passes syncs through or, for `--unsafe-no-fsync`, skips them and reports success.
/// Without syncs, a machine crash may lose any data. A process crash loses nothing, because the operating system still
/// has the writes.
#[derive(Clone, Copy, Debug)]
pub struct SyncOption<D> {
    disk: D,
    syncs: bool,
}

/// An open file on a `SyncOption` disk. Its `sync` does nothing if syncs are disabled.
#[derive(Debug)]
pub struct SyncOptionFile<F> {
    file: F,
    syncs: bool,
}

impl<D> SyncOption<D> {
    /// Wraps `disk`. File and directory syncs are skipped if `syncs` is false.
    pub fn new(disk: D, syncs: bool) -> Self {
        Self { disk, syncs }
    }
}

impl<D: Disk> Disk for SyncOption<D> {
    type File = SyncOptionFile<D::File>;

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Self::File> {
        Ok(SyncOptionFile { file: self.disk.open(path, mode)?, syncs: self.syncs })
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if self.syncs { self.disk.sync_dir(path) } else { Ok(()) }
    }

    fn room(&self, path: &Path) -> io::Result<u64> {
        self.disk.room(path)
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk.resolve(path)
    }
}

impl<F: DiskFile> DiskFile for SyncOptionFile<F> {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn identity(&self) -> Option<u64> {
        // Without syncs, nothing is known to be durable. `DiskFile::identity` must then return `None`.
        if self.syncs { self.file.identity() } else { None }
    }

    fn used_len(&self) -> io::Result<u64> {
        self.file.used_len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buf)
    }

    fn read_device_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_device_at(offset, buf)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&mut self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.syncs { self.file.sync() } else { Ok(()) }
    }

    fn start_writeback(&mut self, offset: u64, len: u64) {
        self.file.start_writeback(offset, len);
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        self.file.try_lock()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::SyncOption;
    use crate::storage::{Disk, DiskFile, MemDisk, OpenMode};

    #[test]
    fn without_syncs_a_crash_of_the_machine_loses_what_was_written() {
        for (syncs, left) in [(true, Some(b"kept".to_vec())), (false, None)] {
            let memory = MemDisk::new();
            let disk = SyncOption::new(memory.clone(), syncs);
            let path = Path::new("file");
            let mut file = disk.open(path, OpenMode::Create).expect("a file");
            file.write_at(0, b"kept").and_then(|()| file.sync()).expect("it is written");
            disk.sync_dir(Path::new("")).expect("it is synced");
            assert_eq!(memory.contents(path).expect("it is there"), b"kept");
            memory.crash(|_| 0);
            assert_eq!(memory.contents(path).ok().filter(|bytes| !bytes.is_empty()), left);
        }
    }
}
