//! Moves a member's files into and out of its directories, safely against crashes. Restores and exports use it to
//! create a member; repairs and managed members use it to move old data aside.
//!
//! The operator may have prepared any of these directories: the data directory, `member`, `member/snap` and the WAL
//! directory. Each may be a mount point or a link, hold `lost+found`, and have a parent that can't be written. So an
//! existing directory is never renamed, replaced or removed; only the member's files in it are moved.
//!
//! A new member is staged in directories called `restore.part`, on the file systems where it will stay:
//!
//! ```text
//!   DATA/restore.part          keeps a server from starting. If DATA/member is missing, it is made here, and renamed
//!   DATA/member/restore.part   otherwise its files are made here, and move one by one, the database last
//!   WAL/restore.part           the WAL, unless it is renamed with `member`
//! ```

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use super::{Disk, DiskFile as _, OpenMode, Paths, SnapDb, lock_file::LockFile, remove_durably, sync_parent};
use crate::error::Fault;

const LOST_AND_FOUND: &str = "lost+found";

/// The name of the lock file that a restore or export holds in the data directory. The lock distinguishes a running
/// command from the leftovers of an interrupted one.
const LOCK: &str = "restore.lock";

/// The suffix of a file's temporary name while it is being copied from another file system.
const COPYING: &str = ".part";

/// The destination directories in which a restore or export creates a member.
pub(crate) struct Target<'d, D> {
    disk: &'d D,
    /// The destination's paths, with symbolic links resolved in the data, member, snapshot and WAL directories so that
    /// they can be compared.
    paths: Paths,
    /// The resolved path of the default WAL directory `member/wal`, even if the WAL is to be stored elsewhere.
    usual_wal: PathBuf,
}

impl<'d, D: Disk> Target<'d, D> {
    pub fn new(disk: &'d D, data: &Path, wal_dir: Option<&Path>) -> Result<Self, Fault> {
        Paths::new(data, wal_dir).check_links(disk)?;
        let resolve =
            |path: &Path| disk.resolve(path).map_err(|e| Fault::io(format!("resolve {}", path.display()), e));
        let usual = Paths::new(&resolve(data)?, None);
        let usual_wal = resolve(&usual.wal)?;
        let wal = resolve(wal_dir.unwrap_or(&usual_wal))?;
        let paths = Paths { member: resolve(&usual.member)?, snap: resolve(&usual.snap)?, wal, ..usual };
        Ok(Self { disk, paths, usual_wal })
    }

    pub fn is_data_dir_vacant(&self) -> bool {
        self.is_vacant(&self.paths.data) && self.is_member_vacant()
    }

    pub fn is_member_vacant(&self) -> bool {
        [&self.paths.member, &self.paths.snap, &self.usual_wal].iter().all(|dir| self.is_vacant(dir))
    }

    pub fn is_wal_dir_vacant(&self) -> bool {
        self.is_vacant(&self.paths.wal)
    }

    /// Creates a member in the target directories: calls `build` with staging paths to write the member's files, and
    /// then moves them into place. Fails first if `check_vacant` does. On failure, removes what it created; after a
    /// crash, the next call does so.
    pub fn fill<T>(
        &self,
        check_vacant: impl Fn() -> Result<(), Fault>,
        build: impl FnOnce(&Paths) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        // Check before locking, so that not even the lock file is created in an occupied directory.
        check_vacant()?;
        let fault = |error| Fault::io(format!("create {}", self.paths.member.display()), error);
        let ancestors = self.directories().into_iter().flat_map(Path::ancestors);
        let missing: BTreeSet<_> =
            ancestors.filter(|dir| matches!(self.disk.exists(dir), Ok(false))).collect();
        let filled = self.lock().and_then(|_lock| {
            // Another command may have finished since the first check.
            check_vacant()?;
            let filled = self.discard().map_err(fault).and_then(|()| {
                let staged = self.stage()?;
                let built = build(&staged)?;
                self.publish(&staged).map_err(fault)?;
                Ok(built)
            });
            // What can't be removed now does no harm. The first error is the one to report.
            let _ = self.discard();
            filled
        });
        if filled.is_err() {
            for dir in missing.into_iter().rev() {
                if self.disk.list(dir).is_ok_and(|names| names.is_empty()) {
                    let _ = self.disk.remove_dir_all(dir);
                }
            }
        }
        filled
    }

    /// Takes the lock that keeps other commands out of the staging directories. Fails if another command holds it.
    fn lock(&self) -> Result<LockFile<D>, Fault> {
        let data = &self.paths.data;
        let fault = |error| Fault::io(format!("create {}", data.display()), error);
        self.disk.create_dir_all(data).map_err(fault)?;
        LockFile::try_acquire(self.disk, &data.join(LOCK)).map_err(fault)?.ok_or_else(|| {
            Fault::Refused(format!("another command is creating a member in {}", data.display()))
        })
    }

    fn directories(&self) -> [&Path; 5] {
        let Paths { data, member, snap, wal, .. } = &self.paths;
        [data, member, snap, wal, &self.usual_wal].map(PathBuf::as_path)
    }

    /// Returns whether a member may be created in `dir`. It must be missing, or hold only `lost+found`, the member's
    /// other directories, data kept from earlier members, and the leftovers of an interrupted [`Self::fill`].
    fn is_vacant(&self, dir: &Path) -> bool {
        let (Ok(names), Ok(stranded)) = (names(self.disk, dir), self.stranded()) else { return false };
        let leads_on = |entry: PathBuf| self.directories().iter().any(|dir| dir.starts_with(&entry));
        names.iter().all(|name| {
            let entry = dir.join(name);
            [LOST_AND_FOUND, Paths::RESTORING, LOCK].contains(&name.as_str())
                || (dir == self.paths.data && is_kept(name))
                || stranded.contains(&entry)
                || self.disk.resolve(&entry).is_ok_and(leads_on)
        })
    }

    /// Returns the files that an interrupted restore had already moved into place while its database was still staged.
    /// No server has run on them, so they can be removed.
    fn stranded(&self) -> io::Result<Vec<PathBuf>> {
        let has_database = |paths: &Paths| -> io::Result<bool> {
            Ok(self.disk.exists(&paths.backend)? || SnapDb::of(self.disk, paths)?.has_data())
        };
        let staged_in = |dir: &Path| has_database(&Paths::new(&dir.join(Paths::RESTORING), None));
        let mut stranded = Vec::new();
        if has_database(&self.paths)? || !(staged_in(&self.paths.data)? || staged_in(&self.paths.member)?) {
            return Ok(stranded);
        }
        for part in Part::ALL {
            let dir = part.dir(&self.paths);
            // The interrupted call may have had another WAL directory.
            if part != Part::Wal || self.disk.exists(&dir.join(Paths::RESTORING))? {
                let names = names(self.disk, dir)?.into_iter();
                let own = names.filter(|name| part.owns(name.trim_end_matches(COPYING)));
                stranded.extend(own.map(|name| dir.join(name)));
            }
        }
        Ok(stranded)
    }

    /// Cleans up after an interrupted or finished restore. It first removes files that were moved into place without
    /// their database, and then the staging directories, which are needed to recognize those files.
    fn discard(&self) -> io::Result<()> {
        for file in self.stranded()? {
            self.disk.remove_file(&file)?;
            sync_parent(self.disk, &file)?;
        }
        let Paths { wal, member, data, .. } = &self.paths;
        for staging in [wal, member, data].map(|dir| dir.join(Paths::RESTORING)) {
            if self.disk.exists(&staging)? {
                self.disk.remove_dir_all(&staging)?;
            }
        }
        Ok(())
    }

    /// Creates the `restore.part` staging directories, and returns the paths in them at which to build the member.
    fn stage(&self) -> Result<Paths, Fault> {
        let Paths { data, member, wal, .. } = &self.paths;
        let stage_in = |dir: &Path| {
            let staging = dir.join(Paths::RESTORING);
            let made = self.disk.create_dir_all(&staging);
            made.map(|()| staging).map_err(|error| Fault::io(format!("create {}", dir.display()), error))
        };
        let can_rename = || *member == data.join("member") && matches!(self.disk.exists(member), Ok(false));
        let outer = stage_in(data)?;
        if can_rename() && *wal == self.usual_wal {
            return Ok(Paths::new(&outer, None));
        }
        // This makes `member` if the WAL is in it.
        let wal = stage_in(wal)?;
        let root = if can_rename() { outer } else { stage_in(member)? };
        Ok(Paths::new(&root, Some(&wal)))
    }

    fn publish(&self, staged: &Paths) -> io::Result<()> {
        if staged.data != self.paths.restoring {
            return move_member(self.disk, staged, &self.paths);
        }
        if !staged.wal.starts_with(&staged.member) {
            Part::Wal.move_files(self.disk, staged, &self.paths)?;
        }
        self.disk.rename(&staged.member, &self.paths.member)?;
        self.disk.sync_dir(&self.paths.data)
    }
}

/// Returns whether `name` is an entry that Kontiki leaves in the data directory beside `member`, and that can't harm a
/// newly restored member. `removed.part` and `force-new-cluster` are excluded, because the next startup would move the
/// new member aside, or force a new cluster.
fn is_kept(name: &str) -> bool {
    match name.rsplit_once('-') {
        Some(("etcd.old" | "kontiki.old" | "damaged" | "removed", number)) => number.parse::<u64>().is_ok(),
        _ => [
            "etcd.old",
            "kontiki.old",
            "takeover.part",
            "fixtures",
            "kontiki-force-command",
            "kontiki-force-ignored",
        ]
        .contains(&name),
    }
}

/// Moves a member's files from the directories of `from` to those of `to`, with the database last, and leaves the
/// emptied directories in place. After a crash, calling it again moves the remaining files.
pub(crate) fn move_member(disk: &impl Disk, from: &Paths, to: &Paths) -> io::Result<()> {
    Part::ALL.iter().try_for_each(|part| part.move_files(disk, from, to))
}

/// Deletes a member's WAL segments, and leaves their directory in place.
pub(crate) fn remove_wal(disk: &impl Disk, paths: &Paths) -> io::Result<()> {
    for name in names(disk, &paths.wal)?.iter().rev().filter(|name| Part::Wal.owns(name)) {
        remove_durably(disk, &paths.wal.join(name))?;
    }
    Ok(())
}

/// One of the three directories that hold a member's files: the WAL directory, `member/snap` or `member`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Wal,
    Snap,
    Member,
}

impl Part {
    const ALL: [Self; 3] = [Self::Wal, Self::Snap, Self::Member];

    fn dir(self, paths: &Paths) -> &Path {
        match self {
            Self::Wal => &paths.wal,
            Self::Snap => &paths.snap,
            Self::Member => &paths.member,
        }
    }

    /// Returns whether the entry `name` in this directory is one of the member's files, as opposed to something that
    /// the operator put there.
    fn owns(self, name: &str) -> bool {
        match self {
            Self::Wal => name.trim_end_matches(".broken").ends_with(".wal"),
            Self::Snap => name == SnapDb::NAME || name.starts_with(SnapDb::ASIDE) || name.contains(".snap"),
            Self::Member => name.starts_with("kontiki"),
        }
    }

    fn move_files(self, disk: &impl Disk, from: &Paths, to: &Paths) -> io::Result<()> {
        let from = self.dir(from);
        let to = self.dir(to);
        let mut names = names(disk, from)?;
        names.retain(|name| self.owns(name));
        // Move the newest segment first, so that a partly moved WAL is not mistaken for a complete, shorter one.
        names.sort_by_cached_key(|name| (name == "db" || name == "kontiki", Reverse(name.clone())));
        move_entries(disk, from, to, &names)
    }
}

/// Moves the named entries of `from` into `to`. Each move is durable before the next begins.
pub(crate) fn move_entries(disk: &impl Disk, from: &Path, to: &Path, names: &[String]) -> io::Result<()> {
    disk.create_dir_all(to)?;
    for name in names {
        let source = from.join(name);
        let target = to.join(name);
        match disk.rename(&source, &target) {
            // A non-empty target directory holds part of `source`, from an interrupted move.
            Err(e)
                if matches!(e.kind(), io::ErrorKind::CrossesDevices | io::ErrorKind::DirectoryNotEmpty) =>
            {
                move_by_copying(disk, &source, &target)?;
            }
            renamed => renamed?,
        }
        disk.sync_dir(to)?;
        disk.sync_dir(from)?;
    }
    Ok(())
}

fn move_by_copying(disk: &impl Disk, from: &Path, to: &Path) -> io::Result<()> {
    match disk.list(from) {
        Ok(names) => move_entries(disk, from, to, &names).and_then(|()| disk.remove_dir_all(from)),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            let mut copy = to.as_os_str().to_owned();
            copy.push(COPYING);
            copy_file(disk, from, copy.as_ref())?;
            disk.rename(copy.as_ref(), to)?;
            sync_parent(disk, to)?;
            disk.remove_file(from)
        }
        Err(error) => Err(error),
    }
}

/// Copies a file, and makes the copy's bytes durable.
pub(crate) fn copy_file(disk: &impl Disk, from: &Path, to: &Path) -> io::Result<()> {
    const CHUNK_BYTES: usize = 1 << 20;
    let source = disk.open(from, OpenMode::Read)?;
    let mut target = disk.open(to, OpenMode::Truncate)?;
    let mut bytes = vec![0; CHUNK_BYTES];
    let mut offset = 0;
    loop {
        let read = source.read_at(offset, &mut bytes)?;
        if read == 0 {
            break;
        }
        // Reserved space holds only zeros, which need not be written.
        if bytes[..read].iter().any(|byte| *byte != 0) {
            target.write_at(offset, &bytes[..read])?;
        }
        offset += read as u64;
    }
    target.set_len(offset)?;
    target.sync()
}

/// Returns the names of the entries in `dir`, or an empty list if `dir` does not exist.
fn names(disk: &impl Disk, dir: &Path) -> io::Result<Vec<String>> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}
