//! Names and empties the directories `damaged-N`, in which a repair keeps the files that it has replaced.
//!
//! The member never reads those files again. So they stay only while the disk has space to spare, and `cause.txt`
//! remains after them.

use std::path::{Path, PathBuf};

use super::{Disk, Paths};

const PREFIX: &str = "damaged-";

/// Returns the path of `damaged-N` in the data directory `data`.
pub(crate) fn path(data: &Path, number: u64) -> PathBuf {
    data.join(format!("{PREFIX}{number}"))
}

/// Returns the number N of each `damaged-N` among the `names` of a data directory's entries, oldest first.
pub(crate) fn numbers(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> =
        names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok()).collect();
    numbers.sort_unstable();
    numbers
}

/// Deletes the member's files from the `damaged-N` directory `dir`. A failure is only logged.
pub(crate) fn delete_member_files(disk: &impl Disk, dir: &Path) {
    let member = Paths::new(dir, None).member;
    if !disk.exists(&member).unwrap_or(false) {
        return;
    }
    match disk.remove_dir_all(&member) {
        Ok(()) => tracing::warn!(
            path = %member.display(),
            "deleted the files that a repair had replaced, because the member needs their disk space"
        ),
        Err(error) => tracing::warn!(%error, "failed to remove {}", member.display()),
    }
}

/// Empties `damaged-N` directories, oldest first, until `needed` bytes are free for the member with these `paths`. The
/// directory with the number `spared` stays as it is.
pub(crate) fn free_up_space(disk: &impl Disk, paths: &Paths, needed: u64, spared: Option<u64>) {
    if !lacks_space(disk, paths, needed) {
        return;
    }
    let names = disk.list(&paths.data).unwrap_or_default();
    for number in numbers(&names) {
        if Some(number) != spared && lacks_space(disk, paths, needed) {
            delete_member_files(disk, &path(&paths.data, number));
        }
    }
}

/// Returns whether the member's disk is known to have fewer than `needed` bytes free.
fn lacks_space(disk: &impl Disk, paths: &Paths, needed: u64) -> bool {
    disk.room(&paths.member).is_ok_and(|free_bytes| free_bytes < needed)
}

/// Deletes `member/kontiki.broken`, the links to the table files that a start keeps if RocksDB's MANIFEST was cut off,
/// as a full disk may leave it. They hold the space of all files that have been rewritten since. Call this only on a
/// member that has started, because its WAL then had all that the backend had lost.
pub(crate) fn remove_kept_table_files(disk: &impl Disk, paths: &Paths) {
    let dir = paths.backend.with_extension("broken");
    if !disk.exists(&dir).unwrap_or(false) {
        return;
    }
    match disk.remove_dir_all(&dir) {
        Ok(()) => {
            tracing::warn!(path = %dir.display(), "deleted old table files, because the member needs their space")
        }
        Err(error) => tracing::warn!(%error, "failed to remove {}", dir.display()),
    }
}
