//! Reads and writes the files that managed membership keeps in a data directory, and moves a removed member's data
//! aside. The `Manager` uses them to keep its state across restarts.
//!
//! | path | what it is |
//! |---|---|
//! | `member/kontiki-listed` | the ids of the members that are or were in `--initial-cluster`, one per line |
//! | `member/kontiki-forcing` | blocks normal starts after a force request; has the earlier members' ids once the force begins |
//! | `member/kontiki-removed` | marks the data of a removed member, which the next start moves aside |
//! | `removed-N/member` | a removed member's data, with the WAL even if it was in `--wal-dir` |
//! | `removed.part` | a removed member's data while it is being moved |

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use crate::{
    error::Fault,
    server::{integrity::repair, member::is_only_bootstrapped},
    storage::{Disk, OpenMode, Paths, SnapDb, StagedFile, placement, read_all, remove_durably, wal},
    types::NodeId,
};

const LISTED: &str = "kontiki-listed";
pub(crate) const FORCING: &str = "kontiki-forcing";
const REMOVED: &str = "kontiki-removed";
const MOVING: &str = "removed.part";

/// The maximum number of `removed-N` directories, each with a removed member's data, that one data directory keeps.
const KEPT_MAX: u32 = 16;

/// Access to the files that managed membership keeps in one member's data directory.
#[derive(Clone)]
pub(super) struct Files<D> {
    pub disk: D,
    pub paths: Paths,
}

fn fault<'a>(action: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> Fault + 'a {
    move |error| Fault::io(format!("{action} {}", path.display()), error)
}

impl<D: Disk> Files<D> {
    fn exists(&self, path: &Path) -> Result<bool, Fault> {
        self.disk.exists(path).map_err(fault("checking for", path))
    }

    /// Returns whether the data directory holds anything that a member may have acknowledged or voted on, or that an
    /// operator may have put there. The server decides later whether it can start from that data.
    pub fn has_data(&self) -> Result<bool, Fault> {
        let paths = &self.paths;
        let has_log = wal::exists(&self.disk, &paths.wal)?;
        let snap_db =
            SnapDb::of(&self.disk, paths).map_err(fault("checking for", &paths.snap.join(SnapDb::NAME)))?;
        if snap_db.has_data() || self.exists(&paths.restoring)? || repair::is_marked(&self.disk, paths) {
            return Ok(true);
        }
        if !self.is_bootstrapping()? {
            return Ok(has_log || self.exists(&paths.backend)?);
        }
        if !has_log {
            return Ok(false);
        }
        // A restored member has the marker, too.
        match wal::read(&self.disk, &paths.wal, None) {
            Ok(log) => Ok(!is_only_bootstrapped(&log.hard_state, &log.start, &log.entries)),
            Err(_) => Ok(true),
        }
    }

    /// Returns whether the directory belongs to an initial member of a new cluster that has not been admitted yet.
    pub fn is_bootstrapping(&self) -> Result<bool, Fault> {
        self.exists(&self.paths.founding)
    }

    /// Reads the ids of the members that are or were in this member's `--initial-cluster`. Returns `None` if no managed
    /// member has run in this directory.
    pub fn read_listed(&self) -> Result<Option<BTreeSet<NodeId>>, Fault> {
        // An id that is lost to damage only delays a removal.
        self.read_ids(LISTED)
    }

    pub fn write_listed(&self, listed: &BTreeSet<NodeId>) -> Result<(), Fault> {
        self.write_ids(LISTED, listed)
    }

    /// Reads the marker that blocks normal starts after a request to force a new cluster, or returns `None` if there is
    /// none. The ids are those of the members before an unfinished forced start, and are empty if none has begun.
    pub fn read_forcing(&self) -> Result<Option<BTreeSet<NodeId>>, Fault> {
        self.read_ids(FORCING)
    }

    /// Writes the marker that blocks normal starts until a request to force a new cluster is carried out or cancelled.
    /// Returns whether the marker already existed.
    pub fn block_normal_start(&self) -> Result<bool, Fault> {
        if self.read_forcing()?.is_some() {
            return Ok(true);
        }
        self.write_forcing(&BTreeSet::new())?;
        Ok(false)
    }

    pub fn write_forcing(&self, members: &BTreeSet<NodeId>) -> Result<(), Fault> {
        self.write_ids(FORCING, members)
    }

    pub fn remove_forcing(&self) -> Result<(), Fault> {
        let path = self.paths.member.join(FORCING);
        if !self.exists(&path)? {
            return Ok(());
        }
        remove_durably(&self.disk, &path).map_err(fault("removing", &path))
    }

    fn read_ids(&self, name: &str) -> Result<Option<BTreeSet<NodeId>>, Fault> {
        let path = self.paths.member.join(name);
        if !self.exists(&path)? {
            return Ok(None);
        }
        let file = self.disk.open(&path, OpenMode::Read).map_err(fault("reading", &path))?;
        let bytes = read_all(&file).map_err(fault("reading", &path))?;
        Ok(Some(String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect()))
    }

    fn write_ids(&self, name: &str, ids: &BTreeSet<NodeId>) -> Result<(), Fault> {
        self.write(name, &ids.iter().map(|id| format!("{id}\n")).collect::<String>())
    }

    pub fn mark_removed(&self) -> Result<(), Fault> {
        self.write(REMOVED, "")
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Fault> {
        let dir = &self.paths.member;
        StagedFile::replace(&self.disk, dir, name, text.as_bytes()).map_err(fault("writing", &dir.join(name)))
    }

    fn removed_dir(&self, number: u32) -> PathBuf {
        self.paths.data.join(format!("removed-{number}"))
    }

    pub fn keeps_removed_data(&self) -> Result<bool, Fault> {
        for number in 1..=KEPT_MAX {
            if self.exists(&self.removed_dir(number).join("member"))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// If the data is marked as a removed member's, moves it to a free `removed-N` directory and returns that path. If
    /// a crash interrupts the move, the next start completes it.
    pub fn move_removed_aside(&self) -> Result<Option<PathBuf>, Fault> {
        let Paths { data, member, wal, .. } = &self.paths;
        let mark = member.join(REMOVED);
        let moving = data.join(MOVING);
        if !self.exists(&mark)? && !self.exists(&moving)? {
            return Ok(None);
        }
        wal::check_unused(&self.disk, wal)?;
        for kept in (1..=KEPT_MAX).map(|number| self.removed_dir(number)) {
            if self.exists(&kept)? {
                continue;
            }
            self.move_data(&mark, &moving, &kept)
                .map_err(fault("moving the removed member's data to", &kept))?;
            return Ok(Some(kept));
        }
        Err(Fault::Refused(format!(
            "this member was removed, and {} already holds the data of {KEPT_MAX} removed members. If the \
             cluster is healthy, delete some of the removed-* directories there",
            data.display()
        )))
    }

    /// Moves the member's data into the staging directory `moving`, and then renames that to `target`.
    fn move_data(&self, mark: &Path, moving: &Path, target: &Path) -> io::Result<()> {
        self.disk.create_dir_all(moving)?;
        // An operator may move the data back, so the mark does not go with it.
        if self.disk.exists(mark)? {
            remove_durably(&self.disk, mark)?;
        }
        placement::move_member(&self.disk, &self.paths, &Paths::new(moving, None))?;
        if repair::is_marked(&self.disk, &self.paths) {
            remove_durably(&self.disk, &repair::marker(&self.paths))?;
        }
        self.disk.rename(moving, target)?;
        self.disk.sync_dir(&self.paths.data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemDisk;

    const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

    fn removed_member(wal_dir: Option<&str>) -> Files<MemDisk> {
        let files =
            Files { disk: MemDisk::new(), paths: Paths::new(Path::new("/data"), wal_dir.map(Path::new)) };
        let Paths { backend, wal, .. } = &files.paths;
        for file in [
            backend.join("file"),
            wal.join(SEGMENT),
            wal.join("lost+found/file"),
            repair::marker(&files.paths),
        ] {
            files.disk.put(&file, b"").unwrap();
        }
        files.mark_removed().unwrap();
        files
    }

    #[test]
    fn a_move_aside_survives_a_power_loss_at_each_step() {
        for wal_dir in [None, Some("/log/"), Some("/data")] {
            for (step, survives) in (0..20).flat_map(|step| [(step, 0), (step, 1)]) {
                let files = removed_member(wal_dir);
                files.disk.crash_at(files.disk.operations() + step);
                let _ = files.move_removed_aside();
                files.disk.crash(|outcomes| survives % outcomes);
                files.disk.heal();
                files.move_removed_aside().unwrap();
                assert!(!files.has_data().unwrap() && files.keeps_removed_data().unwrap(), "step {step}");
                let kept = Paths::new(&files.removed_dir(1), None);
                let foreign = files.paths.wal.join("lost+found/file");
                for file in [kept.wal.join(SEGMENT), kept.backend.join("file"), foreign] {
                    assert!(files.exists(&file).unwrap(), "step {step}: {}", file.display());
                }
                assert!(!files.exists(&kept.member.join(REMOVED)).unwrap(), "step {step}");
            }
        }
    }

    #[test]
    fn removed_member_directories_are_limited_and_never_overwritten() {
        let files = removed_member(None);
        for number in 1..=KEPT_MAX {
            files.disk.create_dir_all(&files.removed_dir(number)).unwrap();
        }
        let refused = files.move_removed_aside().unwrap_err().to_string();
        assert!(refused.contains("16 removed members") && files.has_data().unwrap(), "{refused}");
        files.disk.remove_dir_all(Path::new("/data/removed-7")).unwrap();
        assert_eq!(files.move_removed_aside().unwrap(), Some("/data/removed-7".into()));
    }
}
