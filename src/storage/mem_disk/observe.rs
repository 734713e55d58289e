//! Lets the simulator track what is durable on a `MemDisk` without copying the disk, through event callbacks and
//! read-only queries. None of these counts as a disk operation for fault injection.

use std::{fmt, io, path::Path, sync::Arc};

use super::{Inner, MemDisk, Node, NodeNumber};
use crate::sync::{Mutex, lock};

/// A successful `MemDisk` operation that changes which data can survive a crash. It is passed to the disk's observer.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskEvent<'a> {
    /// The file with this node number (the in-memory disk's inode number) was synced.
    Synced(u64),
    /// The directory at this path was synced.
    DirSynced(&'a Path),
    /// A file was truncated or extended with `set_len`.
    Resized,
    /// A file or directory was removed.
    Removed,
    /// A file or directory was renamed to this path.
    Renamed(&'a Path),
}

#[derive(Clone, Default)]
pub(super) struct Observers {
    after_event: Option<Arc<AfterEvent>>,
    before_sync: Option<Arc<dyn Fn(usize) + Send + Sync>>,
}

type AfterEvent = dyn Fn(DiskEvent<'_>) + Send + Sync;

impl fmt::Debug for Observers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observers")
    }
}

impl Inner {
    fn is_synced(&self, number: NodeNumber) -> bool {
        match self.nodes.get(&number) {
            Some(Node::File(file)) => file.is_synced(),
            Some(Node::Dir(_)) | None => true,
        }
    }
}

#[doc(hidden)]
impl MemDisk {
    /// Registers `observer` to be called after each `DiskEvent`, until [`MemDisk::unobserve`]. The observer may use the
    /// disk. Copies made with `fork` do not inherit it.
    pub fn observe(&self, observer: impl Fn(DiskEvent<'_>) + Send + Sync + 'static) {
        self.inner().observers.after_event = Some(Arc::new(observer));
    }

    /// Registers `observer` to be called before each file sync, with the number of that file's unsynced sectors, which
    /// a crash could tear.
    pub fn observe_syncs(&self, observer: impl Fn(usize) + Send + Sync + 'static) {
        self.inner().observers.before_sync = Some(Arc::new(observer));
    }

    /// Removes the callbacks that were registered with `observe` and `observe_syncs`.
    pub fn unobserve(&self) {
        let observers = std::mem::take(&mut self.inner().observers);
        drop(observers);
    }

    pub(super) fn announce_sync(&self, file: NodeNumber) {
        let mut inner = self.inner();
        let Some(observer) = inner.observers.before_sync.clone() else { return };
        let sectors = inner.file(file).map_or(0, |file| file.unsynced_sectors());
        // The observer may use the disk.
        drop(inner);
        observer(sectors);
    }

    /// Runs the disk `operation` and, if it succeeds, passes `event` to the disk's observer.
    #[track_caller]
    pub(super) fn run_and_report(
        &self,
        event: DiskEvent<'_>,
        operation: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        // The simulator does not preempt a thread that holds a lock, so the observer sees the state right after the
        // operation.
        let step = Mutex::new(());
        let _one_step = lock(&step);
        operation()?;
        let observer = self.inner().observers.after_event.clone();
        if let Some(observer) = observer {
            observer(event);
        }
        Ok(())
    }

    /// Returns the entries of `dir` that would survive any crash, as (name, node number).
    pub fn durable_names(&self, dir: &Path) -> Vec<(String, u64)> {
        let inner = self.inner();
        let Ok(number) = inner.find(dir) else { return Vec::new() };
        let Some(Node::Dir(dir)) = inner.nodes.get(&number) else { return Vec::new() };
        // A crash may keep an unsynced removal, so the name must also be a current one.
        dir.durable
            .iter()
            .filter(|(name, _)| dir.names.contains_key(*name))
            .map(|(name, number)| (name.clone(), *number))
            .collect()
    }

    /// Returns the durable bytes of the file with the node number `file`, from `offset` up to the first sector that was
    /// never written.
    pub fn durable_bytes(&self, file: u64, offset: u64) -> Vec<u8> {
        self.durable_bytes_up_to(file, offset, usize::MAX)
    }

    /// Returns a file's durable bytes from `offset` like [`MemDisk::durable_bytes`], but at most `bytes_max` of them.
    pub fn durable_bytes_up_to(&self, file: u64, offset: u64, bytes_max: usize) -> Vec<u8> {
        match self.inner().nodes.get(&file) {
            Some(Node::File(file)) => file.durable_from(offset, bytes_max),
            Some(Node::Dir(_)) | None => Vec::new(),
        }
    }

    /// Returns whether all writes to the file at `path` have been synced. Its directory entry may still be unsynced.
    pub fn is_synced(&self, path: &Path) -> bool {
        let inner = self.inner();
        inner.find(path).is_ok_and(|number| inner.is_synced(number))
    }

    /// Returns whether every possible crash leaves a fully synced file at `path`: either the current file, or the one
    /// that it replaced.
    pub fn is_durable(&self, path: &Path) -> bool {
        let inner = self.inner();
        let Ok((dir, name)) = inner.parent(path) else { return false };
        let Some(Node::Dir(dir)) = inner.nodes.get(&dir) else { return false };
        [&dir.names, &dir.durable]
            .iter()
            .all(|names| names.get(&name).is_some_and(|file| inner.is_synced(*file)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Disk, DiskFile, OpenMode};

    #[test]
    fn file_is_durable_once_it_and_its_directory_are_synced() -> io::Result<()> {
        let disk = MemDisk::new();
        let dir = Path::new("/dir");
        let path = Path::new("/dir/file");
        let events = Arc::new(Mutex::new(0));
        let counted = events.clone();
        disk.observe(move |_| *lock(&counted) += 1);
        disk.create_dir_all(dir)?;
        let mut file = disk.open(path, OpenMode::Create)?;
        file.write_at(0, b"synced")?;
        assert!(!disk.is_synced(path));
        file.sync()?;
        assert!(disk.is_synced(path) && !disk.is_durable(path) && disk.durable_names(dir).is_empty());
        disk.sync_dir(dir)?;
        assert!(disk.is_durable(path));
        file.write_at(6, b", and not")?;
        assert_eq!(disk.durable_bytes(disk.durable_names(dir)[0].1, 2), b"nced");
        disk.fork().remove_file(path)?;
        disk.remove_file(path)?;
        assert!(disk.durable_names(dir).is_empty());
        assert_eq!(*lock(&events), 3);
        Ok(())
    }
}
