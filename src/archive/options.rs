//! What a member is told about its archive.

use std::{fmt, sync::Arc, time::Duration};

use super::store::ArchiveStore;

/// How often a member writes to the archive, and what it keeps there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ArchiveOptions {
    /// For how long an acknowledged write may be missing from the archive, while the store works. Its upload begins after
    /// two fifths of this time.
    pub lag_max: Duration,
    /// The time between full snapshots, if anything changes. One is taken sooner when the deltas since the last one
    /// outgrow it.
    pub snapshot_interval: Duration,
    /// How far back each moment stays restorable. Zero keeps everything.
    pub retention: Duration,
    /// Bytes of entries that may wait in memory for their upload; older ones are read from the WAL. None for a
    /// sixteenth of the memory budget.
    pub backlog_bytes_max: Option<usize>,
    /// Bytes of WAL segments that are kept beyond `--max-wals` while their entries wait for their upload.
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

/// A store, and how a member uses it.
#[derive(Clone)]
#[non_exhaustive]
pub struct Archive {
    /// Where the objects are.
    pub store: Arc<dyn ArchiveStore>,
    /// When they are written and removed.
    pub options: ArchiveOptions,
}

impl Archive {
    /// An archive in `store`.
    pub fn new(store: Arc<dyn ArchiveStore>, options: ArchiveOptions) -> Self {
        Self { store, options }
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").field("options", &self.options).finish_non_exhaustive()
    }
}
