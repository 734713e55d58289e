//! Implements `DiskFile` for open files of the in-memory disk `MemDisk`. A handle becomes invalid when the disk
//! crashes.

use std::io;

use super::{DiskEvent, FileNode, InjectedFault, Inner, MemDisk, NodeNumber};
use crate::storage::DiskFile;

/// A file opened on a [`MemDisk`].
#[derive(Debug)]
pub struct MemFile {
    pub(super) disk: MemDisk,
    pub(super) node: NodeNumber,
    pub(super) handle: u64,
    pub(super) epoch: u64,
    pub(super) writable: bool,
}

impl MemFile {
    /// Calls `run` with the locked disk. Fails if the power is off, or if this handle is from before a crash.
    fn with<T>(&self, run: impl FnOnce(&mut Inner) -> io::Result<T>) -> io::Result<T> {
        let mut inner = self.disk.inner();
        inner.check_power()?;
        if inner.epoch != self.epoch {
            return Err(io::Error::other("stale file handle from before the crash"));
        }
        run(&mut inner)
    }

    /// Changes the file by `run`, which makes it at least `len` bytes long.
    fn change(&self, len: u64, run: impl FnOnce(&mut FileNode)) -> io::Result<()> {
        if !self.writable {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "file is open read-only"));
        }
        self.with(|inner| {
            inner.change(|inner| {
                let growth = len.saturating_sub(inner.file(self.node)?.len);
                self.disk.capacity.check(inner, growth)?;
                inner.file(self.node).map(run)
            })
        })
    }
}

impl Inner {
    /// Syncs the file `node`, as one counted disk operation.
    fn sync_file(&mut self, node: NodeNumber) -> io::Result<()> {
        match self.begin_operation() {
            Ok(()) => {
                self.file(node)?.sync();
                Ok(())
            }
            Err(fault @ InjectedFault::Errno(_)) => {
                self.file(node)?.fail_sync();
                Err(fault.into())
            }
            // The changes stay unsynced, so that the crash chooses which of them survive.
            Err(fault @ (InjectedFault::PowerIsOff | InjectedFault::PowerFails)) => Err(fault.into()),
        }
    }
}

impl DiskFile for MemFile {
    /// Returns the same identity for every file. An in-memory disk is copied only as a whole and atomically, so copies
    /// of a file need not be detected.
    fn identity(&self) -> Option<u64> {
        Some(0)
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|inner| Ok(inner.file(self.node)?.len))
    }

    fn used_len(&self) -> io::Result<u64> {
        self.with(|inner| Ok(inner.file(self.node)?.used_len()))
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.with(|inner| Ok(inner.file(self.node)?.read(offset, buf)))
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(offset + bytes.len() as u64, |file| file.write(offset, bytes))
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.disk.run_and_report(DiskEvent::Resized, || self.change(len, |file| file.set_len(len)))
    }

    fn allocate(&mut self, len: u64) -> io::Result<()> {
        self.change(len, |file| {
            if file.len < len {
                file.set_len(len);
            }
        })
    }

    fn sync(&mut self) -> io::Result<()> {
        self.disk.run_and_report(DiskEvent::Synced(self.node), || {
            self.disk.announce_sync(self.node);
            self.with(|inner| inner.sync_file(self.node))
        })
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        let handle = self.handle;
        self.with(|inner| {
            let lock = &mut inner.file(self.node)?.lock;
            if lock.is_some_and(|holder| holder != handle) {
                return Ok(false);
            }
            *lock = Some(handle);
            Ok(true)
        })
    }
}

impl Drop for MemFile {
    fn drop(&mut self) {
        let mut inner = self.disk.inner();
        let handle = self.handle;
        let epoch = self.epoch;
        if inner.epoch == epoch
            && let Ok(file) = inner.file(self.node)
            && file.lock == Some(handle)
        {
            file.lock = None;
        }
    }
}
