//! Notices that the file system of a directory was unmounted, which leaves an empty directory that can be written.
//!
//! It remembers the mount point, and not the device, whose number may change with each mount.

use std::{
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::sync::{Mutex, lock};

/// The mount point that a directory had at the last check.
pub(super) struct Mount(Mutex<PathBuf>);

impl Mount {
    pub fn unknown() -> Self {
        Self(Mutex::new(PathBuf::new()))
    }

    /// Fails if `dir` is no longer below its mount point. A mount that appears further down takes that one's place.
    pub fn check(&self, dir: &Path) -> io::Result<()> {
        // The call that follows reports why the directory can't be reached.
        let Ok(current) = mount_point(dir) else { return Ok(()) };
        let mut known = lock(&self.0);
        if !current.starts_with(&*known) {
            return Err(io::Error::other(format!(
                "the archive's file system is no longer mounted at {}: mount it again, or restart if the archive has moved",
                known.display()
            )));
        }
        *known = current;
        Ok(())
    }
}

/// The mount point of the file system on which `dir` is, or would be created.
fn mount_point(dir: &Path) -> io::Result<PathBuf> {
    let dir = std::path::absolute(dir)?;
    let mut found = dir.ancestors().map(|dir| dir.join(".").canonicalize());
    let existing =
        found.find(|found| !found.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound));
    let mut point = existing.ok_or(ErrorKind::NotFound)??;
    let id = mount_id(&point)?;
    while let Some(parent) = point.parent()
        && mount_id(parent)? == id
    {
        point.pop();
    }
    Ok(point)
}

/// The device stands in before Linux 5.8; it does not show a bind mount within one file system.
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
