//! What a repair keeps in the data directory.
//!
//! | path | what it is |
//! |---|---|
//! | `member/repairing.json` | the marker: while it exists, the member does not start from the files beside it |
//! | `member/repairs.json` | the ledger of past repairs |
//! | `member/snap/tmp-repair` | the snapshot, while it arrives |
//! | `damaged-N/` | a data directory with the files that a repair has replaced, and `cause.txt` |

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    error::Fault,
    membership::Member,
    runtime::IntegrityOptions,
    storage::{Disk, OpenMode, Paths, StagedFile, placement, read_all, wal::Identity},
    types::{ClusterId, Index, NodeId},
};

const MARKER: &str = "repairing.json";
const LEDGER: &str = "repairs.json";
const EVIDENCE: &str = "damaged-";

/// How many directories of damaged files are kept.
const EVIDENCE_MAX: usize = 2;

/// The contents of the marker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Damage {
    pub cause: String,
    /// The ids of the member and of its cluster, if they can be read.
    ids: Option<(u64, u64)>,
    /// The peer URLs of each member that may know the cluster.
    pub contacts: Vec<Vec<String>>,
    /// An index that the member is known to have applied.
    pub applied: u64,
    /// Whether the member may go on with its own data if it can't be repaired.
    pub can_run: bool,
    /// The number of the directory that its files go to, once the first may have moved.
    evidence: Option<u64>,
    /// Whether all have moved. What is in their place then is the beginning of a repaired member.
    moved: bool,
}

fn failed(doing: &str, path: &Path) -> impl Fn(io::Error) -> Fault + use<> {
    let what = format!("{doing} {}", path.display());
    move |error| Fault::io(what.clone(), error)
}

fn read<T: DeserializeOwned>(disk: &impl Disk, path: &Path) -> io::Result<T> {
    Ok(serde_json::from_slice(&read_all(&disk.open(path, OpenMode::Read)?)?)?)
}

fn write(disk: &impl Disk, dir: &Path, name: &str, bytes: &[u8]) -> Result<(), Fault> {
    let write = || {
        let mut file = StagedFile::create(disk.clone(), dir, name, 0)?;
        file.write(bytes)?;
        file.sync()?;
        file.keep().map(drop)
    };
    write().map_err(failed("write", &dir.join(name)))
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("failed to encode the state of a repair as JSON")
}

/// Whether a repair has begun in this data directory. It may have no WAL then.
pub(crate) fn is_marked(disk: &impl Disk, paths: &Paths) -> bool {
    disk.exists(&paths.member.join(MARKER)).unwrap_or(false)
}

pub(super) fn unmark(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    let path = paths.member.join(MARKER);
    match disk.remove_file(&path).and_then(|()| disk.sync_dir(&paths.member)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", &path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Copies back the notes that are no part of the replicated state: the backup's timeline, and the list of managed membership.
pub(super) fn keep_notes(disk: &impl Disk, paths: &Paths, evidence: &Path) {
    for name in ["kontiki-timeline", "kontiki-listed"] {
        // A member can do without them.
        let _ = placement::copy_file(
            disk,
            &Paths::new(evidence, None).member.join(name),
            &paths.member.join(name),
        );
    }
}

/// Where the snapshot's body arrives.
pub(super) fn arriving(paths: &Paths) -> PathBuf {
    paths.snap.join("tmp-repair")
}

/// Makes the synced body that of a received snapshot, which a start installs.
pub(super) fn keep_body(disk: &impl Disk, paths: &Paths, index: Index) -> Result<(), Fault> {
    let kept =
        disk.rename(&arriving(paths), &paths.received(index)).and_then(|()| disk.sync_dir(&paths.snap));
    kept.map_err(failed("save", &paths.received(index)))
}

impl Damage {
    pub fn new<'m>(
        cause: &str,
        identity: Option<Identity>,
        applied: Index,
        members: impl Iterator<Item = &'m Member>,
    ) -> Self {
        let others = members.filter(|member| identity.is_none_or(|own| own.node != member.id));
        let contacts = others.map(|member| member.peer_urls.clone()).collect();
        let ids = identity.map(|own| (own.node.0, own.cluster.0));
        Self { cause: cause.into(), ids, contacts, applied: applied.0, ..Self::default() }
    }

    pub fn identity(&self) -> Option<Identity> {
        self.ids.map(|(node, cluster)| Identity { node: NodeId(node), cluster: ClusterId(cluster) })
    }

    pub fn set_identity(&mut self, identity: Identity) {
        self.ids = Some((identity.node.0, identity.cluster.0));
    }

    /// Reads the marker, if there is one.
    pub fn read(disk: &impl Disk, paths: &Paths) -> Result<Option<Self>, Fault> {
        let path = paths.member.join(MARKER);
        match read(disk, &path) {
            Ok(damage) => Ok(Some(damage)),
            Err(error)
                if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
            {
                Err(Fault::Refused(format!(
                    "{} is damaged ({error}), so the repair that it stands for cannot go on. Remove this member from \
                     the cluster, move its data directory aside and add it again",
                    path.display()
                )))
            }
            // The start says better what is wrong with a directory that can't be read.
            Err(_) if !is_marked(disk, paths) => Ok(None),
            Err(error) => Err(failed("read", &path)(error)),
        }
    }

    pub fn write(&self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        write(disk, &paths.member, MARKER, &json(self))
    }

    /// Leaves the member with its own files, unless they have begun to move.
    pub fn give_up(&self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        let Some(number) = self.evidence else { return unmark(disk, paths) };
        Err(Fault::Refused(format!(
            "a repair of this member was interrupted after it had begun to move its files to {}. Start the member with \
             --auto-repair and without --force-new-cluster while the others are up, so that it can finish",
            evidence(paths, number).display()
        )))
    }

    /// Moves the member's files aside, and returns where to. From now on only a finished repair lets it start.
    pub fn move_aside(&mut self, disk: &impl Disk, paths: &Paths) -> Result<PathBuf, Fault> {
        let names = disk.list(&paths.data).map_err(failed("list", &paths.data))?;
        let mut kept: Vec<u64> =
            names.iter().filter_map(|name| name.strip_prefix(EVIDENCE)?.parse().ok()).collect();
        kept.sort_unstable();
        let number = *self.evidence.get_or_insert(kept.last().map_or(1, |last| last.saturating_add(1)));
        let dir = evidence(paths, number);
        let fault = failed("move the damaged files to", &dir);
        if self.moved {
            let unfinished = dir.join("unfinished");
            let _ = disk.remove_dir_all(&unfinished);
            placement::move_member(disk, paths, &Paths::new(&unfinished, None)).map_err(&fault)?;
            disk.remove_dir_all(&unfinished).map_err(&fault)?;
            return Ok(dir);
        }
        self.can_run = false;
        self.write(disk, paths)?;
        disk.create_dir_all(&dir).map_err(&fault)?;
        write(disk, &dir, "cause.txt", format!("{}\n", self.cause).as_bytes())?;
        placement::move_member(disk, paths, &Paths::new(&dir, None)).map_err(&fault)?;
        self.moved = true;
        self.write(disk, paths)?;
        for old in kept.into_iter().filter(|old| *old != number).rev().skip(EVIDENCE_MAX - 1) {
            if let Err(error) = disk.remove_dir_all(&evidence(paths, old)) {
                tracing::warn!(%error, "failed to remove {}", evidence(paths, old).display());
            }
        }
        Ok(dir)
    }
}

fn evidence(paths: &Paths, number: u64) -> PathBuf {
    paths.data.join(format!("{EVIDENCE}{number}"))
}

/// A member's past repairs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    pub repairs: u64,
    /// When the last ones were, in seconds since 1970, the newest first.
    pub times: Vec<u64>,
    /// The index of the last one's snapshot. What the member held before that index may have been wrong.
    pub index: u64,
    /// Whether the member may disarm a CORRUPT alarm that names it, once its data are the majority's.
    pub owns_alarm: bool,
}

impl Ledger {
    /// An empty one if it can't be read: nothing that must be safe depends on it.
    pub fn read(disk: &impl Disk, paths: &Paths) -> Self {
        read(disk, &paths.member.join(LEDGER)).unwrap_or_default()
    }

    pub fn write(&self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        write(disk, &paths.member, LEDGER, &json(self))
    }

    pub(super) fn with_repair(self, now: u64) -> Self {
        let times = [now].iter().chain(&self.times).copied().take(IntegrityOptions::REPAIRS_MAX).collect();
        Self { repairs: self.repairs.saturating_add(1), times, owns_alarm: true, ..self }
    }

    /// How long the next repair has to wait. Never longer than the window, whatever the clock did.
    pub(super) fn wait(&self, now: u64, window: Duration) -> Duration {
        let oldest = self.times.get(IntegrityOptions::REPAIRS_MAX - 1);
        oldest.map_or(Duration::ZERO, |then| {
            window.saturating_sub(Duration::from_secs(now.saturating_sub(*then)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemDisk;

    const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

    #[test]
    fn the_fourth_repair_in_a_window_waits() {
        let hour = Duration::from_secs(3600);
        let two = Ledger::default().with_repair(1_000).with_repair(1_100);
        assert_eq!(two.wait(1_101, hour), Duration::ZERO);
        let three = two.with_repair(1_200);
        assert_eq!([1_600, 4_600, 5].map(|now| three.wait(now, hour).as_secs()), [3_000, 0, 3_600]);
        assert_eq!(three.with_repair(4_600).wait(4_601, hour).as_secs(), 99);
    }

    #[test]
    fn wherever_the_power_goes_the_damaged_files_are_kept_whole() {
        let paths = Paths::new(Path::new("/data"), Some(Path::new("/wal")));
        for (step, survives) in (0..60).flat_map(|step| [(step, 0), (step, 1)]) {
            let disk = MemDisk::new();
            for old in [1, 2] {
                disk.put(&evidence(&paths, old).join("cause.txt"), b"old").expect("no fault");
            }
            for file in [paths.backend.join("CURRENT"), paths.wal.join(SEGMENT)] {
                disk.put(&file, b"damaged").expect("no fault");
            }
            let first = Damage { can_run: true, ..Damage::default() };
            disk.crash_at(disk.operations() + step);
            let half = first.clone().move_aside(&disk, &paths).is_ok();
            disk.crash(|outcomes| survives % outcomes);
            disk.heal();
            if half {
                disk.put(&paths.wal.join(SEGMENT), b"new").expect("no fault");
            }
            let marked = Damage::read(&disk, &paths).expect("no fault");
            let is_whole = disk.exists(&paths.wal.join(SEGMENT)).expect("no fault") && !half;
            assert!(is_whole || marked.as_ref().is_some_and(|marked| marked.give_up(&disk, &paths).is_err()));
            let dir = marked.unwrap_or(first).move_aside(&disk, &paths).expect("no fault");
            let kept = Paths::new(&dir, None);
            for file in [kept.backend.join("CURRENT"), kept.wal.join(SEGMENT)] {
                assert_eq!(disk.contents(&file).expect("it is kept"), b"damaged", "step {step}");
            }
            assert!(!disk.exists(&paths.wal.join(SEGMENT)).expect("no fault"), "step {step}");
            assert!(disk.exists(&evidence(&paths, 2)).expect("no fault"), "step {step}");
        }
    }
}
