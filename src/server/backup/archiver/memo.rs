//! The file in which a member notes its timeline. It lets the member go back there after the entries that prove the
//! timeline its own are gone.

use std::io;

use crate::{
    archive::TimelineId,
    storage::{Disk, DiskFile as _, OpenMode, Paths, read_all},
};

const NAME: &str = "kontiki-timeline";

/// None if there is no such file, or a crash has torn it.
pub(super) fn read(disk: &impl Disk, paths: &Paths) -> Option<TimelineId> {
    let file = disk.open(&paths.member.join(NAME), OpenMode::Read).ok()?;
    String::from_utf8(read_all(&file).ok()?).ok()?.strip_suffix('\n')?.parse().ok()
}

pub(super) fn write(disk: &impl Disk, paths: &Paths, id: TimelineId) -> io::Result<()> {
    let mut file = disk.open(&paths.member.join(NAME), OpenMode::Truncate)?;
    file.write_at(0, format!("{id}\n").as_bytes())?;
    file.sync()?;
    disk.sync_dir(&paths.member)
}
