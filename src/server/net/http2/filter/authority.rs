//! Removes from a client's header blocks each `:authority` that h2 would reject. grpc-go accepts any value, and etcd's
//! clients send all sorts: an endpoint with its scheme, the path of a socket, or a list such as
//! `#initially=[http://a:2379;http://b:2379]`. h2 does serve a request without the field.
//!
//! A removed field does not enter h2's HPACK dynamic table either, so each older entry has an index there that is one
//! less than in the client's table:
//!
//! ```text
//!   client's table   62 te   63 :authority   64 content-type        fields   63  64  62
//!   h2's table       62 te                   63 content-type                     63  62
//! ```
//!
//! Both tables have the same size limit and evict the oldest entry first. So h2's table holds every entry of the
//! client's that was not removed, and this module need not track sizes.

use std::{collections::VecDeque, sync::LazyLock};

use hyper::http::uri::Authority;

use super::hpack::{FIRST_DYNAMIC, Field, Form, KnownText, Text};

/// The maximum number of entries in an HPACK dynamic table, which holds 4,096 bytes at 32 or more for each entry.
const ENTRIES_MAX: usize = 128;

/// The maximum encoded size of an `:authority` field. A longer one can't name a host, and is removed without being
/// buffered.
const AUTHORITY_BYTES_MAX: usize = 512;

/// Classifies a header field as an `:authority` that is kept, an `:authority` that is removed, or any other field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Authority,
    RemovedAuthority,
    Other,
}

static AUTHORITY: LazyLock<KnownText> = LazyLock::new(|| KnownText::new(":authority"));

/// Tracks which entries of the client's HPACK dynamic table are `:authority` fields, in order to translate the client's
/// indexes into h2's.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// The kind of each entry in the client's dynamic table, newest first. The client may already have evicted the last
    /// ones, but then it does not refer to them.
    entries: VecDeque<Kind>,
    /// Whether an entry has ever been withheld from h2's dynamic table. Until then, indexes need no translation.
    differs_from_h2: bool,
    /// The last `:authority` value that passed validation: a Huffman flag byte, then the bytes as sent. It saves
    /// validating the value again for clients that send it with each request.
    last_valid_authority: Vec<u8>,
}

impl Table {
    /// Appends `field` to `out` with its index translated for h2, or drops it if it is an invalid `:authority`. Returns
    /// `false` if more of the field's bytes must arrive first.
    pub fn repair(&mut self, field: &Field<'_>, out: &mut Vec<u8>) -> bool {
        if field.form == Form::Resize {
            field.write(field.index, out);
            return true;
        }

        let kind_by_name = match field.name {
            Some(name) if AUTHORITY.is(name) => Kind::Authority,
            Some(_) => Kind::Other,
            None => self.entry(field.index),
        };
        let kind = match (kind_by_name, field.value) {
            (_, None) => kind_by_name,
            (Kind::Authority | Kind::RemovedAuthority, _) if field.length > AUTHORITY_BYTES_MAX => {
                Kind::RemovedAuthority
            }
            _ if !field.is_complete() => return false,
            (Kind::Authority | Kind::RemovedAuthority, Some(value)) => self.classify(value),
            (Kind::Other, Some(_)) => Kind::Other,
        };

        match (kind, kind_by_name) {
            (Kind::RemovedAuthority, _) => {}
            // The name refers to a removed entry, so use `:authority` from the static table, at index 1.
            (_, Kind::RemovedAuthority) => field.write(1, out),
            _ => field.write(self.index_for_h2(field.index), out),
        }
        if field.form == Form::Indexing {
            self.entries.truncate(ENTRIES_MAX - 1);
            self.entries.push_front(kind);
            self.differs_from_h2 |= kind == Kind::RemovedAuthority;
        }
        true
    }

    fn entry(&self, index: usize) -> Kind {
        match index {
            1 => Kind::Authority,
            FIRST_DYNAMIC.. => self.entries.get(index - FIRST_DYNAMIC).copied().unwrap_or(Kind::Other),
            _ => Kind::Other,
        }
    }

    fn index_for_h2(&self, index: usize) -> usize {
        if !self.differs_from_h2 {
            return index;
        }
        let newer = self.entries.iter().take(index.saturating_sub(FIRST_DYNAMIC));
        let newer_removed = newer.filter(|kind| **kind == Kind::RemovedAuthority).count();
        index - newer_removed
    }

    fn classify(&mut self, authority: Text<'_>) -> Kind {
        let (coded, bytes) = authority.as_sent();
        let was_accepted = self.last_valid_authority.split_first() == Some((&u8::from(coded), bytes));
        if was_accepted {
            return Kind::Authority;
        }
        let is_valid = authority.decoded().is_some_and(|text| Authority::try_from(text).is_ok());
        if !is_valid {
            return Kind::RemovedAuthority;
        }
        self.last_valid_authority = [&[u8::from(coded)], bytes].concat();
        Kind::Authority
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repaired(table: &mut Table, mut block: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(field) = Field::parse(block) {
            assert!(table.repair(&field, &mut out), "the field is complete");
            block = &block[field.length..];
        }
        out
    }

    #[test]
    fn fields_that_h2_accepts_are_unchanged() {
        let ipv6 = KnownText::new("[::1]:2379").coded;
        let ipv6 = [&[0x41, 0x80 | ipv6.len() as u8][..], &ipv6].concat();
        for block in [&b"\x3f\x01\x83\x41\x06host:1\x40\x01x\x08http://a\x04\x08http://a\xbe\xbf"[..], &ipv6]
        {
            assert_eq!(repaired(&mut Table::default(), block), block);
        }
    }

    #[test]
    fn indexes_are_translated_after_an_authority_is_removed() {
        let mut table = Table::default();
        assert_eq!(repaired(&mut table, b"\x44\x02/p\x41\x00\x40\x01x\x01y"), b"\x44\x02/p\x40\x01x\x01y");
        assert_eq!(repaired(&mut table, b"\xbf\xc0\xbe"), b"\xbf\xbe");
        // Literals whose names refer to the removed entry and to the next older entry.
        assert_eq!(repaired(&mut table, b"\x0f\x30\x01h\x0f\x31\x02/q"), b"\x01\x01h\x0f\x30\x02/q");
    }
}
