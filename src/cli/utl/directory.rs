//! `import` and `export`: convert a stopped member's data directory from etcd to Kontiki, and back.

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

/// Makes a failure with exit code 1.
pub fn failed(text: String) -> Failure {
    Failure::new(Exit::Error, text)
}

/// A temporary directory with a fixed name, which one command has at a time. Dropping this removes it, also if old data was swapped
/// into its place.
pub struct Staging {
    pub path: PathBuf,
    _lock: LockFile<OsDisk>,
}

impl Staging {
    /// Takes the directory `path`, and empties it of what an interrupted command has left. None if another command has it.
    pub fn try_new(path: PathBuf) -> Result<Option<Self>, Fault> {
        let fault = |error| Fault::io(format!("create {}", path.display()), error);
        let Some(lock) = LockFile::try_acquire(&OsDisk, &path.with_extension("lock")).map_err(fault)? else {
            return Ok(None);
        };
        if path.exists() {
            OsDisk
                .remove_dir_all(&path)
                .map_err(|error| Fault::io(format!("remove {}", path.display()), error))?;
        }
        OsDisk.create_dir_all(&path).map_err(fault)?;
        Ok(Some(Self { path, _lock: lock }))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // If this fails, the next try removes the directory.
        let _ = OsDisk.remove_dir_all(&self.path);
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
    let check_vacant = || match target.is_member_vacant() {
        true => Ok(()),
        false => Err(Fault::Refused(format!("{} already contains a member", output.display()))),
    };
    // An occupied directory is refused before the source is opened, which may take minutes.
    check_vacant()?;
    let member = Stopped::open(&from)?;
    let meter = progress::meter();
    let step = meter.step("exporting", member.bytes());
    let log = member.log()?;
    check_newest_snapshot(&from, &log.snapshot_records)?;
    let tables = meter.count(member.flushed());
    let handed = target.fill(check_vacant, |to| interchange::hand_over(&OsDisk, &from, to, &tables))?;
    drop(step);
    emit(format!("etcd can start on {}: {handed}.\n", output.display()).into())
}
