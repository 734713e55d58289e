//! The layout of a member's data directory: the paths that it shares with etcd, and Kontiki's own. The server and the
//! offline tools locate a member's files through `Paths`.

use std::path::{Path, PathBuf};

use super::Disk;
use crate::{
    error::Fault,
    raft::{Body, Message},
    state::SNAPSHOT_MAGIC,
    types::Index,
};

/// The paths of the files and subdirectories in a member's data directory.
#[derive(Clone, Debug)]
pub struct Paths {
    /// The data directory itself (`--data-dir`).
    pub data: PathBuf,
    /// The `member` subdirectory, which holds everything that the member stores except a WAL in `--wal-dir`.
    pub member: PathBuf,
    /// The directory of the WAL segments: `member/wal`, or `--wal-dir` if that is set.
    pub wal: PathBuf,
    /// The directory `member/snap`, which holds the `.snap` files and the snapshot bodies being sent or received.
    pub snap: PathBuf,
    /// The directory of the backend (RocksDB): `member/kontiki`. etcd ignores it.
    pub backend: PathBuf,
    /// The directory of the saved key index: `member/kontiki-index`. etcd ignores it.
    pub index: PathBuf,
    /// The bootstrap marker file, `member/kontiki-founding`. While it exists, this initial member has not yet taken
    /// part in its cluster, so its data contain no vote or acknowledgement that a peer relies on.
    pub founding: PathBuf,
    /// The directory in which a restore stages a new member. If it exists, a restore has not finished.
    pub restoring: PathBuf,
}

impl Paths {
    /// The name of the subdirectory of the data directory in which a restore stages a new member; see
    /// [`Paths::restoring`].
    pub const RESTORING: &str = "restore.part";

    /// Builds the paths for the data directory `data`. The WAL is in `wal_dir` if that is given, and in `member/wal`
    /// otherwise.
    pub fn new(data: &Path, wal_dir: Option<&Path>) -> Self {
        Self::with_member_dir(data, data.join("member"), wal_dir)
    }

    /// Builds the paths for the directory `member` of a data directory, which an operator may have renamed or moved.
    pub(crate) fn of_member_dir(member: &Path) -> Self {
        Self::with_member_dir(member.parent().unwrap_or(member), member.to_path_buf(), None)
    }

    fn with_member_dir(data: &Path, member: PathBuf, wal_dir: Option<&Path>) -> Self {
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

    /// Returns an error if one of the member's directories, or an ancestor of one, is a dangling symbolic link. The
    /// data may be on a disk that is not mounted, and must not be mistaken for missing.
    pub(crate) fn check_links(&self, disk: &impl Disk) -> Result<(), Fault> {
        for dir in [&self.wal, &self.snap, &self.backend, &self.index] {
            for entry in dir.ancestors() {
                if let Some(target) = missing_target(disk, entry) {
                    return Err(Fault::Refused(dangling(entry, &target)));
                }
            }
        }
        Ok(())
    }

    /// Derives the backend directory ([`Paths::backend`]) from the snapshot directory ([`Paths::snap`]), which is the
    /// only path that the peer transport has.
    pub(crate) fn backend_beside(snap: &Path) -> PathBuf {
        snap.with_file_name("kontiki")
    }

    /// Returns `wal_dir` if it is a separate WAL directory, and `None` if it is unset or is just the default
    /// `member/wal` in `data`.
    pub fn separate_log(data: &Path, wal_dir: Option<PathBuf>) -> Option<PathBuf> {
        wal_dir.filter(|dir| *dir != Self::new(data, None).wal)
    }

    /// Returns the path at which the body of the snapshot at `index` is stored after it has been received from the
    /// leader.
    pub fn received(&self, index: Index) -> PathBuf {
        self.snap.join(Self::received_name(index))
    }

    /// Returns the file name for the body of a received snapshot at `index`. The peer transport uses it, because it has
    /// only the snapshot directory and no `Paths`.
    pub fn received_name(index: Index) -> String {
        format!("{:016x}.snap.kontiki", index.0)
    }

    /// Parses the snapshot index from a file name made by [`Paths::received_name`]. Returns `None` for any other name.
    pub fn received_index(name: &str) -> Option<Index> {
        let number = name.strip_suffix(".snap.kontiki")?;
        u64::from_str_radix(number, 16).ok().map(Index)
    }

    /// Returns the file name for an incoming snapshot body at `index`. Its first bytes, `start`, show whether Kontiki
    /// or etcd sent it. An etcd database gets a temporary name, because it is converted before the member relies on it.
    pub fn arriving_name(index: Index, start: &[u8]) -> String {
        if start.starts_with(SNAPSHOT_MAGIC) {
            Self::received_name(index)
        } else {
            format!("tmp-{:016x}.snap.db", index.0)
        }
    }

    /// Returns the path at which the body of the snapshot at `index` is stored while it is being sent to the peer `to`.
    pub fn outgoing(&self, to: crate::types::NodeId, index: Index) -> PathBuf {
        self.snap.join(format!("tmp-{to}-{:016x}.kontiki", index.0))
    }

    /// Returns the path of the snapshot body to send along with the outgoing Raft snapshot `message`.
    pub fn body_of(&self, message: &Message) -> PathBuf {
        let index = match &message.body {
            Body::Snapshot(snapshot) => snapshot.meta.last.index,
            _ => Index(0),
        };
        self.outgoing(message.to, index)
    }
}

/// Returns the target of `entry` if it is a dangling symbolic link. Ignores I/O errors, which the code that opens the
/// path will report.
fn missing_target(disk: &impl Disk, entry: &Path) -> Option<PathBuf> {
    // The parent of a bare name would be the empty path, which can't be resolved.
    let entry = Path::new(".").join(entry);
    let target = disk.resolve(&entry).ok()?;
    let parent = disk.resolve(entry.parent()?).ok()?;
    let is_link = target != parent.join(entry.file_name()?);
    if !is_link {
        return None;
    }
    let target_exists = disk.exists(&entry).ok()?;
    if target_exists { None } else { Some(target) }
}

/// Returns the error message for a directory path that is a dangling symbolic `link` to `target`.
pub(super) fn dangling(link: &Path, target: &Path) -> String {
    format!(
        "{} is a symbolic link to {}, which does not exist: mount its disk, or create that directory if it is new",
        link.display(),
        target.display()
    )
}
