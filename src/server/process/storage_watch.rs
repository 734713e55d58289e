//! Monitors and maintains a running member's storage once a second. It has a thread of its own, because a file system
//! call may hang.
//!
//! It stops the member if its files are gone or RocksDB has failed in the background, updates the [`QuotaGrace`],
//! and maintains the snapshot transfers.
#![allow(clippy::disallowed_methods, reason = "it works on files of production only")]

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{production::Production, quota_grace::QuotaGrace};
use crate::{
    error::{Advice, Fault},
    server::member::{Handle, StopReason},
    storage::{Backend as _, Disk as _, OsDisk, Paths},
};

const EVERY: Duration = Duration::from_secs(1);

impl Handle<Production> {
    /// Starts the thread that checks the member's files and backend once a second, until the member stops. Call it
    /// before clients are served.
    pub(crate) fn watch_storage(&self) -> Result<(), Fault> {
        let mut watch = StorageWatch::new(self.paths())?;
        // A fatal error in this first check stops the member as in a later one, so that damage leads to a repair.
        watch.run_checks(self);
        let member = self.downgrade();
        let started = self.runtime().threads.spawn("storage watch", move |mut stop| {
            while stop.sleep(EVERY) {
                let Some(handle) = member.upgrade() else { return };
                if !watch.run_checks(&handle) {
                    return;
                }
            }
        });
        started.map_err(|error| Fault::io("start the thread that watches the storage", error))
    }
}

struct StorageWatch {
    /// The path and an open handle of each of the member's directories. They are kept open so that a replacement
    /// directory can't get the same inode.
    directories: Vec<(PathBuf, File)>,
    /// The file name of the newest WAL segment seen so far.
    segment: Option<String>,
    grace: QuotaGrace,
}

impl StorageWatch {
    fn new(paths: &Paths) -> Result<Self, Fault> {
        let mut directories = Vec::new();
        for dir in [&paths.member, &paths.wal, &paths.snap, &paths.backend] {
            let file =
                File::open(dir).map_err(|error| Fault::io(format!("open {}", dir.display()), error))?;
            directories.push((dir.clone(), file));
        }
        Ok(Self { directories, segment: None, grace: QuotaGrace::default() })
    }

    /// Runs one round of storage checks and maintenance. Returns `false` if it found a fatal error and stopped the
    /// member.
    fn run_checks(&mut self, handle: &Handle<Production>) -> bool {
        if let Err(fault) = self.check_files(handle.paths()) {
            // Stop without a repair, which would cover up that files are gone.
            handle.stop(StopReason::Failed(fault));
            return false;
        }
        handle.or_stop(self.tend_backend(handle)).is_some()
    }

    fn tend_backend(&mut self, handle: &Handle<Production>) -> Result<(), Fault> {
        handle.links().tend_transfers(handle.applied());
        let state = handle.state();
        let tables = state.tables();
        tables.check_present()?;
        tables.check()?;
        let quota = handle.settings().limits.quota_bytes_max;
        let allowance = self.grace.allowance(tables, quota)?;
        handle.stats().quota_allowance.set(allowance);
        Ok(())
    }

    /// Fails if one of the member's directories or its newest WAL segment was deleted, moved or unmounted. Writes to
    /// files that are already open would still succeed then, but be lost.
    fn check_files(&mut self, paths: &Paths) -> Result<(), Fault> {
        for (path, opened) in &self.directories {
            match is_same_file(path, opened) {
                Ok(true) => {}
                Ok(false) => return Err(missing_path_fault(path)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Err(missing_path_fault(path));
                }
                Err(error) => return Err(Fault::io(format!("stat {}", path.display()), error)),
            }
        }

        // Listing needs a file descriptor, and clients may have taken all. The next round tries again.
        let Ok(names) = OsDisk.list(&paths.wal) else { return Ok(()) };
        let newest = names.into_iter().rfind(|name| name.ends_with(".wal"));
        if newest.is_none() || newest < self.segment {
            let missing = self.segment.as_deref().unwrap_or("*.wal");
            return Err(missing_path_fault(&paths.wal.join(missing)));
        }
        self.segment = newest;
        Ok(())
    }
}

/// Returns whether `path` still leads to the file or directory that was `opened`.
fn is_same_file(path: &Path, opened: &File) -> io::Result<bool> {
    let current = fs::metadata(path)?;
    let original = opened.metadata()?;
    Ok(current.dev() == original.dev() && current.ino() == original.ino())
}

fn missing_path_fault(path: &Path) -> Fault {
    Fault::corrupt(Advice::Replace.after(&format!(
        "{} was deleted, moved or unmounted while this member ran, so its writes would be lost. Put it back and start \
         the member again. The rest of this message applies only if it no longer exists",
        path.display()
    )))
}
