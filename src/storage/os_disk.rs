//! The production implementation of [`Disk`], on the operating system's files. It uses positioned reads and writes,
//! `fallocate`, `fcntl` locks, `fdatasync` and directory syncs.

#![allow(clippy::disallowed_methods, reason = "this is the real implementation of Disk")]

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, lchown},
    path::{Component, Path, PathBuf},
    sync::LazyLock,
    time::UNIX_EPOCH,
};

use rustix::{
    fs::{FallocateFlags, FlockOperation, Mode, fallocate, fcntl_lock, statfs, statvfs},
    io::Errno,
    process::{geteuid, umask},
};

use super::{Disk, DiskFile, OpenMode, paths::dangling, placement::copy_file};

/// The permissions of new directories: accessible only to the owner, as in etcd.
const DIR_MODE: u32 = 0o700;
/// The permissions of new files: readable and writable only by the owner, as in etcd.
const FILE_MODE: u32 = 0o600;
/// The maximum number of symbolic links to follow when resolving one path, the same as in Linux.
const LINKS_MAX: u32 = 40;

/// A file system with fewer free inodes than this counts as full. One flush creates a file for each table.
const FREE_INODES_MIN: u64 = 32;

/// The `Disk` implementation that uses the operating system's real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk;

impl OsDisk {
    /// Sets the process's umask so that new files and directories are accessible only to their owner. This is needed
    /// because RocksDB creates its own files, and its C API has no option for their mode.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub(crate) fn restrict_umask() {
        umask(Mode::RWXG | Mode::RWXO);
    }

    /// Makes the directory entry of `path` durable by syncing its parent directory.
    pub(crate) fn sync_parent(self, path: &Path) -> io::Result<()> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        match self.sync_dir(parent.unwrap_or(Path::new("."))) {
            // A directory that may be written but not read can't be opened.
            #[cfg(target_os = "linux")]
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Ok(rustix::fs::syncfs(File::open(path)?)?)
            }
            synced => synced,
        }
    }

    /// Returns the path at which to create a new file for `path`. That is `path` itself, unless it is a dangling
    /// symbolic link: then it is the link's target, because a rename to `path` would replace the link.
    pub(crate) fn path_for_new_file(self, path: &Path) -> io::Result<PathBuf> {
        if path.is_symlink() && !path.try_exists()? { self.resolve(path) } else { Ok(path.to_owned()) }
    }

    /// Creates `to` as a hard link to the file `from`, following symbolic links in `from`.
    pub(crate) fn link(self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(self.resolve(from)?, to)
    }

    /// Creates `to` as a hard link to `from`, or as a copy if linking fails, for example across file systems.
    pub(crate) fn link_or_copy(self, from: &Path, to: &Path) -> io::Result<()> {
        self.link(from, to).or_else(|_| copy_file(&self, from, to))
    }

    /// Recursively changes the owner of `new` to the owner of `old`, so that the server can open files that root has
    /// written for it.
    pub(crate) fn give_to_owner_of(self, old: &Path, new: &Path) -> io::Result<()> {
        let old_metadata = old.metadata()?;
        let new_metadata = new.symlink_metadata()?;
        if new_metadata.is_dir() {
            for entry in fs::read_dir(new)? {
                self.give_to_owner_of(old, &entry?.path())?;
            }
        }
        if old_metadata.uid() == new_metadata.uid() {
            return Ok(());
        }
        lchown(new, Some(old_metadata.uid()), Some(old_metadata.gid()))
    }
}

/// Resolves symbolic links and `..` like [`Path::canonicalize`], but the last components of `path` need not exist.
/// `links_left` is the number of links that may still be followed.
fn resolve(path: &Path, links_left: &mut u32) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        if component == Component::ParentDir {
            resolved.pop();
            continue;
        }
        let entry = resolved.join(component);
        resolved = match fs::read_link(&entry) {
            Ok(target) => {
                *links_left = links_left.checked_sub(1).ok_or(Errno::LOOP)?;
                resolve(&resolved.join(target), links_left)?
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            // The entry is not a symbolic link, or does not exist.
            Err(_) => entry,
        };
    }
    Ok(resolved)
}

/// A file opened by [`OsDisk`].
#[derive(Debug)]
pub struct OsFile(File);

#[cfg(target_os = "linux")]
impl OsFile {
    /// Reads from the storage device with `O_DIRECT`, which bypasses the page cache and leaves it unchanged. The flag
    /// is set on this handle for the duration of the read, because closing a second handle would release the file's
    /// lock.
    fn read_direct(&self, offset: u64, buf: &mut [u8]) -> Result<usize, Errno> {
        use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
        /// The offset, length and address of a direct read must be multiples of the device's block size.
        const ALIGN: usize = 4096;
        let skip = (offset % ALIGN as u64) as usize;
        let len = (skip + buf.len()).next_multiple_of(ALIGN);
        let mut memory = vec![0; len + ALIGN];
        let aligned_start = memory.as_ptr().addr().wrapping_neg() % ALIGN;
        let blocks = &mut memory[aligned_start..aligned_start + len];
        let aligned_offset = offset - skip as u64;

        let flags = fcntl_getfl(&self.0)?;
        fcntl_setfl(&self.0, flags | OFlags::DIRECT)?;
        let read = rustix::io::retry_on_intr(|| rustix::io::pread(&self.0, &mut *blocks, aligned_offset));
        // Restore the flags even if the read has failed, because the handle is also used for unaligned I/O.
        fcntl_setfl(&self.0, flags)?;

        let count = read?.saturating_sub(skip).min(buf.len());
        buf[..count].copy_from_slice(&blocks[skip..skip + count]);
        Ok(count)
    }
}

impl Disk for OsDisk {
    type File = OsFile;

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if path.as_os_str().is_empty() || path.is_dir() {
            // An empty directory may be left by a process that was killed before the sync below, so sync its parent.
            // Ignore errors: it may instead be a mount point, whose parent can't be synced.
            if fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()) {
                let _ = self.sync_parent(path);
            }
            return Ok(());
        }
        // Strip any trailing `/` or `/.`.
        let path = path.components().as_path();
        let parent = path.parent().unwrap_or(Path::new(""));
        self.create_dir_all(parent)?;
        if path.is_symlink() && !path.try_exists()? {
            return Err(io::Error::other(dangling(path, &fs::read_link(path)?)));
        }
        match fs::DirBuilder::new().mode(DIR_MODE).create(path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => return Ok(()),
            Err(error) => return Err(error),
        }
        self.sync_parent(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            // Kontiki's file names are all UTF-8, so other names are not its own.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<OsFile> {
        let mut options = OpenOptions::new();
        options.read(true).mode(FILE_MODE);
        match mode {
            OpenMode::Read => {}
            OpenMode::Write => _ = options.write(true),
            OpenMode::Create => _ = options.write(true).create(true),
            OpenMode::Truncate => _ = options.write(true).create(true).truncate(true),
        }
        options.open(path).map(OsFile)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn room(&self, path: &Path) -> io::Result<u64> {
        let stats = statvfs(path)?;
        // Some network and FUSE file systems report zeros for all sizes.
        if stats.f_blocks == 0 {
            return Ok(u64::MAX);
        }
        // Without inodes, no byte can be stored in a new file. btrfs has no limit, and reports none.
        if stats.f_files > 0 && stats.f_favail < FREE_INODES_MIN {
            return Ok(0);
        }

        let mut free_blocks = stats.f_bavail;
        if may_use_reserved_blocks(path) {
            // ext4 keeps 2% of its blocks, and at most 4,096, even from root.
            let withheld_blocks = (stats.f_blocks / 50).min(4096);
            free_blocks = free_blocks.max(stats.f_bfree.saturating_sub(withheld_blocks));
        }
        Ok(free_blocks.saturating_mul(stats.f_frsize))
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let mut links_left = LINKS_MAX;
        match resolve(path, &mut links_left) {
            // A relative path works even if the working directory can't be reached from the root.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(path.to_owned()),
            resolved => resolved,
        }
    }
}

/// Whether `path` is on ext4, and this process may use the blocks that ext4 reserves for root. Other programs of root
/// fill those too, and until they are free again, nothing that a member removes shows as available space.
fn may_use_reserved_blocks(path: &Path) -> bool {
    const EXT4_MAGIC: u16 = 0xEF53;
    // The root of a user namespace has no such right. Only the initial namespace maps all user ids.
    static IS_ROOT: LazyLock<bool> = LazyLock::new(|| {
        let user_ids = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        geteuid().is_root() && user_ids.split_whitespace().eq(["0", "0", "4294967295"])
    });
    *IS_ROOT && statfs(path).is_ok_and(|stats| u16::try_from(stats.f_type) == Ok(EXT4_MAGIC))
}

impl DiskFile for OsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    /// Returns the file's inode number XOR its creation time, if that is available. The inode number alone is not
    /// enough, because a copy may reuse that of a deleted original.
    fn identity(&self) -> Option<u64> {
        let metadata = self.0.metadata().ok()?;
        let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Some(metadata.ino() ^ created.unwrap_or_default().as_nanos() as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            match self.0.read_at(&mut buf[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    #[cfg(target_os = "linux")]
    fn read_device_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let done = match self.read_direct(offset, buf) {
            // The file system has no direct reads, so evict the range. Linux evicts only the folios that lie wholly
            // in it.
            Err(Errno::INVAL | Errno::OPNOTSUPP) => {
                const FOLIO_MAX: u64 = 2 << 20;
                let start = offset - offset % FOLIO_MAX;
                let len = (offset + buf.len() as u64).next_multiple_of(FOLIO_MAX) - start;
                let _ = rustix::fs::fadvise(
                    &self.0,
                    start,
                    std::num::NonZeroU64::new(len),
                    rustix::fs::Advice::DontNeed,
                );
                0
            }
            read => read?,
        };
        // Read the rest normally, so that a short direct read is not mistaken for the end of the file.
        let rest = self.read_at(offset + done as u64, &mut buf[done..])?;
        Ok(done + rest)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&mut self, len: u64) -> io::Result<()> {
        loop {
            match fallocate(&self.0, FallocateFlags::empty(), 0, len) {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                // This file system can't reserve space. So set at least the length; the unwritten parts read as zeros.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) if self.len()? < len => return self.set_len(len),
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync_data()
    }

    /// Starts writeback of a byte range with `POSIX_FADV_DONTNEED`. On Linux, that begins writing the range's dirty
    /// pages, and keeps those in the page cache.
    #[cfg(target_os = "linux")]
    fn start_writeback(&mut self, offset: u64, len: u64) {
        let _ = rustix::fs::fadvise(
            &self.0,
            offset,
            std::num::NonZeroU64::new(len),
            rustix::fs::Advice::DontNeed,
        );
    }

    /// Tries to take an exclusive `fcntl` lock, which is the kind that etcd checks (not `flock`). The process loses the
    /// lock when it closes any handle of the file, even if it has others open.
    fn try_lock(&mut self) -> io::Result<bool> {
        match fcntl_lock(&self.0, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(true),
            Err(Errno::AGAIN | Errno::ACCESS) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
