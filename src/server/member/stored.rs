//! Reads a member's log from where its tables need it, and checks that the two fit. It changes nothing, so a start and
//! the offline commands refuse the same directories, and leave them as they are.

use super::recovery::{self, Tables};
use crate::{
    error::{Fault, REPLACE_OR_SALVAGE},
    raft::LogId,
    storage::{
        Disk, Paths, snapshot_body,
        wal::{self, Recovered},
    },
    types::Index,
};

/// Reads the log for tables that have applied the entry `applied`. `read` reads it from a snapshot on, or from the newest.
///
/// The result begins after `applied` only if the body of a received snapshot is there to bridge the gap.
pub(crate) fn read_log<L>(
    disk: &impl Disk,
    paths: &Paths,
    applied: Index,
    read: impl Fn(Option<LogId>) -> Result<(L, Recovered), Fault>,
) -> Result<(L, Recovered), Fault> {
    wal::check_end(disk, paths)?;
    let (mut log, mut recovered) = read(None)?;
    let base = recovered.start.last.index;
    let received = applied < base && snapshot_body::is_received(disk, paths, base)?;
    let missing = || snapshot_body::tables_missing(disk, paths, base);
    match recovery::tables(applied, base, &recovered.snapshot_records, received) {
        Tables::Ready | Tables::Install => {}
        Tables::Lost => return Err(missing()),
        Tables::Rebuild(start) => {
            drop(log);
            (log, recovered) = read(Some(start)).map_err(|_| missing())?;
        }
    }
    let last = recovered.entries.last().map_or(recovered.start.last.index, |entry| entry.index);
    if last < applied {
        return Err(Fault::corrupt(format!(
            "the log in {} ends at index {last}, but the tables have applied {applied}: entries are missing. Nothing was changed. {REPLACE_OR_SALVAGE}",
            paths.wal.display()
        )));
    }
    Ok((log, recovered))
}
