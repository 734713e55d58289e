//! Reads and writes `member/kontiki-clock-steps`, which holds the wall-clock steps that the archiver has not uploaded
//! yet, so that they survive a restart. Each line is the name that the step's object will have in the archive.

use std::{collections::VecDeque, io};

use crate::{
    archive::{ClockStep, Fact},
    storage::{Disk, OpenMode, Paths, StagedFile, read_all, remove_durably},
};

const NAME: &str = "kontiki-clock-steps";

/// Reads the clock steps that were saved before a restart. Returns none if the file is missing.
pub(super) fn read(disk: &impl Disk, paths: &Paths) -> VecDeque<ClockStep> {
    let bytes = disk.open(&paths.member.join(NAME), OpenMode::Read).and_then(|file| read_all(&file));
    let mut steps = VecDeque::new();
    for line in String::from_utf8_lossy(&bytes.unwrap_or_default()).lines() {
        if let Some(Fact::Step(step)) = Fact::parse(line) {
            steps.push_back(step);
        }
    }
    steps
}

/// Replaces the file of saved clock steps with `steps`, or removes it if there are none. The change is durable on
/// return; otherwise a power loss could bring old steps into a later archive.
pub(super) fn write(disk: &impl Disk, paths: &Paths, steps: &VecDeque<ClockStep>) -> io::Result<()> {
    if steps.is_empty() {
        let path = paths.member.join(NAME);
        if disk.exists(&path)? {
            remove_durably(disk, &path)?;
        }
        return Ok(());
    }
    let lines: String = steps.iter().map(|step| format!("{}\n", Fact::Step(*step))).collect();
    StagedFile::replace(disk, &paths.member, NAME, lines.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{
        archive::UnixMillis,
        storage::MemDisk,
        types::{Index, NodeId},
    };

    #[test]
    fn a_power_loss_keeps_the_written_steps_and_brings_back_no_removed_ones() -> io::Result<()> {
        let disk = MemDisk::default();
        let paths = Paths::new(Path::new("/data"), None);
        disk.create_dir_all(&paths.member)?;
        ["/", "/data"].into_iter().try_for_each(|dir| disk.sync_dir(Path::new(dir)))?;
        let step = ClockStep {
            member: NodeId(1),
            after: Index(7),
            number: 0,
            time: UnixMillis(9_000),
            millis: -5_000,
        };
        for steps in [VecDeque::from([step]), VecDeque::new()] {
            write(&disk, &paths, &steps)?;
            // Only what was synced survives.
            disk.crash(|_| 0);
            assert_eq!(read(&disk, &paths), steps);
        }
        Ok(())
    }
}
