//! Classifies the file `member/snap/db` as etcd's database, Kontiki's periodic backup, or the placeholder for that
//! backup. Startup and takeovers use this to decide whether a data directory is etcd's.
//!
//! The backup has a marker at the end of both bbolt meta pages, where bbolt reads nothing. Each bbolt commit rewrites
//! one of these pages, so once etcd or `etcdutl` has written to the file, it counts as etcd's. The placeholder has the
//! same markers, so that release 0.4 does not mistake it for etcd's database either.

use std::{io, ops::Range, path::Path};

use super::{Disk, DiskFile, OpenMode, Paths, StagedFile, wal};
use crate::error::Fault;

/// The marker at the end of both bbolt meta pages that identifies `member/snap/db` as written by Kontiki.
/// `deploy/postinst` also checks for it.
const MARK: &[u8] = b"\nkontiki snap/db backup\n";

/// The file offsets at which the two bbolt meta pages of a backup end.
const META_ENDS: [usize; 2] = [4096, 8192];

/// The file offsets of the time at which a backup was written, in big-endian Unix seconds. It precedes the first
/// marker. The file's own modification time would not survive a copy.
const WRITTEN_AT: Range<usize> = META_ENDS[0] - MARK.len() - 8..META_ENDS[0] - MARK.len();

/// The Unix time of the year 10000. Only a damaged backup claims a time from then on.
const WRITTEN_AT_END: u64 = 253_402_300_800;

/// The first line of the placeholder at `member/snap/db`, which distinguishes it from a real backup.
const HEADING: &str = "Kontiki placeholder\n";

/// The message that explains why the placeholder at `member/snap/db` has no data. It follows the file's name in errors,
/// and the words "This file" in the placeholder itself.
const NO_DATA: &str = "is a placeholder without data: the member had no backup at member/snap/db. It had not written one yet, \
    was short of disk space, or had --snap-db-interval=0. Take a backup of a running member with `etcdctl snapshot save`, \
    or of a stopped one with `kontiki utl salvage --data-dir DIR --output FILE`";

/// The kind of file found at `member/snap/db`, where etcd keeps its database and Kontiki keeps a periodic backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapDb {
    Missing,
    /// A periodic backup that Kontiki wrote, and that etcd has not modified since.
    Backup,
    /// A short text file that Kontiki writes in place of a backup, for scripts that treat the existence of
    /// `member/snap/db` as the sign of a member with data.
    Placeholder,
    /// etcd's database. Any file without Kontiki's markers counts as this, including one that can't be read.
    Etcd,
}

impl SnapDb {
    pub const NAME: &str = "db";
    /// The name to which an etcd database at `member/snap/db` is moved before Kontiki's backup replaces it. Further
    /// ones also get a numeric suffix.
    pub const ASIDE: &str = "db.etcd";

    pub fn of(disk: &impl Disk, paths: &Paths) -> io::Result<Self> {
        let path = paths.snap.join(Self::NAME);
        if !disk.exists(&path)? {
            return Ok(Self::Missing);
        }
        match disk.open(&path, OpenMode::Read) {
            Ok(file) => Ok(Self::of_file(&file)),
            Err(_) => Ok(Self::Etcd),
        }
    }

    /// Classifies an open file as a Kontiki backup, a placeholder or an etcd database. Unlike with [`Self::of`], the
    /// file may be a copy outside a data directory.
    pub fn of_file(file: &impl DiskFile) -> Self {
        let mut metas = vec![0; META_ENDS[1]];
        if file.read_at(0, &mut metas).is_err() {
            return Self::Etcd;
        }
        let is_marked = META_ENDS.iter().all(|end| metas[..*end].ends_with(MARK));
        if !is_marked {
            return Self::Etcd;
        }
        if metas.starts_with(HEADING.as_bytes()) { Self::Placeholder } else { Self::Backup }
    }

    /// Returns whether `member/snap/db` holds real data (etcd's database or a backup), and is neither missing nor a
    /// placeholder.
    pub fn has_data(self) -> bool {
        matches!(self, Self::Backup | Self::Etcd)
    }

    /// Atomically replaces whatever is at `member/snap/db` with the placeholder. Durable on return.
    pub fn write_placeholder(disk: &impl Disk, paths: &Paths) -> io::Result<()> {
        let mut text = format!(
            "{HEADING}\nThis file {NO_DATA}.\nThe member's data is in member/kontiki and in its WAL.\n"
        )
        .into_bytes();
        for end in META_ENDS {
            text.resize(end - MARK.len(), b' ');
            text.extend_from_slice(MARK);
        }
        StagedFile::replace(disk, &paths.snap, Self::NAME, &text)
    }

    /// Returns an explanatory error if `file` is the placeholder that Kontiki writes in place of a backup. `name`
    /// identifies the file in the message.
    pub fn refuse_placeholder(file: &impl DiskFile, name: &str) -> Result<(), Fault> {
        if Self::of_file(file) == Self::Placeholder {
            Err(Fault::Refused(format!("{name} {NO_DATA}")))
        } else {
            Ok(())
        }
    }

    /// Returns whether `member/snap/db` is etcd's database. Returns `false` if the file's existence can't be
    /// determined.
    pub fn is_etcds(disk: &impl Disk, paths: &Paths) -> bool {
        matches!(Self::of(disk, paths), Ok(Self::Etcd))
    }

    /// Writes Kontiki's marker into both bbolt meta pages in `opening`, the first pages of a backup, so that the file
    /// is not mistaken for etcd's database. Also records that the backup was written at `unix_seconds`.
    pub fn mark(opening: &mut [u8], unix_seconds: u64) {
        opening[WRITTEN_AT].copy_from_slice(&unix_seconds.to_be_bytes());
        for end in META_ENDS {
            let slot = &mut opening[end - MARK.len()..end];
            assert!(slot.iter().all(|byte| *byte == 0), "the end of a bbolt meta page is in use");
            slot.copy_from_slice(MARK);
        }
    }

    /// Returns when the backup `file` was written, in Unix seconds. Returns `None` for a backup of release 0.5 or
    /// earlier, which does not say.
    pub fn written_at(file: &impl DiskFile) -> Option<u64> {
        let mut bytes = [0; 8];
        file.read_at(WRITTEN_AT.start as u64, &mut bytes).ok()?;
        let unix_seconds = u64::from_be_bytes(bytes);
        if (1..WRITTEN_AT_END).contains(&unix_seconds) { Some(unix_seconds) } else { None }
    }

    /// Returns the error message for an operator who mistakes Kontiki's backup at `member/snap/db` for etcd's database.
    /// It explains how to restore the backup.
    pub fn advice(paths: &Paths) -> String {
        let path = paths.snap.join(Self::NAME);
        let path = path.display();
        format!(
            "{path} is a backup from --snap-db-interval, and no database of etcd. To go back to it, restore it into a \
             new directory (kontiki utl snapshot restore {path} --data-dir NEW), which begins a new cluster and may lack later writes"
        )
    }
}

/// Whether a data directory has a Kontiki backend, and whether that backend is still valid for the directory's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackendState {
    Missing,
    Current,
    /// The backend is outdated: the WAL belongs to etcd's database at `member/snap/db`, and no longer continues the
    /// backend. That happens when a rollback copies etcd's files back.
    Superseded,
}

impl BackendState {
    /// Determines whether the data directory has a usable Kontiki backend. No member in this process may be running on
    /// the directory.
    pub fn of(disk: &impl Disk, paths: &Paths) -> Result<Self, Fault> {
        let has_backend = disk.exists(&paths.backend).map_err(|error| cannot_stat(&paths.backend, error))?;
        if !has_backend {
            return Ok(Self::Missing);
        }
        let db =
            SnapDb::of(disk, paths).map_err(|error| cannot_stat(&paths.snap.join(SnapDb::NAME), error))?;
        let is_superseded = db == SnapDb::Etcd && wal::is_replaced_by_etcd(disk, paths)?;
        Ok(if is_superseded { Self::Superseded } else { Self::Current })
    }
}

fn cannot_stat(path: &Path, error: io::Error) -> Fault {
    Fault::io(format!("stat {}", path.display()), error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemDisk;

    #[test]
    fn backup_counts_as_etcd_database_once_a_meta_page_is_rewritten() {
        let disk = MemDisk::new();
        let paths = Paths::new(Path::new("/data"), None);
        disk.create_dir_all(&paths.snap).expect("no fault");
        let of = |bytes: &[u8]| {
            let mut file = disk.open(&paths.snap.join("db"), OpenMode::Truncate).expect("no fault");
            file.write_at(0, bytes).expect("no fault");
            SnapDb::of(&disk, &paths).expect("no fault")
        };
        assert_eq!(SnapDb::of(&disk, &paths).expect("no fault"), SnapDb::Missing);
        let mut backup = vec![0; 3 * 4096];
        SnapDb::mark(&mut backup, 1_800_000_000);
        assert_eq!(of(&backup), SnapDb::Backup);
        for page in [0..4096, 4096..8192] {
            let mut written = backup.clone();
            written[page].fill(0);
            assert_eq!(of(&written), SnapDb::Etcd);
        }
        assert_eq!(of(b"short"), SnapDb::Etcd);
        SnapDb::write_placeholder(&disk, &paths).expect("no fault");
        assert_eq!(SnapDb::of(&disk, &paths).expect("no fault"), SnapDb::Placeholder);
    }
}
