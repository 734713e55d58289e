//! Reads and writes `member/kontiki-timeline`, in which a member records the name of its timeline in the archive. With
//! it, the archiver can resume that timeline even after the WAL has dropped the entries that prove its ownership.

use std::io;

use crate::{
    archive::TimelineId,
    storage::{Disk, DiskFile as _, OpenMode, Paths, read_all},
};

const NAME: &str = "kontiki-timeline";

/// Reads the name of the member's timeline from its data directory. Returns `None` if the file is missing, or a crash
/// has left it incomplete.
pub(super) fn read(disk: &impl Disk, paths: &Paths) -> Option<TimelineId> {
    let file = disk.open(&paths.member.join(NAME), OpenMode::Read).ok()?;
    let bytes = read_all(&file).ok()?;
    let line = str::from_utf8(&bytes).ok()?.strip_suffix('\n')?;
    line.parse().ok()
}

pub(super) fn write(disk: &impl Disk, paths: &Paths, id: TimelineId) -> io::Result<()> {
    let mut file = disk.open(&paths.member.join(NAME), OpenMode::Truncate)?;
    file.write_at(0, format!("{id}\n").as_bytes())?;
    file.sync()?;
    disk.sync_dir(&paths.member)
}
