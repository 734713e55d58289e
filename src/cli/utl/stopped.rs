//! Read-only access to the data directory of a stopped Kontiki member, for the `utl` commands. WAL entries that the
//! backend lacks are applied in memory, so nothing on disk changes.

use std::{fs::File, sync::Arc};

use crate::{
    error::Fault,
    interchange::replay::{acknowledged_entries, replay},
    raft::Entry,
    server::member::stored::locate_log,
    state,
    storage::{Backend as _, MemBackend, OsDisk, Overlay, Paths, RocksBackend, wal::Recovered},
};

/// The data directory of a stopped Kontiki member, opened read-only. If it was opened with `open`, it holds a lock that
/// keeps a server from starting on the directory.
pub struct Stopped {
    paths: Paths,
    /// The member's RocksDB backend. `None` if the directory has no complete database, in which case the WAL may hold
    /// all the data.
    backend: Option<RocksBackend>,
    _lock: Option<File>,
}

impl Stopped {
    pub fn open(paths: &Paths) -> Result<Self, Fault> {
        let _lock = RocksBackend::lock_shared(&paths.backend)?;
        Ok(Self { _lock, ..Self::open_unlocked(paths)? })
    }

    /// Opens the current state of a member that may be running, without locking it. Later reads fail if the member
    /// deletes files in the meantime.
    pub fn open_unlocked(paths: &Paths) -> Result<Self, Fault> {
        let backend = RocksBackend::open_read_only(&paths.backend, &Default::default())?;
        Ok(Self { paths: paths.clone(), backend, _lock: None })
    }

    pub fn backend(&self) -> Option<&RocksBackend> {
        self.backend.as_ref()
    }

    /// Returns the size in bytes of the flushed backend, for progress reports, or 0 if it is unknown.
    pub fn bytes(&self) -> u64 {
        self.backend().and_then(|backend| backend.size_in_use().ok()).unwrap_or(0)
    }

    /// Returns a view of the backend as of its last flush, without the entries that are only in the WAL.
    pub fn flushed(&self) -> Arc<Overlay> {
        match &self.backend {
            Some(backend) => Overlay::new(backend.clone()),
            None => Overlay::new(MemBackend::new()),
        }
    }

    /// Reads the part of the WAL that follows the flushed backend. Fails if a server start would fail on it, or would
    /// first have to install a received snapshot.
    pub fn log(&self) -> Result<Recovered, Fault> {
        self.log_unless_installing()?.ok_or_else(|| {
            Fault::Refused(format!(
                "the backend in {} is older than a snapshot that the member has received: start the server \
                 once, then stop it",
                self.paths.backend.display()
            ))
        })
    }

    /// Reads the part of the WAL that follows the flushed backend, like [`Self::log`], but returns `None` if the next
    /// start will install a received snapshot.
    pub fn log_unless_installing(&self) -> Result<Option<Recovered>, Fault> {
        let applied = state::position(&self.flushed())?.last.index;
        let log = locate_log(&OsDisk, &self.paths, self.backend())?;
        if applied < log.base() {
            return Ok(None);
        }
        log.load(&OsDisk).map(Some)
    }

    /// Returns a view of the backend with the committed entries from the WAL applied in memory.
    pub fn committed(&self) -> Result<Arc<Overlay>, Fault> {
        let log = self.log()?;
        let committed_count = log.entries.partition_point(|entry| entry.index <= log.hard_state.commit);
        self.with_applied(&log.entries[..committed_count])
    }

    /// Returns a view of the backend with every WAL entry applied in memory that may have been acknowledged to a
    /// client, even beyond the stored commit index.
    pub fn acknowledged(&self) -> Result<Arc<Overlay>, Fault> {
        let log = self.log()?;
        self.with_applied(acknowledged_entries(&log.entries, log.hard_state.commit))
    }

    /// Returns a view of the flushed backend with `entries` applied in memory.
    fn with_applied(&self, entries: &[Entry]) -> Result<Arc<Overlay>, Fault> {
        let tables = self.flushed();
        replay(tables.clone(), entries, |to, batch| to.write(batch))?;
        Ok(tables)
    }
}
