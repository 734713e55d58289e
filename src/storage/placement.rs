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
        let usual = Paths::new(&resolve(disk, data)?, None);
        let usual_wal = resolve(disk, &usual.wal)?;
        let wal = resolve(disk, wal_dir.unwrap_or(&usual_wal))?;
        let member = resolve(disk, &usual.member)?;
        let snap = resolve(disk, &usual.snap)?;
        let paths = Paths { member, snap, wal, ..usual };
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
        let missing_dirs: BTreeSet<_> = self
            .directories()
            .into_iter()
            .flat_map(Path::ancestors)
            .filter(|dir| self.is_missing(dir))
            .collect();

        let result = self.fill_under_lock(check_vacant, build);
        if result.is_err() {
            // In reverse order, each directory comes before its parent, which is empty only after that.
            for dir in missing_dirs.into_iter().rev() {
                if self.disk.list(dir).is_ok_and(|names| names.is_empty()) {
                    let _ = self.disk.remove_dir_all(dir);
                }
            }
        }
        result
    }

    /// Does the part of [`Self::fill`] that needs the lock, and leaves no staging directory behind.
    fn fill_under_lock<T>(
        &self,
        check_vacant: impl Fn() -> Result<(), Fault>,
        build: impl FnOnce(&Paths) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let _lock = self.lock()?;
        // Another command may have finished since the first check.
        check_vacant()?;
        let result = self.build_and_publish(build);
        // What can't be removed now does no harm. The first error is the one to report.
        let _ = self.discard();
        result
    }

    /// Removes the leftovers of an interrupted call, runs `build` in new staging directories, and moves its files into
    /// place.
    fn build_and_publish<T>(&self, build: impl FnOnce(&Paths) -> Result<T, Fault>) -> Result<T, Fault> {
        let member = &self.paths.member;
        self.discard().map_err(|error| cannot_create(member, error))?;
        let staged = self.stage()?;
        let built = build(&staged)?;
        self.publish(&staged).map_err(|error| cannot_create(member, error))?;
        Ok(built)
    }

    /// Returns whether `path` is known not to exist.
    fn is_missing(&self, path: &Path) -> bool {
        matches!(self.disk.exists(path), Ok(false))
    }

    /// Takes the lock that keeps other commands out of the staging directories. Fails if another command holds it.
    fn lock(&self) -> Result<LockFile<D>, Fault> {
        let data = &self.paths.data;
        self.disk.create_dir_all(data).map_err(|error| cannot_create(data, error))?;
        let lock =
            LockFile::try_acquire(self.disk, &data.join(LOCK)).map_err(|error| cannot_create(data, error))?;
        lock.ok_or_else(|| {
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
        let Ok(names) = list_names(self.disk, dir) else { return false };
        let Ok(stranded) = self.stranded_files() else { return false };
        names.iter().all(|name| {
            let entry = dir.join(name);
            [LOST_AND_FOUND, Paths::RESTORING, LOCK].contains(&name.as_str())
                || (dir == self.paths.data && is_harmless_leftover(name))
                || stranded.contains(&entry)
                || self.leads_to_member_dir(&entry)
        })
    }

    /// Returns whether `entry` resolves to one of the member's directories, or to an ancestor of one.
    fn leads_to_member_dir(&self, entry: &Path) -> bool {
        let Ok(resolved) = self.disk.resolve(entry) else { return false };
        self.directories().iter().any(|dir| dir.starts_with(&resolved))
    }

    /// Returns whether the member at `paths` has a backend, or a `member/snap/db` with data.
    fn has_database(&self, paths: &Paths) -> io::Result<bool> {
        Ok(self.disk.exists(&paths.backend)? || SnapDb::of(self.disk, paths)?.has_data())
    }

    /// Returns whether the staging directory in `dir` holds a database.
    fn has_staged_database(&self, dir: &Path) -> io::Result<bool> {
        self.has_database(&Paths::new(&dir.join(Paths::RESTORING), None))
    }

    /// Returns the files that an interrupted restore had already moved into place while its database was still staged.
    /// No server has run on them, so they can be removed.
    fn stranded_files(&self) -> io::Result<Vec<PathBuf>> {
        // The database is moved last, so a member that has one is complete.
        if self.has_database(&self.paths)? {
            return Ok(Vec::new());
        }
        let is_database_staged =
            self.has_staged_database(&self.paths.data)? || self.has_staged_database(&self.paths.member)?;
        if !is_database_staged {
            return Ok(Vec::new());
        }

        let mut stranded = Vec::new();
        for part in Part::ALL {
            let dir = part.dir(&self.paths);
            // The interrupted call may have had another WAL directory.
            if part == Part::Wal && !self.disk.exists(&dir.join(Paths::RESTORING))? {
                continue;
            }
            for name in list_names(self.disk, dir)? {
                if part.owns(name.trim_end_matches(COPYING)) {
                    stranded.push(dir.join(name));
                }
            }
        }
        Ok(stranded)
    }

    /// Cleans up after an interrupted or finished restore. It first removes files that were moved into place without
    /// their database, and then the staging directories, which are needed to recognize those files.
    fn discard(&self) -> io::Result<()> {
        for file in self.stranded_files()? {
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
        let data_staging = self.stage_in(data)?;
        if self.can_rename_member() && *wal == self.usual_wal {
            return Ok(Paths::new(&data_staging, None));
        }

        // Staging the WAL creates `member` if the WAL is in it, so `can_rename_member` must be called again afterwards.
        let wal_staging = self.stage_in(wal)?;
        let root = if self.can_rename_member() { data_staging } else { self.stage_in(member)? };
        Ok(Paths::new(&root, Some(&wal_staging)))
    }

    /// Creates the staging directory in `dir`, and returns its path.
    fn stage_in(&self, dir: &Path) -> Result<PathBuf, Fault> {
        let staging = dir.join(Paths::RESTORING);
        self.disk.create_dir_all(&staging).map_err(|error| cannot_create(dir, error))?;
        Ok(staging)
    }

    /// Returns whether a staged `member` can be renamed into place as a whole: the target is missing, and is no link.
    fn can_rename_member(&self) -> bool {
        let Paths { data, member, .. } = &self.paths;
        *member == data.join("member") && self.is_missing(member)
    }

    /// Moves the member from the `staged` paths into place.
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

/// Calls [`Disk::resolve`], and names `path` in its error.
pub(crate) fn resolve(disk: &impl Disk, path: &Path) -> Result<PathBuf, Fault> {
    disk.resolve(path).map_err(|error| Fault::io(format!("resolve {}", path.display()), error))
}

fn cannot_create(dir: &Path, error: io::Error) -> Fault {
    Fault::io(format!("create {}", dir.display()), error)
}

/// Returns whether `name` is an entry that Kontiki leaves in the data directory beside `member`, and that can't harm a
/// newly restored member. `removed.part` and `force-new-cluster` are excluded, because the next startup would move the
/// new member aside, or force a new cluster.
fn is_harmless_leftover(name: &str) -> bool {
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
    for name in list_names(disk, &paths.wal)?.iter().rev().filter(|name| Part::Wal.owns(name)) {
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
        let mut names = list_names(disk, from)?;
        names.retain(|name| self.owns(name));
        // Move the newest segment first, so that a partly moved WAL is not mistaken for a complete, shorter one. Move
        // the database last.
        names.sort_by_cached_key(|name| {
            let is_database = name == "db" || name == "kontiki";
            (is_database, Reverse(name.clone()))
        });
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

/// Moves the file or directory `from` that can't be renamed to `to`. A file is removed only once its copy is durable.
fn move_by_copying(disk: &impl Disk, from: &Path, to: &Path) -> io::Result<()> {
    match disk.list(from) {
        Ok(names) => {
            move_entries(disk, from, to, &names)?;
            disk.remove_dir_all(from)
        }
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
fn list_names(disk: &impl Disk, dir: &Path) -> io::Result<Vec<String>> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}
