//! Row locators, which identify the key-values of a response in the backend without holding their bytes.
//!
//! A gRPC message begins with its length, so the size of a whole range must be known before its first byte is sent. A
//! range cursor therefore records a locator of a few bytes for each key-value. The server reads the values later, as it
//! sends the response, from a consistent view of the backend.

use bytes::{Buf as _, Bytes};

use super::{
    request::KvBytes,
    rows::decode,
    values::{KvRef, take_bytes},
};
use crate::{
    error::Fault,
    knob::Knob,
    table::{RowFn, Scan, Table, Tables},
    types::{Revision, SubRevision},
    varint::{put_varint, take_varint, varint_len},
};

/// The approximate size in bytes of one packed row locator in [`RowLocators`].
pub(super) const LOCATOR_BYTES: usize = 10;

/// Limits how many value bytes one read for a keys-only response may load from the backend and discard, not counting
/// its last row.
const SKIPPED_BYTES_MAX: Knob<usize> = Knob::new("places.skipped_bytes_max", 1 << 20, 1..=1_024);

/// The minimum number of rows for which a backend scan is tried instead of point lookups. For fewer, starting a scan
/// costs more than it saves.
const SCANNED_ROWS_MIN: Knob<usize> = Knob::new("places.scanned_rows_min", 64, 1..=4);

/// Locates the backend row of one key-value of a response, and records its length.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowLocator {
    pub at: SubRevision,
    /// The length in bytes of the encoded key-value in the response.
    pub bytes: usize,
    /// Approximately how many bytes of the stored row the response omits, which is the value in a keys-only range.
    pub skipped: usize,
}

impl RowLocator {
    fn take(packed: &mut &[u8]) -> Option<Self> {
        let mut next = || take_varint(packed);
        let at = SubRevision { main: Revision(next()? as i64), sub: next()? as i64 };
        Some(Self { at, bytes: next()? as usize, skipped: next()? as usize })
    }

    fn of_placeholder(bytes: &[u8]) -> Option<Self> {
        Self::take(&mut bytes.strip_prefix(&[0])?)
    }

    /// Returns the size of the key-value as a protobuf field, including the tag and the length prefix.
    fn field_bytes(self) -> usize {
        1 + varint_len(self.bytes as u64) + self.bytes
    }
}

/// The packed row locators of one chunk of a range. [`RowLocators::read`] fetches their key-values from the backend as a
/// repeated protobuf field, any number of bytes at a time.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct RowLocators {
    packed: Bytes,
    keys_only: bool,
    /// How many bytes of the first remaining key-value's protobuf field have already been returned.
    offset: usize,
    unread: usize,
}

impl RowLocators {
    pub(super) fn new(places: &[RowLocator], keys_only: bool) -> Self {
        let mut packed = Vec::with_capacity(places.len() * LOCATOR_BYTES);
        for RowLocator { at, bytes, skipped } in places {
            for number in [at.main.0 as u64, at.sub as u64, *bytes as u64, *skipped as u64] {
                put_varint(&mut packed, number);
            }
        }
        let unread = places.iter().map(|place| place.field_bytes()).sum();
        Self { packed: packed.into_boxed_slice().into(), keys_only, offset: 0, unread }
    }

    /// Converts a list of exactly one locator into a placeholder that stands in for its key-value; `None` if the list
    /// is empty. A placeholder begins with a zero byte, which no encoded key-value does.
    pub fn into_placeholder(self) -> Option<KvBytes> {
        (self.unread > 0).then(|| KvBytes([&[0], &self.packed[..]].concat().into()))
    }

    /// If `bytes` is a placeholder for an unread key-value, returns the length of that key-value.
    pub fn placeholder_len(bytes: &[u8]) -> Option<usize> {
        RowLocator::of_placeholder(bytes).map(|place| place.bytes)
    }

    pub fn of_placeholders<'p>(placeholders: impl Iterator<Item = &'p [u8]>) -> Self {
        Self::new(&placeholders.filter_map(RowLocator::of_placeholder).collect::<Vec<_>>(), false)
    }

    /// Returns how many bytes of protobuf fields [`Self::read`] has yet to return.
    pub fn unread(&self) -> usize {
        self.unread
    }

    /// Returns the unread length of the next key-value's protobuf field. Reading fewer bytes than that fetches its row
    /// more than once.
    pub fn next_field(&self) -> usize {
        RowLocator::take(&mut &self.packed[..]).map_or(0, |place| place.field_bytes() - self.offset)
    }

    /// Returns the memory used by the locators, in bytes.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.packed.len()
    }

    /// Reads the next key-values from the backend, encoded as the repeated protobuf field `number`, which must be
    /// below 16. Returns as many whole key-values as fit into `bytes_max`, or a part of one if none fits.
    pub fn read(&mut self, tables: &impl Tables, number: u8, bytes_max: usize) -> Result<Bytes, Fault> {
        let mut rest = &self.packed[..];
        let mut wanted = Vec::new();
        let mut bytes = 0;
        let mut skipped = 0;
        let mut passed = 0;
        while let Some(place) = RowLocator::take(&mut rest)
            && (bytes == 0
                || bytes + place.field_bytes() - self.offset <= bytes_max
                    && skipped < SKIPPED_BYTES_MAX.get())
        {
            wanted.push((place, bytes));
            bytes += place.field_bytes();
            skipped += place.skipped;
            passed = self.packed.len() - rest.len();
        }
        let mut out = vec![0; bytes_max.min(bytes - self.offset)];
        self.fetch(tables, wanted, number, &mut out)?;
        self.offset += out.len();
        self.unread -= out.len();
        if self.offset == bytes {
            self.offset = 0;
            self.packed.advance(passed);
        }
        Ok(out.into())
    }

    /// Reads the `wanted` rows from the backend, and fills `out` with their protobuf fields, skipping the first
    /// [`Self::offset`] bytes. Each locator is paired with the byte position of its field.
    fn fetch(
        &self,
        tables: &impl Tables,
        mut wanted: Vec<(RowLocator, usize)>,
        number: u8,
        out: &mut [u8],
    ) -> Result<(), Fault> {
        let mut write = |position: usize, bytes: &[u8]| {
            let from = bytes.get(self.offset.saturating_sub(position)..).unwrap_or_default();
            let to = out.get_mut(position.saturating_sub(self.offset)..).unwrap_or_default();
            let length = from.len().min(to.len());
            to[..length].copy_from_slice(&from[..length]);
        };
        wanted.sort_unstable_by_key(|(place, _)| place.at);
        let rows: Vec<_> = wanted.iter().map(|(place, _)| place.at.to_key(false)).collect();
        let mut found = 0;
        let mut head = vec![number << 3 | 2];
        let revisions =
            wanted.first().zip(wanted.last()).map_or(0, |(first, last)| last.0.at.main.0 - first.0.at.main.0);
        read_rows(tables, &rows, revisions as usize, &mut |row, stored| {
            let (place, position) = wanted[found];
            let bare = self.keys_only.then(|| decode(stored, place.at)).transpose()?;
            let bare = bare.map(|kv| KvRef { value: &[], ..kv }.encode().0);
            let kv = bare.as_deref().unwrap_or(stored);
            if row != rows[found] || kv.len() != place.bytes {
                return Ok(Scan::Stop);
            }
            head.truncate(1);
            put_varint(&mut head, kv.len() as u64);
            write(position, &head);
            write(position + head.len(), kv);
            found += 1;
            Ok(Scan::Continue)
        })?;
        let Some((RowLocator { at, .. }, _)) = wanted.get(found) else { return Ok(()) };
        Err(Fault::corrupt(format!(
            "revision {}.{} is not in the backend as the key index has it",
            at.main, at.sub
        )))
    }

    /// Splits the output of [`Self::read`] into encoded key-values. `fields` must contain only whole protobuf fields.
    pub fn key_values(fields: &Bytes) -> impl Iterator<Item = KvBytes> {
        let mut rest = &fields[..];
        std::iter::from_fn(move || {
            rest.split_off_first()?;
            Some(KvBytes(fields.slice_ref(take_bytes(&mut rest).ok()?)))
        })
    }
}

/// Visits the sorted `rows` of the revisions table, like [`Tables::get_sorted`]. `revisions` is the distance between
/// the first and last row's revision.
///
/// Keys that were written together have neighbouring rows, which a scan reads several times faster than lookups. The
/// scan falls back to lookups once it has skipped more bytes than it has used.
fn read_rows(
    tables: &impl Tables,
    mut rows: &[Vec<u8>],
    revisions: usize,
    visit: &mut RowFn<'_>,
) -> Result<(), Fault> {
    if rows.len() >= SCANNED_ROWS_MIN.get() && revisions < 2 * rows.len() {
        let first = &rows[0];
        let mut used = 0;
        let mut passed = 0;
        tables.scan(Table::Rev, first, None, &mut |row, stored| {
            if row == rows[0] {
                used += stored.len();
                rows = if visit(row, stored)? == Scan::Stop { &[] } else { &rows[1..] };
            } else {
                passed += stored.len();
            }
            Ok(if rows.is_empty() || passed > used { Scan::Stop } else { Scan::Continue })
        })?;
    }
    if rows.is_empty() { Ok(()) } else { tables.get_sorted(Table::Rev, rows, visit) }
}
