//! What managed membership keeps in a data directory.
//!
//! | path | what it is |
//! |---|---|
//! | `member/kontiki-listed` | the ids of the members that are or were on this member's list, one a line |
//! | `member/kontiki-removed` | marks the data of a removed member, which the next start moves aside |
//! | `removed-N/member` | that data. A log in `--wal-dir DIR` goes to `DIR.removed-N` |
//! | `force-new-cluster` | made by the operator: a member without a quorum starts over, once, as with `--force-new-cluster` |

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use super::super::recovery;
use crate::{
    error::Fault,
    storage::{Disk, DiskFile, OpenMode, Paths, read_all, wal},
    types::NodeId,
};

const LISTED: &str = "kontiki-listed";
const REMOVED: &str = "kontiki-removed";
const FORCE: &str = "force-new-cluster";

/// How many removed members' data one directory keeps.
const KEPT_MAX: u32 = 16;

/// A data directory.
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

    /// Whether there is anything that a member may have promised, or an operator may have put here. Whether it is fit to
    /// start from is for the server to say.
    pub fn has_data(&self) -> Result<bool, Fault> {
        let paths = &self.paths;
        let has_log = wal::exists(&self.disk, &paths.wal)?;
        if self.exists(&paths.snap.join("db"))? || self.exists(&paths.restoring)? {
            return Ok(true);
        }
        if !self.is_bootstrapping()? {
            return Ok(has_log || self.exists(&paths.backend)?);
        }
        // A restored member has the marker, too.
        let is_initial =
            |log: wal::Recovered| recovery::is_only_bootstrapped(&log.hard_state, &log.start, &log.entries);
        Ok(has_log && !wal::read(&self.disk, &paths.wal, None).is_ok_and(is_initial))
    }

    /// Whether an initial member still waits to be admitted.
    pub fn is_bootstrapping(&self) -> Result<bool, Fault> {
        self.exists(&self.paths.founding)
    }

    /// Returns None if no managed member has run here.
    pub fn read_listed(&self) -> Result<Option<BTreeSet<NodeId>>, Fault> {
        let path = self.paths.member.join(LISTED);
        if !self.exists(&path)? {
            return Ok(None);
        }
        let bytes = self.disk.open(&path, OpenMode::Read).and_then(|file| read_all(&file));
        let bytes = bytes.map_err(fault("reading", &path))?;
        // An id that is lost to damage only delays a removal.
        Ok(Some(String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect()))
    }

    pub fn write_listed(&self, listed: &BTreeSet<NodeId>) -> Result<(), Fault> {
        let path = self.paths.member.join(LISTED);
        let staged = path.with_extension("new");
        let text: String = listed.iter().map(|id| format!("{id}\n")).collect();
        let write = || {
            let mut file = self.disk.open(&staged, OpenMode::Truncate)?;
            file.write_at(0, text.as_bytes())?;
            file.sync()?;
            self.disk.rename(&staged, &path)?;
            self.disk.sync_dir(&self.paths.member)
        };
        write().map_err(fault("writing", &path))
    }

    pub fn is_forced(&self) -> Result<bool, Fault> {
        self.exists(&self.paths.data.join(FORCE))
    }

    pub fn clear_forced(&self) -> Result<(), Fault> {
        let path = self.paths.data.join(FORCE);
        if !self.exists(&path)? {
            return Ok(());
        }
        let removed = self.disk.remove_file(&path).and_then(|()| self.disk.sync_dir(&self.paths.data));
        removed.map_err(fault("removing", &path))
    }

    pub fn mark_removed(&self) -> Result<(), Fault> {
        let path = self.paths.member.join(REMOVED);
        let write = || {
            self.disk.open(&path, OpenMode::Truncate)?.sync()?;
            self.disk.sync_dir(&self.paths.member)
        };
        write().map_err(fault("writing", &path))
    }

    /// Where the `member` directory and a separate log go.
    fn kept(&self, number: u32) -> (PathBuf, PathBuf) {
        let mut log = self.paths.wal.components().as_path().as_os_str().to_owned();
        log.push(format!(".removed-{number}"));
        (self.paths.data.join(format!("removed-{number}")).join("member"), log.into())
    }

    pub fn keeps_removed_data(&self) -> Result<bool, Fault> {
        (1..=KEPT_MAX).try_fold(false, |found, number| Ok(found || self.exists(&self.kept(number).0)?))
    }

    /// Moves the data aside if it is marked as a removed member's, and returns where it is now. The mark moves last, with
    /// its directory, so that the next start completes what a crash interrupted.
    pub fn move_removed_aside(&self) -> Result<Option<PathBuf>, Fault> {
        let Paths { data, member, wal, .. } = &self.paths;
        if !self.exists(&member.join(REMOVED))? {
            return Ok(None);
        }
        wal::check_unused(&self.disk, wal)?;
        let separate_log = !wal.starts_with(member) && self.exists(wal)?;
        for (kept, kept_log) in (1..=KEPT_MAX).map(|number| self.kept(number)) {
            if self.exists(&kept)? || separate_log && self.exists(&kept_log)? {
                continue;
            }
            if separate_log {
                let parent = wal.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
                let moved = self.disk.rename(wal, &kept_log).and_then(|()| self.disk.sync_dir(parent));
                moved.map_err(fault("moving aside the removed member's WAL", wal))?;
            }
            let folder = kept.parent().unwrap_or(data);
            let move_member = || {
                self.disk.create_dir_all(folder)?;
                self.disk.rename(member, &kept)?;
                self.disk.sync_dir(folder)?;
                self.disk.sync_dir(data)?;
                // An operator may move it back.
                self.disk.remove_file(&kept.join(REMOVED))
            };
            move_member().map_err(fault("moving aside the removed member's data", member))?;
            return Ok(Some(folder.to_owned()));
        }
        Err(Fault::Refused(format!(
            "this member was removed, and {} already holds the data of {KEPT_MAX} removed members. If the \
             cluster is healthy, delete some of the removed-* directories there",
            data.display()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemDisk;

    fn removed_member(wal_dir: Option<&str>) -> Files<MemDisk> {
        let files =
            Files { disk: MemDisk::new(), paths: Paths::new(Path::new("/data"), wal_dir.map(Path::new)) };
        for dir in [&files.paths.backend, &files.paths.wal] {
            files.disk.create_dir_all(dir).unwrap();
            files.disk.open(&dir.join("file"), OpenMode::Create).unwrap().sync().unwrap();
            files.disk.sync_dir(dir).unwrap();
        }
        files.mark_removed().unwrap();
        files
    }

    #[test]
    fn a_move_aside_survives_a_power_loss_at_each_step() {
        for (wal_dir, log) in
            [(None, "/data/removed-1/member/wal/file"), (Some("/log/"), "/log.removed-1/file")]
        {
            for step in 0..20 {
                let files = removed_member(wal_dir);
                files.disk.crash_at(files.disk.operations() + step);
                let _ = files.move_removed_aside();
                files.disk.crash(|_| 0);
                files.disk.heal();
                files.move_removed_aside().unwrap();
                assert!(!files.has_data().unwrap() && files.keeps_removed_data().unwrap(), "step {step}");
                for kept in [log, "/data/removed-1/member/kontiki/file"] {
                    assert!(files.exists(Path::new(kept)).unwrap(), "step {step}: {kept}");
                }
            }
        }
    }

    #[test]
    fn kept_data_is_limited_and_never_replaced() {
        let files = removed_member(None);
        for number in 1..=KEPT_MAX {
            files.disk.create_dir_all(&files.kept(number).0).unwrap();
        }
        let refused = files.move_removed_aside().unwrap_err().to_string();
        assert!(refused.contains("16 removed members") && files.has_data().unwrap(), "{refused}");
        files.disk.remove_dir_all(Path::new("/data/removed-7")).unwrap();
        assert_eq!(files.move_removed_aside().unwrap(), Some("/data/removed-7".into()));
    }
}
