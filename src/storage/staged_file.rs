//! A file that gets its name only when it is complete and durable.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{Disk, DiskFile, OpenMode};

/// A file that does not have its final name yet. Until [`StagedFile::keep`] its name begins with `tmp`. If it is
/// dropped before, it is removed at once. After a crash, the next start removes it.
pub struct StagedFile<D: Disk> {
    disk: D,
    dir: PathBuf,
    name: String,
    staging: PathBuf,
    file: D::File,
    offset: u64,
    /// Whether all that was written is durable.
    synced: bool,
    kept: bool,
}

impl<D: Disk> StagedFile<D> {
    /// Creates a file that will be called `name` in `dir`. `by` tells apart writers that use the same name at the same
    /// time.
    pub fn create(disk: D, dir: &Path, name: &str, by: u64) -> io::Result<Self> {
        let staging = dir.join(format!("tmp{by}.{name}"));
        let file = disk.open(&staging, OpenMode::Truncate)?;
        let (dir, name) = (dir.to_owned(), name.to_owned());
        Ok(Self { disk, dir, name, staging, file, offset: 0, synced: true, kept: false })
    }

    /// Makes `bytes` the contents of the file `name` in `dir`, atomically. Durable on return.
    pub(crate) fn replace(disk: &D, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = Self::create(disk.clone(), dir, name, 0)?;
        file.write(bytes)?;
        file.sync()?;
        file.keep().map(drop)
    }

    /// Appends `bytes`.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.synced = false;
        self.file.write_at(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Makes what was written durable.
    pub fn sync(&mut self) -> io::Result<()> {
        self.file.sync()?;
        self.synced = true;
        Ok(())
    }

    /// Gives the synced file its final name, replacing a file that has it. Durable on return.
    pub fn keep(mut self) -> io::Result<PathBuf> {
        assert!(self.synced, "staged file renamed before it was synced");
        let path = self.dir.join(&self.name);
        self.disk.rename(&self.staging, &path)?;
        self.kept = true;
        self.disk.sync_dir(&self.dir)?;
        Ok(path)
    }
}

impl<D: Disk> Drop for StagedFile<D> {
    fn drop(&mut self) {
        if !self.kept {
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
    fn a_file_is_there_whole_or_not_at_all() {
        let (dir, path) = (Path::new("/snap"), Path::new("/snap/name"));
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
