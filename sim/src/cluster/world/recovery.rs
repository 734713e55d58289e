//! What a start would find on a member's disk.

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

/// Whether a repair has begun on this disk. Its files hold no promise then.
pub(super) fn is_under_repair(disk: &MemDisk) -> bool {
    disk.exists(&Path::new(DATA).join(REPAIR_MARKER)).unwrap_or(false)
}

/// A member ignores `--force-new-cluster` if it had that flag when it stopped for its data. Its log says to do this.
pub(crate) fn allow_second_force(disk: &MemDisk) {
    let marker = Path::new(DATA).join(REPAIR_MARKER);
    let text = disk.contents(&marker).unwrap_or_default();
    if serde_json::from_slice::<serde_json::Value>(&text).is_ok_and(|damage| damage["forced"] == true) {
        disk.remove_file(&marker).expect("the marker was just read");
    }
}

/// Whether the disk is that of a founder that waits, or of a member under repair.
pub(super) fn holds_no_promise(disk: &MemDisk) -> bool {
    has_bootstrap_marker(disk) || is_under_repair(disk)
}

/// Whether the disk is that of a founder that the others have not admitted yet. One without power may be.
pub(super) fn has_bootstrap_marker(disk: &MemDisk) -> bool {
    disk.exists(&Paths::new(DATA.as_ref(), None).founding).unwrap_or(true)
}

/// What a start would recover from a disk; none if it has no log that holds a promise.
pub(super) fn recover(disk: MemDisk, tables: &MemBackend, segment_bytes: u64) -> Result<Option<Boot>, Fault> {
    let paths = Paths::new(DATA.as_ref(), None);
    if holds_no_promise(&disk) || !wal::exists(&disk, &paths.wal)? {
        return Ok(None);
    }
    let applied = applied_index(tables);
    // What lies before a snapshot that the tables have is not read, and may be damaged.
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
