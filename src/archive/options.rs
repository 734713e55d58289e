//! The settings of a member's continuous backup: the store to write to, the upload schedule and the retention. The
//! server passes them to the archiver.

use std::{fmt, sync::Arc, time::Duration};

use super::{keys::BackupKeys, store::ArchiveStore};

/// How often a member writes to the archive, and what it keeps there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ArchiveOptions {
    /// The longest time that an acknowledged write may be missing from the archive, as long as the store works. The
    /// upload of a write begins after two fifths of this time.
    pub lag_max: Duration,
    /// The time between full snapshots, if the data changes. A snapshot is taken sooner when the deltas since the last
    /// snapshot become larger than that snapshot.
    pub snapshot_interval: Duration,
    /// How far into the past every point stays restorable. Zero keeps everything.
    pub retention: Duration,
    /// The most bytes of log entries that wait in memory for their upload; older entries are read back from the WAL.
    /// `None` means a sixteenth of the memory budget.
    pub backlog_bytes_max: Option<usize>,
    /// The most bytes of WAL segments that are kept beyond `--max-wals` because their entries have not been uploaded
    /// yet.
    pub wal_bytes_max: u64,
}

impl Default for ArchiveOptions {
    fn default() -> Self {
        Self {
            lag_max: Duration::from_secs(5),
            snapshot_interval: Duration::from_secs(6 * 3600),
            retention: Duration::from_secs(7 * 24 * 3600),
            backlog_bytes_max: None,
            wal_bytes_max: 2 << 30,
        }
    }
}

/// The destination of a member's continuous backup: an object store, and the options for writing to it.
#[derive(Clone)]
#[non_exhaustive]
pub struct Archive {
    /// The store that holds the archive's objects.
    pub store: Arc<dyn ArchiveStore>,
    /// How often the member writes to the archive, and how long objects are kept.
    pub options: ArchiveOptions,
    /// The keys of an encrypted archive. Without any, the member writes a plain archive, and nothing to an encrypted
    /// one.
    pub keys: BackupKeys,
}

impl Archive {
    /// Creates the settings for an archive that is kept in `store`.
    pub fn new(store: Arc<dyn ArchiveStore>, options: ArchiveOptions) -> Self {
        Self { store, options, keys: BackupKeys::default() }
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").field("options", &self.options).finish_non_exhaustive()
    }
}
