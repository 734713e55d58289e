//! The files that a self-repair keeps in the data directory. They let a repair resume after a crash, and preserve the
//! damaged data for inspection.
//!
//! | path | contents |
//! |---|---|
//! | `member/repairing.json` | the repair marker: the `Condition` in which the member has stopped |
//! | `member/snap/tmp-repair` | the snapshot, while it is being downloaded |
//! | `damaged-N/` | a data directory with the files that a repair has replaced, and `cause.txt` |

use std::{
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    error::{Advice, Fault},
    membership::Member,
    node::{Condition, MemberRecord, RepairEvent},
    server::member::StopReason,
    storage::{
        Disk, OpenMode, Paths, SnapDb, StagedFile, damaged_dirs, io_fault_mapper, placement, read_all,
        remove_durably, wal::Identity,
    },
    types::{ClusterId, Index, NodeId},
};

const MARKER: &str = "repairing.json";

/// The maximum number of `damaged-N` directories that are kept. Each holds the files that one repair has replaced.
const EVIDENCE_MAX: usize = 2;

/// The contents of the repair marker, `member/repairing.json`: why the member has stopped, and how far its repair has
/// progressed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Damage {
    /// The damage state in which the member stopped. Markers written by release 0.3 (6af470c) lack this field, and are
    /// read as `LostEntries` because they may stand for lost log entries.
    #[serde(default = "lost_entries")]
    pub condition: Condition,
    pub cause: String,
    /// The member id and the cluster id, if they are known.
    ids: Option<(u64, u64)>,
    /// The peer URLs of each member that the repair can ask for the cluster's member list.
    pub contacts: Vec<Vec<String>>,
    /// The member's history id and applied index before the damage. A repair snapshot must continue this history.
    #[serde(flatten)]
    pub past: MemberRecord,
    /// Whether the process that found the damage was started with `--force-new-cluster`. If so, the flag has already
    /// taken effect, and the next start ignores it.
    #[serde(default)]
    pub forced: bool,
    /// Always false. Release 0.3 (6af470c) requires this field in the marker, and would start from the damaged files if
    /// it were true.
    can_run: bool,
    /// The number N of the `damaged-N` directory that receives the damaged files. It is set before the first file is
    /// moved.
    pub evidence: Option<u64>,
    /// Whether all damaged files have been moved aside. If so, any files in their place are from an unfinished repair.
    moved: bool,
}

/// What a repair does with the member's old WAL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldWal {
    Move,
    /// The data directory has no space for the WAL, which would be copied if it is on another disk.
    Delete,
}

const fn lost_entries() -> Condition {
    Condition::LostEntries
}

fn read(disk: &impl Disk, path: &Path) -> io::Result<Damage> {
    let bytes = read_all(&disk.open(path, OpenMode::Read)?)?;
    let mut damage: Damage = serde_json::from_slice(&bytes)?;
    if damage.evidence.is_some() {
        damage.condition = Condition::Replacing;
    }
    Ok(damage)
}

fn write(disk: &impl Disk, dir: &Path, name: &str, bytes: &[u8]) -> Result<(), Fault> {
    StagedFile::replace(disk, dir, name, bytes).map_err(io_fault_mapper("write", &dir.join(name)))
}

pub(crate) fn marker(paths: &Paths) -> PathBuf {
    paths.member.join(MARKER)
}

/// Returns whether the data directory has a repair marker file. A directory that has the marker may lack a WAL.
pub(crate) fn is_marked(disk: &impl Disk, paths: &Paths) -> bool {
    disk.exists(&marker(paths)).unwrap_or(false)
}

pub(super) fn remove_marker(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    let path = marker(paths);
    match remove_durably(disk, &path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_fault_mapper("remove", &path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Copies the member-local files back from `evidence`, the directory of the damaged files. They describe the continuous
/// backup and the managed member list, which a snapshot does not contain.
pub(super) fn copy_back_local_files(disk: &impl Disk, paths: &Paths, evidence: &Path) {
    let moved = Paths::new(evidence, None);
    for name in ["kontiki-timeline", "kontiki-parent", "kontiki-archive-mount", "kontiki-listed"] {
        // A member can run without these files.
        let _ = placement::copy_file(disk, &moved.member.join(name), &paths.member.join(name));
    }
}

/// Writes a placeholder at `member/snap/db` if the repair has moved that file to `evidence`, the directory of the
/// damaged files.
pub(super) fn keep_snap_db(disk: &impl Disk, paths: &Paths, evidence: &Path) {
    if SnapDb::of(disk, &Paths::new(evidence, None)).is_ok_and(|moved| moved != SnapDb::Missing) {
        // If this fails, startup tries again.
        let _ = SnapDb::write_placeholder(disk, paths);
    }
}

/// Deletes the periodic backup (`member/snap/db`) from `evidence`, the directory of the damaged files, to free its
/// space. Call this only once the member has the majority's data.
pub(super) fn remove_old_backup(disk: &impl Disk, evidence: &Path) {
    let moved = Paths::new(evidence, None);
    if matches!(SnapDb::of(disk, &moved), Ok(SnapDb::Backup)) {
        // If this fails, the file is deleted later with its directory.
        let _ = disk.remove_file(&moved.snap.join(SnapDb::NAME));
    }
}

/// Returns the path of the temporary file into which a repair downloads the snapshot's data.
pub(super) fn download_path(paths: &Paths) -> PathBuf {
    paths.snap.join("tmp-repair")
}

/// Renames the downloaded and synced snapshot file to the path of a snapshot received at `index`, so that startup
/// installs it.
pub(super) fn keep_body(disk: &impl Disk, paths: &Paths, index: Index) -> Result<(), Fault> {
    let received = paths.received(index);
    let fault = io_fault_mapper("save", &received);
    disk.rename(&download_path(paths), &received).map_err(&fault)?;
    disk.sync_dir(&paths.snap).map_err(&fault)
}

impl Damage {
    pub fn new<'m>(
        condition: Condition,
        cause: &str,
        identity: Option<Identity>,
        past: MemberRecord,
        members: impl Iterator<Item = &'m Member>,
    ) -> Self {
        let others = members.filter(|member| identity.is_none_or(|own| own.node != member.id));
        // With no contacts, release 0.3 (6af470c) does not repair a member from another history either.
        let contacts = if condition.needs_snapshot() {
            others.map(|member| member.peer_urls.clone()).collect()
        } else {
            Vec::new()
        };
        let ids = identity.map(|own| (own.node.0, own.cluster.0));
        Self { condition, cause: cause.into(), ids, contacts, past, ..Self::default() }
    }

    pub fn step(&mut self, event: RepairEvent, repairs: bool) {
        self.condition = self.condition.after(event, repairs);
    }

    pub fn identity(&self) -> Option<Identity> {
        self.ids.map(|(node, cluster)| Identity { node: NodeId(node), cluster: ClusterId(cluster) })
    }

    pub fn set_identity(&mut self, identity: Identity) {
        self.ids = Some((identity.node.0, identity.cluster.0));
    }

    /// Reads the repair marker, `member/repairing.json`. Returns `None` if there is none, and an error if it is
    /// damaged.
    pub fn read(disk: &impl Disk, paths: &Paths) -> Result<Option<Self>, Fault> {
        let path = marker(paths);
        match read(disk, &path) {
            Ok(damage) => Ok(Some(damage)),
            Err(error)
                if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
            {
                Err(Fault::Refused(Advice::Replace.after(&format!(
                    "{} is damaged ({error}), so the repair that it stands for cannot go on",
                    path.display()
                ))))
            }
            // Startup gives a better error message for a directory that can't be read.
            Err(_) if !is_marked(disk, paths) => Ok(None),
            Err(error) => Err(io_fault_mapper("read", &path)(error)),
        }
    }

    pub fn write(&self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        let json = serde_json::to_vec(self).expect("failed to encode the state of a repair as JSON");
        write(disk, &paths.member, MARKER, &json)
    }

    /// Writes the repair marker like [`Self::write`]. If that fails and forgetting the condition could lose writes,
    /// this leaves an empty marker file, which fits on a full disk and makes every start fail.
    pub fn write_or_block(&self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        let result = self.write(disk, paths);
        if result.is_err() && self.condition.must_be_stored() {
            let _ = disk.open(&marker(paths), OpenMode::Truncate).and_then(|_| disk.sync_dir(&paths.member));
        }
        result
    }

    /// Returns the error with which an unrepaired member exits: why it stays down, and what the operator can do.
    pub fn refusal(&self, paths: &Paths) -> StopReason {
        if let Some(number) = self.evidence {
            return StopReason::Failed(Fault::Refused(format!(
                "a repair of this member was interrupted after it had begun to move its files to {}. Start the member \
                 with --auto-repair and without --force-new-cluster while the others are up, so that it can finish",
                evidence(paths, number).display()
            )));
        }
        if self.condition.needs_snapshot() {
            return StopReason::Failed(Fault::corrupt(Advice::Replace.after(&self.cause)));
        }
        StopReason::Failed(Fault::corrupt(format!(
            "{} If the others are back on their original disks, delete {} and start this member again.",
            Advice::KeepHistory.after(&self.cause),
            marker(paths).display()
        )))
    }

    /// Moves the member's files into a `damaged-N` directory, and returns that directory's path. After this, the member
    /// can't start until a repair finishes.
    pub fn move_aside(&mut self, disk: &impl Disk, paths: &Paths, old_wal: OldWal) -> Result<PathBuf, Fault> {
        let names = disk.list(&paths.data).map_err(io_fault_mapper("list", &paths.data))?;
        let existing_numbers = damaged_dirs::numbers(&names);
        let next_number = existing_numbers.last().map_or(1, |last| last.saturating_add(1));
        let number = *self.evidence.get_or_insert(next_number);
        let dir = evidence(paths, number);
        let fault = io_fault_mapper("move the damaged files to", &dir);
        if self.moved {
            self.remove_unfinished(disk, paths)?;
            return Ok(dir);
        }

        // The marker is written before any file moves, so that a start after a crash resumes the repair.
        self.can_run = false;
        self.step(RepairEvent::Fetched, true);
        self.write(disk, paths)?;
        disk.create_dir_all(&dir).map_err(&fault)?;
        write(disk, &dir, "cause.txt", format!("{}\n", self.cause).as_bytes())?;
        if old_wal == OldWal::Delete {
            placement::remove_wal(disk, paths).map_err(io_fault_mapper("remove the WAL from", &paths.wal))?;
        }
        placement::move_member(disk, paths, &Paths::new(&dir, None)).map_err(&fault)?;
        self.moved = true;
        self.write(disk, paths)?;

        for old in existing_numbers.into_iter().filter(|old| *old != number).rev().skip(EVIDENCE_MAX - 1) {
            if let Err(error) = disk.remove_dir_all(&evidence(paths, old)) {
                tracing::warn!(%error, "failed to remove {}", evidence(paths, old).display());
            }
        }
        Ok(dir)
    }

    /// Deletes the files that an interrupted repair has put in the place of the damaged ones, if it got that far.
    pub fn remove_unfinished(&self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        let Some(number) = self.evidence else { return Ok(()) };
        if !self.moved {
            return Ok(());
        }
        let unfinished = evidence(paths, number).join("unfinished");
        let fault = io_fault_mapper("move the files of an interrupted repair to", &unfinished);
        let _ = disk.remove_dir_all(&unfinished);
        placement::move_member(disk, paths, &Paths::new(&unfinished, None)).map_err(&fault)?;
        disk.remove_dir_all(&unfinished).map_err(&fault)
    }
}

fn evidence(paths: &Paths, number: u64) -> PathBuf {
    damaged_dirs::path(&paths.data, number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemDisk;

    const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

    #[test]
    fn marker_from_release_0_3_is_read_as_lost_entries() {
        let disk = MemDisk::new();
        let paths = Paths::new(Path::new("/data"), None);
        let old = r#"{"cause":"c","ids":[1,2],"contacts":[],"applied":7,"can_run":true,"evidence":null,"moved":false}"#;
        disk.put(&marker(&paths), old.as_bytes()).expect("no fault");
        let damage = Damage::read(&disk, &paths).expect("no fault").expect("a marker");
        assert_eq!((damage.condition, damage.past.applied), (Condition::LostEntries, 7));
    }

    #[test]
    fn damaged_files_survive_power_loss_at_any_step_of_moving_them() {
        let paths = Paths::new(Path::new("/data"), Some(Path::new("/wal")));
        for (step, survives) in (0..60).flat_map(|step| [(step, 0), (step, 1)]) {
            let disk = MemDisk::new();
            for old in [1, 2] {
                disk.put(&evidence(&paths, old).join("cause.txt"), b"old").expect("no fault");
            }
            for file in [paths.backend.join("CURRENT"), paths.wal.join(SEGMENT)] {
                disk.put(&file, b"damaged").expect("no fault");
            }
            let first = Damage { condition: Condition::SelfFenced, ..Damage::default() };
            disk.crash_at(disk.operations() + step);
            let half = first.clone().move_aside(&disk, &paths, OldWal::Move).is_ok();
            disk.crash(|outcomes| survives % outcomes);
            disk.heal();
            if half {
                disk.put(&paths.wal.join(SEGMENT), b"new").expect("no fault");
            }
            let marked = Damage::read(&disk, &paths).expect("no fault");
            let is_whole = disk.exists(&paths.wal.join(SEGMENT)).expect("no fault") && !half;
            assert!(
                is_whole || marked.as_ref().is_some_and(|marked| marked.condition == Condition::Replacing)
            );
            let dir = marked.unwrap_or(first).move_aside(&disk, &paths, OldWal::Move).expect("no fault");
            let kept = Paths::new(&dir, None);
            for file in [kept.backend.join("CURRENT"), kept.wal.join(SEGMENT)] {
                assert_eq!(disk.contents(&file).expect("it is kept"), b"damaged", "step {step}");
            }
            assert!(!disk.exists(&paths.wal.join(SEGMENT)).expect("no fault"), "step {step}");
            assert!(disk.exists(&evidence(&paths, 2)).expect("no fault"), "step {step}");
        }
    }
}
