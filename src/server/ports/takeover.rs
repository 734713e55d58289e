//! Takes over the data directory of a stopped etcd.
//!
//! ```text
//!   DATA/takeover.part          a copy of etcd's files, then named DATA/etcd.old
//!   DATA/member/takeover.part   Kontiki's backend, then named DATA/member/kontiki
//! ```
//!
//! Nothing is converted unless the checks of `preflight` pass. The second rename makes the member Kontiki's. Until then,
//! nothing of etcd's is changed. After it, `DATA/etcd.old` is a data directory as etcd left it, and etcd can start on it.
//!
//! The WAL and the snapshot files stay where they are, because both programs write the same formats. So do the
//! directories, which may be mount points or links. The copy of a WAL in a directory of its own is `etcd.old/wal`.
#![allow(clippy::disallowed_methods)] // it works on files of production only

use std::{fs::File, path::Path, sync::Arc};

use rustix::{
    fs::{FlockOperation, flock},
    process::geteuid,
};
use tokio::task::spawn_blocking;

use super::preflight::{self, Report};
use crate::{
    error::Fault,
    go,
    interchange::{self, Handed},
    server::{
        net::{Tls, answers::Versions},
        peer::version_of,
        settings::{Config, Extensions},
    },
    storage::{Disk as _, OsDisk, Paths, RocksBackend, SnapDb},
};

/// The name of the staging directories.
const PART: &str = "takeover.part";

/// Refuses to join a cluster that has members of etcd 3.4.
pub async fn check_others(config: &Config, tls: &Arc<Tls>) -> Result<(), Fault> {
    let members = config.initial_members().unwrap_or_default();
    for (name, urls) in members.iter().filter(|(name, _)| **name != config.name) {
        let Ok(Versions { server, .. }) = version_of(tls, urls, preflight::PEER_TIMEOUT).await else {
            continue;
        };
        preflight::check_peer_version(name, &server).map_err(Fault::Refused)?;
    }
    Ok(())
}

/// Takes the data directory over if `--take-over-etcd` asks for it and the directory is etcd's. The caller has opened
/// the ports and read the certificates and keys.
pub async fn at_start(config: &Config, tls: &Arc<Tls>) -> Result<(), Fault> {
    at_start_extended(config, &Extensions::default(), tls).await
}

/// As [`at_start`], with the options that a [`Config`] has no field for.
pub(super) async fn at_start_extended(
    config: &Config,
    extensions: &Extensions,
    tls: &Arc<Tls>,
) -> Result<(), Fault> {
    let (data, wal) = (config.data_dir.clone(), config.wal_dir.clone());
    let paths = Paths::new(&data, wal.as_deref());
    if !config.take_over_etcd || !SnapDb::is_etcds(&OsDisk, &paths) || paths.backend.exists() {
        return Ok(());
    }
    tracing::info!(data_dir = %data.display(), "taking over the data directory of etcd");
    // The first step reads the whole store, and the second writes it.
    let aborted = |error| Fault::Refused(format!("the takeover was aborted: {error}"));
    let preparing = spawn_blocking(move || Takeover::prepare(&data, wal.as_deref()));
    let mut takeover = preparing.await.map_err(aborted)??;
    takeover.report.check_settings(config, extensions);
    takeover.report.check_peers(tls).await;
    takeover.report.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let taken = spawn_blocking(move || takeover.finish(false)).await.map_err(aborted)??;
    tracing::info!("{taken}");
    Ok(())
}

/// Makes the member in `data` Kontiki's, and keeps etcd's files beside it. Its log is in `wal` if that is given. If this
/// fails, etcd's files are where they were. Returns what the operator should know.
///
/// If root calls it, the new files get the owner of etcd's, as whom the server will run.
pub fn take_over(data: &Path, wal: Option<&Path>) -> Result<String, Fault> {
    let takeover = Takeover::prepare(data, wal)?;
    let warnings: String =
        takeover.report.warnings.iter().map(|text| format!("Warning: {text}.\n")).collect();
    Ok(warnings + &takeover.finish(geteuid().is_root())?)
}

/// A directory that etcd is locked out of, with what the checks have found.
struct Takeover {
    from: Paths,
    /// The staged copy of etcd's files, and the staged backend.
    staged: Paths,
    report: Report,
    _lock: File,
}

impl Takeover {
    fn prepare(data: &Path, wal: Option<&Path>) -> Result<Self, Fault> {
        let from = Paths::new(data, wal);
        let _lock = lock(&from)?;
        let part = data.join(PART);
        let is_separate = OsDisk.resolve(&from.wal).ok() != OsDisk.resolve(&Paths::new(data, None).wal).ok();
        let copy = Paths::new(&part, is_separate.then(|| part.join("wal")).as_deref());
        let staged = Paths { backend: from.member.join(PART), ..copy };
        // A takeover that was killed has left them.
        discard(&staged)?;
        let mut report = Report::default();
        report.check_directory(&from);
        Ok(Self { from, staged, report, _lock })
    }

    /// Converts the directory, unless a check has found a problem. With `chown`, the new files get the owner of etcd's.
    fn finish(self, chown: bool) -> Result<String, Fault> {
        let Self { from, staged, report, .. } = &self;
        let old = from.data.join(preflight::OLD);
        let converted = || {
            if !report.problems.is_empty() {
                return Err(Fault::Refused(report.problems.join("; also: ")));
            }
            let handed = self.convert(chown)?;
            self.switch(&old)?;
            Ok(handed)
        };
        let data = from.data.display();
        match converted() {
            Ok(handed) => {
                self.remove_databases()?;
                Ok(format!(
                    "{data} is Kontiki's now: {handed}. {} is as etcd left it: start etcd on it only if all members go \
                     back to that time. Otherwise the way back is kontiki utl export",
                    old.display()
                ))
            }
            Err(fault) => {
                discard(staged)?;
                Err(Fault::Refused(format!(
                    "{data} is not taken over, and nothing of etcd's was changed: {fault}"
                )))
            }
        }
    }

    /// Stages the backend and the copy of etcd's files; durable on return.
    fn convert(&self, chown: bool) -> Result<Handed, Fault> {
        let Self { from, staged, .. } = self;
        let handed = interchange::take_over(&OsDisk, from, staged, |dir| {
            RocksBackend::open(dir, &Default::default())
        })?;
        let keep = || {
            for file in preflight::databases(from) {
                OsDisk.link_or_copy(&file, &staged.snap.join(file.file_name().unwrap_or_default()))?;
            }
            OsDisk.sync_dir(&staged.snap)
        };
        keep().map_err(|error| {
            Fault::io(format!("keep etcd's database in {}", staged.snap.display()), error)
        })?;
        if chown {
            for dir in [&staged.data, &staged.backend] {
                let given = OsDisk.give_to_owner_of(&from.snap.join("db"), dir);
                given.map_err(|error| Fault::io(format!("chown {}", dir.display()), error))?;
            }
        }
        Ok(handed)
    }

    /// Gives the copy the name `old`, and the backend its place. If this fails, it undoes the first step. If the process
    /// is killed in between, the operator is asked to move `old` away.
    fn switch(&self, old: &Path) -> Result<(), Fault> {
        let Self { from, staged, .. } = self;
        OsDisk.rename(&staged.data, old).map_err(|e| Fault::io(format!("make {}", old.display()), e))?;
        OsDisk.sync_dir(&from.data).and_then(|()| OsDisk.rename(&staged.backend, &from.backend)).map_err(
            |error| {
                let _ = OsDisk.rename(old, &staged.data);
                Fault::io(format!("make {}", from.backend.display()), error)
            },
        )
    }

    /// Removes etcd's databases from the member, once the backend that replaces them is durable.
    fn remove_databases(&self) -> Result<(), Fault> {
        let Paths { member, snap, .. } = &self.from;
        let remove = || {
            OsDisk.sync_dir(member)?;
            preflight::databases(&self.from).iter().try_for_each(|file| OsDisk.remove_file(file))?;
            OsDisk.sync_dir(snap)
        };
        remove().map_err(|error| Fault::io(format!("remove etcd's database from {}", snap.display()), error))
    }
}

/// Makes sure that etcd does not run on the directory, until the result is dropped.
fn lock(paths: &Paths) -> Result<File, Fault> {
    let (data, database) = (paths.data.display(), paths.snap.join("db"));
    if paths.backend.exists() {
        return Err(Fault::Refused(format!("{data} is a data directory of Kontiki already")));
    }
    if matches!(SnapDb::of(&OsDisk, paths), Ok(SnapDb::Backup)) {
        return Err(Fault::Refused(SnapDb::advice(paths)));
    }
    let file = File::open(&database).map_err(|error| {
        let (database, text) = (database.display(), go::io_text(&error));
        Fault::Refused(format!("{data} is not a data directory of etcd (open {database}: {text})"))
    })?;
    // bbolt locks its file in this way. The log's files have another kind of lock.
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(_) => Err(Fault::Refused(format!("{data} is in use: stop etcd first"))),
    }
}

fn discard(staged: &Paths) -> Result<(), Fault> {
    for dir in [&staged.data, &staged.backend].into_iter().filter(|dir| dir.exists()) {
        OsDisk.remove_dir_all(dir).map_err(|error| Fault::io(format!("remove {}", dir.display()), error))?;
    }
    Ok(())
}
