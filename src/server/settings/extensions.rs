//! Defines [`Extensions`], the server options that [`Config`] has no field for. `Config` is released with only public
//! fields, so adding a field would break programs that construct it.

use std::time::Duration;

use thiserror::Error;

use super::{ArchiveUrl, Config, ReportedVersion, V2Deprecation, V2Options, V2ProxyOptions};
use crate::{
    archive::ArchiveOptions,
    go,
    runtime::{IntegrityOptions, MemoryBudget},
};

/// Additional server options, which are passed alongside a [`Config`].
///
/// Programs construct a `Config` field by field, so adding a field to it would break them. This struct can gain fields:
/// start from [`Extensions::default`], which has the defaults of the flags, and assign to the fields that you need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Extensions {
    /// The options of etcd's v2 API.
    pub v2: V2Options,
    /// The options of the v2 proxy, which runs instead of a member if it is enabled.
    pub proxy: V2ProxyOptions,
    /// The size of the member's [`MemoryBudget`] in bytes (`--memory-budget-bytes`). 0 selects the default: 1 GiB, or
    /// half of the memory available to the process if that is less.
    pub memory_budget_bytes: u64,
    /// The destination of the continuous backup (`--backup-url`): a directory, or a `file`, `s3`, `gs` or `az` URL.
    /// `None` disables the continuous backup. Credentials are read from the process's environment.
    pub backup_url: Option<String>,
    /// The file with the secret keys that encrypt the continuous backup (`--backup-key-file`). It is read at the start.
    pub backup_key_file: Option<std::path::PathBuf>,
    /// The timing and retention options of the continuous backup, which apply if `backup_url` is set.
    pub backup: ArchiveOptions,
    /// The interval at which the backup file `member/snap/db` is refreshed (`--snap-db-interval`). Zero selects an
    /// interval that depends on how much clients write.
    pub snap_db_interval: Duration,
    /// Whether the member writes only a placeholder without data to `member/snap/db`, instead of a backup
    /// (`--snap-db-interval=0`).
    pub disable_snap_db: bool,
    /// The options for the member's checks of its stored data, and for its self-repair from peers.
    pub integrity: IntegrityOptions,
    /// Whether the web console is served at `/console` on each client listener that serves HTTP (`--enable-console`).
    pub enable_console: bool,
    /// The number of largest key prefixes that get their own metrics (`--metrics-prefixes`). `None` selects the
    /// default: 20, or 0 while auth is enabled or clients need certificates.
    pub metrics_prefixes: Option<usize>,
    /// This member's priority for leadership (`--leader-priority`). Leadership is transferred to the voter with the
    /// highest priority.
    pub leader_priority: i64,
    /// Whether relaying is disabled (`--enable-relay=false`). The member then does not forward client requests to a
    /// peer while it is degraded, nor serve requests that peers forward.
    pub disable_relay: bool,
    /// The etcd version that the member reports to clients (`--reported-version`).
    pub reported_version: ReportedVersion,
    /// Whether this member is the learner that `ctl trial` runs to try Kontiki in an existing cluster without affecting
    /// that cluster.
    pub(crate) on_trial: bool,
    pub(crate) ignored_by_etcd: super::unlike_etcd::IgnoredSettings,
}

/// The reason why the [`Extensions`] are invalid. Each message names the flag concerned.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ExtensionsError {
    /// The v2 API is enabled, but the given stage of `--v2-deprecation` does not allow it.
    #[error("--enable-v2 and --v2-deprecation={0} are mutually exclusive")]
    V2Deprecated(V2Deprecation),
    /// The memory budget, given here in bytes, is below the minimum of 64 MiB.
    #[error("--memory-budget-bytes={0} is too small: give at least {min} (64 MiB), or 0 for the default", min = MemoryBudget::BYTES_MIN)]
    MemoryBudget(u64),
    /// The value of `--backup-url` is not a valid directory or object store URL. The string says why.
    #[error("--backup-url: {0}")]
    BackupUrl(String),
    /// The duration given for a flag is below that flag's minimum.
    #[error("--{flag}={} is too short: give at least {}", go::format_duration(*given), go::format_duration(*min))]
    TooShort {
        /// The name of the flag, without the leading `--`.
        flag: &'static str,
        /// The duration that was given for the flag.
        given: Duration,
        /// The shortest duration that the flag accepts.
        min: Duration,
    },
}

impl Extensions {
    /// Validates these options, including their compatibility with `config`.
    pub fn check(&self, config: &Config) -> Result<(), ExtensionsError> {
        if (1..MemoryBudget::BYTES_MIN).contains(&self.memory_budget_bytes) {
            return Err(ExtensionsError::MemoryBudget(self.memory_budget_bytes));
        }
        self.check_backups()?;
        let stage = self.v2.stage(config);
        if self.v2.enabled && stage != V2Deprecation::NotYet {
            return Err(ExtensionsError::V2Deprecated(stage));
        }
        Ok(())
    }

    fn check_backups(&self) -> Result<(), ExtensionsError> {
        const SECOND: Duration = Duration::from_secs(1);
        if let Some(url) = &self.backup_url {
            ArchiveUrl::parse(url).map_err(ExtensionsError::BackupUrl)?;
        }
        check_at_least("backup-max-lag", self.backup.lag_max, SECOND / 10)?;
        check_at_least("backup-snapshot-interval", self.backup.snapshot_interval, SECOND)?;
        // For these two, zero has a meaning of its own.
        if !self.backup.retention.is_zero() {
            check_at_least("backup-retention", self.backup.retention, SECOND)?;
        }
        if !self.snap_db_interval.is_zero() {
            check_at_least("snap-db-interval", self.snap_db_interval, SECOND)?;
        }
        Ok(())
    }
}

fn check_at_least(flag: &'static str, given: Duration, min: Duration) -> Result<(), ExtensionsError> {
    if given < min {
        return Err(ExtensionsError::TooShort { flag, given, min });
    }
    Ok(())
}
