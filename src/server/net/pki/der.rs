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

impl<'a> Reader<'a> {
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
        self.any().filter(|(found, _)| *found == tag).map(|(_, content)| content)
    }

    pub(super) fn sequence(&mut self) -> Option<Self> {
        self.read(SEQUENCE).map(Self)
    }

    /// Reads a SEQUENCE and returns its complete encoding, including the tag and length.
    pub(super) fn raw_sequence(&mut self) -> Option<&'a [u8]> {
        let before = self.0;
        self.read(SEQUENCE).map(|_| &before[..before.len() - self.0.len()])
    }

    /// Reads an optional BOOLEAN that defaults to `false`. Returns `None` if it is malformed.
    pub(super) fn flag(&mut self) -> Option<bool> {
        match self.optional(BOOLEAN)? {
            None | Some([0]) => Some(false),
            Some([0xff]) => Some(true),
            Some(_) => None,
        }
    }

    pub(super) fn next_is(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Reads the content of the next element if it has the given `tag`. Returns `Some(None)` if the element is absent,
    /// and `None` if it is malformed.
    pub(super) fn optional(&mut self, tag: u8) -> Option<Option<&'a [u8]>> {
        if self.next_is(tag) { self.read(tag).map(Some) } else { Some(None) }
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
        let is_small = |arc: &[u8]| arc.len() < 5 || arc.len() == 5 && arc[0] < 0x88;
        self.policy_oid().filter(|oid| oid.split_inclusive(|byte| *byte < 0x80).all(is_small))
    }

    /// Reads an object identifier whose arcs may have any size, as those of certificate policies may. Returns its
    /// content bytes.
    pub(super) fn policy_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.read(OID)?;
        let padded = oid.split_inclusive(|byte| *byte < 0x80).any(|arc| arc[0] == 0x80);
        (*oid.last()? < 0x80 && !padded).then_some(oid)
    }

    /// Reads an `AlgorithmIdentifier`. Returns the algorithm's OID and the DER of its parameters, which may be empty.
    pub(super) fn algorithm(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let mut fields = self.sequence()?;
        Some((fields.oid()?, fields.0))
    }

    /// Reads a `UTCTime` or `GeneralizedTime` as Unix seconds. Like Go and unlike strict DER, it accepts a time zone
    /// offset, and a `UTCTime` without seconds.
    pub(super) fn time(&mut self) -> Option<i64> {
        let pairs = |digits: &[u8]| -> Option<Vec<u8>> {
            let (pairs, []) = digits.as_chunks::<2>() else { return None };
            let number = |[tens, ones]: &[u8; 2]| (tens - b'0') * 10 + (ones - b'0');
            digits.iter().all(u8::is_ascii_digit).then(|| pairs.iter().map(number).collect())
        };
        let (tag, text) = self.any()?;
        let (local, zone) = text.split_at(text.iter().position(|byte| b"Z+-".contains(byte))?);
        let mut local = pairs(local)?;
        match (tag, local.len()) {
            (GENERALIZED_TIME, 7) => {}
            (UTC_TIME, 5 | 6) => local.insert(0, if local[0] < 50 { 20 } else { 19 }),
            _ => return None,
        }
        let offset = match (zone[0], pairs(&zone[1..])?.as_slice()) {
            (b'Z', []) => 0,
            (sign @ (b'+' | b'-'), [hours @ 0..=24, minutes @ 0..60]) if hours + minutes > 0 => {
                (i32::from(*hours) * 60 + i32::from(*minutes)) * if sign == b'+' { 60 } else { -60 }
            }
            _ => return None,
        };
        let year = i32::from(local[0]) * 100 + i32::from(local[1]);
        let date = Date::from_calendar_date(year, Month::try_from(local[2]).ok()?, local[3]).ok()?;
        let time = date.with_hms(local[4], local[5], local.get(6).copied().unwrap_or(0)).ok()?;
        Some(time.assume_offset(UtcOffset::from_whole_seconds(offset).ok()?).unix_timestamp())
    }

    /// Parses the remaining bytes as a list, by calling `item` until none are left. `item` must consume input on every
    /// call.
    pub(super) fn list<T>(mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.0.is_empty() {
            items.push(item(&mut self)?);
        }
        Some(items)
    }
}
