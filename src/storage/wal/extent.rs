//! Notices a log that has lost its end: its newest segment is missing or cut short, or its last write is garbled. By its
//! own bytes, such a log looks like one that a crash has left.
//!
//! So the durable offsets before and after each batch are also written to a file of its own, without a sync. Whatever a crash
//! leaves of that file is a lower bound, or fails its checksum and is ignored. etcd and earlier releases only append to
//! the log, so the bound holds after they have run.

use std::{io, path::PathBuf};

use bytes::Buf as _;

use super::{
    frame::{Damage, Reader},
    segment,
};
use crate::{
    error::{Fault, REPLACE_OR_SALVAGE},
    storage::{Disk, DiskFile, OpenMode, Paths, read_all},
};

/// The places of the two extents in the file. Earlier releases write only the first.
const BEFORE_BATCH: usize = 0;
const AFTER_BATCH: usize = 1;
const EXTENT_BYTES: usize = 20;

/// How far the log reaches at least. The file has these fields and their CRC-32C, big endian.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    /// The number of a segment.
    pub seq: u64,
    /// How many of its bytes are durable.
    pub durable: u64,
}

impl Extent {
    fn encode(self) -> Vec<u8> {
        let mut bytes = [self.seq, self.durable].map(u64::to_be_bytes).concat();
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let extent = Self { seq: rest.try_get_u64().ok()?, durable: rest.try_get_u64().ok()? };
        (extent.encode() == bytes).then_some(extent)
    }
}

fn path(paths: &Paths) -> PathBuf {
    paths.member.join("kontiki-wal-end")
}

/// The file with the extent, open for writing.
pub(crate) struct EndMark<F> {
    file: F,
    path: PathBuf,
    marked: Option<[Extent; 2]>,
}

impl<F: DiskFile> EndMark<F> {
    pub fn open(disk: &impl Disk<File = F>, paths: &Paths) -> Result<Self, Fault> {
        let path = path(paths);
        let file = disk.open(&path, OpenMode::Create);
        let file = file.map_err(|error| Fault::io(format!("opening {}", path.display()), error))?;
        Ok(Self { file, path, marked: None })
    }

    /// Marks how far the log was durable `before` the last batch, and is `after` it.
    pub fn set(&mut self, before: Extent, after: Extent) -> Result<(), Fault> {
        if self.marked.replace([before, after]) == Some([before, after]) {
            return Ok(());
        }
        let written = self.file.write_at(0, &[before.encode(), after.encode()].concat());
        written.map_err(|error| Fault::io(format!("writing {}", self.path.display()), error))
    }
}

/// Removes the mark of an earlier log, before a new one is made. Durable on return.
pub(crate) fn forget_end(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    let path = path(paths);
    match disk.remove_file(&path).and_then(|()| disk.sync_dir(&paths.member)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Fault::io(format!("removing {}", path.display()), error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Fails unless the log reaches the marked extent. It changes nothing. Call it before the log is opened for writing:
/// closing a segment releases this process's lock of it.
pub(crate) fn check_end(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    let corrupt = |what| format!("the WAL is corrupt: {what}. Nothing was changed. {REPLACE_OR_SALVAGE}");
    missing_end(disk, paths)?.map_or(Ok(()), |what| Err(Fault::corrupt(corrupt(what))))
}

/// Fails if a record of the newest segment has wrong bytes, although the mark says that it was synced. A record that looks
/// unfinished passes, as in etcd: a copy of a running member's files has those. Call it before the log is opened for writing.
pub(crate) fn check_last_write(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    let Some(Extent { seq, durable }) = marked(disk, paths, AFTER_BATCH)? else { return Ok(()) };
    let Some(tail) = segment::list(disk, &paths.wal)?.pop().filter(|tail| tail.seq == seq) else {
        return Ok(());
    };
    let path = tail.path(&paths.wal);
    let bytes = segment::read(disk, &path)?;
    let mut reader = Reader::new(&bytes, seq, None);
    while (reader.offset as u64) < durable {
        match reader.next() {
            Ok(Some(_)) => {}
            Ok(None) | Err(Damage::Cut | Damage::Hole) => break,
            Err(_) if reader.is_at_unfinished_record() => break,
            Err(Damage::Garbage(what)) => {
                return Err(Fault::corrupt(format!(
                    "the WAL is corrupt: {what} (the first {durable} bytes were synced) in {} at offset {}. Nothing \
                     was changed. {REPLACE_OR_SALVAGE}",
                    path.display(),
                    reader.offset
                )));
            }
        }
    }
    Ok(())
}

fn fault(path: &std::path::Path, error: io::Error) -> Fault {
    Fault::reading(format!("reading {}", path.display()), error)
}

fn marked(disk: &impl Disk, paths: &Paths, which: usize) -> Result<Option<Extent>, Fault> {
    match disk.open(&path(paths), OpenMode::Read).and_then(|file| read_all(&file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(fault(&path(paths), error)),
        Ok(bytes) => Ok(bytes.chunks(EXTENT_BYTES).nth(which).and_then(Extent::decode)),
    }
}

/// What is missing of the log's end, if anything.
pub(super) fn missing_end(disk: &impl Disk, paths: &Paths) -> Result<Option<String>, Fault> {
    let Some(Extent { seq, durable }) = marked(disk, paths, BEFORE_BATCH)? else { return Ok(None) };
    let Some(tail) = segment::list(disk, &paths.wal)?.pop() else { return Ok(None) };
    let path = tail.path(&paths.wal);
    if tail.seq < seq {
        return Ok(Some(format!("segment {seq:016x}-*.wal, after {}, is missing", path.display())));
    }
    let length =
        disk.open(&path, OpenMode::Read).and_then(|file| file.len()).map_err(|error| fault(&path, error))?;
    let cut = tail.seq == seq && length < durable;
    Ok(cut.then(|| {
        format!("{} is truncated: it has {length} bytes, but {durable} were synced", path.display())
    }))
}
