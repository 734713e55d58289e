//! Takes over the data directory of a stopped etcd: it locks etcd out, runs the checks of `preflight`, and converts the
//! directory only if they pass. [`Takeover`] performs the file operations.
#![allow(clippy::disallowed_methods)] // This code runs only in production, on real files.

use std::{fs::File, path::Path, sync::Arc};

use rustix::{
    fs::{FlockOperation, flock},
    process::geteuid,
};
use tokio::task::{JoinError, spawn_blocking};

use super::preflight::{self, Report};
use crate::{
    error::Fault,
    go,
    interchange::{Handed, Takeover},
    server::{
        discovery,
        net::{Tls, responses::Versions},
        peer::version_of,
        progress::{Counted, Meter},
        settings::{Config, Extensions},
        startup::{Phase, Startup},
    },
    storage::{BackendState, OsDisk, Paths, RocksBackend, RocksOptions, SnapDb},
};

/// Returns an error if another member in `--initial-cluster` runs etcd 3.4 or older, which would crash on Kontiki's log
/// entries. Skips members that can't be reached.
pub async fn check_others(config: &Config, tls: &Arc<Tls>) -> Result<(), Fault> {
    let members = config.initial_members().unwrap_or_default();
    let peer_urls: Vec<String> = members.values().flatten().cloned().collect();
    discovery::look_up_ahead(&peer_urls).await;
    for (name, urls) in &members {
        if *name == config.name {
            continue;
        }
        let Ok(Versions { server, .. }) = version_of(tls, urls, preflight::PEER_TIMEOUT).await else {
            continue;
        };
        preflight::check_peer_version(name, &server).map_err(Fault::Refused)?;
    }
    Ok(())
}

/// Logs a warning if `--take-over-etcd` is set but the data directory holds no member. That is not an error, because
/// new members may be started with the flag too.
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

/// Takes over the data directory at startup if `--take-over-etcd` is set and the directory is etcd's. The caller must
/// already have opened the ports and loaded the certificates and keys.
pub(crate) async fn if_requested(
    config: &Config,
    extensions: &Extensions,
    tls: &Arc<Tls>,
    backend: RocksOptions,
    startup: &Startup,
) -> Result<(), Fault> {
    let data = config.data_dir.clone();
    let wal = config.wal_dir.clone();
    let paths = Paths::new(&data, wal.as_deref());
    if !config.take_over_etcd || !Takeover::is_due(&OsDisk, &paths) {
        return Ok(());
    }
    startup.enter(Phase::Converting);
    tracing::info!(data_dir = %data.display(), "taking over the data directory of etcd");

    // Both steps block for long: `prepare` reads the whole store, and `finish` writes it.
    let preparing = spawn_blocking(move || Locked::prepare(&data, wal.as_deref(), Meter::logged()));
    let mut takeover = preparing.await.map_err(abort_fault)??;
    takeover.report.check_settings(config, extensions);
    takeover.report.check_peers(tls).await;
    for warning in &takeover.report.warnings {
        tracing::warn!("{warning}");
    }
    let summary = spawn_blocking(move || takeover.finish(false, &backend)).await.map_err(abort_fault)??;
    tracing::info!("{summary}");
    Ok(())
}

fn abort_fault(error: JoinError) -> Fault {
    Fault::Refused(format!("the takeover was aborted: {error}"))
}

/// Converts the etcd data directory `data` to Kontiki's in place, and keeps a copy of etcd's files in `etcd.old`. `wal`
/// is the WAL directory, if it is separate. Returns a message for the operator. On failure, etcd's files stay where
/// they were.
///
/// If called as root, gives the new files the same owner as etcd's files, because the server will run as that user.
pub fn take_over(data: &Path, wal: Option<&Path>) -> Result<String, Fault> {
    take_over_with(data, wal, Meter::logged())
}

/// Takes over etcd's data directory like [`take_over`], and reports progress to `meter`.
pub(crate) fn take_over_with(data: &Path, wal: Option<&Path>, meter: Meter) -> Result<String, Fault> {
    let takeover = Locked::prepare(data, wal, meter)?;
    let warnings: String =
        takeover.report.warnings.iter().map(|text| format!("Warning: {text}.\n")).collect();
    let summary = takeover.finish(geteuid().is_root(), &RocksOptions::default())?;
    Ok(warnings + &summary)
}

/// A takeover that is ready to convert: it holds the lock that keeps etcd out of the data directory, and the results of
/// the preflight checks.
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

    /// Converts the data directory, unless a preflight check found a problem, and returns a message for the operator.
    /// If `chown` is set, the new files get the same owner as etcd's files.
    fn finish(self, chown: bool, backend: &RocksOptions) -> Result<String, Fault> {
        let _step = self.meter.step("converting etcd's data", preflight::database_bytes(&self.takeover.from));
        let staged = self.stage(chown, backend);
        let paths = self.takeover.from.clone();
        let report = self.takeover.finish(staged)?;
        if chown {
            let placeholder = paths.snap.join(SnapDb::NAME);
            copy_owner(&paths.backend, &placeholder)?;
        }
        Ok(report)
    }

    fn stage(&self, chown: bool, backend: &RocksOptions) -> Result<Handed, Fault> {
        let Self { takeover, report, .. } = self;
        if !report.problems.is_empty() {
            return Err(Fault::Refused(report.problems.join("; also: ")));
        }
        let handed = takeover
            .stage(|dir: &Path| RocksBackend::open(dir, backend), |from, to| OsDisk.link(from, to))?;
        if chown {
            for dir in [&takeover.staged.data, &takeover.staged.backend] {
                copy_owner(&takeover.from.snap.join("db"), dir)?;
            }
        }
        Ok(handed)
    }
}

/// Gives `path` the owner of `model`.
fn copy_owner(model: &Path, path: &Path) -> Result<(), Fault> {
    OsDisk
        .give_to_owner_of(model, path)
        .map_err(|error| Fault::io(format!("chown {}", path.display()), error))
}

/// Locks etcd's database file, so that etcd can't run on the data directory until the returned file is dropped. Fails
/// if etcd is running, or if the directory is not etcd's.
fn lock(paths: &Paths) -> Result<File, Fault> {
    let data = paths.data.display();
    let database = paths.snap.join("db");
    let is_kontikis = BackendState::of(&OsDisk, paths)? == BackendState::Current;
    if is_kontikis || matches!(SnapDb::of(&OsDisk, paths), Ok(SnapDb::Placeholder)) {
        return Err(Fault::Refused(format!("{data} is a data directory of Kontiki already")));
    }
    if matches!(SnapDb::of(&OsDisk, paths), Ok(SnapDb::Backup)) {
        return Err(Fault::Refused(SnapDb::advice(paths)));
    }

    let file = File::open(&database).map_err(|error| {
        let database = database.display();
        let text = go::io_text(&error);
        Fault::Refused(format!("{data} is not a data directory of etcd (open {database}: {text})"))
    })?;
    // bbolt locks its database with `flock`. The WAL segments use `fcntl` locks instead.
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(_) => Err(Fault::Refused(format!("{data} is in use: stop etcd first"))),
    }
}
