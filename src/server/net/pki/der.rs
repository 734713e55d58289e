//! A small DER reader on which the certificate and key parsers build. Each method that reads returns `None` if the next
//! element is malformed or has an unexpected tag.

use time::{Date, Month, UtcOffset};
use x509_parser::asn1_rs::{FromDer, Header};

const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;
/// The base of the DER tags for context-specific primitive elements. Add `n` to get the tag `[n]`.
pub(super) const PRIMITIVE: u8 = 0x80;
/// The base of the DER tags for context-specific constructed elements. Add `n` to get the tag `[n]`.
pub(super) const CONSTRUCTED: u8 = 0xa0;
/// The complete DER encoding of an ASN.1 NULL: its tag and a length of zero.
pub(super) const NULL: &[u8] = &[0x05, 0x00];

/// A cursor over DER elements. The slice holds the bytes that have not been read yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

/// The parts of an `AlgorithmIdentifier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AlgorithmId<'a> {
    pub(super) oid: &'a [u8],
    /// The DER of the algorithm's parameters, which may be empty.
    pub(super) parameters: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Returns whether all elements have been read.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads an element with any tag. Returns the tag and the content.
    pub(super) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (rest, header) = Header::from_der(self.0).ok()?;
        let length = header.length().definite().ok()?;
        // Reject lengths that are not in their shortest form, which the library accepts.
        let shortest = if length < 0x80 { 2 } else { 3 + length.ilog2() as usize / 8 };
        if self.0.len() - rest.len() != shortest {
            return None;
        }
        let tag = self.0[0];
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, content))
    }

    pub(super) fn read(&mut self, tag: u8) -> Option<&'a [u8]> {
        let (found, content) = self.any()?;
        if found == tag { Some(content) } else { None }
    }

    pub(super) fn sequence(&mut self) -> Option<Self> {
        self.read(SEQUENCE).map(Self)
    }

    /// Reads a SEQUENCE and returns its complete encoding, including the tag and length.
    pub(super) fn raw_sequence(&mut self) -> Option<&'a [u8]> {
        let before = self.0;
        self.read(SEQUENCE)?;
        let consumed = before.len() - self.0.len();
        Some(&before[..consumed])
    }

    /// Reads an optional BOOLEAN that defaults to `false`. Returns `None` if it is malformed.
    pub(super) fn flag(&mut self) -> Option<bool> {
        if !self.next_is(BOOLEAN) {
            return Some(false);
        }
        match self.read(BOOLEAN)? {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    pub(super) fn next_is(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Reads the content of the next element if it has the given `tag`. Returns no bytes if the element is absent, and
    /// `None` if it is malformed.
    pub(super) fn read_or_empty(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.next_is(tag) { self.read(tag) } else { Some(&[]) }
    }

    /// Reads an optional INTEGER that is wrapped in an element with the given `tag`. Returns `default` if the element
    /// is absent, and `None` if it is malformed.
    pub(super) fn wrapped_integer_or(&mut self, tag: u8, default: i64) -> Option<i64> {
        if !self.next_is(tag) {
            return Some(default);
        }
        Reader(self.read(tag)?).integer(INTEGER)
    }

    /// Reads a positive INTEGER of any size, and returns its big-endian bytes without a leading zero.
    pub(super) fn positive(&mut self) -> Option<&'a [u8]> {
        match self.read(INTEGER)? {
            [0, rest @ ..] if rest.first().is_some_and(|first| *first >= 0x80) => Some(rest),
            all @ [1..0x80, ..] => Some(all),
            _ => None,
        }
    }

    pub(super) fn integer(&mut self, tag: u8) -> Option<i64> {
        match self.read(tag)? {
            [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..] => None,
            bytes if bytes.len() > 8 => None,
            [first, rest @ ..] => {
                let top = i64::from(first.cast_signed());
                Some(rest.iter().fold(top, |value, byte| (value << 8) | i64::from(*byte)))
            }
        }
    }

    /// Reads an object identifier and returns its content bytes. As in Go, each arc may have at most 31 bits, which
    /// also keeps the identifier cheap to print.
    pub(super) fn oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.policy_oid()?;
        // Each byte holds seven bits, so the first of five bytes may add only three.
        let has_small_arcs = arcs(oid).all(|arc| arc.len() < 5 || (arc.len() == 5 && arc[0] < 0x88));
        if has_small_arcs { Some(oid) } else { None }
    }

    /// Reads an object identifier whose arcs may have any size, as those of certificate policies may. Returns its
    /// content bytes.
    pub(super) fn policy_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.read(OID)?;
        let is_padded = arcs(oid).any(|arc| arc[0] == 0x80);
        let is_complete = *oid.last()? < 0x80;
        if is_complete && !is_padded { Some(oid) } else { None }
    }

    /// Reads an `AlgorithmIdentifier`.
    pub(super) fn algorithm(&mut self) -> Option<AlgorithmId<'a>> {
        let mut fields = self.sequence()?;
        let oid = fields.oid()?;
        Some(AlgorithmId { oid, parameters: fields.0 })
    }

    /// Reads a `UTCTime` or `GeneralizedTime` as Unix seconds. Like Go and unlike strict DER, it accepts a time zone
    /// offset, and a `UTCTime` without seconds.
    pub(super) fn time(&mut self) -> Option<i64> {
        let (tag, text) = self.any()?;
        let zone_start = text.iter().position(|byte| b"Z+-".contains(byte))?;
        let (local, zone) = text.split_at(zone_start);

        // The numbers are the century, the year, month, day, hour, minute and second. A `UTCTime` has no century.
        let mut local = two_digit_numbers(local)?;
        match (tag, local.len()) {
            (GENERALIZED_TIME, 7) => {}
            (UTC_TIME, 5 | 6) => local.insert(0, if local[0] < 50 { 20 } else { 19 }),
            _ => return None,
        }
        let offset_seconds = match (zone[0], two_digit_numbers(&zone[1..])?.as_slice()) {
            (b'Z', []) => 0,
            (sign @ (b'+' | b'-'), [hours @ 0..=24, minutes @ 0..60]) if hours + minutes > 0 => {
                let seconds = (i32::from(*hours) * 60 + i32::from(*minutes)) * 60;
                if sign == b'+' { seconds } else { -seconds }
            }
            _ => return None,
        };

        let year = i32::from(local[0]) * 100 + i32::from(local[1]);
        let month = Month::try_from(local[2]).ok()?;
        let date = Date::from_calendar_date(year, month, local[3]).ok()?;
        let second = local.get(6).copied().unwrap_or(0);
        let time = date.with_hms(local[4], local[5], second).ok()?;
        let offset = UtcOffset::from_whole_seconds(offset_seconds).ok()?;
        Some(time.assume_offset(offset).unix_timestamp())
    }

    /// Parses the remaining bytes as a list, by calling `item` until none are left. `item` must consume input on every
    /// call.
    pub(super) fn list<T>(mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.is_empty() {
            items.push(item(&mut self)?);
        }
        Some(items)
    }
}

/// Splits the content of an object identifier into its encoded arcs. Only an arc's last byte has its top bit clear.
fn arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

/// Parses each pair of ASCII `digits` as a number. Returns `None` for any other byte, or for an odd number of digits.
fn two_digit_numbers(digits: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_chunks::<2>() else { return None };
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    Some(pairs.iter().map(|[tens, ones]| (tens - b'0') * 10 + (ones - b'0')).collect())
}
