//! Writes and reads etcd's database files. `snapshot save` writes one for etcd's own tools; `snapshot restore` reads
//! one.
//!
//! A backup is a bbolt file with etcd's buckets. Each bucket has the rows of one of Kontiki's tables:
//!
//! ```text
//!   tables of one moment ── write_database ──▶ file (+ SHA-256) ── bbolt::Database ──▶ tables again
//!                                                                       │
//!                          a new cluster's member ◀── make_member ◀── Reborn: without the old cluster
//! ```
//!
//! [`take_over`] and [`hand_over`] convert whole data directories of stopped members, which keep their identity.
//! [`inspect`] finds out beforehand what a takeover would meet.
//! [`adopt`] converts the snapshot that a leader of etcd sends to a member that is far behind.
//!
//! [`bbolt`] knows the file format. [`write_database`] and [`Reborn`] know which rows to keep. [`make_member`] adds
//! what else a data directory needs: a log and a snapshot's file, as etcd's `snapshot restore` makes them.
//!
//! Invariants: the keys of a bucket are ascending and unique; a file to read may hold any bytes; a data directory is
//! complete or does not exist; equal backups and arguments make equal members.

mod adopt;
mod backup;
mod backup_stream;
pub mod bbolt;
mod examine;
mod for_etcd;
mod handover;
mod inspect;
mod member;
pub(crate) mod replay;
mod restore_rows;
pub(crate) mod salvage;
pub(crate) mod takeover;

pub use adopt::adopt;
pub(crate) use backup::append_checksum;
pub use backup::{Checksum, Summary, check_version, checksum, has_checksum, summarize};
pub use backup_stream::{Plan, Sweep};
pub use examine::{Finding, examine};
pub(crate) use for_etcd::ForEtcd;
#[allow(deprecated)]
pub use handover::{Handed, caught_up, hand_over, take_over};
pub use inspect::{Inspection, inspect};
pub(crate) use member::make_member_with;
pub use member::{NewMember, make_member};
pub use restore_rows::Reborn;
#[doc(hidden)]
pub use takeover::Takeover;

use std::io;

use crate::{error::Fault, storage::DiskFile, table::Tables};

pub use crate::state::meta::OWN_META_PREFIX;

/// Writes `view` into `file` as etcd's database; returns its length in bytes.
pub fn write_database<F: DiskFile>(file: F, view: &impl Tables) -> Result<u64, Fault> {
    write_database_within(file, view, &mut || Ok(()))
}

/// The same. Before each row, it asks `room` whether the disk may take more.
pub(crate) fn write_database_within<F: DiskFile>(
    file: F,
    view: &impl Tables,
    room: &mut dyn FnMut() -> Result<(), Fault>,
) -> Result<u64, Fault> {
    let fault = |error: io::Error| Fault::io("write the backup", error);
    let mut writer = bbolt::Writer::new(file).map_err(fault)?;
    let mut refused = Ok(());
    let mut full = || {
        refused = room();
        refused.is_err()
    };
    let more = backup_stream::Rows::default().put(view, &mut writer, &mut full)?;
    refused?;
    assert!(!more, "rows remain after the backup was written");
    writer.finish().map_err(fault)
}
