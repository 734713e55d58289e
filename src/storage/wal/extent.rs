//! Maintains and checks the WAL end mark, the file `member/kontiki-wal-end`. It lets startup detect a WAL that has lost
//! its end: the newest segment is missing or truncated, or the last write is garbled. From the WAL's bytes alone, that
//! looks like the result of a crash.
//!
//! The durable offsets before and after each batch are written to the mark, without a sync. Whatever a crash leaves of
//! that file is a lower bound on the WAL's end, or fails its checksum and is ignored. etcd and earlier releases only
//! append to the WAL, so the bound still holds after they have run.
//!
//! In a copy of a running member's files, the mark may be newer than the WAL, which then has zeros where the mark
//! expects records. etcd starts from such a copy. So the mark stores the identity of its own file, and zeros count as
//! lost data only in the original.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Buf as _;

use super::{
    frame::{Author, Damage},
    segment,
    segment_reader::SegmentReader,
};
use crate::{
    error::Fault,
    storage::{Disk, DiskFile, OpenMode, Paths, ignore_not_found, read_all, remove_durably},
};

/// The name of the file, in the `member` directory, that records how far the WAL is known to be durable (the end mark).
pub(crate) const END_MARK: &str = "kontiki-wal-end";

const EXTENT_BYTES: usize = 20;

/// The number of bytes before the marked durable offset that are checked for zeros. Every WAL record is longer than
/// this and ends in fewer zeros, so all zeros there mean that data were lost.
const LAST_BYTES: usize = 16;

/// A position up to which the WAL is known to be durable. The end mark file stores its fields and their CRC-32C,
/// big-endian.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    /// The sequence number of the WAL segment in which the durable part of the log ends.
    pub seq: u64,
    /// The number of bytes at the start of the WAL segment `seq` that are durable.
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
        let seq = rest.try_get_u64().ok()?;
        let durable = rest.try_get_u64().ok()?;
        let extent = Self { seq, durable };
        // Encoding the extent again verifies the checksum.
        if extent.encode() == bytes { Some(extent) } else { None }
    }
}

fn path(paths: &Paths) -> PathBuf {
    paths.member.join(END_MARK)
}

/// The writer of the WAL end mark, the file that records how far the WAL is durable so that startup can detect a lost
/// tail.
pub(crate) struct EndMark<F> {
    file: F,
    path: PathBuf,
    /// The `DiskFile::identity` of the end mark file, or 0 if it has none. It is stored after the two positions, so
    /// that a copy of the file can be recognized.
    identity: u64,
    marked: Option<[Extent; 2]>,
}

impl<F: DiskFile> EndMark<F> {
    pub fn open(disk: &impl Disk<File = F>, paths: &Paths) -> Result<Self, Fault> {
        let path = path(paths);
        let file = disk
            .open(&path, OpenMode::Create)
            .map_err(|error| Fault::io(format!("opening {}", path.display()), error))?;
        Ok(Self { identity: file.identity().unwrap_or(0), file, path, marked: None })
    }

    /// Records in the end mark how far the WAL was durable `before` the last batch, and how far it is durable `after`
    /// it. Does not sync the file.
    pub fn set(&mut self, before: Extent, after: Extent) -> Result<(), Fault> {
        if self.marked == Some([before, after]) {
            return Ok(());
        }
        self.marked = Some([before, after]);
        let bytes = [&before.encode()[..], &after.encode(), &self.identity.to_be_bytes()].concat();
        self.file
            .write_at(0, &bytes)
            .map_err(|error| Fault::io(format!("writing {}", self.path.display()), error))
    }
}

/// Durably removes the end mark file of a previous WAL. Call this before creating a new WAL.
pub(crate) fn forget_end(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    let path = path(paths);
    ignore_not_found(remove_durably(disk, &path))
        .map_err(|error| Fault::io(format!("removing {}", path.display()), error))
}

/// Returns a corruption error unless the WAL is readable up to the position recorded in its end mark. Modifies no file.
/// Call this before the WAL is opened for writing, because closing a segment releases this process's lock on it.
pub(crate) fn check_end(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    let Some(end) = MarkedEnd::read(disk, paths)? else { return Ok(()) };
    let mut damage = end.describe_missing_data(disk)?;
    if damage.is_none() {
        damage = end.describe_unreadable_record(disk)?;
    }
    let Some(what) = damage else { return Ok(()) };

    // The mark is the only evidence, so it must survive a power loss. If the sync fails, the WAL damage is still the
    // error to report.
    let _ = sync_mark(disk, paths);
    Err(Fault::corrupt(format!("the WAL is corrupt: {what}")))
}

/// Makes the end mark file and its directory entry durable.
fn sync_mark(disk: &impl Disk, paths: &Paths) -> io::Result<()> {
    disk.open(&path(paths), OpenMode::Read)?.sync()?;
    disk.sync_dir(&paths.member)
}

/// Returns whether etcd has replaced Kontiki's WAL: etcd's records are at the position of Kontiki's last write, or etcd
/// has purged that segment. Returns `false` if etcd has only appended to the WAL. Like [`check_end`], this releases
/// this process's lock on a segment.
pub(crate) fn is_replaced_by_etcd(disk: &impl Disk, paths: &Paths) -> Result<bool, Fault> {
    let Some(end) = MarkedEnd::read(disk, paths)? else { return Ok(false) };
    let Extent { seq, durable } = end.after.unwrap_or(end.before);
    let names = segment::list(disk, &paths.wal)?;
    let (mut reader, until) = match names.iter().find(|name| name.seq == seq) {
        Some(name) => (SegmentReader::open(disk, &name.path(&paths.wal), seq, None)?, durable),
        // The marked segment is gone, so the author of the newest record decides.
        None => (SegmentReader::open(disk, &end.segment, end.seq, None)?, u64::MAX),
    };

    let mut etcd_wrote_last = false;
    while (reader.offset as u64) < until
        && let Ok(Some(record)) = reader.next()?
    {
        etcd_wrote_last = record.author == Author::Etcd;
    }
    if !etcd_wrote_last {
        return Ok(false);
    }

    // Kontiki's records may follow a damaged one.
    let used = reader.used_len()?;
    Ok(reader.furthest_durable(used)? == 0)
}

/// Describes the synced data that are missing from the end of the WAL according to its end mark, or returns `None` if
/// there are none. Unlike `check_end`, it does not check the records, so it suits readers that continue past damaged
/// ones.
pub(super) fn missing_end(disk: &impl Disk, paths: &Paths) -> Result<Option<String>, Fault> {
    let Some(end) = MarkedEnd::read(disk, paths)? else { return Ok(None) };
    end.describe_missing_data(disk)
}

fn fault(path: &Path, error: io::Error) -> Fault {
    Fault::reading(format!("reading {}", path.display()), error)
}

/// The parts of the WAL end mark whose checksums are valid, together with the newest WAL segment, to compare them with.
struct MarkedEnd {
    before: Extent,
    /// The WAL's durable position after the last batch. `None` if its checksum is invalid, or in marks of earlier
    /// releases, which write only `before`.
    after: Option<Extent>,
    /// Whether the end mark is the very file that a member wrote, and not a copy of it.
    is_original: bool,
    /// The sequence number of the newest WAL segment, whose path is `segment`.
    seq: u64,
    segment: PathBuf,
}

impl MarkedEnd {
    /// Reads the end mark and finds the newest WAL segment. Returns `None` if there is no valid mark, or no segment.
    fn read(disk: &impl Disk, paths: &Paths) -> Result<Option<Self>, Fault> {
        let path = path(paths);
        let file = match disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|error| fault(&path, error))?,
        };
        let bytes = read_all(&file).map_err(|error| fault(&path, error))?;
        let identity = file.identity();
        drop(file);

        let mut parts = bytes.chunks(EXTENT_BYTES);
        let Some(before) = parts.next().and_then(Extent::decode) else { return Ok(None) };
        let after = parts.next().and_then(Extent::decode);
        let stored_identity = parts.next();
        let is_original = identity.is_some_and(|identity| stored_identity == Some(&identity.to_be_bytes()));

        let Some(tail) = segment::list(disk, &paths.wal)?.pop() else { return Ok(None) };
        Ok(Some(Self { before, after, is_original, seq: tail.seq, segment: tail.path(&paths.wal) }))
    }

    /// Returns a description of the loss if WAL data that were synced before the last batch are gone, because a segment
    /// is missing, truncated or zeroed.
    fn describe_missing_data(&self, disk: &impl Disk) -> Result<Option<String>, Fault> {
        let Extent { seq, durable } = self.before;
        let shown = self.segment.display();
        if self.seq < seq {
            return Ok(Some(format!("segment {seq:016x}-*.wal, after {shown}, is missing")));
        }
        if self.seq > seq {
            return Ok(None);
        }

        let read_error = |error| fault(&self.segment, error);
        let file = disk.open(&self.segment, OpenMode::Read).map_err(read_error)?;
        let mut last = [0; LAST_BYTES];
        file.read_at(durable.saturating_sub(LAST_BYTES as u64), &mut last).map_err(read_error)?;
        let length = file.len().map_err(read_error)?;

        if length < durable {
            return Ok(Some(format!(
                "{shown} is truncated: it has {length} bytes, but {durable} were synced"
            )));
        }
        let is_zeroed = self.is_original && durable > 0 && last == [0; LAST_BYTES];
        if is_zeroed {
            return Ok(Some(format!("{shown} has zeros before offset {durable}, up to which it was synced")));
        }
        Ok(None)
    }

    /// Returns a description of the damage if a synced record in the newest WAL segment can't be read. As in etcd, a
    /// record of the last batch that looks partly written is tolerated.
    fn describe_unreadable_record(&self, disk: &impl Disk) -> Result<Option<String>, Fault> {
        let Some(Extent { seq, durable }) = self.after else { return Ok(None) };
        if seq != self.seq {
            return Ok(None);
        }

        // No damage is tolerated before the last batch, except in a copy, whose mark may be newer than its WAL.
        let intact_until = if self.is_original && self.before.seq == seq { self.before.durable } else { 0 };
        let mut reader = SegmentReader::open(disk, &self.segment, seq, None)?;
        while (reader.offset as u64) < durable {
            let damage = match reader.next()? {
                Ok(Some(_)) => continue,
                Ok(None) => Damage::Hole,
                Err(damage) => damage,
            };
            if reader.offset as u64 >= intact_until {
                let looks_partly_written = match damage {
                    Damage::Cut | Damage::Hole => true,
                    Damage::Garbage(_) => reader.is_at_unfinished_record()?,
                };
                if looks_partly_written {
                    break;
                }
            }

            let what = damage.text();
            let shown = self.segment.display();
            let offset = reader.offset;
            return Ok(Some(format!(
                "{what} (the first {durable} bytes were synced) in {shown} at offset {offset}"
            )));
        }
        Ok(None)
    }
}
