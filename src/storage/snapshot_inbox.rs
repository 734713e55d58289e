//! Stores the files of a snapshot as they arrive, and keeps them for the next try if the transfer breaks.
//!
//! ```text
//!   offer    names and sizes   ──►  the checksums of the files that are here already
//!   write    the other files, piece by piece
//!   verify   all checksums     ──►  commit: one rename makes the directory a received body
//! ```
//!
//! A file counts by its contents alone: its checksum must be the one that the sender has computed from its own file.
//! So nothing is recorded about a transfer, and neither a crash nor another sender can slip in a wrong file.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::{
    Disk, DiskFile, OpenMode,
    snapshot_body::ROOM_MIN,
    snapshot_dir::{self, KEY_INDEX, PREFIX},
    tables_dir::TablesDir,
};
use crate::{knob::Knob, types::Index};

/// The sizes of files, by name.
pub(crate) type Sizes = BTreeMap<String, u64>;
/// The XXH3-128 of files, by name.
pub(crate) type Checksums = BTreeMap<String, u128>;

/// The most files of a snapshot.
pub(crate) const FILES_MAX: usize = 50_000;
/// At most about so many bytes are not synced. An fsync of the WAL may have to wait for them.
const UNSYNCED_MAX: Knob<u64> = Knob::new("snapshot_inbox.unsynced_max", 16 << 20, 256..=8_192);
const READ_BYTES: usize = 256 << 10;
/// A file has this name until it is synced. After a failed sync it may read well, and no later sync makes it durable.
const PARTIAL: &str = "partial";

/// Whether a snapshot may have a file of this name. None of them leads out of a directory.
fn is_part(name: &str) -> bool {
    let number = |digits: Option<&str>, radix| {
        digits.is_some_and(|text| (1..=20).contains(&text.len()) && text.chars().all(|c| c.is_digit(radix)))
    };
    name == "CURRENT"
        || number(name.strip_suffix(".sst"), 10)
        || number(name.strip_prefix("MANIFEST-"), 10)
        || number(name.strip_prefix(KEY_INDEX), 16)
}

/// The files of an outgoing body that are sent. The receiver has its own options, and RocksDB's log is empty.
pub(crate) fn list(disk: &impl Disk, dir: &Path) -> io::Result<Sizes> {
    let names = disk.list(dir)?.into_iter().filter(|name| is_part(name));
    names.map(|name| disk.open(&dir.join(&name), OpenMode::Read)?.len().map(|size| (name, size))).collect()
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why)
}

fn found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Gives a file a second name.
pub(crate) type Link<D> = fn(&D, &Path, &Path) -> io::Result<()>;

/// The directory of arriving files. A request that is not valid fails with `InvalidInput`.
pub(crate) struct Inbox<D: Disk> {
    disk: D,
    link: Link<D>,
    home: PathBuf,
    dir: PathBuf,
    offered: Sizes,
    /// The offered files that are complete and synced.
    whole: Checksums,
    partial: Option<Partial<D::File>>,
}

/// The file that is being written.
struct Partial<F> {
    name: String,
    file: F,
    written: u64,
    synced: u64,
    hasher: Xxh3,
}

impl<D: Disk> Inbox<D> {
    /// The inbox of the backend in `home`. It touches nothing yet.
    pub fn new(disk: D, link: Link<D>, home: &Path) -> Self {
        let (home, dir) = (home.to_owned(), home.join(format!("{PREFIX}in")));
        Self { disk, link, home, dir, offered: Sizes::new(), whole: Checksums::new(), partial: None }
    }

    /// Where the files lie.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Begins a transfer. Returns the checksums of the files with an offered name and size that this member has: from a
    /// broken transfer, or from an earlier snapshot. Other arrived files are removed.
    pub fn offer(&mut self, offered: Sizes) -> io::Result<Checksums> {
        if offered.len() > FILES_MAX {
            return Err(invalid(format!("{} files exceed the limit of {FILES_MAX}", offered.len())));
        }
        if let Some((name, size)) = offered.iter().find(|(name, size)| !is_part(name) || **size == 0) {
            return Err(invalid(format!("{name:.64?} with {size} bytes is not a file of a snapshot")));
        }
        let before = std::mem::take(&mut self.offered);
        let mut known = std::mem::take(&mut self.whole);
        known.retain(|name, _| before.get(name) == offered.get(name));
        self.partial = None;
        self.disk.create_dir_all(&self.dir)?;
        self.link_installed(&offered)?;
        let mut whole = Checksums::new();
        for name in self.disk.list(&self.dir)? {
            let path = self.dir.join(&name);
            let read = || self.checksum(&path, *offered.get(&name)?).ok().flatten();
            match known.get(&name).copied().or_else(read) {
                Some(checksum) => _ = whole.insert(name, checksum),
                None => self.disk.remove_file(&path)?,
            }
        }
        let missing = offered.iter().filter(|(name, _)| !whole.contains_key(*name));
        self.check_room(missing.fold(0, |sum: u64, (_, size)| sum.saturating_add(*size)))?;
        (self.offered, self.whole) = (offered, whole);
        Ok(self.whole.clone())
    }

    /// Links the offered table files that earlier snapshots have brought. So a member that the leader's log has outrun
    /// during a long transfer needs only the newer files next time.
    fn link_installed(&self, offered: &Sizes) -> io::Result<()> {
        let bodies = self.disk.list(&self.home)?.into_iter();
        let bodies = bodies.filter(|name| snapshot_dir::received_index(name).is_some());
        let in_use = TablesDir::current(&self.disk, &self.home)?.path();
        for dir in bodies.map(|name| self.home.join(name)).chain([in_use]) {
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

    /// Reads and syncs a file, which an earlier release may have left unsynced. None if it has another size.
    fn checksum(&self, path: &Path, size: u64) -> io::Result<Option<u128>> {
        let mut file = self.disk.open(path, OpenMode::Write)?;
        if file.len()? != size {
            return Ok(None);
        }
        let (mut hasher, mut bytes) = (Xxh3::new(), vec![0; READ_BYTES]);
        for offset in (0..size).step_by(READ_BYTES) {
            let read = file.read_at(offset, &mut bytes)?;
            hasher.update(&bytes[..read]);
        }
        file.sync()?;
        Ok(Some(hasher.digest128()))
    }

    /// Gives up the transfer, and frees its space, if `bytes` more would leave the WAL too little.
    fn check_room(&mut self, bytes: u64) -> io::Result<()> {
        let room = self.disk.room(&self.home)?;
        if room >= ROOM_MIN.saturating_add(bytes) {
            return Ok(());
        }
        self.clear()?;
        let why = format!(
            "not enough disk space: the snapshot needs {bytes} more bytes and the WAL {ROOM_MIN}, but only \
             {room} are free in {}",
            self.home.display()
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Writes the next piece of a file. A piece at offset 0 begins the file anew.
    pub fn write(&mut self, name: &str, offset: u64, piece: &[Bytes]) -> io::Result<()> {
        let length = piece.iter().map(|bytes| bytes.len() as u64).sum();
        let size = self.offered.get(name).copied().filter(|size| offset.saturating_add(length) <= *size);
        let unfit = |why| invalid(format!("{length} bytes at offset {offset} of {name:.64?} {why}"));
        let size = size.ok_or_else(|| unfit("were not offered"))?;
        self.check_room(length)?;
        let (path, staged) = (self.dir.join(name), self.dir.join(PARTIAL));
        let mut partial = if offset == 0 {
            self.whole.remove(name);
            self.partial = None;
            found(self.disk.remove_file(&path))?;
            let file = self.disk.open(&staged, OpenMode::Truncate)?;
            Partial { name: name.to_owned(), file, written: 0, synced: 0, hasher: Xxh3::new() }
        } else {
            let next = self.partial.take_if(|partial| partial.name == name && partial.written == offset);
            next.ok_or_else(|| unfit("do not follow the last piece"))?
        };
        partial.append(piece, size)?;
        if partial.written == size {
            self.disk.rename(&staged, &path)?;
            self.whole.insert(partial.name, partial.hasher.digest128());
        } else {
            self.partial = Some(partial);
        }
        Ok(())
    }

    /// Checks that all offered files are here, with the sender's checksums.
    pub fn verify(&self, expected: &Checksums) -> io::Result<()> {
        if self.offered.is_empty() || !expected.keys().eq(self.offered.keys()) {
            return Err(invalid("the checksums are not those of the offered files".into()));
        }
        match expected.iter().find(|(name, checksum)| self.whole.get(*name) != Some(checksum)) {
            Some((name, _)) => Err(invalid(format!("checksum mismatch: {name} is incomplete or damaged"))),
            None => Ok(()),
        }
    }

    /// Makes the verified files the received body of the snapshot at `index`, durably. Returns its path.
    pub fn commit(&mut self, index: Index) -> io::Result<PathBuf> {
        // Even if this fails, the files may have left, and the next offer may link others under their names.
        let whole = std::mem::take(&mut self.whole);
        assert!(whole.keys().eq(self.offered.keys()), "snapshot committed before all files arrived");
        let body = snapshot_dir::received(&self.home, index);
        // The WAL may name a body that is there already, so that one stays.
        if !self.disk.exists(&body)? {
            self.disk.sync_dir(&self.dir)?;
            self.disk.rename(&self.dir, &body)?;
        }
        self.disk.sync_dir(&self.home)?;
        self.clear()?;
        Ok(body)
    }

    /// Ends the transfer, and removes what has arrived.
    pub fn clear(&mut self) -> io::Result<()> {
        (self.offered, self.whole, self.partial) = (Sizes::new(), Checksums::new(), None);
        found(self.disk.remove_dir_all(&self.dir))
    }
}

impl<F: DiskFile> Partial<F> {
    fn append(&mut self, piece: &[Bytes], size: u64) -> io::Result<()> {
        let start = self.written;
        for bytes in piece {
            self.hasher.update(bytes);
            self.file.write_at(self.written, bytes)?;
            self.written += bytes.len() as u64;
        }
        if self.written == size || self.written - self.synced >= UNSYNCED_MAX.get() {
            self.synced = self.written;
            return self.file.sync();
        }
        self.file.start_writeback(start, self.written - start);
        Ok(())
    }
}

#[cfg(test)]
#[path = "snapshot_inbox_tests.rs"]
mod tests;
