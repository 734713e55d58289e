//! Reads the records of a WAL segment file through a small buffer, so that recovery does not need memory for a whole
//! segment. It can also search past damaged records.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::frame::{self, Author, Damage, Frame, Kind, Reader, Record};
use crate::{
    error::Fault,
    knob::Knob,
    storage::{Disk, DiskFile, OpenMode},
};

/// The number of bytes to read from a WAL segment at a time. A larger record is read in one go.
const BUFFER_BYTES: Knob<usize> = Knob::new("segment_reader.buffer_bytes", 256 << 10, 64..=4_096);

/// The number of bytes that is enough to hold a WAL frame's length and the first fields of its record.
const HEAD_BYTES: usize = 32;

/// The number of bytes to read of a WAL frame that extends past the end of the file, to tell a torn write from a
/// corrupt length field.
const CUT_FRAME_BYTES: usize = 64 << 10;

/// A buffered reader of the records in one WAL segment file. Its methods return a `Fault` if a read fails; damage in
/// the data is reported separately, inside the `Ok` value.
pub(super) struct SegmentReader<F> {
    file: BufferedFile<F>,
    seq: u64,
    /// The offset in the segment at which the next frame begins, which is the end of the last valid record.
    pub offset: usize,
    /// The running CRC over the records read so far, or `None` if it is not known yet.
    pub chain: Option<u32>,
}

impl<F: DiskFile> SegmentReader<F> {
    /// Opens the WAL segment at `path`, which has the sequence number `seq`. `chain` is the running CRC at the end of
    /// the previous segment, if known. Dropping the reader releases this process's lock on the segment.
    pub fn open(
        disk: &impl Disk<File = F>,
        path: &Path,
        seq: u64,
        chain: Option<u32>,
    ) -> Result<Self, Fault> {
        let file = disk.open(path, OpenMode::Read).map_err(|error| fault(path, error))?;
        let len = file.len().map_err(|error| fault(path, error))? as usize;
        let file = BufferedFile { file, path: path.to_owned(), len, start: 0, buffer: Vec::new() };
        Ok(Self { file, seq, offset: 0, chain })
    }

    /// Returns the length in bytes that the segment file had when it was opened.
    pub fn file_bytes(&self) -> usize {
        self.file.len
    }

    /// Returns the segment file's length in bytes without its trailing zeros.
    pub fn used_len(&self) -> Result<usize, Fault> {
        let BufferedFile { file, path, .. } = &self.file;
        let used = file.used_len().map_err(|error| fault(path, error))?;
        Ok(used as usize)
    }

    /// Returns the next WAL record, or `None` at the end of the written data. The outer error is a failed read, and the
    /// inner error is a damaged record.
    pub fn next(&mut self) -> Result<Result<Option<Record<'_>>, Damage>, Fault> {
        let bytes = self.file.frame_at(self.offset)?;
        let mut reader = Reader::new(bytes, self.seq, self.chain).starting_at(self.offset);
        let next = reader.next();
        self.offset += reader.offset;
        self.chain = reader.chain;
        match next {
            Ok(Some((_, record))) => Ok(Ok(Some(record))),
            Ok(None) => Ok(Ok(None)),
            Err(damage) => Ok(Err(damage)),
        }
    }

    /// Skips a damaged part of the segment. Resumes after the first parsable frame before the offset `end`, and adopts
    /// that frame's CRC as the running CRC; if there is none, resumes at `end`. Returns the type of the skipped record
    /// if only one was skipped and its per-record checksum is valid.
    pub fn skip_damage(&mut self, end: usize) -> Result<Option<Kind>, Fault> {
        let damaged = self.offset;
        for at in (damaged..end).step_by(8) {
            if let Some((record, length)) = self.file.parse_unverified(self.seq, at)? {
                self.offset = at + length;
                self.chain = Some(record.crc);
                let is_kind_known = at == damaged && record.author == Author::Kontiki;
                return Ok(if is_kind_known { Some(record.kind) } else { None });
            }
        }
        self.offset = end.next_multiple_of(8);
        Ok(None)
    }

    /// Skips one damaged record, and returns the record after it, resuming after that. Returns `None` and stays in
    /// place unless the damage spans exactly one record and Kontiki wrote the following one.
    pub fn skip_damaged_record(&mut self) -> Result<Option<Record<'_>>, Fault> {
        let bytes = self.file.frame_at(self.offset)?;
        let Ok(Some(damaged)) = frame::split_frame(bytes, 0) else { return Ok(None) };
        let next = self.offset + damaged.end;
        // A damaged length may lead past intact records.
        for at in (self.offset + 8..next).step_by(8) {
            if self.file.parse_unverified(self.seq, at)?.is_some() {
                return Ok(None);
            }
        }

        let Some((record, length)) = self.file.parse_unverified(self.seq, next)? else { return Ok(None) };
        if record.author != Author::Kontiki {
            return Ok(None);
        }
        self.offset = next + length;
        self.chain = Some(record.crc);
        Ok(Some(record))
    }

    /// Returns whether the next record looks partly written: it ends in zeros, and only zeros follow it. A single
    /// trailing zero is not enough, because it may be part of the checksum.
    pub fn is_at_unfinished_record(&mut self) -> Result<bool, Fault> {
        let bytes = self.file.frame_at(self.offset)?;
        let Ok(Some(Frame { body, end })) = frame::split_frame(bytes, 0) else { return Ok(false) };
        Ok(body.ends_with(&[0; 2]) && self.used_len()? <= self.offset + end)
    }

    /// Returns the highest durable offset in any Kontiki record that begins between the current position and `end`,
    /// searching past damage. Returns 0 if there is none.
    pub fn furthest_durable(&mut self, end: usize) -> Result<u64, Fault> {
        let mut furthest = 0;
        for at in (self.offset..end).step_by(8) {
            if let Some((record, _)) = self.file.parse_unverified(self.seq, at)?
                && let Some(durable) = record.durable
            {
                furthest = durable.max(furthest);
            }
        }
        Ok(furthest)
    }
}

fn fault(path: &Path, error: io::Error) -> Fault {
    Fault::reading(format!("reading {}", path.display()), error)
}

struct BufferedFile<F> {
    file: F,
    path: PathBuf,
    len: usize,
    /// The file offset of the first byte in the buffer.
    start: usize,
    buffer: Vec<u8>,
}

impl<F: DiskFile> BufferedFile<F> {
    /// Returns the file's bytes from the offset `at`, refilling the buffer if needed. Returns at least `count` bytes,
    /// unless the file ends first.
    fn bytes_at(&mut self, at: usize, count: usize) -> Result<&[u8], Fault> {
        let needed_end = (at + count).min(self.len);
        let buffered_end = self.start + self.buffer.len();
        if at < self.start || needed_end > buffered_end {
            self.start = at;
            let remaining = self.len.saturating_sub(at);
            let buffer_bytes = count.max(BUFFER_BYTES.get()).min(remaining);
            self.buffer.resize(buffer_bytes, 0);
            let read =
                self.file.read_at(at as u64, &mut self.buffer).map_err(|error| fault(&self.path, error))?;
            self.buffer.truncate(read);
        }
        Ok(self.buffer.get(at - self.start..).unwrap_or_default())
    }

    /// Returns the segment's bytes from the offset `at`, including the whole frame that starts there unless it extends
    /// past the end of the file.
    fn frame_at(&mut self, at: usize) -> Result<&[u8], Fault> {
        let length = frame::claimed_length(self.bytes_at(at, HEAD_BYTES)?);
        let is_within_file = at as u64 + length <= self.len as u64;
        let count = if is_within_file { length as usize } else { CUT_FRAME_BYTES };
        self.bytes_at(at, count)
    }

    /// Tries to parse a WAL record at the arbitrary offset `at` of the segment `seq`, without verifying the running CRC
    /// (see [`frame::parse_unverified`]). Returns the record and the length of its frame.
    fn parse_unverified(&mut self, seq: u64, at: usize) -> Result<Option<(Record<'_>, usize)>, Fault> {
        if !frame::may_be_record(self.bytes_at(at, HEAD_BYTES)?) {
            return Ok(None);
        }
        Ok(frame::parse_unverified(self.frame_at(at)?, seq, at))
    }
}
