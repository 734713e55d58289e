//! Notices a log that has lost its end: its newest segment is missing or cut short, or its last write is garbled. By its
//! own bytes, such a log looks like one that a crash has left.
//!
//! So the durable offsets before and after each batch are also written to a file of its own, without a sync. Whatever a crash
//! leaves of that file is a lower bound, or fails its checksum and is ignored. etcd and earlier releases only append to
//! the log, so the bound holds after they have run.
//!
//! In a copy of a running member's files, the mark may be newer than the log, which then has zeros where the mark expects
//! records. etcd starts from such a copy. So the mark names its own file, and zeros count as a loss only in the original.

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

const EXTENT_BYTES: usize = 20;

/// A record ends in fewer zeros than this, and is longer.
const LAST_BYTES: usize = 16;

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
    identity: Vec<u8>,
    marked: Option<[Extent; 2]>,
}

/// What follows the extents in `file`: its identity, or zeros.
fn identity(file: &impl DiskFile) -> Vec<u8> {
    file.identity().map_or(vec![0; EXTENT_BYTES], |number| Extent { seq: number, durable: 0 }.encode())
}

impl<F: DiskFile> EndMark<F> {
    pub fn open(disk: &impl Disk<File = F>, paths: &Paths) -> Result<Self, Fault> {
        let path = path(paths);
        let file = disk.open(&path, OpenMode::Create);
        let file = file.map_err(|error| Fault::io(format!("opening {}", path.display()), error))?;
        Ok(Self { identity: identity(&file), file, path, marked: None })
    }

    /// Marks how far the log was durable `before` the last batch, and is `after` it.
    pub fn set(&mut self, before: Extent, after: Extent) -> Result<(), Fault> {
        if self.marked.replace([before, after]) == Some([before, after]) {
            return Ok(());
        }
        let written =
            self.file.write_at(0, &[&before.encode()[..], &after.encode(), &self.identity].concat());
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

/// Fails if the newest segment can't be read as far as the mark says that it was synced. In the last batch, a record that
/// looks unfinished passes, as in etcd. Call it before the log is opened for writing.
pub(crate) fn check_last_write(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    let mark = Mark::read(disk, paths)?;
    let Some(Extent { seq, durable }) = mark.after else { return Ok(()) };
    let Some(tail) = segment::list(disk, &paths.wal)?.pop().filter(|tail| tail.seq == seq) else {
        return Ok(());
    };
    let whole =
        mark.before.filter(|before| mark.is_original && before.seq == seq).unwrap_or_default().durable;
    let path = tail.path(&paths.wal);
    let bytes = segment::read(disk, &path)?;
    let mut reader = Reader::new(&bytes, seq, None);
    while (reader.offset as u64) < durable {
        let what = match reader.next() {
            Ok(Some(_)) => continue,
            Ok(None) if (reader.offset as u64) < whole => Damage::Hole.text(),
            Err(damage) if (reader.offset as u64) < whole => damage.text(),
            Err(Damage::Garbage(what)) if !reader.is_at_unfinished_record() => what,
            Ok(None) | Err(_) => break,
        };
        return Err(Fault::corrupt(format!(
            "the WAL is corrupt: {what} (the first {durable} bytes were synced) in {} at offset {}. Nothing was \
             changed. {REPLACE_OR_SALVAGE}",
            path.display(),
            reader.offset
        )));
    }
    Ok(())
}

fn fault(path: &std::path::Path, error: io::Error) -> Fault {
    Fault::reading(format!("reading {}", path.display()), error)
}

/// What the file says, as far as its checksums are right.
#[derive(Default)]
struct Mark {
    before: Option<Extent>,
    /// Earlier releases write only `before`.
    after: Option<Extent>,
    /// Whether a member has written this very file.
    is_original: bool,
}

impl Mark {
    fn read(disk: &impl Disk, paths: &Paths) -> Result<Self, Fault> {
        let read = |file| Ok((read_all(&file)?, identity(&file)));
        let (bytes, own) = match disk.open(&path(paths), OpenMode::Read).and_then(read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(|error| fault(&path(paths), error))?,
        };
        let mut parts = bytes.chunks(EXTENT_BYTES).map(Extent::decode);
        let (before, after, named) = (parts.next().flatten(), parts.next().flatten(), parts.next().flatten());
        Ok(Self { before, after, is_original: named.is_some_and(|named| named.encode() == own) })
    }
}

/// What is missing of the log's end, if anything.
pub(super) fn missing_end(disk: &impl Disk, paths: &Paths) -> Result<Option<String>, Fault> {
    let mark = Mark::read(disk, paths)?;
    let Some(Extent { seq, durable }) = mark.before else { return Ok(None) };
    let Some(tail) = segment::list(disk, &paths.wal)?.pop().filter(|tail| tail.seq <= seq) else {
        return Ok(None);
    };
    let path = tail.path(&paths.wal);
    if tail.seq < seq {
        return Ok(Some(format!("segment {seq:016x}-*.wal, after {}, is missing", path.display())));
    }
    let mut last = [0; LAST_BYTES];
    let read = disk.open(&path, OpenMode::Read).and_then(|file| {
        file.read_at(durable.saturating_sub(LAST_BYTES as u64), &mut last).and_then(|_| file.len())
    });
    let (length, shown) = (read.map_err(|error| fault(&path, error))?, path.display());
    if length < durable {
        return Ok(Some(format!("{shown} is truncated: it has {length} bytes, but {durable} were synced")));
    }
    let is_zeroed = mark.is_original && durable > 0 && last == [0; LAST_BYTES];
    Ok(is_zeroed.then(|| format!("{shown} has zeros before offset {durable}, up to which it was synced")))
}
