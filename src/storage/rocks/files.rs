//! Inspects and preserves the files in a RocksDB directory without opening the database. RocksDB deletes every SST file
//! that its MANIFEST does not list, so the backend runs these checks before it lets RocksDB write.
#![allow(clippy::disallowed_methods, reason = "RocksDB's files are not behind the Disk seam")]

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use rustix::{
    fs::{FlockOperation, fcntl_lock},
    io::Errno,
};

use crate::{
    error::Fault,
    storage::{Disk as _, OsDisk, io_fault_mapper, lock_file::means_no_locks},
};

/// Builds the corruption error for a backend at `path` that has a missing or damaged file.
pub(super) fn corruption_fault(path: &Path, why: &str) -> Fault {
    Fault::corrupt(format!("{}: the backend is corrupt ({why})", path.display()))
}

/// Returns the names of the SST files in `dir`, or an empty list if `dir` does not exist.
pub(super) fn table_files(dir: &Path) -> Result<Vec<String>, Fault> {
    match OsDisk.list(dir) {
        Ok(names) => Ok(names.into_iter().filter(|name| name.ends_with(".sst")).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(io_fault_mapper("list", dir)(error)),
    }
}

/// Returns the names of RocksDB's `CURRENT` and `MANIFEST-*` files in `dir`.
pub(super) fn manifests(dir: &Path) -> Result<Vec<String>, Fault> {
    let mut names = OsDisk.list(dir).map_err(io_fault_mapper("list", dir))?;
    names.retain(|name| name == "CURRENT" || name.starts_with("MANIFEST-"));
    Ok(names)
}

/// Fails with [`Fault::Corrupt`] if `CURRENT`, which names the MANIFEST, is missing.
pub(super) fn check_current(dir: &Path) -> Result<(), Fault> {
    let current = dir.join("CURRENT");
    let exists = current.try_exists().map_err(io_fault_mapper("stat", &current))?;
    if !exists {
        return Err(corruption_fault(dir, &format!("{} is missing", current.display())));
    }
    Ok(())
}

/// Fails with [`Fault::Corrupt`] if RocksDB's current MANIFEST in `dir` is truncated in the middle of a record.
pub(super) fn check_manifest(dir: &Path) -> Result<(), Fault> {
    let Ok(name) = fs::read_to_string(dir.join("CURRENT")) else { return Ok(()) };
    let manifest = dir.join(name.trim_end());
    // RocksDB's own error says more about a file that is missing.
    let Ok(bytes) = fs::read(&manifest) else { return Ok(()) };
    if ends_with_a_record(&bytes) {
        return Ok(());
    }
    Err(Fault::corrupt(format!(
        "{} ends inside a record, due to corruption or a power loss, so the backend has reverted to an \
         earlier state",
        manifest.display()
    )))
}

/// Returns whether `bytes`, the contents of a MANIFEST, end at a record boundary. Parses RocksDB's log format: 32 KiB
/// blocks of fragments, each with a checksum (4 bytes), length (2), type (1) and data.
pub(super) fn ends_with_a_record(bytes: &[u8]) -> bool {
    const BLOCK: usize = 32 << 10;
    const HEADER: usize = 7;
    const FIRST: u8 = 2;
    const MIDDLE: u8 = 3;
    let mut complete = true;
    for block in bytes.chunks(BLOCK) {
        let mut rest = block;
        while let Some((&[.., low, high, kind], data)) = rest.split_first_chunk::<HEADER>() {
            let len = usize::from(u16::from_le_bytes([low, high]));
            let Some(after_fragment) = data.get(len..) else { return false };
            complete = kind != FIRST && kind != MIDDLE;
            rest = after_fragment;
        }
        // A full block ends with padding. In any other, the remaining bytes are a header that was cut off.
        if !rest.is_empty() && block.len() < BLOCK {
            complete = false;
        }
    }
    complete
}

/// If the MANIFEST in `dir` is truncated, preserves the SST files as hard links (or copies) in the directory `aside`,
/// replacing its earlier contents. Opening the database would make RocksDB delete the newest of them.
pub(super) fn keep_if_manifest_is_cut(dir: &Path, aside: &Path) -> Result<(), Fault> {
    if check_manifest(dir).is_ok() {
        return Ok(());
    }
    let names = table_files(dir)?;
    link_into_new_dir(dir, aside, &names).map_err(io_fault_mapper("preserve the SST files in", aside))?;
    tracing::warn!(
        path = %aside.display(),
        "the backend's MANIFEST ends inside a record; its SST files are preserved here, and can be removed \
         once the member is healthy"
    );
    Ok(())
}

/// Replaces the directory `to` with one that has hard links to, or copies of, the files `names` in `from`.
fn link_into_new_dir(from: &Path, to: &Path, names: &[String]) -> io::Result<()> {
    if to.try_exists()? {
        fs::remove_dir_all(to)?;
    }
    OsDisk.create_dir_all(to)?;
    for name in names {
        OsDisk.link_or_copy(&from.join(name), &to.join(name))?;
    }
    OsDisk.sync_dir(to)
}

/// Creates a symbolic link in the directory `to` for each SST file in `dir`.
pub(super) fn link_table_files(dir: &Path, to: &Path) -> Result<(), Fault> {
    let dir = std::path::absolute(dir).map_err(io_fault_mapper("resolve", dir))?;
    for name in table_files(&dir)? {
        std::os::unix::fs::symlink(dir.join(&name), to.join(&name))
            .map_err(io_fault_mapper("link in", to))?;
    }
    Ok(())
}

/// Takes a shared lock on RocksDB's `LOCK` file in `dir`, which keeps other processes from opening the database for
/// writing. Returns `None` if there is no such file, or if the file system has no locks.
pub(super) fn lock_shared(dir: &Path) -> Result<Option<File>, Fault> {
    let path = dir.join("LOCK");
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io_fault_mapper("open", &path))?,
    };
    match fcntl_lock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::AGAIN | Errno::ACCESS) => Err(Fault::Refused(format!(
            "{} is in use by another process. Stop that process first.",
            dir.display()
        ))),
        // No server can run on a file system without locks.
        Err(errno) if means_no_locks(errno) => Ok(None),
        Err(error) => Err(io_fault_mapper("lock", &path)(error.into())),
    }
}
