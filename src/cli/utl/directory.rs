//! The commands `utl import` and `utl export`, which convert a stopped member's data directory from etcd's format to
//! Kontiki's, and back.

use std::path::{Path, PathBuf};

use super::{member_paths, stopped::Stopped, verify::check_newest_snapshot, wal_dir};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        progress,
    },
    error::Fault,
    interchange,
    server::takeover::convert,
    storage::{Disk as _, OsDisk, lock_file::LockFile, placement::Target},
};

/// Creates a failure with the message `text` and exit code 1.
pub fn failed(text: String) -> Failure {
    Failure::new(Exit::Error, text)
}

/// A temporary directory at a fixed path, locked so that only one command uses it at a time. Dropping this value
/// removes whatever is at that path, including old data that was swapped there.
pub struct Staging {
    pub path: PathBuf,
    _lock: LockFile<OsDisk>,
}

impl Staging {
    /// Locks and creates the staging directory `path`, deleting anything that an interrupted command left in it.
    /// Returns `None` if another command holds the lock.
    pub fn try_new(path: PathBuf) -> Result<Option<Self>, Fault> {
        let cannot_create = |error| Fault::io(format!("create {}", path.display()), error);
        let lock_path = path.with_extension("lock");
        let Some(lock) = LockFile::try_acquire(&OsDisk, &lock_path).map_err(cannot_create)? else {
            return Ok(None);
        };
        if path.exists() {
            OsDisk
                .remove_dir_all(&path)
                .map_err(|error| Fault::io(format!("remove {}", path.display()), error))?;
        }
        OsDisk.create_dir_all(&path).map_err(cannot_create)?;
        Ok(Some(Self { path, _lock: lock }))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // If this fails, the next run removes the directory.
        let _ = OsDisk.remove_dir_all(&self.path);
    }
}

/// Runs `utl import`: converts an etcd data directory to Kontiki's format in place, and keeps etcd's original files.
pub fn import(flags: &Flags) -> Outcome {
    let data = Path::new(flags.text("data-dir"));
    let report = convert::take_over_with(data, wal_dir(flags, data).as_deref(), progress::meter())?;
    emit(format!("{report}.\n").into())
}

/// Runs `utl export`: writes a new data directory for etcd from a stopped Kontiki member's data directory.
pub fn export(flags: &Flags) -> Outcome {
    let data = Path::new(flags.text("data-dir"));
    let output = Path::new(flags.text("output-dir"));
    let from = member_paths(flags, data)?;
    if !from.backend.is_dir() {
        return Err(failed(format!("{} is not a Kontiki data directory", data.display())));
    }
    let target = Target::new(&OsDisk, output, None)?;
    let check_vacant = || {
        if !target.is_member_vacant() {
            return Err(Fault::Refused(format!("{} already contains a member", output.display())));
        }
        Ok(())
    };
    // Reject an occupied output directory before opening the source, which may take minutes.
    check_vacant()?;

    let member = Stopped::open(&from)?;
    let meter = progress::meter();
    let step = meter.step("exporting", member.bytes());
    let log = member.log()?;
    check_newest_snapshot(&from, &log.snapshot_records)?;
    let tables = meter.count(member.flushed());
    let report = target.fill(check_vacant, |to| interchange::hand_over(&OsDisk, &from, to, &tables))?;
    drop(step);
    emit(format!("etcd can start on {}: {report}.\n", output.display()).into())
}
