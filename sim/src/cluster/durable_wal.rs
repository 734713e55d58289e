//! Reads the durable records of a member's WAL as they are synced, each once. It is a reader of etcd's format of its own,
//! so it shares no mistake with the member's recovery.

use std::path::PathBuf;

use bytes::Bytes;
use kontiki::{
    storage::MemDisk,
    wire::{raft::decode_entry, raftpb, walpb},
};
use prost::Message;

use crate::check::promises::Record;

/// The types of records.
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// `walpb.Record` as etcd reads it. Kontiki's own fields may have rotted without harm.
#[derive(Message)]
struct Frame {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// How far a WAL has been read.
#[derive(Debug)]
pub(crate) struct DurableWal {
    dir: PathBuf,
    tail: Option<Segment>,
    offset: u64,
    /// The checksum of all data so far.
    chain: u32,
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    seq: u64,
    /// The first index that it can hold.
    index: u64,
    file: u64,
}

impl DurableWal {
    /// Before the first record of the WAL in `dir`.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, tail: None, offset: 0, chain: 0 }
    }

    /// The newest segments without a gap that any crash leaves, oldest first.
    fn segments(&self, disk: &MemDisk) -> Vec<Segment> {
        let parse = |(name, file): (String, u64)| {
            let (seq, index) = name.strip_suffix(".wal")?.split_once('-')?;
            let hex = |digits| u64::from_str_radix(digits, 16).ok();
            Some(Segment { seq: hex(seq)?, index: hex(index)?, file })
        };
        let mut segments: Vec<Segment> =
            disk.durable_names(&self.dir).into_iter().filter_map(parse).collect();
        let gap = segments.windows(2).rposition(|pair| pair[0].seq + 1 != pair[1].seq);
        segments.split_off(gap.map_or(0, |at| at + 1))
    }

    /// From which index on any crash leaves all segments; none if the newest one is gone.
    pub fn first_index(&self, disk: &MemDisk) -> Option<u64> {
        let segments = self.segments(disk);
        let has_tail = segments.last()?.seq >= self.tail?.seq;
        // A segment begins before the one in front of it if a new leader has replaced entries.
        segments.iter().map(|segment| segment.index).min().filter(|_| has_tail)
    }

    /// The records that the sync of a file has made durable.
    pub fn file_synced(&mut self, disk: &MemDisk, file: u64) -> Vec<Record> {
        if self.tail.is_none_or(|tail| tail.file != file) {
            return Vec::new();
        }
        let mut records = Vec::new();
        while let Some((len, record)) = self.frame(disk, file) {
            (self.offset, self.chain) = (self.offset + len as u64, record.crc);
            records.extend(decode(record));
        }
        records
    }

    /// The records of the segments that have got a durable name.
    pub fn dir_synced(&mut self, disk: &MemDisk) -> Vec<Record> {
        let mut records = Vec::new();
        for segment in self.segments(disk) {
            if self.tail.is_none_or(|tail| tail.seq < segment.seq) {
                (self.tail, self.offset) = (Some(segment), 0);
                records.extend(self.file_synced(disk, segment.file));
            }
        }
        records
    }

    /// The next record in `file`, and the length of its frame. None at the end of what is whole.
    fn frame(&self, disk: &MemDisk, file: u64) -> Option<(usize, Frame)> {
        let read =
            |bytes| Some(disk.durable_bytes_up_to(file, self.offset, bytes)).filter(|all| all.len() == bytes);
        // The highest byte says how much padding follows.
        let len = (u64::from_le_bytes(*read(8)?.first_chunk()?) << 8 >> 8) as usize;
        let whole = Some(8 + len.next_multiple_of(8)).filter(|_| len > 0)?;
        let record = Frame::decode(Bytes::from(read(whole)?).slice(8..8 + len)).ok()?;
        let chain = crc32c::crc32c_append(self.chain, &record.data);
        (record.crc == chain || self.offset == 0 && record.kind == CRC).then_some((whole, record))
    }
}

/// What a record with a valid checksum says of the log, if anything.
fn decode(Frame { kind, data, .. }: Frame) -> Option<Record> {
    const WHOLE: &str = "a WAL record with a valid checksum can be decoded";
    match kind {
        ENTRY => Some(Record::Entry(decode_entry(data).expect(WHOLE))),
        STATE => Some(Record::State(raftpb::HardState::decode(data).expect(WHOLE).try_into().expect(WHOLE))),
        SNAPSHOT => {
            Some(Record::Snapshot(walpb::Snapshot::decode(data).expect(WHOLE).try_into().expect(WHOLE)))
        }
        _ => None,
    }
}
