//! The file `member/kontiki-reserve`, which holds disk space for the member's next start. It has no contents. A start
//! on a disk that another program has filled removes it, and the member creates it again when there is space.

use std::{io, path::PathBuf};

use super::{Disk, DiskFile as _, OpenMode, Paths, ignore_not_found, remove_durably};
use crate::knob::Knob;

/// The smallest and the largest size of the file, in bytes.
const BYTES_MIN: Knob<u64> = Knob::new("reserve.bytes_min", 8 << 20, 4_096..=65_536);
const BYTES_MAX: u64 = 40 << 20;

fn path(paths: &Paths) -> PathBuf {
    paths.member.join("kontiki-reserve")
}

/// Returns the size of the file for a backend that needs `rewrite_bytes` to free space. Half of that is more than a
/// memtable, which a start after a crash fills again from the WAL.
pub(crate) fn bytes_for(rewrite_bytes: u64) -> u64 {
    (rewrite_bytes / 2).clamp(BYTES_MIN.get(), BYTES_MAX)
}

/// Creates the file if it is missing, and makes it hold at least `bytes`.
pub(crate) fn ensure(disk: &impl Disk, paths: &Paths, bytes: u64) -> io::Result<()> {
    // Allocating again also fills the holes of a sparse copy.
    disk.open(&path(paths), OpenMode::Create)?.allocate(bytes)
}

/// Removes the file if it exists.
pub(crate) fn release(disk: &impl Disk, paths: &Paths) -> io::Result<()> {
    ignore_not_found(remove_durably(disk, &path(paths)))
}
