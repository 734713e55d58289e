//! Takes over the data directory of a stopped etcd: it locks etcd out, runs the checks of `preflight`, and converts
//! nothing unless they pass. [`Takeover`] has the steps on the disk.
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
    interchange::{Handed, Takeover},
    server::{
        net::{Tls, answers::Versions},
        peer::version_of,
        progress::{Counted, Meter},
        settings::{Config, Extensions},
        startup::{Phase, Startup},
    },
    storage::{BackendState, OsDisk, Paths, RocksBackend, RocksOptions, SnapDb},
};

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

/// Warns if `--take-over-etcd` finds no member at all. That is no error: new members may have the flag, too.
pub(crate) fn warn_if_empty(config: &Config, paths: &Paths) {
    if config.take_over_etcd && !paths.backend.exists() && !SnapDb::is_etcds(&OsDisk, paths) {
        let data = std::path::absolute(&paths.data).unwrap_or_else(|_| paths.data.clone());
        tracing::warn!(
            "--take-over-etcd found nothing to take over: {} has no member, so this one starts without data. If etcd's \
             data is elsewhere, stop this member, and give that directory as --data-dir",
            data.display()
        );
    }
}

/// Takes the data directory over if `--take-over-etcd` asks for it and the directory is etcd's. The caller has opened
/// the ports and read the certificates and keys.
pub(crate) async fn if_asked(
    config: &Config,
    extensions: &Extensions,
    tls: &Arc<Tls>,
    backend: RocksOptions,
    startup: &Startup,
) -> Result<(), Fault> {
    let (data, wal) = (config.data_dir.clone(), config.wal_dir.clone());
    let paths = Paths::new(&data, wal.as_deref());
    if !config.take_over_etcd || !Takeover::is_due(&OsDisk, &paths) {
        return Ok(());
    }
    startup.enter(Phase::Converting);
    tracing::info!(data_dir = %data.display(), "taking over the data directory of etcd");
    // The first step reads the whole store, and the second writes it.
    let aborted = |error| Fault::Refused(format!("the takeover was aborted: {error}"));
    let preparing = spawn_blocking(move || Locked::prepare(&data, wal.as_deref(), Meter::logged()));
    let mut takeover = preparing.await.map_err(aborted)??;
    takeover.report.check_settings(config, extensions);
    takeover.report.check_peers(tls).await;
    takeover.report.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let taken = spawn_blocking(move || takeover.finish(false, &backend)).await.map_err(aborted)??;
    tracing::info!("{taken}");
    Ok(())
}

/// Makes the member in `data` Kontiki's, and keeps etcd's files beside it. Its log is in `wal` if that is given. If this
/// fails, etcd's files are where they were. Returns what the operator should know.
///
/// If root calls it, the new files get the owner of etcd's, as whom the server will run.
pub fn take_over(data: &Path, wal: Option<&Path>) -> Result<String, Fault> {
    take_over_with(data, wal, Meter::logged())
}

/// As [`take_over`], with a `meter` for its progress.
pub(crate) fn take_over_with(data: &Path, wal: Option<&Path>, meter: Meter) -> Result<String, Fault> {
    let takeover = Locked::prepare(data, wal, meter)?;
    let warnings: String =
        takeover.report.warnings.iter().map(|text| format!("Warning: {text}.\n")).collect();
    Ok(warnings + &takeover.finish(geteuid().is_root(), &RocksOptions::default())?)
}

/// A directory that etcd is locked out of, with what the checks have found.
struct Locked {
    takeover: Takeover<Counted<OsDisk>>,
    meter: Meter,
    report: Report,
    _lock: File,
}

impl Locked {
    fn prepare(data: &Path, wal: Option<&Path>, meter: Meter) -> Result<Self, Fault> {
        let from = Paths::new(data, wal);
        from.check_links(&OsDisk)?;
        let _lock = lock(&from)?;
        let takeover = Takeover::begin(meter.count(OsDisk), from)?;
        let mut report = Report::default();
        report.check_directory(&takeover.from, &meter);
        Ok(Self { takeover, meter, report, _lock })
    }

    /// Converts the directory, unless a check has found a problem. With `chown`, the new files get the owner of etcd's.
    fn finish(self, chown: bool, backend: &RocksOptions) -> Result<String, Fault> {
        let _step = self.meter.step("converting etcd's data", preflight::database_bytes(&self.takeover.from));
        let staged = self.stage(chown, backend);
        let paths = self.takeover.from.clone();
        let report = self.takeover.finish(staged)?;
        if chown {
            let placeholder = paths.snap.join(SnapDb::NAME);
            let given = OsDisk.give_to_owner_of(&paths.backend, &placeholder);
            given.map_err(|error| Fault::io(format!("chown {}", placeholder.display()), error))?;
        }
        Ok(report)
    }

    fn stage(&self, chown: bool, backend: &RocksOptions) -> Result<Handed, Fault> {
        let Self { takeover, report, .. } = self;
        if !report.problems.is_empty() {
            return Err(Fault::Refused(report.problems.join("; also: ")));
        }
        let open = |dir: &Path| RocksBackend::open(dir, backend);
        let handed = takeover.stage(open, |from, to| OsDisk.link(from, to))?;
        if chown {
            for dir in [&takeover.staged.data, &takeover.staged.backend] {
                let given = OsDisk.give_to_owner_of(&takeover.from.snap.join("db"), dir);
                given.map_err(|error| Fault::io(format!("chown {}", dir.display()), error))?;
            }
        }
        Ok(handed)
    }
}

/// Makes sure that etcd does not run on the directory, until the result is dropped.
fn lock(paths: &Paths) -> Result<File, Fault> {
    let (data, database) = (paths.data.display(), paths.snap.join("db"));
    let is_kontikis = BackendState::of(&OsDisk, paths)? == BackendState::Current;
    if is_kontikis || matches!(SnapDb::of(&OsDisk, paths), Ok(SnapDb::Placeholder)) {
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
