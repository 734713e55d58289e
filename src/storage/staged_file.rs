//! Creates files atomically: a file is written under a temporary name, and gets its final name only when it is complete
//! and durable. Snapshot files and small state files are written this way.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{Disk, DiskFile, OpenMode, snapshot_space};

/// A file being written under a temporary name that begins with `tmp`, until [`StagedFile::keep`] gives it its final
/// name. Dropping it before that removes the file. After a crash, the next startup removes it.
pub struct StagedFile<D: Disk> {
    disk: D,
    dir: PathBuf,
    name: String,
    staging: PathBuf,
    file: D::File,
    offset: u64,
    /// Whether all bytes written to the temporary file have been synced.
    synced: bool,
    /// Whether the file has its final name, so that dropping must not remove it.
    renamed: bool,
}

impl<D: Disk> StagedFile<D> {
    /// Creates a temporary file that will be renamed to `name` in `dir`. `writer` is part of the temporary name, and
    /// distinguishes concurrent writers of the same `name`.
    pub fn create(disk: D, dir: &Path, name: &str, writer: u64) -> io::Result<Self> {
        let staging = dir.join(format!("tmp{writer}.{name}"));
        let file = disk.open(&staging, OpenMode::Truncate)?;
        let dir = dir.to_owned();
        let name = name.to_owned();
        Ok(Self { disk, dir, name, staging, file, offset: 0, synced: true, renamed: false })
    }

    /// Atomically and durably replaces the contents of the file `name` in `dir` with `bytes`.
    pub(crate) fn replace(disk: &D, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = Self::create(disk.clone(), dir, name, 0)?;
        file.write(bytes)?;
        file.sync()?;
        file.keep().map(drop)
    }

    /// Appends `bytes` to the temporary file.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.synced = false;
        self.file.write_at(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Frees the space that the file system has set aside for the file's growth: see [`snapshot_space::trim`].
    pub(crate) fn trim(&mut self) -> io::Result<()> {
        self.synced = false;
        snapshot_space::trim(&mut self.file)
    }

    /// Syncs the bytes written to the temporary file, which is required before `keep`.
    pub fn sync(&mut self) -> io::Result<()> {
        self.file.sync()?;
        self.synced = true;
        Ok(())
    }

    /// Durably renames the temporary file to its final name, replacing any existing file, and returns the final path.
    /// Panics if the file has unsynced writes.
    pub fn keep(mut self) -> io::Result<PathBuf> {
        assert!(self.synced, "staged file renamed before it was synced");
        let path = self.dir.join(&self.name);
        self.disk.rename(&self.staging, &path)?;
        self.renamed = true;
        self.disk.sync_dir(&self.dir)?;
        Ok(path)
    }
}

impl<D: Disk> Drop for StagedFile<D> {
    fn drop(&mut self) {
        if !self.renamed {
            // If this fails, the next start removes the file.
            let _ = self.disk.remove_file(&self.staging);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{EIO, MemDisk, read_all};

    #[test]
    fn staged_file_appears_complete_or_not_at_all() {
        let dir = Path::new("/snap");
        let path = Path::new("/snap/name");
        let write = |disk: &MemDisk| {
            let mut file = StagedFile::create(disk.clone(), dir, "name", 1)?;
            file.write(b"wh")?;
            file.write(b"ole")?;
            file.sync()?;
            file.keep()
        };
        for step in 0.. {
            let disk = MemDisk::new();
            disk.create_dir_all(dir).expect("no fault");
            disk.fail_at(disk.operations() + step, EIO);
            let written = write(&disk);
            let there = disk.exists(path).expect("no fault");
            if there {
                let file = disk.open(path, OpenMode::Read).expect("it is there");
                assert_eq!(read_all(&file).expect("no fault"), b"whole");
            }
            assert_eq!(disk.list(dir).expect("no fault").len(), usize::from(there), "step {step}");
            if written.is_ok() {
                return assert!(
                    there && step > 4,
                    "it opens, writes twice, syncs, renames, syncs the directory"
                );
            }
        }
    }
}
