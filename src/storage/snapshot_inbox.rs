//! The receiving side of a snapshot that is sent as RocksDB files. It stores the files as the peer transport delivers
//! them, and keeps them for the next attempt if the transfer is interrupted.
//!
//! ```text
//!   offer    names and sizes   ──►  the checksums of the files that are here already
//!   write    the other files, chunk by chunk
//!   verify   all checksums     ──►  commit: one rename makes the directory a received body
//! ```
//!
//! A file is accepted on its contents alone: its checksum must equal the one that the sender computed from its own
//! file. So no transfer state needs to be stored, and neither a crash nor another sender can introduce a wrong file.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::{
    Disk, DiskFile, OpenMode, ignore_not_found,
    snapshot_dir::{self, KEY_INDEX, PREFIX},
    snapshot_space,
    tables_dir::TablesDir,
};
use crate::{knob::Knob, types::Index};

/// The sizes in bytes of a snapshot's files, by file name.
pub(crate) type Sizes = BTreeMap<String, u64>;
/// The XXH3-128 checksums of a snapshot's files, by file name.
pub(crate) type Checksums = BTreeMap<String, u128>;

/// The maximum number of files in a snapshot that is sent as RocksDB files.
pub(crate) const FILES_MAX: usize = 50_000;
/// The number of bytes of an incoming snapshot file after which it is synced. This limits the unsynced data that an
/// fsync of the WAL may have to wait for.
const UNSYNCED_MAX: Knob<u64> = Knob::new("snapshot_inbox.unsynced_max", 16 << 20, 256..=8_192);
const READ_BYTES: usize = 256 << 10;
/// The temporary name of an incoming snapshot file until it is complete and synced. A file whose sync failed must not
/// get its real name: it may still read correctly, but no later sync makes it durable.
const PARTIAL: &str = "partial";

/// Returns whether `name` is a valid name for a file in a snapshot: `CURRENT`, a MANIFEST, an SST file or the saved key
/// index. No such name can escape the snapshot's directory.
fn is_snapshot_file(name: &str) -> bool {
    name == "CURRENT"
        || name.strip_suffix(".sst").is_some_and(|digits| is_number(digits, 10))
        || name.strip_prefix("MANIFEST-").is_some_and(|digits| is_number(digits, 10))
        || name.strip_prefix(KEY_INDEX).is_some_and(|digits| is_number(digits, 16))
}

/// Returns whether `text` consists of 1 to 20 digits in the base `radix`.
fn is_number(text: &str, radix: u32) -> bool {
    (1..=20).contains(&text.len()) && text.chars().all(|c| c.is_digit(radix))
}

/// Returns the names and sizes of the files to send from the outgoing snapshot directory `dir`. Omits RocksDB's options
/// file, because the receiver has its own options, and RocksDB's log, which is empty.
pub(crate) fn list(disk: &impl Disk, dir: &Path) -> io::Result<Sizes> {
    let mut sizes = Sizes::new();
    for name in disk.list(dir)? {
        if is_snapshot_file(&name) {
            let size = disk.open(&dir.join(&name), OpenMode::Read)?.len()?;
            sizes.insert(name, size);
        }
    }
    Ok(sizes)
}

/// Removes what an interrupted transfer has left inside the backend directory `home`. No transfer may be running.
pub(crate) fn discard(disk: &impl Disk, home: &Path) -> io::Result<()> {
    ignore_not_found(disk.remove_dir_all(&inbox_dir(home)))
}

fn inbox_dir(home: &Path) -> PathBuf {
    home.join(format!("{PREFIX}in"))
}

fn invalid_data_error(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why)
}

/// A function that creates a hard link on the disk `D`. The first path is the existing file, and the second is the
/// link.
pub(crate) type Link<D> = fn(&D, &Path, &Path) -> io::Result<()>;

/// Receives the files of an incoming snapshot into the directory `transfer-in`, and verifies them. Invalid requests
/// from the sender fail with `InvalidInput`.
pub(crate) struct Inbox<D: Disk> {
    disk: D,
    link: Link<D>,
    home: PathBuf,
    dir: PathBuf,
    offered: Sizes,
    /// The checksums of the offered snapshot files that have been received completely and synced.
    complete: Checksums,
    partial: Option<Partial<D::File>>,
}

/// The state of the snapshot file that is currently being received.
struct Partial<F> {
    name: String,
    file: F,
    written_bytes: u64,
    synced_bytes: u64,
    hasher: Xxh3,
}

impl<D: Disk> Inbox<D> {
    /// Creates the inbox for snapshots inside the backend directory `home`, without accessing the disk.
    pub fn new(disk: D, link: Link<D>, home: &Path) -> Self {
        let dir = inbox_dir(home);
        let home = home.to_owned();
        Self { disk, link, home, dir, offered: Sizes::new(), complete: Checksums::new(), partial: None }
    }

    /// Returns the directory in which incoming snapshot files are stored.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Begins the transfer of a snapshot with the `offered` files. Returns the checksums of the files that this member
    /// already has with the same name and size, from an interrupted transfer or an earlier snapshot. Removes all other
    /// files from the inbox.
    pub fn offer(&mut self, offered: Sizes) -> io::Result<Checksums> {
        if offered.len() > FILES_MAX {
            return Err(invalid_data_error(format!(
                "{} files exceed the limit of {FILES_MAX}",
                offered.len()
            )));
        }
        for (name, size) in &offered {
            if !is_snapshot_file(name) || *size == 0 {
                return Err(invalid_data_error(format!(
                    "{name:.64?} with {size} bytes is not a file of a snapshot"
                )));
            }
        }

        // A file that is offered again with the same size need not be read for its checksum.
        let previous_offer = std::mem::take(&mut self.offered);
        let mut known = std::mem::take(&mut self.complete);
        known.retain(|name, _| previous_offer.get(name) == offered.get(name));
        self.partial = None;

        self.disk.create_dir_all(&self.dir)?;
        self.link_installed(&offered)?;
        let mut complete = Checksums::new();
        for name in self.disk.list(&self.dir)? {
            let path = self.dir.join(&name);
            if let Some(&checksum) = known.get(&name) {
                complete.insert(name, checksum);
            } else if let Some(&size) = offered.get(&name)
                && let Ok(Some(checksum)) = self.checksum(&path, size)
            {
                complete.insert(name, checksum);
            } else {
                self.disk.remove_file(&path)?;
            }
        }
        self.offered = offered;
        self.complete = complete;

        let mut missing_bytes: u64 = 0;
        for (name, size) in &self.offered {
            if !self.complete.contains_key(name) {
                missing_bytes = missing_bytes.saturating_add(*size);
            }
        }
        let space_check = snapshot_space::require(&self.disk, &self.home, missing_bytes);
        self.abort_if_full(space_check)?;
        Ok(self.complete.clone())
    }

    /// Returns `result`. If that says that the disk is full, first aborts the transfer and removes its files. The next
    /// offer is then refused before anything is written, until the whole snapshot fits.
    fn abort_if_full(&mut self, result: io::Result<()>) -> io::Result<()> {
        if !result.as_ref().is_err_and(snapshot_space::is_shortage) {
            return result;
        }
        let offered_bytes = self.offered.values().copied().fold(0, u64::saturating_add);
        self.clear()?;
        Err(snapshot_space::shortage_error(&self.disk, &self.home, offered_bytes))
    }

    /// Hard-links into the inbox any `offered` SST files that this member has from earlier snapshots. If the leader
    /// truncated its log during a long transfer and must send another snapshot, only the newer files are then
    /// transferred.
    fn link_installed(&self, offered: &Sizes) -> io::Result<()> {
        let mut source_dirs = Vec::new();
        for name in self.disk.list(&self.home)? {
            if snapshot_dir::received_index(&name).is_some() {
                source_dirs.push(self.home.join(name));
            }
        }
        source_dirs.push(TablesDir::current(&self.disk, &self.home)?.path());

        for dir in source_dirs {
            // Files may vanish meanwhile, and links may not be supported. Then the files are sent.
            for name in self.disk.list(&dir).unwrap_or_default() {
                let target = self.dir.join(&name);
                if name.ends_with(".sst") && offered.contains_key(&name) && !self.disk.exists(&target)? {
                    let _ = (self.link)(&self.disk, &dir.join(&name), &target);
                }
            }
        }
        Ok(())
    }

    /// Returns the XXH3-128 checksum of the file at `path`, or `None` if its length is not `size`. Also syncs the file,
    /// which an earlier release may have left unsynced.
    fn checksum(&self, path: &Path, size: u64) -> io::Result<Option<u128>> {
        let mut file = self.disk.open(path, OpenMode::Write)?;
        if file.len()? != size {
            return Ok(None);
        }
        let mut hasher = Xxh3::new();
        let mut bytes = vec![0; READ_BYTES];
        for offset in (0..size).step_by(READ_BYTES) {
            let read = file.read_at(offset, &mut bytes)?;
            hasher.update(&bytes[..read]);
        }
        file.sync()?;
        Ok(Some(hasher.digest128()))
    }

    /// Writes the next chunk, `chunk`, of the offered snapshot file `name`. A chunk at `offset` 0 restarts the file;
    /// any other must directly follow the previous chunk.
    pub fn write(&mut self, name: &str, offset: u64, chunk: &[Bytes]) -> io::Result<()> {
        let written = self.try_write(name, offset, chunk);
        self.abort_if_full(written)
    }

    fn try_write(&mut self, name: &str, offset: u64, chunk: &[Bytes]) -> io::Result<()> {
        let length = chunk.iter().map(|bytes| bytes.len() as u64).sum();
        let invalid_chunk =
            |why| invalid_data_error(format!("{length} bytes at offset {offset} of {name:.64?} {why}"));
        let size = match self.offered.get(name) {
            Some(&size) if offset.saturating_add(length) <= size => size,
            _ => return Err(invalid_chunk("were not offered")),
        };
        snapshot_space::require(&self.disk, &self.home, length)?;

        let path = self.dir.join(name);
        let staged = self.dir.join(PARTIAL);
        let mut partial = if offset == 0 {
            self.complete.remove(name);
            self.partial = None;
            ignore_not_found(self.disk.remove_file(&path))?;
            let file = self.disk.open(&staged, OpenMode::Truncate)?;
            Partial { name: name.to_owned(), file, written_bytes: 0, synced_bytes: 0, hasher: Xxh3::new() }
        } else {
            self.partial
                .take_if(|partial| partial.name == name && partial.written_bytes == offset)
                .ok_or_else(|| invalid_chunk("do not follow the last piece"))?
        };

        // After a failed write, the partial file is not put back, so the sender has to restart it.
        partial.append(chunk, size)?;
        if partial.written_bytes == size {
            self.disk.rename(&staged, &path)?;
            self.complete.insert(partial.name, partial.hasher.digest128());
        } else {
            self.partial = Some(partial);
        }
        Ok(())
    }

    /// Checks that all offered snapshot files have arrived, and that their checksums equal the sender's, `expected`.
    pub fn verify(&self, expected: &Checksums) -> io::Result<()> {
        if self.offered.is_empty() || !expected.keys().eq(self.offered.keys()) {
            return Err(invalid_data_error("the checksums are not those of the offered files".into()));
        }
        for (name, checksum) in expected {
            if self.complete.get(name) != Some(checksum) {
                return Err(invalid_data_error(format!(
                    "checksum mismatch: {name} is incomplete or damaged"
                )));
            }
        }
        Ok(())
    }

    /// Durably renames the inbox's directory of verified files to that of the received snapshot at `index`, and returns
    /// the new path.
    pub fn commit(&mut self, index: Index) -> io::Result<PathBuf> {
        // Forget the checksums first: even if the commit fails, the files may have moved, and the next offer may link
        // others under their names.
        let complete = std::mem::take(&mut self.complete);
        assert!(complete.keys().eq(self.offered.keys()), "snapshot committed before all files arrived");
        let body = snapshot_dir::received(&self.home, index);
        // Keep an existing body for this index, because the WAL may already refer to it.
        if !self.disk.exists(&body)? {
            self.disk.sync_dir(&self.dir)?;
            self.disk.rename(&self.dir, &body)?;
        }
        self.disk.sync_dir(&self.home)?;
        self.clear()?;
        Ok(body)
    }

    /// Aborts any snapshot transfer in progress, and removes the files received so far.
    pub fn clear(&mut self) -> io::Result<()> {
        self.offered = Sizes::new();
        self.complete = Checksums::new();
        self.partial = None;
        ignore_not_found(self.disk.remove_dir_all(&self.dir))
    }
}

impl<F: DiskFile> Partial<F> {
    /// Appends `chunk` to the file, whose full length is `size`. Syncs it when it is complete, and at intervals before.
    fn append(&mut self, chunk: &[Bytes], size: u64) -> io::Result<()> {
        let start = self.written_bytes;
        for bytes in chunk {
            self.hasher.update(bytes);
            self.file.write_at(self.written_bytes, bytes)?;
            self.written_bytes += bytes.len() as u64;
        }

        let unsynced_bytes = self.written_bytes - self.synced_bytes;
        if self.written_bytes == size || unsynced_bytes >= UNSYNCED_MAX.get() {
            self.synced_bytes = self.written_bytes;
            return self.file.sync();
        }
        self.file.start_writeback(start, self.written_bytes - start);
        Ok(())
    }
}

#[cfg(test)]
#[path = "snapshot_inbox_tests.rs"]
mod tests;
