//! The file operations that convert the data directory of a stopped etcd to Kontiki's in place. `server::takeover` runs
//! them after its checks. They stage two directories, and then rename each:
//!
//! ```text
//!   DATA/takeover.part          a copy of etcd's files, then named DATA/etcd.old, or etcd.old-N if that exists
//!   DATA/member/takeover.part   Kontiki's backend, then named DATA/member/kontiki
//! ```
//!
//! The second rename commits the takeover. Until then, none of etcd's files is changed. After it, `DATA/etcd.old` is
//! the data directory as etcd left it. That is only a backup: a member started on it would have forgotten votes and
//! entries.
//!
//! The WAL and the `.snap` files stay where they are, because both programs write the same formats. The directories
//! stay too, because they may be mount points or links. If the WAL has a directory of its own, its copy is
//! `etcd.old/wal`.
//!
//! A rollback that copies etcd's files back makes the directory etcd's again. The next takeover then moves Kontiki's
//! outdated backend to `DATA/kontiki.old`.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::handover::{Handed, take_over};
use crate::{
    error::Fault,
    storage::{
        Backend, BackendState, Disk, Paths, SnapDb,
        placement::{copy_file, move_entries},
        wal::END_MARK,
        wal_id,
    },
};

/// The subdirectory of the data directory that holds a copy of etcd's files after a takeover.
const OLD: &str = "etcd.old";

/// The subdirectory of the data directory to which a takeover moves a Kontiki backend that is outdated because etcd has
/// run since.
const OUTDATED: &str = "kontiki.old";

/// The names, in the `member` directory, of Kontiki's backend and the files that describe it. The WAL end mark is moved
/// last, because its presence shows that the others are outdated and still have to be moved.
const BACKEND_FILES: [&str; 10] = [
    "kontiki-backlog",
    "kontiki-clock-steps",
    "kontiki-history",
    "kontiki-index",
    "kontiki-parent",
    "kontiki-timeline",
    wal_id::NAME,
    "repairing.json",
    "kontiki",
    END_MARK,
];

/// The name of the directories in which a takeover stages its files before renaming them into place.
const PART: &str = "takeover.part";

/// Returns the paths of etcd's database files: any `*.snap.db` received from a leader, and `db`. Ignores a failure to
/// list the directory, which other checks report.
pub(crate) fn database_paths(disk: &impl Disk, paths: &Paths) -> Vec<PathBuf> {
    let mut names = disk.list(&paths.snap).unwrap_or_default();
    names.retain(|name| name.ends_with(".snap.db"));
    names.iter().map(String::as_str).chain([SnapDb::NAME]).map(|name| paths.snap.join(name)).collect()
}

/// Returns `N` if `name` is `stem-N`, and 1 if it is just `stem`.
fn sequence_number(name: &str, stem: &str) -> Option<u32> {
    match name.strip_prefix(stem)? {
        "" => Some(1),
        suffix => suffix.strip_prefix('-')?.parse().ok(),
    }
}

/// An in-place conversion of etcd's data directory to Kontiki's, run by calling `begin`, `stage` and `finish`. The
/// caller must keep etcd from running on the directory meanwhile.
#[doc(hidden)]
#[derive(Debug)]
pub struct Takeover<D> {
    disk: D,
    pub(crate) from: Paths,
    /// The paths of the staged copy of etcd's files and of the staged Kontiki backend.
    pub(crate) staged: Paths,
}

impl<D: Disk> Takeover<D> {
    /// Returns whether the data directory needs a takeover, because it is known to be etcd's: it was never converted,
    /// or etcd has run on it since. No member in this process may be running on the directory.
    pub fn is_due(disk: &D, paths: &Paths) -> bool {
        SnapDb::is_etcds(disk, paths)
            && BackendState::of(disk, paths).is_ok_and(|state| state != BackendState::Current)
    }

    /// Starts a takeover of the data directory `from`, and removes any staging directories left by an interrupted
    /// takeover.
    pub fn begin(disk: D, from: Paths) -> Result<Self, Fault> {
        let part = from.data.join(PART);
        let default_wal = Paths::new(&from.data, None).wal;
        let wal_is_separate = disk.resolve(&from.wal).ok() != disk.resolve(&default_wal).ok();
        let wal_copy = if wal_is_separate { Some(part.join("wal")) } else { None };
        let copy = Paths::new(&part, wal_copy.as_deref());
        let staged = Paths { backend: from.member.join(PART), ..copy };
        let takeover = Self { disk, from, staged };
        takeover.discard()?;
        Ok(takeover)
    }

    /// Writes the new backend and a copy of etcd's files into the staging directories, and syncs them. `open` opens the
    /// new backend. etcd's database files are hard-linked with `link`, and copied only if that fails.
    pub fn stage<B: Backend>(
        &self,
        open: impl FnOnce(&Path) -> Result<B, Fault>,
        link: impl Fn(&Path, &Path) -> io::Result<()>,
    ) -> Result<Handed, Fault> {
        let Self { disk, from, staged } = self;
        let handed = take_over(disk, from, staged, open)?;
        self.stage_databases(link).map_err(|error| {
            Fault::io(format!("keep etcd's database in {}", staged.snap.display()), error)
        })?;
        Ok(handed)
    }

    /// Links or copies etcd's database files into the staged copy of its directory.
    fn stage_databases(&self, link: impl Fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
        for file in database_paths(&self.disk, &self.from) {
            let copy = self.staged.snap.join(file.file_name().unwrap_or_default());
            if link(&file, &copy).is_err() {
                copy_file(&self.disk, &file, &copy)?;
            }
        }
        self.disk.sync_dir(&self.staged.snap)
    }

    /// Completes the takeover, given `staged`, the result of `stage`: moves the staged files into place, or removes
    /// them after a failure. Returns a message for the operator.
    pub fn finish(self, staged: Result<Handed, Fault>) -> Result<String, Fault> {
        let handed = match staged {
            Ok(handed) => handed,
            Err(fault) => return self.abort(fault),
        };
        let old = match self.switch() {
            Ok(old) => old,
            Err(fault) => return self.abort(fault),
        };
        self.remove_databases()?;

        let data = self.from.data.display();
        let wal_is_default = self.from.wal == Paths::new(&self.from.data, None).wal;
        let wal =
            if wal_is_default { String::new() } else { format!(" --wal-dir {}", self.from.wal.display()) };
        Ok(format!(
            "{data} is Kontiki's now: {handed}. To go back to etcd, stop this member, run `kontiki utl export \
             --data-dir {data}{wal} --output-dir NEW`, and start etcd on NEW, which includes the WAL. Never start etcd \
             on {}: it is a backup that lacks all later writes",
            old.display()
        ))
    }

    /// Removes the staged files of a takeover that `fault` has stopped, and returns the error for the operator.
    fn abort(&self, fault: Fault) -> Result<String, Fault> {
        self.discard()?;
        let data = self.from.data.display();
        Err(Fault::Refused(format!("{data} is not taken over, and nothing of etcd's was changed: {fault}")))
    }

    /// Returns an unused path in the data directory: `stem` the first time, and then `stem-N` with a higher `N` than
    /// any existing one.
    fn next_name(&self, stem: &str) -> Result<PathBuf, Fault> {
        let data = &self.from.data;
        let names =
            self.disk.list(data).map_err(|error| Fault::io(format!("list {}", data.display()), error))?;
        let highest = names.iter().filter_map(|name| sequence_number(name, stem)).max();
        Ok(match highest {
            Some(last) => data.join(format!("{stem}-{}", u64::from(last) + 1)),
            None => data.join(stem),
        })
    }

    /// Moves a Kontiki backend left from an earlier takeover, if there is one, from the `member` directory to
    /// `kontiki.old`.
    fn move_outdated_backend(&self) -> Result<(), Fault> {
        let disk = &self.disk;
        let member = &self.from.member;
        if !disk.exists(&member.join(END_MARK)).unwrap_or(false) {
            return Ok(());
        }
        let to = self.next_name(OUTDATED)?;
        let cannot_move = |error| Fault::io(format!("move the outdated backend to {}", to.display()), error);
        let found = disk.list(member).map_err(cannot_move)?;
        let names: Vec<_> =
            BACKEND_FILES.into_iter().map(String::from).filter(|name| found.contains(name)).collect();
        move_entries(disk, member, &to, &names).map_err(cannot_move)
    }

    /// Renames the staged copy of etcd's files to `etcd.old` (or `etcd.old-N`), then renames the staged backend into
    /// place, and returns the copy's path. If the second rename fails, undoes the first. If the process is killed
    /// between them, the copy stays, and the next takeover makes another.
    fn switch(&self) -> Result<PathBuf, Fault> {
        self.move_outdated_backend()?;
        let Self { disk, from, staged } = self;
        let old = self.next_name(OLD)?;
        disk.rename(&staged.data, &old)
            .map_err(|error| Fault::io(format!("make {}", old.display()), error))?;

        // The copy must be durable before the second rename commits the takeover.
        let committed = disk.sync_dir(&from.data).and_then(|()| disk.rename(&staged.backend, &from.backend));
        if let Err(error) = committed {
            let _ = disk.rename(&old, &staged.data);
            return Err(Fault::io(format!("make {}", from.backend.display()), error));
        }
        Ok(old)
    }

    /// Removes etcd's database files from `member/snap`, after making the backend that replaces them durable. Kontiki's
    /// placeholder file is renamed over `db`, so that `db` exists at all times.
    fn remove_databases(&self) -> Result<(), Fault> {
        let disk = &self.disk;
        let Paths { member, snap, .. } = &self.from;
        let cannot_remove =
            |error| Fault::io(format!("remove etcd's database from {}", snap.display()), error);
        disk.sync_dir(member).map_err(cannot_remove)?;
        for file in database_paths(disk, &self.from) {
            if !file.ends_with(SnapDb::NAME) {
                disk.remove_file(&file).map_err(cannot_remove)?;
            }
        }
        SnapDb::write_placeholder(disk, &self.from).map_err(cannot_remove)
    }

    fn discard(&self) -> Result<(), Fault> {
        for dir in [&self.staged.data, &self.staged.backend] {
            if self.disk.exists(dir).unwrap_or(false) {
                self.disk
                    .remove_dir_all(dir)
                    .map_err(|error| Fault::io(format!("remove {}", dir.display()), error))?;
            }
        }
        Ok(())
    }
}
