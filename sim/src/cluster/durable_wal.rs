//! Follows a member's WAL, and yields each record once when it becomes durable, so that the oracles know what the
//! member has persisted. It is an independent reader of etcd's WAL format, and so shares no bugs with the member's own
//! recovery.

use std::{error::Error, path::PathBuf};

use bytes::Bytes;
use kontiki::{
    storage::MemDisk,
    wire::{raft::decode_entry, raftpb, walpb},
};
use prost::Message;

use crate::check::invariants::Record;

/// The value of `walpb.Record.type` for a log entry. The constants below are etcd's other record types.
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// A `walpb.Record` with only the fields that etcd reads. Kontiki's additional fields are skipped, because bit rot in
/// them is harmless.
#[derive(Message)]
struct Frame {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// A cursor over the durable part of one member's WAL, which remembers how far it has read.
#[derive(Debug)]
pub(crate) struct DurableWal {
    dir: PathBuf,
    tail: Option<Segment>,
    offset: u64,
    /// The running CRC-32C over the data of all records read so far.
    chain: u32,
    /// Why the record at the cursor does not decode, although its checksum is valid. The cursor can't move on then.
    undecodable: Option<String>,
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    seq: u64,
    /// The first log index that the segment can hold, from its file name.
    index: u64,
    file: u64,
}

impl Segment {
    /// Parses the `name` of the segment in `file`, which is `SEQ-INDEX.wal` with both numbers in hexadecimal.
    fn parse(name: &str, file: u64) -> Option<Self> {
        let (seq, index) = name.strip_suffix(".wal")?.split_once('-')?;
        let seq = u64::from_str_radix(seq, 16).ok()?;
        let index = u64::from_str_radix(index, 16).ok()?;
        Some(Self { seq, index, file })
    }
}

impl DurableWal {
    /// Creates a cursor positioned before the first record of the WAL in `dir`.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, tail: None, offset: 0, chain: 0, undecodable: None }
    }

    /// Returns why the cursor is stuck at a record with a valid checksum, if it is. Only bit rot can excuse that.
    pub fn decode_error(&self) -> Option<&str> {
        self.undecodable.as_deref()
    }

    /// Returns the newest consecutive segments whose directory entries would survive any crash, oldest first.
    fn durable_segments(&self, disk: &MemDisk) -> Vec<Segment> {
        let mut segments: Vec<Segment> = disk
            .durable_names(&self.dir)
            .into_iter()
            .filter_map(|(name, file)| Segment::parse(&name, file))
            .collect();
        let gap = segments.windows(2).rposition(|pair| pair[0].seq + 1 != pair[1].seq);
        segments.split_off(gap.map_or(0, |at| at + 1))
    }

    /// Returns the first log index covered by the segments that would survive any crash. Returns `None` if no segment
    /// has been read yet, or if the one being read is gone.
    pub fn first_index(&self, disk: &MemDisk) -> Option<u64> {
        let segments = self.durable_segments(disk);
        let has_tail = segments.last()?.seq >= self.tail?.seq;
        if !has_tail {
            return None;
        }
        // A segment can start at a lower index than its predecessor if a new leader has replaced entries.
        segments.iter().map(|segment| segment.index).min()
    }

    /// Returns the records that became durable through an fsync of `file`. There are none unless `file` is the segment
    /// being read.
    pub fn file_synced(&mut self, disk: &MemDisk, file: u64) -> Vec<Record> {
        if self.tail.is_none_or(|tail| tail.file != file) {
            return Vec::new();
        }
        let mut records = Vec::new();
        while let Some((len, frame)) = self.read_frame(disk, file) {
            match decode(frame.kind, frame.data) {
                Ok(record) => records.extend(record),
                Err(error) => {
                    self.undecodable = Some(format!("the WAL record at offset {}: {error}", self.offset));
                    break;
                }
            }
            self.offset += len as u64;
            self.chain = frame.crc;
        }
        records
    }

    /// Handles an fsync of the WAL directory: advances to the segments whose names became durable, and returns their
    /// durable records.
    pub fn dir_synced(&mut self, disk: &MemDisk) -> Vec<Record> {
        let mut records = Vec::new();
        for segment in self.durable_segments(disk) {
            if self.tail.is_none_or(|tail| tail.seq < segment.seq) {
                self.tail = Some(segment);
                self.offset = 0;
                self.undecodable = None;
                records.extend(self.file_synced(disk, segment.file));
            }
        }
        records
    }

    /// Reads the next durable record of `file`, and returns its length on disk in bytes and the record. Returns `None`
    /// if no complete record with a valid checksum follows.
    fn read_frame(&self, disk: &MemDisk, file: u64) -> Option<(usize, Frame)> {
        let header = self.read_exact(disk, file, 8)?;
        // The highest byte says how much padding follows.
        let len = (u64::from_le_bytes(*header.first_chunk()?) << 8 >> 8) as usize;
        if len == 0 {
            return None;
        }

        let frame_len = 8 + len.next_multiple_of(8);
        let bytes = Bytes::from(self.read_exact(disk, file, frame_len)?);
        let record = Frame::decode(bytes.slice(8..8 + len)).ok()?;

        // A segment's first record carries the checksum of the earlier segments, which may not have been read.
        let starts_chain = self.offset == 0 && record.kind == CRC;
        let chain = crc32c::crc32c_append(self.chain, &record.data);
        if record.crc == chain || starts_chain { Some((frame_len, record)) } else { None }
    }

    /// Returns the `len` bytes of `file` at the cursor, or `None` if fewer are durable.
    fn read_exact(&self, disk: &MemDisk, file: u64, len: usize) -> Option<Vec<u8>> {
        let bytes = disk.durable_bytes_up_to(file, self.offset, len);
        if bytes.len() == len { Some(bytes) } else { None }
    }
}

/// Decodes the data of a WAL record into an entry, a hard state or a snapshot marker. Returns `None` for other record
/// types. The checksum does not cover the type, so bit rot can make this fail although the checksum is valid.
fn decode(kind: i64, data: Bytes) -> Result<Option<Record>, Box<dyn Error>> {
    Ok(match kind {
        ENTRY => Some(Record::Entry(decode_entry(data)?)),
        STATE => Some(Record::State(raftpb::HardState::decode(data)?.try_into()?)),
        SNAPSHOT => Some(Record::Snapshot(walpb::Snapshot::decode(data)?.try_into()?)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use kontiki::storage::{Disk as _, DiskFile as _, OpenMode};

    use super::*;

    /// Returns how many records are read from a segment that has one record of the type `kind` with `data`.
    fn records_read(kind: i64, data: Vec<u8>) -> usize {
        let frame = Frame { kind, crc: crc32c::crc32c(&data), data: data.into() }.encode_to_vec();
        let mut bytes = [&(frame.len() as u64).to_le_bytes()[..], &frame].concat();
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        let disk = MemDisk::new();
        let dir = PathBuf::from("/");
        let mut file = disk.open(&dir.join("0-0.wal"), OpenMode::Create).unwrap();
        file.write_at(0, &bytes).and_then(|()| file.sync()).and_then(|()| disk.sync_dir(&dir)).unwrap();
        DurableWal::new(dir).dir_synced(&disk).len()
    }

    #[test]
    fn record_with_a_damaged_type_is_not_read_although_its_checksum_is_valid() {
        // With one flipped bit, a metadata record becomes a hard state, whose term is the member's id.
        let state = |term| raftpb::HardState { term, ..Default::default() }.encode_to_vec();
        assert_eq!(records_read(STATE, state(7)), 1);
        assert_eq!(records_read(STATE, state(0xd3a3_405f_5497_35d1)), 0);
    }
}
