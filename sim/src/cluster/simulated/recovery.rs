//! Inspects a member's disk from outside: which log a start would recover, and whether a bootstrap or a self-repair is
//! in progress. The simulated cluster records the results for the oracles.

use std::path::Path;

use kontiki::{
    error::Fault,
    storage::{
        Disk as _, MemBackend, MemDisk, Paths, snapshot_file,
        wal::{self, Wal, WalOptions},
    },
    types::Index,
};

use super::DATA;
use crate::{
    cluster::observer::applied_index,
    history::{Boot, Micros},
};

const REPAIR_MARKER: &str = "member/repairing.json";

/// Returns whether a self-repair is in progress on this disk. Until it ends, the disk need not hold the member's votes
/// and acknowledged entries.
pub(super) fn is_under_repair(disk: &MemDisk) -> bool {
    disk.exists(&Path::new(DATA).join(REPAIR_MARKER)).unwrap_or(false)
}

/// Deletes the repair marker if it records `--force-new-cluster`, as the member's log message tells an operator to. A
/// member that had this flag when it stopped for damaged data ignores the flag until then.
pub(crate) fn allow_second_force(disk: &MemDisk) {
    let marker = Path::new(DATA).join(REPAIR_MARKER);
    let text = disk.contents(&marker).unwrap_or_default();
    if serde_json::from_slice::<serde_json::Value>(&text).is_ok_and(|damage| damage["forced"] == true) {
        disk.remove_file(&marker).expect("the marker was just read");
    }
}

/// Returns whether the disk is exempt from durability guarantees, because its member is an initial member that awaits
/// admission or is repairing itself.
pub(super) fn is_provisional(disk: &MemDisk) -> bool {
    has_bootstrap_marker(disk) || is_under_repair(disk)
}

/// Returns whether the disk belongs to an initial member that the others have not admitted yet. Also `true` if the disk
/// can't be read, as when it has no power.
pub(super) fn has_bootstrap_marker(disk: &MemDisk) -> bool {
    disk.exists(&Paths::new(DATA.as_ref(), None).founding).unwrap_or(true)
}

/// Returns the hard state and log that a start would recover from `disk`. Returns `None` if there is no WAL, or if a
/// bootstrap or a self-repair is in progress.
pub(super) fn recover(disk: MemDisk, tables: &MemBackend, segment_bytes: u64) -> Result<Option<Boot>, Fault> {
    let paths = Paths::new(DATA.as_ref(), None);
    if is_provisional(&disk) || !wal::exists(&disk, &paths.wal)? {
        return Ok(None);
    }
    let applied = applied_index(tables);
    // The WAL before a snapshot that the backend has applied is not read, and may be damaged.
    let snapshots = snapshot_file::list_snapshots(&disk, &paths.snap)?;
    let from = snapshots.iter().map(|snapshot| snapshot.index).find(|Index(index)| *index <= applied);
    let options = WalOptions { segment_bytes, from: from.unwrap_or_default(), ..WalOptions::default() };
    let (_, recovered) = Wal::open(disk, &paths.wal, options)?;
    let mut boot = Boot::new(Micros::default(), recovered.identity.node.0, 0).recovered(
        &recovered.hard_state,
        recovered.start.last,
        &recovered.entries,
    );
    boot.applied = applied;
    Ok(Some(boot))
}
