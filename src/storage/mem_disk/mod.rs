//! An in-memory [`Disk`] for tests and the simulator, which loses data in a crash as a real disk may.
//!
//! [`MemDisk::crash`] loses unsynced writes, in any order. For each 512-byte sector, one of its versions since the last
//! sync survives, or a torn mixture of two. Any one of a file's lengths since the last sync may survive, and so may any
//! of a directory's changes. The caller makes all these choices. Their order depends only on the earlier operations, so
//! a run is a function of its seed.
//!
//! ```text
//! write_at ─▶ live bytes ─ sync ─▶ durable bytes ─┐
//!                └─ versions since the sync ──────┴─ crash(choose) ─▶ live = durable = one of them
//! ```
//!
//! Operations that change or sync something are numbered, and [`MemDisk::crash_at`] and [`MemDisk::fail_at`] inject a
//! fault into the one with a given number. Calls on handles from before a crash fail. After a power failure, all calls
//! fail until [`MemDisk::crash`], which also restores the power.
//!
//! Unlike on a real disk, a rename from one directory to another is two changes, and a crash may lose only one of them.

mod capacity;
mod file;
mod node;
mod observe;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Component, Path},
    sync::Arc,
};

use super::{Disk, DiskFile as _, OpenMode};
use crate::sync::{Mutex, MutexGuard, lock};
use capacity::Capacity;
pub use file::MemFile;
use node::{DirNode, FileNode};
pub use observe::DiskEvent;

/// The size of a disk sector in bytes. In a crash, a sector is written completely or not at all or, at worst, is torn
/// at one point.
pub const SECTOR: u64 = 512;

type NodeNumber = u64;

const ROOT: NodeNumber = 0;

#[derive(Clone, Debug)]
enum Node {
    File(FileNode),
    Dir(DirNode),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Power {
    On,
    Off,
}

#[derive(Debug)]
struct Inner {
    nodes: BTreeMap<NodeNumber, Node>,
    next_node: NodeNumber,
    next_handle: u64,
    /// Increases at each crash and each death of the process. Handles from an earlier epoch are invalid.
    epoch: u64,
    power: Power,
    operations: u64,
    crash_at: Option<u64>,
    fail_at: BTreeMap<u64, i32>,
    observers: observe::Observers,
}

/// An in-memory file system that simulates crashes, I/O errors and corruption. Clones share the same files.
#[derive(Clone, Debug)]
pub struct MemDisk {
    inner: Arc<Mutex<Inner>>,
    capacity: Capacity,
}

/// Linux's error number for an I/O error, for use with [`MemDisk::fail_at`].
pub const EIO: i32 = 5;
/// Linux's error number for "no space left on device".
pub const ENOSPC: i32 = 28;

impl Default for MemDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl MemDisk {
    /// Creates an empty in-memory disk.
    pub fn new() -> Self {
        Self::from_inner(Inner {
            nodes: BTreeMap::from([(ROOT, Node::Dir(DirNode::default()))]),
            next_node: ROOT + 1,
            next_handle: 0,
            epoch: 0,
            power: Power::On,
            operations: 0,
            crash_at: None,
            fail_at: BTreeMap::new(),
            observers: observe::Observers::default(),
        })
    }

    fn from_inner(inner: Inner) -> Self {
        Self { inner: Arc::new(Mutex::new(inner)), capacity: Capacity::unlimited() }
    }

    #[track_caller]
    fn inner(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Returns the number of operations that have changed or synced something since the last crash. That is also the
    /// number of the next such operation.
    pub fn operations(&self) -> u64 {
        self.inner().operations
    }

    /// Schedules a power failure during operation number `n` (counting changes and syncs from 0). If that operation is
    /// a change, it may or may not survive; if it is a sync, it does not complete. Every call then fails until
    /// [`MemDisk::crash`].
    pub fn crash_at(&self, n: u64) {
        self.inner().crash_at = Some(n);
    }

    /// Makes operation number `n` (counting changes and syncs from 0) fail with `errno`, such as [`EIO`]. A failed
    /// write or other change has no effect. A failed file sync drops the unsynced changes, as on Linux: reads still see
    /// them, but no later sync makes them durable.
    pub fn fail_at(&self, n: u64, errno: i32) {
        self.inner().fail_at.insert(n, errno);
    }

    /// Cancels all faults that were scheduled with [`MemDisk::crash_at`] or [`MemDisk::fail_at`] and have not happened
    /// yet.
    pub fn heal(&self) {
        let mut inner = self.inner();
        inner.crash_at = None;
        inner.fail_at.clear();
    }

    /// Returns whether a simulated power failure is in effect, so that all calls on the disk fail.
    pub fn is_off(&self) -> bool {
        self.inner().power == Power::Off
    }

    /// Simulates a power cycle, which may lose unsynced changes. For each such change, `choose(n)` picks one of `n` (at
    /// least 2) outcomes, from 0 (the durable state) to `n - 1` (the newest). Releases all file locks, and resets the
    /// operation count to 0.
    pub fn crash(&self, mut choose: impl FnMut(u64) -> u64) {
        let mut inner = self.inner();
        let inner = &mut *inner;
        for node in inner.nodes.values_mut() {
            match node {
                Node::File(file) => file.crash(&mut choose),
                Node::Dir(dir) => dir.crash(&mut choose),
            }
        }
        let reachable = inner.reachable();
        inner.nodes.retain(|number, _| reachable.contains(number));

        inner.epoch += 1;
        inner.power = Power::On;
        inner.operations = 0;
        inner.crash_at = None;
        inner.fail_at.clear();
    }

    /// Simulates the death of the process that uses the disk: its open handles become invalid and its file locks are
    /// released. No written data is lost.
    pub fn disown(&self) {
        let mut inner = self.inner();
        for node in inner.nodes.values_mut() {
            if let Node::File(file) = node {
                file.lock = None;
            }
        }
        inner.epoch += 1;
    }

    /// Restores the power after [`MemDisk::crash_at`] without losing unsynced data, to simulate that only the process
    /// was killed in that operation.
    #[doc(hidden)]
    pub fn revive(&self) {
        self.inner().power = Power::On;
    }

    /// Returns an independent copy of the disk in its current state, so that a test can try several crash outcomes from
    /// the same point.
    pub fn fork(&self) -> Self {
        let inner = self.inner();
        Self::from_inner(Inner {
            nodes: inner.nodes.clone(),
            fail_at: inner.fail_at.clone(),
            observers: observe::Observers::default(),
            ..*inner
        })
    }

    /// Simulates bit rot by durably flipping the bits of `mask` in the byte at `offset` of a file. The file's unsynced
    /// writes also become durable; to lose them, crash first.
    pub fn rot(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let mut inner = self.inner();
        let number = inner.find(path)?;
        let file = inner.file(number)?;
        let mut byte = [0];
        file.read(offset, &mut byte);
        file.damage(offset, &[byte[0] ^ mask]);
        Ok(())
    }

    /// Simulates a misdirected write: durably moves the contents of the sector `from` to the sector `to`, and leaves
    /// zeros in `from`. Each sector is given as (file, sector number within the file).
    pub fn misdirect(&self, from: (&Path, u64), to: (&Path, u64)) -> io::Result<()> {
        let (source_path, source_sector) = from;
        let (target_path, target_sector) = to;
        let mut inner = self.inner();
        let source = inner.find(source_path)?;
        let target = inner.find(target_path)?;

        let mut sector = [0; SECTOR as usize];
        let file = inner.file(source)?;
        file.read(source_sector * SECTOR, &mut sector);
        file.damage(source_sector * SECTOR, &[0; SECTOR as usize]);
        inner.file(target)?.damage(target_sector * SECTOR, &sector);
        Ok(())
    }

    /// Returns the length of the file's prefix that was already durable when the latest write of nonzero data was made
    /// after that prefix. The writer knew these bytes to be durable, so recovery must not mistake damage in them for a
    /// torn write.
    pub fn vouched(&self, path: &Path) -> io::Result<u64> {
        let mut inner = self.inner();
        let number = inner.find(path)?;
        Ok(inner.file(number)?.vouched)
    }

    /// Returns the current contents of the file at `path`, including unsynced writes.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut inner = self.inner();
        let number = inner.find(path)?;
        let file = inner.file(number)?;
        let mut bytes = vec![0; file.len as usize];
        file.read(0, &mut bytes);
        Ok(bytes)
    }

    /// Durably creates or replaces the file at `path` with the contents `bytes`, and creates any missing parent
    /// directories.
    pub fn put(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let parent = path.parent().unwrap_or(Path::new(""));
        self.create_dir_all(parent)?;
        let mut file = self.open(path, OpenMode::Truncate)?;
        file.write_at(0, bytes)?;
        file.sync()?;
        self.sync_dir(parent)
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file or directory", path.display()))
}

fn power_off() -> io::Error {
    io::Error::other("simulated power failure")
}

/// Splits a path into its component names. On the in-memory disk, the working directory is the root.
fn path_components(path: &Path) -> io::Result<Vec<String>> {
    let mut parts = Vec::new();
    for component in path.components() {
        match component {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(part) => parts.push(part.to_string_lossy().into_owned()),
            Component::ParentDir | Component::Prefix(_) => {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "path contains `..`"));
            }
        }
    }
    Ok(parts)
}

/// A simulated fault that affects one disk operation.
enum InjectedFault {
    /// The power was off already, so the operation has no effect.
    PowerIsOff,
    /// The power fails during this operation: a change is still made, but the call returns an error.
    PowerFails,
    /// The operation fails with this error number.
    Errno(i32),
}

impl From<InjectedFault> for io::Error {
    fn from(fault: InjectedFault) -> Self {
        match fault {
            InjectedFault::PowerIsOff | InjectedFault::PowerFails => power_off(),
            InjectedFault::Errno(errno) => Self::from_raw_os_error(errno),
        }
    }
}

impl Inner {
    /// Counts one disk operation, and returns the fault that is scheduled for it, if any.
    fn begin_operation(&mut self) -> Result<(), InjectedFault> {
        if self.power == Power::Off {
            return Err(InjectedFault::PowerIsOff);
        }
        let number = self.operations;
        self.operations += 1;
        if self.crash_at == Some(number) {
            self.power = Power::Off;
            return Err(InjectedFault::PowerFails);
        }
        match self.fail_at.get(&number) {
            Some(errno) => Err(InjectedFault::Errno(*errno)),
            None => Ok(()),
        }
    }

    /// Runs `change` as one counted disk operation. If the power fails during this operation, the change is made but
    /// reported as failed.
    fn change<T>(&mut self, change: impl FnOnce(&mut Self) -> io::Result<T>) -> io::Result<T> {
        match self.begin_operation() {
            Ok(()) => change(self),
            Err(InjectedFault::PowerFails) => {
                let _ = change(self);
                Err(power_off())
            }
            Err(fault) => Err(fault.into()),
        }
    }

    fn check_power(&self) -> io::Result<()> {
        if self.power == Power::Off { Err(power_off()) } else { Ok(()) }
    }

    fn find(&self, path: &Path) -> io::Result<NodeNumber> {
        let mut current = ROOT;
        for part in path_components(path)? {
            let next = match self.nodes.get(&current) {
                Some(Node::Dir(dir)) => dir.names.get(&part).copied(),
                Some(Node::File(_)) | None => None,
            };
            current = next.ok_or_else(|| not_found(path))?;
        }
        Ok(current)
    }

    fn file(&mut self, number: NodeNumber) -> io::Result<&mut FileNode> {
        match self.nodes.get_mut(&number) {
            Some(Node::File(file)) => Ok(file),
            Some(Node::Dir(_)) => Err(io::Error::new(io::ErrorKind::IsADirectory, "is a directory")),
            None => Err(io::Error::other("stale file handle")),
        }
    }

    fn dir(&mut self, number: NodeNumber) -> io::Result<&mut DirNode> {
        match self.nodes.get_mut(&number) {
            Some(Node::Dir(dir)) => Ok(dir),
            Some(Node::File(_)) | None => {
                Err(io::Error::new(io::ErrorKind::NotADirectory, "not a directory"))
            }
        }
    }

    /// Returns the node number of the directory that contains `path`, and the last component of `path`.
    fn parent(&self, path: &Path) -> io::Result<(NodeNumber, String)> {
        let mut names = path_components(path)?;
        let name = names
            .pop()
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "path has no file name"))?;
        let parent = path.parent().unwrap_or(Path::new(""));
        Ok((self.find(parent)?, name))
    }

    fn add(&mut self, node: Node) -> NodeNumber {
        let number = self.next_node;
        self.next_node += 1;
        self.nodes.insert(number, node);
        number
    }

    /// Returns the nodes that some path leads to.
    fn reachable(&self) -> BTreeSet<NodeNumber> {
        let mut seen = BTreeSet::new();
        let mut todo = vec![ROOT];
        while let Some(number) = todo.pop() {
            if seen.insert(number)
                && let Some(Node::Dir(dir)) = self.nodes.get(&number)
            {
                todo.extend(dir.names.values());
            }
        }
        seen
    }

    fn make_dirs(&mut self, path: &Path) -> io::Result<()> {
        let mut current = ROOT;
        for part in path_components(path)? {
            let existing = self.dir(current)?.names.get(&part).copied();
            current = match existing {
                Some(number) => number,
                None => {
                    let number = self.add(Node::Dir(DirNode::default()));
                    let dir = self.dir(current)?;
                    // `Disk::create_dir_all` must make new directories durable at once.
                    dir.names.insert(part.clone(), number);
                    dir.durable.insert(part, number);
                    number
                }
            };
        }
        // Fail if the last component is a file.
        self.dir(current)?;
        Ok(())
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let node = self.find(from)?;
        let (from_dir, from_name) = self.parent(from)?;
        let (to_dir, to_name) = self.parent(to)?;
        if let Ok(old) = self.find(to)
            && old != node
        {
            // A file replaces only a file, and a directory only an empty directory.
            if self.file(node).is_ok() {
                self.file(old)?;
            } else if !self.dir(old)?.names.is_empty() {
                return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, "directory not empty"));
            }
        }

        if from_dir == to_dir {
            self.dir(from_dir)?.change(vec![(from_name, None), (to_name, Some(node))]);
        } else {
            self.dir(to_dir)?.change(vec![(to_name, Some(node))]);
            self.dir(from_dir)?.change(vec![(from_name, None)]);
        }
        Ok(())
    }

    fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        let number = self.find(path)?;
        // This fails for a directory.
        self.file(number)?;
        self.unlink(path)
    }

    fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let number = self.find(path)?;
        // This fails for a file.
        self.dir(number)?;
        self.unlink(path)
    }

    fn unlink(&mut self, path: &Path) -> io::Result<()> {
        self.find(path)?;
        let (dir, name) = self.parent(path)?;
        self.dir(dir)?.change(vec![(name, None)]);
        Ok(())
    }
}

impl Disk for MemDisk {
    type File = MemFile;

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.check_power()?;
        if let Ok(number) = inner.find(path) {
            return inner.dir(number).map(|_| ());
        }
        inner.change(|inner| inner.make_dirs(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut inner = self.inner();
        inner.check_power()?;
        let number = inner.find(path)?;
        Ok(inner.dir(number)?.names.keys().cloned().collect())
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<MemFile> {
        let mut inner = self.inner();
        inner.check_power()?;
        let found = inner.find(path);
        let node = match (found, mode) {
            (found, OpenMode::Read | OpenMode::Write) => found?,
            (Ok(node), OpenMode::Create) => node,
            (Ok(node), OpenMode::Truncate) => {
                if inner.file(node)?.len > 0 {
                    inner.change(|inner| inner.file(node).map(|file| file.set_len(0)))?;
                }
                node
            }
            (Err(_), OpenMode::Create | OpenMode::Truncate) => inner.change(|inner| {
                let (dir, name) = inner.parent(path)?;
                self.capacity.check(inner, 1)?;
                let node = inner.add(Node::File(FileNode::default()));
                inner.dir(dir)?.change(vec![(name, Some(node))]);
                Ok(node)
            })?,
        };
        // This fails for a directory.
        inner.file(node)?;

        let handle = inner.next_handle;
        inner.next_handle += 1;
        let epoch = inner.epoch;
        Ok(MemFile { disk: self.clone(), node, handle, epoch, writable: mode != OpenMode::Read })
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let inner = self.inner();
        inner.check_power()?;
        Ok(inner.find(path).is_ok())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.run_and_report(DiskEvent::Renamed(to), || self.inner().change(|inner| inner.rename(from, to)))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.run_and_report(DiskEvent::Removed, || self.inner().change(|inner| inner.remove_file(path)))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.run_and_report(DiskEvent::Removed, || self.inner().change(|inner| inner.remove_dir_all(path)))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.run_and_report(DiskEvent::DirSynced(path), || {
            let mut inner = self.inner();
            inner.check_power()?;
            let number = inner.find(path)?;
            // A call for a file fails without counting as an operation.
            inner.dir(number)?;
            inner.begin_operation()?;
            inner.dir(number)?.sync();
            Ok(())
        })
    }

    /// Reports unlimited free space, unless the simulator has given the disk a capacity.
    fn room(&self, _: &Path) -> io::Result<u64> {
        // An unlimited disk must not take the lock, at which the simulator may pause the task.
        if !self.capacity.is_limited() {
            return Ok(u64::MAX);
        }
        Ok(self.capacity.free_bytes(&self.inner()))
    }
}
