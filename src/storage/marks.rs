//! The marks of free disk space at which a member changes its behaviour. The member's log worker and the backend's
//! rewrites share them.
//!
//! ```text
//!   0 ── full ──┬── low ──┬── scarce ──┬── ample ──▶ free bytes
//!          FULL_BYTES  low_mark()   + AMPLE_BYTES
//! ```

use std::path::Path;

use super::Disk;

/// The free space below which a member is full, and stores no more entries. It is left for RocksDB's MANIFEST, the
/// `.snap` files and the file system's own metadata.
pub(crate) const FULL_BYTES: u64 = 2 << 20;

/// The part of the low mark that takes the writes which are in flight when a member becomes low, and the next WAL
/// segment.
const IN_FLIGHT_BYTES: u64 = 12 << 20;

/// The free space above the low mark from which a member keeps what is only convenient, such as old WAL segments, and
/// takes writes at full speed. It holds the write windows of several members twice: in the WAL and in the backend.
pub(crate) const AMPLE_BYTES: u64 = 512 << 20;

/// The free space that a flush must leave. It may use half of what is kept below the full mark, because a checkpoint
/// is what lets a full member remove WAL segments.
pub(crate) const AFTER_FLUSH_BYTES: u64 = FULL_BYTES / 2;

/// Returns the free space in bytes for the directory `dir`, or `u64::MAX` if that is unknown. A directory that is
/// missing or broken is reported by the code that uses it.
pub(crate) fn free_bytes(disk: &impl Disk, dir: &Path) -> u64 {
    disk.room(dir).unwrap_or(u64::MAX)
}

/// Returns the free space below which a member is low. A member that has just reached it can still flush the
/// `unflushed` bytes of its backend, and free compacted revisions in a step that needs `step` bytes.
pub(crate) fn low_mark(unflushed: u64, step: u64) -> u64 {
    FULL_BYTES + IN_FLIGHT_BYTES + unflushed + step
}
