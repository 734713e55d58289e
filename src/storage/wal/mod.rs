//! The write-ahead log, in etcd's own format. It holds what raft must not forget.
//!
//! The log is a directory of segments, and each segment is a sequence of records. One chain of checksums runs through
//! all records:
//!
//! ```text
//! 0000000000000000-0000000000000000.wal   crc  metadata  snapshot{0,0}  entry… state  entry… state …
//! 0000000000000001-0000000000000a31.wal   crc  metadata  state          entry… state … ▏zeros, preallocated
//! ```
//!
//! Invariants:
//! - [`Wal::open`] recovers all that [`Wal::append`] with `sync`, [`Wal::save_snapshot_record`] or [`Wal::sync`]
//!   returned `Ok` for, or it fails: it never takes a corrupt log for a short one;
//! - what is recovered was written, in this order, and nothing in between is missing;
//! - before anything is appended, all bytes after the log's end are zeros, durably, so no stale record is ever read;
//! - a failed write or sync poisons the log: nobody knows then what is durable, so every later call fails.
//!
//! **Durable offsets.** The first record of each batch says how many bytes of its segment were durable when it was
//! written (field 100 of the record). Field 101 is that record's own checksum over place, type, chain and offset. etcd
//! skips both fields.
//!
//! - Damage at or after the furthest durable offset is what a crash leaves. A crash may lose any of the sectors that
//!   were not synced. So everything from the first damage on is cut off, even if later records look complete.
//! - Other damage is corruption: damage before a durable offset, damage to the checksum or the metadata at the head of
//!   a segment (the state there only repeats earlier segments), and damage in any segment but the last.
//! - If etcd wrote last, there is no such offset, and etcd's rule holds: a record that is cut off or has an empty
//!   sector is torn; all other damage is corruption.
//!
//! Each batch is covered only by the offset in the next one. So if the disk damages the newest batch alone, that looks
//! like a crash, except to `extent`.
//!
//! **A batch that was half written** and never acknowledged may come back in part. If its entries have a newer term
//! than the last state, [`Recovered::hard_state`] has their term without a vote: a vote in that term would have been
//! synced before.
//!
//! Left out: released segments are removed, not reused, because a reused one has no zeros at its end. If etcd stopped
//! after it wrote a received snapshot's record and before it wrote the state, and entries follow, the log is refused as
//! having a gap.

mod beginning;
mod content;
mod extent;
mod frame;
mod lookup;
mod recover;
mod salvage;
mod scrub;
mod segment;
mod segment_reader;
mod stored;
mod suffix;
#[cfg(test)]
mod tests;
mod writer;

use std::path::Path;

pub use recover::{Recovered, Survey, read, survey};
pub use writer::Wal;

pub use crate::deprecated::wal::*;

pub(crate) use beginning::{FirstCommand, first_command};
pub(crate) use extent::{END_MARK, EndMark, check_end, forget_end, is_replaced_by_etcd};
pub(crate) use lookup::{Lookup, Wanted};
pub(crate) use recover::locate;
pub(crate) use salvage::{Remains, identity, salvage, salvage_members};
pub(crate) use scrub::{Piece, Place, Scrub};
pub(super) use segment::hex;
pub(crate) use stored::StoredLog;
pub(crate) use suffix::Suffix;
pub(crate) use writer::retention::Surplus;

use super::{Disk, OpenMode, remove_durably};
use crate::{
    error::Fault,
    raft::LogId,
    types::{ClusterId, Index, NodeId},
};

/// Records are smaller than this: protobuf's limit of 2 GiB for a request, and room for the fields around it.
pub const RECORD_MAX: u64 = (2 << 30) + 256;

/// A record has at most so many bytes besides an entry's payload.
const RECORD_OVERHEAD: usize = 128;

// The largest proposal fits into a record, together with the entry's and the record's other fields.
const _: () = assert!(crate::wire::accept::PAYLOAD_BYTES_MAX as u64 + RECORD_OVERHEAD as u64 <= RECORD_MAX);

/// Which member the log belongs to (`etcdserverpb.Metadata`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The member.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
}

/// How a log is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// A segment that has reached this size is followed by the next. This is also the size that is preallocated.
    pub segment_bytes: u64,
    /// How many segments [`Wal::purge`] keeps at least; 0 keeps all.
    pub wals_max: usize,
    /// The snapshot that recovery starts from. The log must have a record of it. None for the newest.
    pub start: Option<LogId>,
    /// The index of a snapshot that is known to exist; the log should have its record. Recovery then skips the segments
    /// before it, unless that record and all newer ones are missing. 0 to read all.
    pub from: Index,
}

impl Default for WalOptions {
    /// etcd's values: 64 000 000 bytes, 5 segments.
    fn default() -> Self {
        Self { segment_bytes: 64_000_000, wals_max: 5, start: None, from: Index(0) }
    }
}

/// Refuses a log that another process has open, Kontiki or etcd. Both lock the segments that they may write.
pub fn check_unused<D: Disk>(disk: &D, dir: &Path) -> Result<(), Fault> {
    if !exists(disk, dir)? {
        return Ok(());
    }
    let Some(newest) = segment::list(disk, dir)?.pop() else { return Ok(()) };
    let path = newest.path(dir);
    let mut file = disk
        .open(&path, OpenMode::Write)
        .map_err(|error| Fault::io(format!("opening {}", path.display()), error))?;
    segment::lock(&mut file, &path)
}

/// Removes the log in `dir`, if there is one, and nothing else. A crash leaves its oldest segments, without a gap.
pub(crate) fn remove<D: Disk>(disk: &D, dir: &Path) -> Result<(), Fault> {
    if !exists(disk, dir)? {
        return Ok(());
    }
    for name in segment::list(disk, dir)?.into_iter().rev() {
        let path = name.path(dir);
        remove_durably(disk, &path)
            .map_err(|error| Fault::io(format!("removing {}", path.display()), error))?;
    }
    Ok(())
}

/// Whether a directory holds a log: any name that ends in `.wal`.
pub fn exists<D: Disk>(disk: &D, dir: &Path) -> Result<bool, Fault> {
    match disk.list(dir) {
        Ok(names) => Ok(names.iter().any(|name| name.ends_with(".wal"))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Fault::io(format!("listing {}", dir.display()), error)),
    }
}
