//! Implements `utl archive restore --dry-run` for a data directory: finds the errors that would prevent the member from
//! being created, without writing to its directories.

use std::{io, os::unix::fs::MetadataExt as _, path::Path};

use rustix::{fs::Access, io::Errno};

use crate::{
    cli::scratch::Scratch,
    error::Fault,
    interchange::{self, NewMember},
    storage::{Disk as _, OsDisk, Paths, RocksBackend},
};

/// Creates the data directory of `member` inside `scratch` instead of at its real location. Then checks that the real
/// data and WAL directories are writable and have enough free space for it.
pub fn make_member(member: NewMember, tables: &RocksBackend, scratch: &Scratch) -> Result<(), Fault> {
    let target = Paths::new(&member.data, member.wal.as_deref());
    let copy = Paths::new(&scratch.path().join("dry-run"), None);
    let has_wal_dir = member.wal.is_some();
    let member = NewMember { data: copy.data.clone(), wal: None, ..member };
    interchange::make_member(&OsDisk, &member, tables, |dir| RocksBackend::open(dir, &Default::default()))?;
    let member_usage = disk_usage(if has_wal_dir { &copy.backend } else { &copy.member });
    let wal_usage = disk_usage(&copy.wal);

    // Remove the copy before checking free space, because the scratch directory may be on the target's disk.
    OsDisk
        .remove_dir_all(&copy.data)
        .map_err(|error| Fault::io(format!("remove {}", copy.data.display()), error))?;
    for (dir, usage) in [(&target.member, member_usage), (&target.wal, wal_usage)] {
        usage
            .and_then(|bytes| check_writable(dir, bytes))
            .map_err(|error| Fault::io(format!("create {}", dir.display()), error))?;
    }
    Ok(())
}

/// Checks that `dir` could be created, and that its file system has `bytes` of free space.
fn check_writable(dir: &Path, bytes: u64) -> io::Result<()> {
    let dir = OsDisk.resolve(dir)?;
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(&dir);
    rustix::fs::access(existing, Access::WRITE_OK | Access::EXEC_OK)?;
    if OsDisk.room(existing)? < bytes { Err(Errno::NOSPC.into()) } else { Ok(()) }
}

/// Returns the disk space in bytes allocated to the file at `path`, or to all files below it if it is a directory.
fn disk_usage(path: &Path) -> io::Result<u64> {
    if path.is_dir() {
        OsDisk.list(path)?.iter().map(|name| disk_usage(&path.join(name))).sum()
    } else {
        Ok(path.metadata()?.blocks() * 512)
    }
}
