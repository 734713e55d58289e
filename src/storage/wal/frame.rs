//! One record of a segment: its frame, its two checksums, and what may be wrong with it.
//!
//! ```text
//! length u64 LE │ Record { type 1, crc 2, data 3, durable 100, check 101 } │ zeros up to a multiple of 8
//! ```
//!
//! `crc` is etcd's: CRC-32C over the data of all records so far. It covers neither the type, nor the place, nor the
//! durable offset, and after damage it says nothing about the records that follow. So each of our records also has its
//! own `check` over all of these. A durable offset with a valid `check` can be trusted wherever it is found. etcd's
//! readers skip both fields.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_varint, skip_field};

/// What a record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Metadata = 1,
    Entry = 2,
    State = 3,
    Crc = 4,
    Snapshot = 5,
}

impl Kind {
    fn from_number(number: u64) -> Option<Self> {
        match number {
            1 => Some(Self::Metadata),
            2 => Some(Self::Entry),
            3 => Some(Self::State),
            4 => Some(Self::Crc),
            5 => Some(Self::Snapshot),
            _ => None,
        }
    }
}

const TAG_TYPE: u8 = 1 << 3;
const TAG_CRC: u8 = 2 << 3;
const TAG_DATA: u8 = 3 << 3 | 2;
const FIELD_DURABLE: u32 = 100;
const FIELD_CHECK: u32 = 101;
const TAG_DURABLE: u64 = (FIELD_DURABLE as u64) << 3;
const TAG_CHECK: u64 = (FIELD_CHECK as u64) << 3 | 5;

/// A record. Its data points into the segment's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    pub kind: Kind,
    pub crc: u32,
    pub data: Option<&'a [u8]>,
    /// How many bytes of the segment were durable when this was written. Set only if the check is valid.
    pub durable: Option<u64>,
    /// Whether Kontiki wrote it: it has a check, and the check is valid.
    pub ours: bool,
}

/// What is wrong with a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// The file ends inside the frame.
    Cut,
    /// Its bytes are wrong, and one of its 512-byte sectors is all zeros, so that sector may never have been written.
    Hole,
    /// Its bytes are wrong.
    Garbage(&'static str),
}

impl Damage {
    pub fn text(self) -> &'static str {
        match self {
            Self::Cut => "the file ends inside a record",
            Self::Hole => "a record has a zeroed sector",
            Self::Garbage(what) => what,
        }
    }
}

/// Adds `data` to the crc chain.
pub(super) fn extend(chain: u32, data: &[u8]) -> u32 {
    crc32c::crc32c_append(chain, data)
}

/// The checksum of one record at its place.
fn check(seq: u64, offset: u64, kind: Kind, crc: u32, durable: Option<u64>) -> u32 {
    let mut bytes = [0; 36];
    bytes[..8].copy_from_slice(&seq.to_le_bytes());
    bytes[8..16].copy_from_slice(&offset.to_le_bytes());
    bytes[16..24].copy_from_slice(&(kind as u64).to_le_bytes());
    bytes[24..28].copy_from_slice(&crc.to_le_bytes());
    bytes[28..].copy_from_slice(&durable.unwrap_or(u64::MAX).to_le_bytes());
    crc32c::crc32c(&bytes)
}

/// Encodes the next records of a segment.
#[derive(Clone, Debug)]
pub(super) struct Encoder {
    pub seq: u64,
    /// Where the first byte of `out` goes in the segment.
    pub start: u64,
    pub chain: u32,
    pub out: Vec<u8>,
    /// Whether records get Kontiki's own fields, which etcd's records do not have.
    pub stamped: bool,
}

impl Encoder {
    pub fn new(seq: u64, start: u64, chain: u32) -> Self {
        Self { seq, start, chain, out: Vec::new(), stamped: true }
    }

    /// Where the next record goes.
    pub fn end(&self) -> u64 {
        self.start + self.out.len() as u64
    }

    /// Adds a record. `durable` is how many bytes of the segment are durable, if the record is to say so.
    pub fn push(&mut self, kind: Kind, data: Option<&[u8]>, durable: Option<u64>) {
        let offset = self.end();
        assert!(offset.is_multiple_of(8), "WAL frame offset {offset} is not 8-byte aligned");
        let before = durable.is_none_or(|durable| durable <= offset);
        assert!(before, "WAL record at {offset} claims {durable:?} synced bytes before it");
        self.chain = extend(self.chain, data.unwrap_or_default());
        let head = self.out.len();
        self.out.extend_from_slice(&[0; 8]);
        self.out.extend_from_slice(&[TAG_TYPE, kind as u8, TAG_CRC]);
        encode_varint(u64::from(self.chain), &mut self.out);
        if let Some(data) = data {
            self.out.push(TAG_DATA);
            encode_varint(data.len() as u64, &mut self.out);
            self.out.extend_from_slice(data);
        }
        if self.stamped {
            if let Some(durable) = durable {
                encode_varint(TAG_DURABLE, &mut self.out);
                encode_varint(durable, &mut self.out);
            }
            encode_varint(TAG_CHECK, &mut self.out);
            let check = check(self.seq, offset, kind, self.chain, durable);
            self.out.extend_from_slice(&check.to_le_bytes());
        }
        let len = self.out.len() - head - 8;
        let pad = padding(len as u64);
        let flag = if pad == 0 { 0 } else { 0x80 | pad };
        self.out[head..head + 8].copy_from_slice(&(len as u64 | flag << 56).to_le_bytes());
        self.out.resize(self.out.len() + pad as usize, 0);
        let durable = durable.filter(|_| self.stamped);
        self.check_last(head, Record { kind, crc: self.chain, data, durable, ours: self.stamped });
    }

    /// Reads the last record, at `head` of the batch, as a start will. One that it refused would count as a torn end.
    fn check_last(&self, head: usize, written: Record<'_>) {
        let (body, end) = frame(&self.out, head).ok().flatten().expect("encoded WAL frame does not parse");
        assert!(end == self.out.len(), "parsed WAL frame ends at the wrong offset");
        let read = parse(body).map(|fields| checked(fields, self.seq, self.start as usize + head));
        assert!(read == Some(Ok(written)), "WAL record does not decode to what was encoded");
    }
}

fn padding(len: u64) -> u64 {
    (8 - len % 8) % 8
}

/// The part of a frame's first eight bytes that is the record's length.
const LEN_MASK: u64 = (1 << 56) - 1;

/// How many bytes the frame at the beginning of `bytes` claims to have. A damaged length may be far more than the file has.
pub(super) fn claimed_length(bytes: &[u8]) -> u64 {
    8 + bytes.first_chunk().map_or(0, |head| (u64::from_le_bytes(*head) & LEN_MASK).next_multiple_of(8))
}

/// Whether a search for intact records should read the whole frame that `bytes` may begin with. Only entries are large.
pub(super) fn may_be_record(bytes: &[u8]) -> bool {
    let Some((head, rest @ [TAG_TYPE, ..])) = bytes.split_first_chunk::<8>() else { return false };
    let len = u64::from_le_bytes(*head) & LEN_MASK;
    len < 64 << 10 || confirms_length(rest, len)
}

/// The record's bytes in the frame at `offset`, and where the next frame is. None if the length is zero or the file
/// ends there: nothing was written.
pub(super) fn frame(bytes: &[u8], offset: usize) -> Result<Option<(&[u8], usize)>, Damage> {
    let rest = bytes.get(offset..).unwrap_or_default();
    if rest.is_empty() {
        return Ok(None);
    }
    let Some((head, rest)) = rest.split_first_chunk::<8>() else {
        return Err(Damage::Cut);
    };
    let head = u64::from_le_bytes(*head);
    if head == 0 {
        return Ok(None);
    }
    let (len, flag) = (head & LEN_MASK, head >> 56);
    let pad = padding(len);
    if len == 0 || flag != (if pad == 0 { 0 } else { 0x80 | pad }) {
        return Err(Damage::Garbage("invalid record length"));
    }
    let whole = len.saturating_add(pad);
    if whole > rest.len() as u64 {
        let plausible = whole < LARGE_RECORD || whole < super::RECORD_MAX && confirms_length(rest, len);
        return Err(if plausible { Damage::Cut } else { Damage::Garbage("invalid record length") });
    }
    Ok(Some((&rest[..len as usize], offset + 8 + whole as usize)))
}

/// A record of this size or more counts as cut off only if its first fields confirm its length. Otherwise one flipped bit
/// in a length field would pass for a torn write, and all records after it would be dropped.
pub(super) const LARGE_RECORD: u64 = 10 << 20;

/// Whether `start` can be the beginning of an entry's record of `len` bytes. Zeros may never have been written.
fn confirms_length(start: &[u8], len: u64) -> bool {
    /// The most bytes that a record has besides its data.
    const OVERHEAD: u64 = 64;
    /// The most bytes that a record has before its data.
    const FIRST_FIELDS: usize = 14;
    let data_len = || {
        let mut rest = start.strip_prefix(&[TAG_TYPE, Kind::Entry as u8, TAG_CRC])?;
        decode_varint(&mut rest).ok()?;
        decode_varint(&mut rest.strip_prefix(&[TAG_DATA])?).ok()
    };
    data_len().is_some_and(|data| data < len && len - data <= OVERHEAD)
        || start.iter().skip(FIRST_FIELDS).all(|byte| *byte == 0)
}

/// A parsed record whose checksums have not been checked yet.
#[derive(Default)]
struct Fields<'a> {
    kind: u64,
    crc: u64,
    data: Option<&'a [u8]>,
    durable: Option<u64>,
    check: Option<u32>,
}

fn parse(mut buf: &[u8]) -> Option<Fields<'_>> {
    let mut fields = Fields::default();
    while !buf.is_empty() {
        let (tag, wire) = decode_key(&mut buf).ok()?;
        match (tag, wire) {
            (1, WireType::Varint) => fields.kind = decode_varint(&mut buf).ok()?,
            (2, WireType::Varint) => fields.crc = decode_varint(&mut buf).ok()?,
            (3, WireType::LengthDelimited) => {
                let len = decode_varint(&mut buf).ok()?;
                let (data, rest) = buf.split_at_checked(usize::try_from(len).ok()?)?;
                fields.data = Some(data);
                buf = rest;
            }
            (1..=3, _) => return None,
            (FIELD_DURABLE, WireType::Varint) => fields.durable = Some(decode_varint(&mut buf).ok()?),
            (FIELD_CHECK, WireType::ThirtyTwoBit) => {
                let (check, rest) = buf.split_first_chunk::<4>()?;
                fields.check = Some(u32::from_le_bytes(*check));
                buf = rest;
            }
            (tag, wire) => skip_field(wire, tag, &mut buf, DecodeContext::default()).ok()?,
        }
    }
    Some(fields)
}

/// Makes a record of `fields`. If it has its own check, that must be right for this place.
fn checked(fields: Fields<'_>, seq: u64, offset: usize) -> Result<Record<'_>, &'static str> {
    let kind = Kind::from_number(fields.kind).ok_or("unknown record type")?;
    let crc = u32::try_from(fields.crc).map_err(|_| "record checksum is out of range")?;
    let ours = match fields.check {
        Some(found) if found == check(seq, offset as u64, kind, crc, fields.durable) => true,
        Some(_) => return Err("per-record checksum mismatch"),
        None => false,
    };
    let durable = fields.durable.filter(|_| ours);
    Ok(Record { kind, crc, data: fields.data, durable, ours })
}

/// Reads a segment's records in order.
#[derive(Clone, Debug)]
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    seq: u64,
    /// Where `bytes` begin in the segment.
    base: usize,
    /// Where the next frame begins, which is the end of the last valid one.
    pub offset: usize,
    /// The crc chain; None until a record has set it.
    pub chain: Option<u32>,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8], seq: u64, chain: Option<u32>) -> Self {
        Self { bytes, seq, base: 0, offset: 0, chain }
    }

    /// For bytes that begin with the frame at `base` of their segment. Offsets count from there.
    pub fn starting_at(self, base: usize) -> Self {
        Self { base, ..self }
    }

    /// The next record and its offset. None if nothing more was written.
    pub fn next(&mut self) -> Result<Option<(usize, Record<'a>)>, Damage> {
        let offset = self.offset;
        let Some((body, end)) = frame(self.bytes, offset)? else {
            return Ok(None);
        };
        let record = parse(body)
            .ok_or("failed to parse record")
            .and_then(|fields| checked(fields, self.seq, self.base + offset))
            .and_then(|record| self.verify(record))
            .map_err(
                |what| if self.has_hole(offset + 8, end) { Damage::Hole } else { Damage::Garbage(what) },
            )?;
        assert!(end > offset && end.is_multiple_of(8), "WAL frame is not 8-byte aligned");
        self.offset = end;
        Ok(Some((offset, record)))
    }

    fn verify(&mut self, record: Record<'a>) -> Result<Record<'a>, &'static str> {
        const WRONG: &str = "record checksum mismatch";
        let chain = match (record.kind, self.chain) {
            (Kind::Crc, Some(chain)) if chain != record.crc => return Err(WRONG),
            (Kind::Crc, _) => record.crc,
            // etcd accepts a log without its first record. The chain then starts at 0.
            (_, chain) => extend(chain.unwrap_or(0), record.data.unwrap_or_default()),
        };
        if chain != record.crc {
            return Err(WRONG);
        }
        self.chain = Some(chain);
        Ok(record)
    }

    /// Whether a sector is all zeros in its part that lies in `[start, end)`.
    fn has_hole(&self, start: usize, end: usize) -> bool {
        let mut at = start;
        while at < end {
            let next = (at + 512 - (self.base + at) % 512).min(end);
            if self.bytes[at..next].iter().all(|byte| *byte == 0) {
                return true;
            }
            at = next;
        }
        false
    }
}

/// The record that `bytes` begin with, without a look at the crc chain, and the length of its frame. They are at `offset` of their segment.
pub(super) fn unverified(bytes: &[u8], seq: u64, offset: usize) -> Option<(Record<'_>, usize)> {
    let (body, length) = frame(bytes, 0).ok()??;
    Some((checked(parse(body)?, seq, offset).ok()?, length))
}
