//! Where files lie in the data directory: etcd's places and Kontiki's own.

use std::path::{Path, PathBuf};

use super::Disk;
use crate::{
    error::Fault,
    raft::{Body, Message},
    state::SNAPSHOT_MAGIC,
    types::Index,
};

/// The data directory.
#[derive(Clone, Debug)]
pub struct Paths {
    /// The directory itself (`--data-dir`).
    pub data: PathBuf,
    /// `member`: all that this member stores, except a log in `--wal-dir`.
    pub member: PathBuf,
    /// The log's segments: `member/wal`, or `--wal-dir`.
    pub wal: PathBuf,
    /// `member/snap`: snapshot files, and snapshot bodies that are sent or received.
    pub snap: PathBuf,
    /// The tables: `member/kontiki`, which etcd ignores.
    pub backend: PathBuf,
    /// The saved key index: `member/kontiki-index`, which etcd ignores, too.
    pub index: PathBuf,
    /// The bootstrap marker. While it exists, this initial member has not taken part in its cluster yet, and the data
    /// here holds no promise.
    pub founding: PathBuf,
    /// Where a restore makes a member. If it exists, the restore did not end.
    pub restoring: PathBuf,
}

impl Paths {
    /// The name of [`Paths::restoring`] in the data directory.
    pub const RESTORING: &str = "restore.part";

    /// The paths in the data directory `data`. The log is in `wal_dir` if that is given.
    pub fn new(data: &Path, wal_dir: Option<&Path>) -> Self {
        let member = data.join("member");
        Self {
            data: data.to_path_buf(),
            wal: wal_dir.map_or_else(|| member.join("wal"), Path::to_path_buf),
            snap: member.join("snap"),
            backend: Self::backend_beside(&member.join("snap")),
            index: member.join("kontiki-index"),
            founding: member.join("kontiki-founding"),
            restoring: data.join(Self::RESTORING),
            member,
        }
    }

    /// Refuses a dangling link at or above any of the directories. The data may be on a disk that is not mounted, and
    /// must not be taken for missing.
    pub(crate) fn check_links(&self, disk: &impl Disk) -> Result<(), Fault> {
        let dirs = [&self.wal, &self.snap, &self.backend, &self.index];
        let mut entries = dirs.into_iter().flat_map(|dir| dir.ancestors());
        let Some((link, target)) = entries.find_map(|entry| Some((entry, missing_target(disk, entry)?)))
        else {
            return Ok(());
        };
        Err(Fault::Refused(dangling(link, &target)))
    }

    /// [`Paths::backend`] for the links to peers, which know only [`Paths::snap`].
    pub(crate) fn backend_beside(snap: &Path) -> PathBuf {
        snap.with_file_name("kontiki")
    }

    /// The directory of a log that lies elsewhere: None if `wal_dir` names its usual place.
    pub fn separate_log(data: &Path, wal_dir: Option<PathBuf>) -> Option<PathBuf> {
        wal_dir.filter(|dir| *dir != Self::new(data, None).wal)
    }

    /// Where the body of a received snapshot is stored.
    pub fn received(&self, index: Index) -> PathBuf {
        self.snap.join(Self::received_name(index))
    }

    /// The file name of a received body, for the links to peers, which know only the directory of snapshots.
    pub fn received_name(index: Index) -> String {
        format!("{:016x}.snap.kontiki", index.0)
    }

    /// The opposite of [`Paths::received_name`].
    pub fn received_index(name: &str) -> Option<Index> {
        let number = name.strip_suffix(".snap.kontiki")?;
        u64::from_str_radix(number, 16).ok().map(Index)
    }

    /// The file name of a body that is arriving. Its first bytes tell whose it is. A database of etcd gets a temporary
    /// name, because it is converted before anybody relies on it.
    pub fn arriving_name(index: Index, start: &[u8]) -> String {
        if start.starts_with(SNAPSHOT_MAGIC) {
            Self::received_name(index)
        } else {
            format!("tmp-{:016x}.snap.db", index.0)
        }
    }

    /// Where the body of a snapshot for the peer `to` is stored while it is sent.
    pub fn outgoing(&self, to: crate::types::NodeId, index: Index) -> PathBuf {
        self.snap.join(format!("tmp-{to}-{:016x}.kontiki", index.0))
    }

    /// Where the body that belongs to a snapshot message is stored.
    pub fn body_of(&self, message: &Message) -> PathBuf {
        let index = match &message.body {
            Body::Snapshot(snapshot) => snapshot.meta.last.index,
            _ => Index(0),
        };
        self.outgoing(message.to, index)
    }
}

/// The target of `entry`, if it is a dangling link. Errors are left to whoever opens it.
fn missing_target(disk: &impl Disk, entry: &Path) -> Option<PathBuf> {
    let entry = Path::new(".").join(entry);
    let target = disk.resolve(&entry).ok()?;
    let is_link = target != disk.resolve(entry.parent()?).ok()?.join(entry.file_name()?);
    (is_link && !disk.exists(&entry).ok()?).then_some(target)
}

/// Says why a dangling link is refused as a directory.
pub(super) fn dangling(link: &Path, target: &Path) -> String {
    format!(
        "{} is a symbolic link to {}, which does not exist: mount its disk, or create that directory if it is new",
        link.display(),
        target.display()
    )
}
