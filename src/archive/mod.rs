//! The archive of a continuous backup: full snapshots in etcd's format, and the log entries between them.
//!
//! ```text
//!   timeline   snapshot ──── delta ── delta ── delta ── delta      (gap)      snapshot ── delta ── …
//!                                       └ snapshot
//!              └──────────────────── chain ─────────────────┘                 └────── chain ───────
//! ```
//!
//! A *timeline* is the history of one cluster; a restored cluster begins another. A *delta* is an object that holds
//! consecutive committed entries, and its name identifies the entry that it follows. A *chain* is a snapshot and the
//! deltas that follow it without a gap: any point in a chain can be restored, by applying the entries to the snapshot.
//!
//! | to | use |
//! |---|---|
//! | read and write the objects | [`ArchiveStore`] |
//! | learn what can be restored, from the object names alone | [`Catalog::read`], [`Timeline::chains`] |
//! | find the timeline that a restore target refers to | [`Catalog::candidates`], [`Catalog::trace`] |
//! | read all objects and check them | [`verify`] |
//! | restore a backend to a point in time | [`Restore`] |
//! | write or read an encrypted archive | [`BackupKeys`] |
//!
//! Invariants: an object never changes; committed entries are the same on all members, so deltas may overlap; an object
//! may hold any bytes, and a damaged one is never applied. The member writes the archive (`server/backup/archiver`).

mod about;
mod catalog;
mod choice;
mod clocks;
mod dating;
mod delta;
mod fork;
pub(crate) mod key_id;
pub(crate) mod keys;
mod mem_store;
mod names;
mod options;
mod point;
mod replay;
mod restore;
pub(crate) mod snapshot_check;
mod store;
#[cfg(test)]
mod tests;
mod verify;

pub use about::Parent;
pub(crate) use about::{About, Fact};
pub use catalog::{Catalog, Chain, Gap, Timeline};
pub(crate) use choice::Ownership;
pub(crate) use clocks::{CLOCK_RECORDS_MAX, ClockSkew, ClockStep, SKEW_MS};
pub use delta::Delta;
pub(crate) use delta::{Run, encode};
pub(crate) use fork::{Overlap, find_fork};
pub(crate) use key_id::KeyId;
pub use keys::BackupKeys;
pub(crate) use keys::{Filter, KeySwitch, filter_whole};
pub use mem_store::MemStore;
pub use names::{DeltaName, SnapshotName, TimelineId};
pub(crate) use names::{Object, TIMELINES};
pub use options::{Archive, ArchiveOptions};
pub(crate) use point::Link;
pub use point::{Point, Target, UnixMillis};
pub(crate) use replay::{Observer, Step};
pub use restore::{Caveat, Progress, Restore, Restored};
pub(crate) use snapshot_check::{SnapshotCheck, UNDECRYPTABLE};
pub(crate) use store::PAGE_MAX;
pub use store::{ArchiveStore, Call, Listed, Upload};
pub(crate) use verify::{CHUNK_BYTES, verify_with};
pub use verify::{Damage, verify, verify_encrypted};
