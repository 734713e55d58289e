//! Names and switches the directories that hold the generations of the RocksDB backend. Each installed snapshot creates
//! the next generation in a directory of its own, so that it replaces the previous one atomically.
//!
//! ```text
//!   member/kontiki/                the files of the initial generation
//!   member/kontiki/tables-1.new/   being filled: startup ignores it
//!   member/kontiki/tables-1/       has replaced the initial generation, and is in use
//! ```
//!
//! One rename switches to the new generation. The directory with the highest number is in use. All others are
//! leftovers, which are removed by the next startup at the latest. The snapshot directories of `snapshot_dir` are kept
//! here too, and are left alone.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{Disk, ignore_not_found, snapshot_dir};

const PREFIX: &str = "tables-";
const STAGING: &str = ".new";

/// The directory of one generation of the backend: `member/kontiki` for the initial one, and `member/kontiki/tables-N`
/// after N installed snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TablesDir {
    home: PathBuf,
    /// The generation number of this backend directory: 0 for the initial one, and one higher for each replacement by a
    /// snapshot.
    number: u64,
}

/// Parses the generation number `N` from a directory name `tables-N` or `tables-N.new`. Returns `None` for other names,
/// such as the files of the initial generation.
fn parse_generation(name: &str) -> Option<u64> {
    name.strip_suffix(STAGING).unwrap_or(name).strip_prefix(PREFIX)?.parse().ok()
}

impl TablesDir {
    /// Returns the newest complete backend generation in `home`, which is generation 0 (`home` itself) if there is no
    /// `tables-N` directory.
    pub fn current(disk: &impl Disk, home: &Path) -> io::Result<Self> {
        let names = match disk.list(home) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let number = names
            .iter()
            .filter(|name| !name.ends_with(STAGING))
            .filter_map(|name| parse_generation(name))
            .max()
            .unwrap_or(0);
        Ok(Self { home: home.to_owned(), number })
    }

    pub fn path(&self) -> PathBuf {
        match self.number {
            0 => self.home.clone(),
            number => self.home.join(format!("{PREFIX}{number}")),
        }
    }

    /// Returns the directory of the next backend generation, which will replace this one.
    pub fn next(&self) -> Self {
        Self { home: self.home.clone(), number: self.number + 1 }
    }

    /// Returns the path of the staging directory, `tables-N.new`, in which to build this backend generation. Removes
    /// any leftover directory at that path.
    pub fn stage(&self, disk: &impl Disk) -> io::Result<PathBuf> {
        assert!(self.number > 0, "the initial backend directory cannot replace another");
        let staging = self.staging();
        ignore_not_found(disk.remove_dir_all(&staging))?;
        Ok(staging)
    }

    fn staging(&self) -> PathBuf {
        self.home.join(format!("{PREFIX}{}{STAGING}", self.number))
    }

    /// Makes this backend generation the current one by durably renaming its staging directory, which must already be
    /// filled and synced.
    pub fn activate(&self, disk: &impl Disk) -> io::Result<()> {
        self.adopt(disk, &self.staging())
    }

    /// Makes the synced database in `dir` the current backend, by durably renaming it to this generation's directory.
    /// `dir` must be beside the generations' directories.
    pub fn adopt(&self, disk: &impl Disk, dir: &Path) -> io::Result<()> {
        disk.rename(dir, &self.path())?;
        disk.sync_dir(&self.home)?;
        assert!(Self::current(disk, &self.home)? == *self, "backend directory is not the current one");
        Ok(())
    }

    /// Removes the staging directory of this backend generation, to abandon an unfinished replacement.
    pub fn discard_staging(&self, disk: &impl Disk) -> io::Result<()> {
        ignore_not_found(disk.remove_dir_all(&self.staging()))
    }

    /// Removes the files of this backend generation, after a newer one has replaced it.
    pub fn remove(&self, disk: &impl Disk) -> io::Result<()> {
        if self.number > 0 {
            return ignore_not_found(disk.remove_dir_all(&self.path()));
        }
        // The initial generation's directory also holds the later generations, so only its files can be removed.
        for name in self.names(disk)?.iter().filter(|name| parse_generation(name).is_none()) {
            ignore_not_found(disk.remove_file(&self.home.join(name)))?;
        }
        Ok(())
    }

    /// Returns the entries of the backend's directory that belong to any generation, which is all except the snapshot
    /// transfer directories.
    fn names(&self, disk: &impl Disk) -> io::Result<Vec<String>> {
        let mut names = disk.list(&self.home)?;
        names.retain(|name| !name.starts_with(snapshot_dir::PREFIX));
        Ok(names)
    }

    /// Removes all backend generations and staging directories except this generation, which must be the current, open
    /// one.
    pub fn remove_other_generations(&self, disk: &impl Disk) -> io::Result<()> {
        assert!(
            Self::current(disk, &self.home)? == *self,
            "current backend directory changed during cleanup"
        );
        for name in self.names(disk)? {
            match parse_generation(&name) {
                Some(number) if number == self.number && !name.ends_with(STAGING) => {}
                Some(_) => ignore_not_found(disk.remove_dir_all(&self.home.join(name)))?,
                // A name without a number is a file of the initial generation.
                None if self.number == 0 => {}
                None => ignore_not_found(disk.remove_file(&self.home.join(name)))?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{DiskFile, EIO, MemDisk, OpenMode, read_all};

    fn home() -> &'static Path {
        Path::new("/data/kontiki")
    }

    fn fill(disk: &MemDisk, dir: &Path, with: &[u8]) -> io::Result<()> {
        disk.create_dir_all(dir)?;
        let mut file = disk.open(&dir.join("CURRENT"), OpenMode::Truncate)?;
        file.write_at(0, with)?;
        file.sync()?;
        disk.sync_dir(dir)
    }

    /// Returns the contents of the `CURRENT` file of the backend generation in use.
    fn held(disk: &MemDisk) -> Vec<u8> {
        let dir = TablesDir::current(disk, home()).expect("no fault").path();
        read_all(&disk.open(&dir.join("CURRENT"), OpenMode::Read).expect("they are there")).expect("no fault")
    }

    fn replace(disk: &MemDisk, with: &[u8]) -> io::Result<()> {
        let old = TablesDir::current(disk, home())?;
        let new = old.next();
        fill(disk, &new.stage(disk)?, with)?;
        new.activate(disk)?;
        old.remove(disk)
    }

    #[test]
    fn interrupted_replacement_leaves_the_old_or_new_backend_complete() {
        for (old, new) in [(b"1", b"2"), (b"2", b"3")] {
            let whole = MemDisk::new();
            fill(&whole, home(), b"1").expect("no fault");
            if old == b"2" {
                replace(&whole, b"2").expect("no fault");
            }
            for step in 0.. {
                let disk = whole.fork();
                disk.fail_at(disk.operations() + step, EIO);
                let done = replace(&disk, new).is_ok();
                for survives in [0, 1] {
                    let disk = disk.fork();
                    disk.crash(|choices| survives % choices);
                    let held = held(&disk);
                    assert!(held == new || held == old && !done, "step {step}: {held:?}");
                    TablesDir::current(&disk, home())
                        .and_then(|dir| dir.remove_other_generations(&disk))
                        .expect("no fault");
                    assert_eq!(self::held(&disk), held);
                    assert_eq!(disk.list(home()).expect("no fault").len(), 1, "nothing else is left");
                }
                if done {
                    assert!(step > 6, "it fills, syncs, renames, syncs, removes");
                    break;
                }
            }
        }
    }
}
