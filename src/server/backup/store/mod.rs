//! The production implementations of `ArchiveStore`, which hold an [archive](crate::archive) in a directory or in a
//! bucket of S3, Google Cloud Storage or Azure. Members and commands open them from an archive URL.

#[cfg(feature = "object-store")]
mod bucket;
#[cfg(feature = "object-store")]
mod client;
#[cfg(feature = "object-store")]
mod credentials;
#[cfg(feature = "object-store")]
mod directory;
mod error;
#[cfg(feature = "object-store")]
mod executor;
#[cfg(feature = "object-store")]
mod foreign;
#[cfg(feature = "object-store")]
mod mount;
#[cfg(feature = "object-store")]
mod redact;
#[cfg(feature = "object-store")]
mod resolver;
#[cfg(all(feature = "object-store", feature = "cli"))]
mod retry;
#[cfg(test)]
#[cfg(feature = "object-store")]
mod tests;

use std::{path::PathBuf, sync::Arc};

use crate::{
    archive::{Archive, ArchiveStore, BackupKeys},
    error::Fault,
    go,
    server::settings::{ArchiveUrl, Config, Extensions},
    storage::Paths,
};
pub(crate) use error::StoreError;

/// Opens the archive that `--backup-url` names, for a member to write to. Returns `None` if the flag is not set.
pub(crate) fn of_member(config: &Config, extensions: &Extensions) -> Result<Option<Archive>, Fault> {
    let Some(url) = &extensions.backup_url else { return Ok(None) };
    let Paths { member, wal, .. } = Paths::new(&config.data_dir, config.wal_dir.as_deref());
    let store = ArchiveUrl::parse(url)
        .and_then(|url| open(&url, vec![member, wal]))
        .map_err(|why| Fault::Refused(format!("--backup-url: {why}")))?;
    let mut archive = Archive::new(store, extensions.backup);
    if let Some(path) = &extensions.backup_key_file {
        archive.keys = BackupKeys::read(path)?;
    }
    Ok(Some(archive))
}

/// Opens an archive store for a command-line tool, with reads that are retried through an outage. Warnings for the
/// operator are passed to `warn`.
#[cfg(feature = "cli")]
pub(crate) fn of_command(url: &ArchiveUrl, warn: fn(&str)) -> Result<Arc<dyn ArchiveStore>, String> {
    let store = open(url, Vec::new())?;
    #[cfg(feature = "object-store")]
    let store = Arc::new(retry::Retrying::new(store, warn));
    if let Some(warning) = unused_credentials(url) {
        warn(&warning);
    }
    Ok(store)
}

/// Logs the settings of the continuous backup, and warns about credentials that have no effect. Does nothing without
/// `--backup-url`.
pub(crate) fn log_settings(extensions: &Extensions) {
    let Some(Ok(url)) = extensions.backup_url.as_deref().map(ArchiveUrl::parse) else { return };
    tracing::info!(
        %url,
        encrypted = extensions.backup_key_file.is_some(),
        max_lag = go::format_duration(extensions.backup.lag_max),
        snapshot_interval = go::format_duration(extensions.backup.snapshot_interval),
        retention = go::format_duration(extensions.backup.retention),
        "continuous backup is enabled"
    );
    if let Some(reason) = unused_credentials(&url) {
        tracing::warn!(reason, "continuous backup does not use some credentials");
    }
}

fn unused_credentials(url: &ArchiveUrl) -> Option<String> {
    match url {
        #[cfg(feature = "object-store")]
        ArchiveUrl::Bucket { service, .. } => credentials::unused(*service, &environment()),
        _ => None,
    }
}

#[cfg(feature = "object-store")]
fn environment() -> credentials::Environment {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Opens the archive store at `url`, with the credentials in this process's environment. It sends no request and
/// creates nothing, so it succeeds even while the store is unavailable. A directory store leaves free space on any disk
/// that it shares with a directory in `guarded`.
#[cfg(feature = "object-store")]
pub(crate) fn open(url: &ArchiveUrl, guarded: Vec<PathBuf>) -> Result<Arc<dyn ArchiveStore>, String> {
    let executor =
        executor::Executor::start().map_err(|error| format!("failed to start a thread: {error}"))?;
    match url {
        ArchiveUrl::Directory(root) => Ok(Arc::new(directory::Directory::new(root, guarded, executor))),
        ArchiveUrl::Bucket { service, bucket, prefix } => {
            let client = client::Client::new(*service, bucket, &environment())?;
            Ok(Arc::new(bucket::Bucket::new(client, prefix, executor)))
        }
    }
}

#[cfg(not(feature = "object-store"))]
pub(crate) fn open(_: &ArchiveUrl, _: Vec<PathBuf>) -> Result<Arc<dyn ArchiveStore>, String> {
    Err("this build lacks the Cargo feature \"object-store\"".into())
}
