//! Encodes and decodes single WAL records: their framing, their two checksums, and the kinds of damage that they can
//! have. The WAL's writer and all its readers build on this.
//!
//! ```text
//! length u64 LE │ Record { type 1, crc 2, data 3, durable 100, check 101 } │ zeros up to a multiple of 8
//! ```
//!
//! `crc` is etcd's checksum: a CRC-32C over the data of all records so far. It does not cover the record's type,
//! position or durable offset, and after damage it says nothing about the records that follow. So each record that
//! Kontiki writes also has its own `check` over all of these. A durable offset with a valid `check` can be trusted
//! wherever it is found. etcd's readers skip both of Kontiki's fields.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_varint, skip_field};

/// The type of a WAL record, with etcd's type numbers.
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

/// A parsed WAL record, whose `data` borrows from the segment's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    pub kind: Kind,
    pub crc: u32,
    pub data: Option<&'a [u8]>,
    /// The durable offset: how many bytes of the segment were synced when this record was written. `None` unless the
    /// record has this field and a valid per-record checksum.
    pub durable: Option<u64>,
    pub author: Author,
}

/// The program that wrote a WAL record, as far as the record shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Author {
    /// The record has no field beyond etcd's three.
    Etcd,
    /// The record has Kontiki's per-record checksum, and that checksum is valid.
    Kontiki,
    /// The record has a field that etcd does not write, but no per-record checksum. A crash leaves such a record if it
    /// tears Kontiki's write behind the data.
    Unknown,
}

/// The ways in which the frame of a WAL record can be damaged. Recovery uses them to tell a torn write from corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// The segment file ends in the middle of the record's frame.
    Cut,
    /// The record is invalid, and one of its 512-byte sectors is all zeros, so that sector may never have been written.
    Hole,
    /// The record is invalid in a way that does not look like an unfinished write. The string describes the problem.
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

/// Returns the WAL's running CRC-32C, `chain`, extended by the `data` of one more record.
pub(super) fn extend_crc(chain: u32, data: &[u8]) -> u32 {
    crc32c::crc32c_append(chain, data)
}

/// Computes Kontiki's per-record checksum (field 101) over the record's position (segment `seq` and `offset`), type,
/// running CRC and durable offset.
fn check(seq: u64, offset: u64, kind: Kind, crc: u32, durable: Option<u64>) -> u32 {
    let mut bytes = [0; 36];
    bytes[..8].copy_from_slice(&seq.to_le_bytes());
    bytes[8..16].copy_from_slice(&offset.to_le_bytes());
    bytes[16..24].copy_from_slice(&(kind as u64).to_le_bytes());
    bytes[24..28].copy_from_slice(&crc.to_le_bytes());
    bytes[28..].copy_from_slice(&durable.unwrap_or(u64::MAX).to_le_bytes());
    crc32c::crc32c(&bytes)
}

/// Encodes consecutive records for one WAL segment into a buffer, and maintains the running CRC.
#[derive(Clone, Debug)]
pub(super) struct Encoder {
    pub seq: u64,
    /// The offset in the WAL segment at which the buffer `out` is to be written.
    pub start: u64,
    pub chain: u32,
    pub out: Vec<u8>,
    /// Whether records get Kontiki's extra fields (the durable offset and the per-record checksum), which etcd's
    /// records lack.
    pub stamped: bool,
}

impl Encoder {
    pub fn new(seq: u64, start: u64, chain: u32) -> Self {
        Self { seq, start, chain, out: Vec::new(), stamped: true }
    }

    /// Returns the offset in the WAL segment at which the next record will start.
    pub fn end(&self) -> u64 {
        self.start + self.out.len() as u64
    }

    /// Encodes a WAL record and appends it to the buffer. `durable`, if given, is stored in the record as the number of
    /// bytes of the segment that are already synced.
    pub fn push(&mut self, kind: Kind, data: Option<&[u8]>, durable: Option<u64>) {
        let offset = self.end();
        assert!(offset.is_multiple_of(8), "WAL frame offset {offset} is not 8-byte aligned");
        let is_durable_valid = durable.is_none_or(|durable| durable <= offset);
        assert!(is_durable_valid, "WAL record at {offset} claims {durable:?} synced bytes before it");
        self.chain = extend_crc(self.chain, data.unwrap_or_default());

        // The header is filled in below, when the record's length is known.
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

        let len = (self.out.len() - head - 8) as u64;
        let pad = padding(len);
        let header = len | padding_flag(pad) << 56;
        self.out[head..head + 8].copy_from_slice(&header.to_le_bytes());
        self.out.resize(self.out.len() + pad as usize, 0);

        let durable = if self.stamped { durable } else { None };
        let author = if self.stamped { Author::Kontiki } else { Author::Etcd };
        self.check_last(head, Record { kind, crc: self.chain, data, durable, author });
    }

    /// Asserts that the record just encoded, at offset `head` in the buffer, decodes to `written` as it will in
    /// recovery. Recovery would treat an undecodable record as a torn tail, and drop it.
    fn check_last(&self, head: usize, written: Record<'_>) {
        let Ok(Some(Frame { body, end })) = split_frame(&self.out, head) else {
            panic!("encoded WAL frame does not parse");
        };
        assert!(end == self.out.len(), "parsed WAL frame ends at the wrong offset");
        let read = parse(body).map(|fields| validate_record(fields, self.seq, self.start as usize + head));
        assert!(read == Some(Ok(written)), "WAL record does not decode to what was encoded");
    }
}

/// Returns the number of zeros that follow a record of `len` bytes, so that the next frame is 8-byte aligned.
fn padding(len: u64) -> u64 {
    (8 - len % 8) % 8
}

/// Returns the top byte of the header of a frame with `pad` bytes of padding.
fn padding_flag(pad: u64) -> u64 {
    if pad == 0 { 0 } else { 0x80 | pad }
}

/// The mask that extracts the record's length from the 8-byte header of a WAL frame. The top byte describes the
/// padding.
const LEN_MASK: u64 = (1 << 56) - 1;

/// Returns the total length, with header and padding, that the WAL frame at the start of `bytes` declares. If the
/// header is damaged, this may far exceed the size of the file.
pub(super) fn claimed_length(bytes: &[u8]) -> u64 {
    let Some(head) = bytes.first_chunk() else { return 8 };
    let len = u64::from_le_bytes(*head) & LEN_MASK;
    8 + len.next_multiple_of(8)
}

/// Returns whether `bytes` plausibly begin with a WAL frame, so that a search for intact records should read all of it.
/// Only entry records can be large, so a large frame must begin like one.
pub(super) fn may_be_record(bytes: &[u8]) -> bool {
    let Some((head, rest @ [TAG_TYPE, ..])) = bytes.split_first_chunk::<8>() else { return false };
    let len = u64::from_le_bytes(*head) & LEN_MASK;
    len < 64 << 10 || confirms_length(rest, len)
}

/// A WAL frame that has been split off, but whose record is not parsed yet.
pub(super) struct Frame<'a> {
    /// The encoded record, without the header and the padding.
    pub body: &'a [u8],
    /// The offset at which the next frame begins.
    pub end: usize,
}

/// Splits off the WAL frame at `offset` in `bytes`. Returns `None` if nothing was written there: the length field is
/// zero, or the file ends.
pub(super) fn split_frame(bytes: &[u8], offset: usize) -> Result<Option<Frame<'_>>, Damage> {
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

    let len = head & LEN_MASK;
    let flag = head >> 56;
    let pad = padding(len);
    if len == 0 || flag != padding_flag(pad) {
        return Err(Damage::Garbage("invalid record length"));
    }
    let padded_len = len.saturating_add(pad);
    if padded_len > rest.len() as u64 {
        let is_plausible =
            padded_len < LARGE_RECORD || (padded_len < super::RECORD_MAX && confirms_length(rest, len));
        return Err(if is_plausible { Damage::Cut } else { Damage::Garbage("invalid record length") });
    }
    Ok(Some(Frame { body: &rest[..len as usize], end: offset + 8 + padded_len as usize }))
}

/// The size in bytes from which a WAL record that extends past the end of the file counts as truncated only if its
/// first fields confirm its length. Otherwise one flipped bit in a length field would look like a torn write, and all
/// records after it would be dropped.
pub(super) const LARGE_RECORD: u64 = 10 << 20;

/// Returns whether `start` can be the beginning of an entry record that is `len` bytes long. Also returns `true` if
/// `start` is zeros after the first fields, because those bytes may never have been written.
fn confirms_length(start: &[u8], len: u64) -> bool {
    /// The maximum number of bytes in a WAL record besides its data.
    const OVERHEAD: u64 = 64;
    /// The maximum number of bytes in a WAL record before its data.
    const FIRST_FIELDS: usize = 14;
    if let Some(data_len) = entry_data_len(start)
        && data_len < len
        && len - data_len <= OVERHEAD
    {
        return true;
    }
    start.iter().skip(FIRST_FIELDS).all(|byte| *byte == 0)
}

/// Returns the length of the data that an entry record declares, or `None` if `start` does not begin like one.
fn entry_data_len(start: &[u8]) -> Option<u64> {
    let mut rest = start.strip_prefix(&[TAG_TYPE, Kind::Entry as u8, TAG_CRC])?;
    let _crc = decode_varint(&mut rest).ok()?;
    rest = rest.strip_prefix(&[TAG_DATA])?;
    decode_varint(&mut rest).ok()
}

/// The protobuf fields of a WAL record, parsed but with the checksums not yet verified.
#[derive(Default)]
struct Fields<'a> {
    kind: u64,
    crc: u64,
    data: Option<&'a [u8]>,
    durable: Option<u64>,
    check: Option<u32>,
    /// Whether the record has any field beyond etcd's three.
    is_extended: bool,
}

fn parse(mut buf: &[u8]) -> Option<Fields<'_>> {
    let mut fields = Fields::default();
    while !buf.is_empty() {
        let (tag, wire) = decode_key(&mut buf).ok()?;
        fields.is_extended |= tag > 3;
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

/// Converts the parsed `fields` to a `Record`. If they include Kontiki's per-record checksum, fails unless it is valid
/// for this `offset` in the segment `seq`.
fn validate_record(fields: Fields<'_>, seq: u64, offset: usize) -> Result<Record<'_>, &'static str> {
    let kind = Kind::from_number(fields.kind).ok_or("unknown record type")?;
    let crc = u32::try_from(fields.crc).map_err(|_| "record checksum is out of range")?;
    let author = match fields.check {
        Some(found) if found == check(seq, offset as u64, kind, crc, fields.durable) => Author::Kontiki,
        Some(_) => return Err("per-record checksum mismatch"),
        None if fields.is_extended => Author::Unknown,
        None => Author::Etcd,
    };
    let durable = if author == Author::Kontiki { fields.durable } else { None };
    Ok(Record { kind, crc, data: fields.data, durable, author })
}

/// Reads WAL records in order from the in-memory bytes of a segment, and verifies their checksums.
#[derive(Clone, Debug)]
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    seq: u64,
    /// The offset in the WAL segment of the first byte of `bytes`.
    base: usize,
    /// The offset in the reader's bytes at which the next frame begins, which is the end of the last valid record.
    pub offset: usize,
    /// The running CRC over the records read so far, or `None` if it is not known yet.
    pub chain: Option<u32>,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8], seq: u64, chain: Option<u32>) -> Self {
        Self { bytes, seq, base: 0, offset: 0, chain }
    }

    /// Declares that the reader's bytes begin with the frame at offset `base` of their segment. The offsets that the
    /// reader reports stay relative to its bytes.
    pub fn starting_at(self, base: usize) -> Self {
        Self { base, ..self }
    }

    /// Returns the next WAL record with its offset, as (offset, record), or `None` at the end of the written data.
    pub fn next(&mut self) -> Result<Option<(usize, Record<'a>)>, Damage> {
        let offset = self.offset;
        let Some(Frame { body, end }) = split_frame(self.bytes, offset)? else {
            return Ok(None);
        };
        let record = match self.decode(body, offset) {
            Ok(record) => record,
            Err(_) if self.has_hole(offset + 8, end) => return Err(Damage::Hole),
            Err(what) => return Err(Damage::Garbage(what)),
        };
        assert!(end > offset && end.is_multiple_of(8), "WAL frame is not 8-byte aligned");
        self.offset = end;
        Ok(Some((offset, record)))
    }

    /// Parses the `body` of the frame at `offset`, and verifies both of its checksums.
    fn decode(&mut self, body: &'a [u8], offset: usize) -> Result<Record<'a>, &'static str> {
        let fields = parse(body).ok_or("failed to parse record")?;
        let record = validate_record(fields, self.seq, self.base + offset)?;
        self.verify(record)
    }

    /// Verifies the running CRC in `record`, and advances the reader's own to it.
    fn verify(&mut self, record: Record<'a>) -> Result<Record<'a>, &'static str> {
        const WRONG: &str = "record checksum mismatch";
        let chain = match (record.kind, self.chain) {
            (Kind::Crc, Some(chain)) if chain != record.crc => return Err(WRONG),
            (Kind::Crc, _) => record.crc,
            // etcd accepts a log without its first record. The chain then starts at 0.
            (_, chain) => extend_crc(chain.unwrap_or(0), record.data.unwrap_or_default()),
        };
        if chain != record.crc {
            return Err(WRONG);
        }
        self.chain = Some(chain);
        Ok(record)
    }

    /// Returns whether the bytes in `[start, end)` are all zeros within some 512-byte disk sector, which suggests that
    /// the sector was never written.
    fn has_hole(&self, start: usize, end: usize) -> bool {
        let mut at = start;
        while at < end {
            let offset_in_sector = (self.base + at) % 512;
            let next = (at + 512 - offset_in_sector).min(end);
            if self.bytes[at..next].iter().all(|byte| *byte == 0) {
                return true;
            }
            at = next;
        }
        false
    }
}

/// Parses the WAL record at the start of `bytes` without verifying the running CRC, and returns it with the length of
/// its frame. `bytes` must come from `offset` in the segment `seq`. Returns `None` if there is no valid record.
pub(super) fn parse_unverified(bytes: &[u8], seq: u64, offset: usize) -> Option<(Record<'_>, usize)> {
    let Ok(Some(Frame { body, end })) = split_frame(bytes, 0) else { return None };
    let record = validate_record(parse(body)?, seq, offset).ok()?;
    Some((record, end))
}
