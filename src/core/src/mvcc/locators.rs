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
        let main = Revision(take_varint(packed)? as i64);
        let sub = take_varint(packed)? as i64;
        let bytes = take_varint(packed)? as usize;
        let skipped = take_varint(packed)? as usize;
        Some(Self { at: SubRevision { main, sub }, bytes, skipped })
    }

    fn of_placeholder(bytes: &[u8]) -> Option<Self> {
        Self::take(&mut bytes.strip_prefix(&[0])?)
    }

    /// Returns the size of the key-value as a protobuf field, including the tag and the length prefix.
    fn field_bytes(self) -> usize {
        1 + varint_len(self.bytes as u64) + self.bytes
    }
}

/// The packed row locators of one chunk of a range. [`RowLocators::read`] fetches their key-values from the backend as
/// a repeated protobuf field, any number of bytes at a time.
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
    pub(super) fn new(locators: &[RowLocator], keys_only: bool) -> Self {
        let mut packed = Vec::with_capacity(locators.len() * LOCATOR_BYTES);
        for RowLocator { at, bytes, skipped } in locators {
            for number in [at.main.0 as u64, at.sub as u64, *bytes as u64, *skipped as u64] {
                put_varint(&mut packed, number);
            }
        }
        let unread = locators.iter().map(|locator| locator.field_bytes()).sum();
        Self { packed: packed.into_boxed_slice().into(), keys_only, offset: 0, unread }
    }

    /// Converts a list of exactly one locator into a placeholder that stands in for its key-value; `None` if the list
    /// is empty. A placeholder begins with a zero byte, which no encoded key-value does.
    pub fn into_placeholder(self) -> Option<KvBytes> {
        if self.unread == 0 {
            return None;
        }
        let placeholder = [&[0], &self.packed[..]].concat();
        Some(KvBytes(placeholder.into()))
    }

    /// If `bytes` is a placeholder for an unread key-value, returns the length of that key-value.
    pub fn placeholder_len(bytes: &[u8]) -> Option<usize> {
        RowLocator::of_placeholder(bytes).map(|locator| locator.bytes)
    }

    pub fn of_placeholders<'p>(placeholders: impl Iterator<Item = &'p [u8]>) -> Self {
        let locators: Vec<_> = placeholders.filter_map(RowLocator::of_placeholder).collect();
        Self::new(&locators, false)
    }

    /// Returns how many bytes of protobuf fields [`Self::read`] has yet to return.
    pub fn unread(&self) -> usize {
        self.unread
    }

    /// Returns the unread length of the next key-value's protobuf field. Reading fewer bytes than that fetches its row
    /// more than once.
    pub fn next_field(&self) -> usize {
        let mut packed = &self.packed[..];
        match RowLocator::take(&mut packed) {
            Some(locator) => locator.field_bytes() - self.offset,
            None => 0,
        }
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
        let mut packed_bytes = 0;
        while let Some(locator) = RowLocator::take(&mut rest) {
            // The first key-value is always read, if only in part.
            if !wanted.is_empty() {
                let fits = bytes + locator.field_bytes() - self.offset <= bytes_max;
                if !fits || skipped >= SKIPPED_BYTES_MAX.get() {
                    break;
                }
            }
            wanted.push((locator, bytes));
            bytes += locator.field_bytes();
            skipped += locator.skipped;
            packed_bytes = self.packed.len() - rest.len();
        }

        let mut out = vec![0; bytes_max.min(bytes - self.offset)];
        self.fetch(tables, wanted, number, &mut out)?;

        self.offset += out.len();
        self.unread -= out.len();
        if self.offset == bytes {
            self.offset = 0;
            self.packed.advance(packed_bytes);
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
        wanted.sort_unstable_by_key(|(locator, _)| locator.at);
        let rows: Vec<_> = wanted.iter().map(|(locator, _)| locator.at.to_key(false)).collect();
        let revisions = match wanted.as_slice() {
            [(first, _), .., (last, _)] => last.at.main.0 - first.at.main.0,
            [] | [_] => 0,
        };

        let mut found = 0;
        // A field begins with its tag, here of wire type 2 (length-delimited), and its length.
        let mut head = vec![number << 3 | 2];
        read_rows(tables, &rows, revisions as usize, &mut |row, stored| {
            let (locator, position) = wanted[found];
            let without_value;
            let kv = if self.keys_only {
                let decoded = decode(stored, locator.at)?;
                without_value = KvRef { value: &[], ..decoded }.encode();
                &without_value.0[..]
            } else {
                stored
            };
            if row != rows[found] || kv.len() != locator.bytes {
                return Ok(Scan::Stop);
            }

            head.truncate(1);
            put_varint(&mut head, kv.len() as u64);
            self.copy_overlap(position, &head, out);
            self.copy_overlap(position + head.len(), kv, out);
            found += 1;
            Ok(Scan::Continue)
        })?;

        let Some((RowLocator { at, .. }, _)) = wanted.get(found) else { return Ok(()) };
        Err(Fault::corrupt(format!(
            "revision {}.{} is not in the backend as the key index has it",
            at.main, at.sub
        )))
    }

    /// Copies to `out` the part of `bytes` that it covers. Within the sequence of fields, `bytes` begins at `position`,
    /// and `out` at [`Self::offset`].
    fn copy_overlap(&self, position: usize, bytes: &[u8], out: &mut [u8]) {
        let from = bytes.get(self.offset.saturating_sub(position)..).unwrap_or_default();
        let to = out.get_mut(position.saturating_sub(self.offset)..).unwrap_or_default();
        let length = from.len().min(to.len());
        to[..length].copy_from_slice(&from[..length]);
    }

    /// Splits the output of [`Self::read`] into encoded key-values. `fields` must contain only whole protobuf fields.
    pub fn key_values(fields: &Bytes) -> impl Iterator<Item = KvBytes> {
        let mut rest = &fields[..];
        std::iter::from_fn(move || {
            let _tag = rest.split_off_first()?;
            let kv = take_bytes(&mut rest).ok()?;
            Some(KvBytes(fields.slice_ref(kv)))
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
        let mut used_bytes = 0;
        let mut skipped_bytes = 0;
        tables.scan(Table::Rev, first, None, &mut |row, stored| {
            if row == rows[0] {
                used_bytes += stored.len();
                rows = match visit(row, stored)? {
                    Scan::Continue => &rows[1..],
                    Scan::Stop => &[],
                };
            } else {
                skipped_bytes += stored.len();
            }
            if rows.is_empty() || skipped_bytes > used_bytes {
                return Ok(Scan::Stop);
            }
            Ok(Scan::Continue)
        })?;
    }
    if rows.is_empty() { Ok(()) } else { tables.get_sorted(Table::Rev, rows, visit) }
}
