//! Limits the total length of the files on a `MemDisk`, so that the simulator can fill it.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use super::{ENOSPC, Inner, MemDisk, Node};

/// The bytes that a disk's files may take in all, or `u64::MAX` without a limit. It is kept outside the disk's lock,
/// because the simulator may pause a task at each lock, and asking an unlimited disk must not change a run.
#[derive(Clone, Debug)]
pub(super) struct Capacity(Arc<AtomicU64>);

impl Capacity {
    pub fn unlimited() -> Self {
        Self(Arc::new(AtomicU64::new(u64::MAX)))
    }

    pub fn is_limited(&self) -> bool {
        self.0.load(Relaxed) < u64::MAX
    }

    /// Returns the bytes that the files of `disk` leave free.
    pub fn free_bytes(&self, disk: &Inner) -> u64 {
        self.0.load(Relaxed).saturating_sub(disk.used_bytes())
    }

    /// Fails with `ENOSPC` unless `disk` has space for `bytes` more.
    pub fn check(&self, disk: &Inner, bytes: u64) -> io::Result<()> {
        if bytes > 0 && self.is_limited() && bytes > self.free_bytes(disk) {
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        Ok(())
    }
}

impl Inner {
    fn used_bytes(&self) -> u64 {
        let mut bytes = 0;
        for number in self.reachable() {
            if let Some(Node::File(file)) = self.nodes.get(&number) {
                bytes += file.len;
            }
        }
        bytes
    }
}

#[doc(hidden)]
impl MemDisk {
    /// Limits the total length of the files to `bytes`. Beyond it, creating or extending a file fails with `ENOSPC`.
    /// Copies made with `fork` have no limit.
    pub fn set_capacity(&self, bytes: u64) {
        self.capacity.0.store(bytes, Relaxed);
    }

    /// Returns the total length of the files. A removed file counts no more, even while it is open.
    pub fn used_bytes(&self) -> u64 {
        self.inner().used_bytes()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::{Disk as _, DiskFile as _, OpenMode};

    #[test]
    fn full_disk_takes_only_writes_into_allocated_space() -> io::Result<()> {
        let disk = MemDisk::new();
        let path = Path::new("/file");
        disk.set_capacity(100);
        let mut file = disk.open(path, OpenMode::Create)?;
        file.allocate(60)?;
        assert_eq!(disk.room(Path::new("/"))?, 40);
        assert_eq!(file.allocate(101).map_err(|error| error.kind()), Err(io::ErrorKind::StorageFull));
        file.write_at(0, &[1; 100])?;
        assert!(file.write_at(100, &[1]).is_err());
        assert!(disk.open(Path::new("/other"), OpenMode::Create).is_err());
        file.write_at(99, &[2])?;
        disk.remove_file(path)?;
        assert_eq!(disk.room(Path::new("/"))?, 100);
        Ok(())
    }
}
