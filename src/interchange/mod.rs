//! Converts between Kontiki's backend and etcd's database files. `snapshot save` writes such a file, which etcd's own
//! tools can read, and `snapshot restore` reads one.
//!
//! A backup is a bbolt file with etcd's buckets. Each bucket holds the rows (key-value records) of one backend table:
//!
//! ```text
//!   view of the backend  ── write_database ──▶ file (+ SHA-256) ── bbolt::Database ──▶ backend rows
//!                                                                       │
//!                          a new cluster's member ◀── make_member ◀── RestoreRows: without the old cluster
//! ```
//!
//! [`take_over`] (etcd to Kontiki) and [`hand_over`] (Kontiki to etcd) convert the whole data directory of a stopped
//! member, which keeps its identity. [`inspect`] reports in advance what problems a takeover would run into. [`adopt`]
//! converts the snapshot that an etcd leader sends to a member that is far behind.
//!
//! [`bbolt`] implements the file format. [`write_database`] and [`RestoreRows`] decide which rows to keep.
//! [`make_member`] adds the rest of a data directory, a WAL and a `.snap` file, as etcd's `snapshot restore` does.
//!
//! Invariants: the keys of a bucket are ascending and unique; an input file may hold arbitrary bytes; a data directory
//! is complete or does not exist; the same backup and arguments always produce the same member.

mod adopt;
mod backup;
mod backup_rows;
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
pub(crate) use backup_rows::BackupRows;
pub use backup_stream::{BackupStream, Plan};
pub use examine::{Finding, examine};
pub(crate) use for_etcd::ForEtcd;
#[allow(deprecated)]
pub use handover::{Handed, caught_up, hand_over, take_over};
pub use inspect::{Inspection, inspect};
pub(crate) use member::make_member_with;
pub use member::{NewMember, make_member};
pub use restore_rows::RestoreRows;
#[doc(hidden)]
pub use takeover::Takeover;

pub use crate::deprecated::interchange::*;

use std::io;

use crate::{error::Fault, storage::DiskFile, table::Tables};

pub use crate::state::meta::OWN_META_PREFIX;

/// Writes the backend rows in `view` to `file` as an etcd (bbolt) database, and returns the file's length in bytes.
pub fn write_database<F: DiskFile>(file: F, view: &impl Tables) -> Result<u64, Fault> {
    write_database_within(file, view, &mut || Ok(()))
}

/// Writes `view` to `file` as an etcd database, like [`write_database`]. Calls `check_space` before each row to check
/// for free disk space, and aborts with its error if it fails.
pub(crate) fn write_database_within<F: DiskFile>(
    file: F,
    view: &impl Tables,
    check_space: &mut dyn FnMut() -> Result<(), Fault>,
) -> Result<u64, Fault> {
    let mut writer = bbolt::Writer::new(file).map_err(write_error)?;
    let mut space = Ok(());
    let rows_remain = backup_stream::RowCursor::default().put(view, &mut writer, &mut || {
        space = check_space();
        space.is_err()
    })?;
    space?;
    assert!(!rows_remain, "rows remain after the backup was written");
    writer.finish().map_err(write_error)
}

fn write_error(error: io::Error) -> Fault {
    Fault::io("write the backup", error)
}
