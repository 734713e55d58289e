//! Private temporary directories for restores from an archive and for `ctl trial`. Their files hold a copy of all keys,
//! so they must not be left behind.
//!
//! Each directory has a lock file, which is created first and removed last. The kernel releases the lock when a process
//! is killed, so a later run can recognize an abandoned directory and remove it.
#![allow(clippy::disallowed_methods, reason = "it works on files of production only")]

use std::{
    fs::{self, File, TryLockError},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use super::fail::{Exit, Failure};
use crate::{
    go,
    storage::{Disk as _, OsDisk},
};

const PREFIX: &str = "kontiki-archive-";
const TRIAL_PREFIX: &str = "kontiki-trial-";
const SUFFIX: &str = ".archive.part";
const LOCK: &str = "kontiki-scratch.lock";

/// A private temporary directory for the files of a restore or a trial, with its open lock file. The directory is
/// removed when this value is dropped.
pub struct Scratch {
    path: PathBuf,
    /// `None` once the directory is being removed.
    lock: Option<File>,
}

impl Scratch {
    /// Creates a scratch directory with a unique name in `dir`, and removes any abandoned scratch directories in `dir`.
    pub fn within(dir: &Path) -> Result<Self, Failure> {
        Self::create_unique(dir, PREFIX)
    }

    /// Creates a uniquely named scratch directory in `dir` for the data of the learner that `ctl trial` runs. Like
    /// [`Self::within`], it removes abandoned ones.
    pub fn for_trial(dir: &Path) -> Result<Self, Failure> {
        Self::create_unique(dir, TRIAL_PREFIX)
    }

    fn create_unique(dir: &Path, prefix: &str) -> Result<Self, Failure> {
        remove_abandoned(dir);
        if let Ok(scratch) = Self::create_with_random_name(dir, prefix) {
            return Ok(scratch);
        }
        // Retry once: another run may mistake the directory for abandoned just before it is locked.
        Self::create_with_random_name(dir, prefix)
    }

    fn create_with_random_name(dir: &Path, prefix: &str) -> Result<Self, Failure> {
        let name = format!("{prefix}{:016x}", rand::random::<u64>());
        Self::create(&dir.join(name))
    }

    /// Creates a scratch directory next to `target` and named after it. Also removes abandoned scratch directories
    /// there and in `TMPDIR`.
    pub fn beside(target: &Path) -> Result<Self, Failure> {
        let mut path = OsDisk.resolve(target).map_err(|error| cannot_create(target, &error))?;
        path.as_mut_os_string().push(SUFFIX);
        if let Some(parent) = path.parent() {
            remove_abandoned(parent);
        }
        remove_abandoned(&std::env::temp_dir());
        // If this fails, creating the directory reports the error.
        let _ = remove_without_lock(&path);
        Self::create(&path)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn create(path: &Path) -> Result<Self, Failure> {
        let lock = create_and_lock(path).map_err(|error| cannot_create(path, &error))?;
        Ok(Self { path: path.to_owned(), lock: Some(lock) })
    }

    /// Takes ownership of the scratch directory at `path` if the process that created it has exited. Returns `None` if
    /// it can't be locked.
    fn claim_if_abandoned(path: PathBuf) -> Option<Self> {
        let lock = File::options().read(true).write(true).open(path.join(LOCK)).ok()?;
        lock.try_lock().ok()?;
        if is_removed(&lock).ok()? {
            return None;
        }
        Some(Self { path, lock: Some(lock) })
    }

    fn remove(&mut self) -> io::Result<()> {
        for name in OsDisk.list(&self.path)?.iter().filter(|name| *name != LOCK) {
            remove_all(&self.path.join(name))?;
        }
        fs::remove_file(self.path.join(LOCK))?;
        // Close the lock file first, because NFS does not delete a file that is open.
        drop(self.lock.take());
        fs::remove_dir(&self.path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            diag!("Warning: failed to remove {}: {}.", self.path.display(), go::io_text(&error));
        }
    }
}

/// Creates the private directory `path` with its lock file, and returns that file, locked. Fails if another run has
/// taken the new directory for an abandoned one.
fn create_and_lock(path: &Path) -> io::Result<File> {
    fs::DirBuilder::new().mode(0o700).create(path)?;
    let lock = File::create_new(path.join(LOCK))?;
    // Other lock errors are ignored: on a file system without locks, no other run gets the lock either.
    let is_locked_by_other = matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
    if is_locked_by_other || is_removed(&lock)? {
        return Err(ErrorKind::AlreadyExists.into());
    }
    Ok(lock)
}

/// Returns whether `file` has been removed since it was opened.
fn is_removed(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.nlink() == 0)
}

/// Removes the scratch directories in `dir` that were left behind by processes that have exited.
pub fn remove_abandoned(dir: &Path) {
    let Ok(names) = OsDisk.list(&dir.join(".")) else { return };
    for name in &names {
        let id = name.strip_prefix(PREFIX).or(name.strip_prefix(TRIAL_PREFIX));
        let is_unique = id.is_some_and(|id| u64::from_str_radix(id, 16).is_ok());
        if (is_unique || name.ends_with(SUFFIX)) && is_own_directory(&dir.join(name)) {
            // Dropping a `Scratch` removes its directory.
            drop(Scratch::claim_if_abandoned(dir.join(name)));
        }
    }
}

/// Removes a scratch directory left by an older Kontiki version that created no lock file. Does nothing if it contains
/// anything but the files of a restore.
fn remove_without_lock(dir: &Path) -> io::Result<()> {
    let names = OsDisk.list(dir)?;
    let has_only_restore_files =
        names.iter().all(|name| matches!(name.as_str(), "tables" | "fetched" | "snapshot.db"));
    if !is_own_directory(dir) || !has_only_restore_files {
        return Ok(());
    }
    for name in &names {
        remove_all(&dir.join(name))?;
    }
    fs::remove_dir(dir)
}

/// Returns whether `path` is a directory that the current user owns. A symbolic link does not count.
fn is_own_directory(path: &Path) -> bool {
    let Ok(metadata) = path.symlink_metadata() else { return false };
    metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw()
}

fn remove_all(path: &Path) -> io::Result<()> {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

fn cannot_create(path: &Path, error: &io::Error) -> Failure {
    let cause = match error.kind() {
        ErrorKind::AlreadyExists => "it exists; unless another restore is using it, remove it".into(),
        _ => go::io_text(error),
    };
    Failure::new(Exit::Io, format!("create {}: {cause}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leaves the scratch directory on disk and unlocked, as a killed process would, and returns its path.
    fn abandon(mut scratch: Scratch) -> PathBuf {
        let path = scratch.path.clone();
        fs::create_dir_all(path.join("tables/data")).unwrap();
        scratch.lock.take().unwrap().unlock().unwrap();
        std::mem::forget(scratch);
        path
    }

    #[test]
    fn the_next_run_removes_only_abandoned_scratch_directories() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        let within = || Scratch::within(dir.path()).unwrap();
        let beside = |name| Scratch::beside(&at(name));
        fs::rename(abandon(within()), at("saved")).unwrap();
        std::os::unix::fs::symlink("saved", at("kontiki-archive-1")).unwrap();
        let foreign = ["saved/tables", "kontiki-archive-2/notes", "foreign.archive.part/notes"].map(at);
        foreign.iter().for_each(|path| fs::create_dir_all(path).unwrap());
        fs::create_dir_all(at("old.archive.part/tables")).unwrap();
        let running = [within(), beside("running").unwrap()];
        let killed = [within(), beside("killed").unwrap()].map(abandon);

        let finished = within().path().to_owned();
        assert!(!finished.exists() && !killed.iter().any(|path| path.exists()));
        abandon(beside("killed").unwrap());
        let created = ["killed", "old", "running", "foreign"].map(|name| beside(name).is_ok());
        assert_eq!(created, [true, true, false, false]);
        assert!(foreign.iter().all(|path| path.exists()) && running.iter().all(|own| own.path().exists()));
    }
}
