//! `import` and `export`: convert a stopped member's data directory from etcd to Kontiki, and back.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};

use super::{member_paths, stopped::Stopped, verify::check_newest_snapshot, wal_dir};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        progress,
    },
    error::Fault,
    go, interchange,
    server::takeover::convert,
    storage::{Disk as _, OsDisk, placement::Target},
};

/// Makes a failure with exit code 1.
pub fn failed(text: String) -> Failure {
    Failure::new(Exit::Error, text)
}

/// Locks the directory `dir` until the result is dropped. None if another command has it, and `operation` does not wait.
pub(super) fn lock_directory(dir: &Path, operation: FlockOperation) -> Result<Option<File>, Fault> {
    let fault = |error| Fault::io(format!("lock {}", dir.display()), error);
    let file = File::options().read(true).open(dir).map_err(fault)?;
    match flock(&file, operation) {
        // On a file system without locks, the command works alone as far as it can tell.
        Ok(()) | Err(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(Some(file)),
        Err(Errno::AGAIN) => Ok(None),
        Err(error) => Err(fault(error.into())),
    }
}

/// A temporary directory. Dropping this removes it, also if old data was swapped into its place.
///
/// Its name is fixed, so the caller has to hold its parent with [`lock_directory`].
pub struct Staging(pub PathBuf);

impl Staging {
    /// Removes what an earlier try has left.
    pub fn new(dir: &Path) -> Result<Self, Failure> {
        Self::at(dir.join("handover.part"))
    }

    /// Makes an empty directory beside the file that is to be made in it.
    pub fn beside(file: &Path) -> Result<Self, Failure> {
        let mut path = file.as_os_str().to_owned();
        path.push(".salvage.part");
        let staging = Self::at(path.into())?;
        OsDisk
            .create_dir_all(&staging.0)
            .map_err(|error| Fault::io(format!("create {}", staging.0.display()), error))?;
        Ok(staging)
    }

    fn at(path: PathBuf) -> Result<Self, Failure> {
        if path.exists() {
            OsDisk
                .remove_dir_all(&path)
                .map_err(|error| failed(format!("remove {}: {}", path.display(), go::io_text(&error))))?;
        }
        Ok(Self(path))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // If this fails, the next try removes the directory.
        let _ = OsDisk.remove_dir_all(&self.0);
    }
}

/// `import` makes the directory Kontiki's, and keeps the old one beside it.
pub fn import(flags: &Flags) -> Outcome {
    let data = Path::new(flags.text("data-dir"));
    let report = convert::take_over_with(data, wal_dir(flags, data).as_deref(), progress::meter())?;
    emit(format!("{report}.\n").into())
}

/// `export` makes a new directory for etcd.
pub fn export(flags: &Flags) -> Outcome {
    let (data, output) = (Path::new(flags.text("data-dir")), Path::new(flags.text("output-dir")));
    let from = member_paths(flags, data)?;
    if !from.backend.is_dir() {
        return Err(failed(format!("{} is not a Kontiki data directory", data.display())));
    }
    let target = Target::new(&OsDisk, output, None)?;
    if !target.is_member_vacant() {
        return Err(failed(format!("{} already contains a member", output.display())));
    }
    let member = Stopped::open(&from)?;
    let meter = progress::meter();
    let step = meter.step("exporting", member.bytes());
    let log = member.log()?;
    check_newest_snapshot(&from, &log.snapshot_records)?;
    let tables = meter.count(member.flushed());
    let handed = target.fill(|to| interchange::hand_over(&OsDisk, &from, to, &tables))?;
    drop(step);
    emit(format!("etcd can start on {}: {handed}.\n", output.display()).into())
}
