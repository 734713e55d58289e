//! Detects that the file system of an archive directory was unmounted. That leaves an empty, writable directory, in
//! which the directory store would otherwise continue the backup on the wrong disk.
//!
//! It remembers the mount point instead of the device, whose number may change with each mount.

use std::{
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::{
    storage::{Disk as _, OpenMode, OsDisk, StagedFile, read_all},
    sync::{Mutex, lock},
};

/// The file in the member directory that records the archive's directory and its mount point, on two lines. It is kept
/// on disk because a mount is most often lost in a reboot.
const NOTE: &str = "kontiki-archive-mount";

pub(super) struct Mount {
    /// The mount point of the archive's directory at the last check.
    point: Mutex<PathBuf>,
    /// The member directory, in which the [`NOTE`] file is kept. `None` when a command opened the store.
    member: Option<PathBuf>,
}

impl Mount {
    pub fn of(dir: &Path, member: Option<PathBuf>) -> Self {
        let noted = member.as_deref().and_then(|member| read_note(member, dir));
        // Every mount point is on or below the root, so without a note the first check passes.
        let point = noted.unwrap_or_else(|| "/".into());
        Self { point: Mutex::new(point), member }
    }

    /// Fails if `dir` is no longer on or below its remembered mount point. If another file system was mounted further
    /// down, that mount point is remembered instead.
    pub fn check(&self, dir: &Path) -> io::Result<()> {
        // The call that follows reports why the directory can't be reached.
        let Ok(current) = mount_point(dir) else { return Ok(()) };
        let mut known = lock(&self.point);
        if !current.starts_with(&*known) {
            return Err(io::Error::other(format!(
                "the archive's file system is no longer mounted at {}: mount it again. If the archive has moved, \
                 remove member/{NOTE} from the data directory, and restart",
                known.display()
            )));
        }
        if *known != current
            && let Some(member) = &self.member
            && let Some(dir) = dir.to_str()
            && let Some(point) = current.to_str()
        {
            StagedFile::replace(&OsDisk, member, NOTE, format!("{dir}\n{point}\n").as_bytes())?;
        }
        *known = current;
        Ok(())
    }
}

/// Returns the mount point that the [`NOTE`] file in the directory `member` records, if the note is about `dir`.
fn read_note(member: &Path, dir: &Path) -> Option<PathBuf> {
    let file = OsDisk.open(&member.join(NOTE), OpenMode::Read).ok()?;
    let bytes = read_all(&file).ok()?;
    let lines = str::from_utf8(&bytes).ok()?.strip_suffix('\n')?;
    let (noted_dir, point) = lines.split_once('\n')?;
    if Path::new(noted_dir) == dir { Some(point.into()) } else { None }
}

/// Returns the canonical path of `dir`, or of its nearest ancestor that exists.
fn nearest_existing(dir: &Path) -> io::Result<PathBuf> {
    for ancestor in std::path::absolute(dir)?.ancestors() {
        match ancestor.join(".").canonicalize() {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => return result,
        }
    }
    Err(ErrorKind::NotFound.into())
}

/// Returns the mount point of the file system on which `dir` is, or would be created.
fn mount_point(dir: &Path) -> io::Result<PathBuf> {
    let mut point = nearest_existing(dir)?;
    let id = mount_id(&point)?;
    while let Some(parent) = point.parent()
        && mount_id(parent)? == id
    {
        point.pop();
    }
    Ok(point)
}

/// Returns an id for the mount that contains `path`. Before Linux 5.8 it falls back to the device number, which does
/// not reveal a bind mount within one file system.
fn mount_id(path: &Path) -> io::Result<u64> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
        if let Ok(found) = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID)
            && found.stx_mask & StatxFlags::MNT_ID.bits() != 0
        {
            return Ok(found.stx_mnt_id);
        }
    }
    Ok(path.metadata()?.dev())
}
