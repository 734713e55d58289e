//! The steps by which the data directory of a stopped etcd becomes Kontiki's, in place.
//!
//! ```text
//!   DATA/takeover.part          a copy of etcd's files, then named DATA/etcd.old, or etcd.old-N if that exists
//!   DATA/member/takeover.part   Kontiki's backend, then named DATA/member/kontiki
//! ```
//!
//! The second rename makes the member Kontiki's. Until then, nothing of etcd's is changed. After it, `DATA/etcd.old` is a
//! data directory as etcd left it. It is only a backup: a member that started on it would have forgotten votes and entries.
//!
//! The WAL and the snapshot files stay where they are, because both programs write the same formats. So do the
//! directories, which may be mount points or links. The copy of a WAL in a directory of its own is `etcd.old/wal`.
//!
//! A rollback that copies etcd's files back makes the directory etcd's again. The next takeover then moves Kontiki's outdated
//! backend to `DATA/kontiki.old`.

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
    },
};

/// Where etcd's files are kept after a takeover, in the data directory.
const OLD: &str = "etcd.old";

/// Where a backend is kept that etcd has left behind, in the data directory.
const OUTDATED: &str = "kontiki.old";

/// The backend in `member`, and the files that describe it. The WAL's end mark comes last: it shows that the others are outdated.
const BACKEND_FILES: [&str; 8] = [
    "kontiki-backlog",
    "kontiki-clock-steps",
    "kontiki-history",
    "kontiki-index",
    "kontiki-parent",
    "kontiki-timeline",
    "kontiki",
    END_MARK,
];

/// The name of the staging directories.
const PART: &str = "takeover.part";

/// etcd's database, and those that it has received from a leader. Other checks report a directory that can't be read.
pub(crate) fn databases(disk: &impl Disk, paths: &Paths) -> Vec<PathBuf> {
    let mut names = disk.list(&paths.snap).unwrap_or_default();
    names.retain(|name| name.ends_with(".snap.db"));
    names.iter().map(String::as_str).chain([SnapDb::NAME]).map(|name| paths.snap.join(name)).collect()
}

/// A takeover. The caller keeps etcd from running on the directory meanwhile.
#[doc(hidden)]
#[derive(Debug)]
pub struct Takeover<D> {
    disk: D,
    pub(crate) from: Paths,
    /// The staged copy of etcd's files, and the staged backend.
    pub(crate) staged: Paths,
}

impl<D: Disk> Takeover<D> {
    /// Whether the directory is known to be etcd's, still or again. No member may run on it in this process.
    pub fn is_due(disk: &D, paths: &Paths) -> bool {
        SnapDb::is_etcds(disk, paths)
            && BackendState::of(disk, paths).is_ok_and(|state| state != BackendState::Current)
    }

    /// Removes what a takeover of `from` has left that was killed.
    pub fn begin(disk: D, from: Paths) -> Result<Self, Fault> {
        let part = from.data.join(PART);
        let is_separate =
            disk.resolve(&from.wal).ok() != disk.resolve(&Paths::new(&from.data, None).wal).ok();
        let copy = Paths::new(&part, is_separate.then(|| part.join("wal")).as_deref());
        let staged = Paths { backend: from.member.join(PART), ..copy };
        let takeover = Self { disk, from, staged };
        takeover.discard()?;
        Ok(takeover)
    }

    /// Stages the backend, which `open` opens, and the copy of etcd's files; durable on return. A database is copied only
    /// if `link` fails to give it a second name.
    pub fn stage<B: Backend>(
        &self,
        open: impl FnOnce(&Path) -> Result<B, Fault>,
        link: impl Fn(&Path, &Path) -> io::Result<()>,
    ) -> Result<Handed, Fault> {
        let Self { disk, from, staged } = self;
        let handed = take_over(disk, from, staged, open)?;
        let keep = || {
            for file in databases(disk, from) {
                let kept = staged.snap.join(file.file_name().unwrap_or_default());
                link(&file, &kept).or_else(|_| copy_file(disk, &file, &kept))?;
            }
            disk.sync_dir(&staged.snap)
        };
        keep().map_err(|error| {
            Fault::io(format!("keep etcd's database in {}", staged.snap.display()), error)
        })?;
        Ok(handed)
    }

    /// Puts what was `staged` into place, or removes it after a failure. Returns what the operator should know.
    pub fn finish(self, staged: Result<Handed, Fault>) -> Result<String, Fault> {
        let data = self.from.data.display();
        match staged.and_then(|handed| Ok((handed, self.switch()?))) {
            Ok((handed, old)) => {
                self.remove_databases()?;
                let is_usual = self.from.wal == Paths::new(&self.from.data, None).wal;
                let wal =
                    if is_usual { String::new() } else { format!(" --wal-dir {}", self.from.wal.display()) };
                Ok(format!(
                    "{data} is Kontiki's now: {handed}. To go back to etcd, stop this member, run `kontiki utl export \
                     --data-dir {data}{wal} --output-dir NEW`, and start etcd on NEW, which includes the WAL. Never start etcd \
                     on {}: it is a backup that lacks all later writes",
                    old.display()
                ))
            }
            Err(fault) => {
                self.discard()?;
                Err(Fault::Refused(format!(
                    "{data} is not taken over, and nothing of etcd's was changed: {fault}"
                )))
            }
        }
    }

    /// A new name in the data directory: `stem`, or that with a number after those of all earlier takeovers.
    fn next_name(&self, stem: &str) -> Result<PathBuf, Fault> {
        let data = &self.from.data;
        let names = self.disk.list(data).map_err(|e| Fault::io(format!("list {}", data.display()), e))?;
        let number = |name: &String| match name.strip_prefix(stem)? {
            "" => Some(1),
            suffix => suffix.strip_prefix('-')?.parse::<u32>().ok(),
        };
        Ok(match names.iter().filter_map(number).max() {
            Some(last) => data.join(format!("{stem}-{}", u64::from(last) + 1)),
            None => data.join(stem),
        })
    }

    /// Moves what an earlier takeover has left out of the member.
    fn move_outdated_backend(&self) -> Result<(), Fault> {
        let (disk, member) = (&self.disk, &self.from.member);
        if !disk.exists(&member.join(END_MARK)).unwrap_or(false) {
            return Ok(());
        }
        let to = self.next_name(OUTDATED)?;
        let fault = |error| Fault::io(format!("move the outdated backend to {}", to.display()), error);
        let found = disk.list(member).map_err(fault)?;
        let names: Vec<_> =
            BACKEND_FILES.into_iter().map(String::from).filter(|name| found.contains(name)).collect();
        move_entries(disk, member, &to, &names).map_err(fault)
    }

    /// Gives the copy its name, which it returns, and the backend its place. If this fails, it undoes the first step. If
    /// the process is killed in between, the copy stays, and the next takeover makes another.
    fn switch(&self) -> Result<PathBuf, Fault> {
        self.move_outdated_backend()?;
        let (Self { disk, from, staged }, old) = (self, self.next_name(OLD)?);
        disk.rename(&staged.data, &old).map_err(|e| Fault::io(format!("make {}", old.display()), e))?;
        disk.sync_dir(&from.data).and_then(|()| disk.rename(&staged.backend, &from.backend)).map_err(
            |error| {
                let _ = disk.rename(&old, &staged.data);
                Fault::io(format!("make {}", from.backend.display()), error)
            },
        )?;
        Ok(old)
    }

    /// Removes etcd's databases from the member, once the backend that replaces them is durable. The placeholder is
    /// renamed over `db`, so that this file exists at all times.
    fn remove_databases(&self) -> Result<(), Fault> {
        let (disk, Paths { member, snap, .. }) = (&self.disk, &self.from);
        let remove = || {
            disk.sync_dir(member)?;
            let mut received =
                databases(disk, &self.from).into_iter().filter(|file| !file.ends_with(SnapDb::NAME));
            received.try_for_each(|file| disk.remove_file(&file))?;
            SnapDb::write_placeholder(disk, &self.from)
        };
        remove().map_err(|error| Fault::io(format!("remove etcd's database from {}", snap.display()), error))
    }

    fn discard(&self) -> Result<(), Fault> {
        for dir in [&self.staged.data, &self.staged.backend] {
            if self.disk.exists(dir).unwrap_or(false) {
                let removed = self.disk.remove_dir_all(dir);
                removed.map_err(|error| Fault::io(format!("remove {}", dir.display()), error))?;
            }
        }
        Ok(())
    }
}
