//! Key-values of a response that are named, and not read yet.
//!
//! A gRPC message begins with its length, so a range must be known to its end before its first byte is sent. The places of
//! its key-values take a few bytes each. Their values are read later, from a consistent view of the backend.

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

/// About how many bytes a place takes in [`Places`].
pub(super) const PLACE_BYTES: usize = 10;

/// One read leaves out so many bytes of values at most, besides those of its last row.
const SKIPPED_BYTES_MAX: Knob<usize> = Knob::new("places.skipped_bytes_max", 1 << 20, 1..=1_024);

/// For fewer rows a scan is not worth its start.
const SCANNED_ROWS_MIN: Knob<usize> = Knob::new("places.scanned_rows_min", 64, 1..=4);

/// Where a key-value is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub at: SubRevision,
    /// The key-value's length in the response.
    pub bytes: usize,
    /// About how much longer the stored row is.
    pub skipped: usize,
}

impl Place {
    fn take(packed: &mut &[u8]) -> Option<Self> {
        let mut next = || take_varint(packed);
        let at = SubRevision { main: Revision(next()? as i64), sub: next()? as i64 };
        Some(Self { at, bytes: next()? as usize, skipped: next()? as usize })
    }

    fn of_placeholder(bytes: &[u8]) -> Option<Self> {
        Self::take(&mut bytes.strip_prefix(&[0])?)
    }

    /// The length with the field's tag and length.
    fn field_bytes(self) -> usize {
        1 + varint_len(self.bytes as u64) + self.bytes
    }
}

/// The places of one chunk of a range. They are read as a repeated protobuf field, in pieces of any size.
#[derive(Debug, Default)]
pub(crate) struct Places {
    packed: Bytes,
    keys_only: bool,
    /// How much of the first field was read already.
    offset: usize,
    unread: usize,
}

impl Places {
    pub(super) fn new(places: &[Place], keys_only: bool) -> Self {
        let mut packed = Vec::with_capacity(places.len() * PLACE_BYTES);
        for Place { at, bytes, skipped } in places {
            for number in [at.main.0 as u64, at.sub as u64, *bytes as u64, *skipped as u64] {
                put_varint(&mut packed, number);
            }
        }
        let unread = places.iter().map(|place| place.field_bytes()).sum();
        Self { packed: packed.into_boxed_slice().into(), keys_only, offset: 0, unread }
    }

    /// The only place, as bytes that stand in for its key-value. No key-value begins with a zero.
    pub fn into_placeholder(self) -> Option<KvBytes> {
        (self.unread > 0).then(|| KvBytes([&[0], &self.packed[..]].concat().into()))
    }

    /// The length of the key-value that `bytes` stand in for, if they are a placeholder.
    pub fn stands_for(bytes: &[u8]) -> Option<usize> {
        Place::of_placeholder(bytes).map(|place| place.bytes)
    }

    pub fn of_placeholders<'p>(placeholders: impl Iterator<Item = &'p [u8]>) -> Self {
        Self::new(&placeholders.filter_map(Place::of_placeholder).collect::<Vec<_>>(), false)
    }

    /// How many bytes of the fields are left.
    pub fn unread(&self) -> usize {
        self.unread
    }

    /// How many bytes of the next field are left. Shorter reads fetch its row more than once.
    pub fn next_field(&self) -> usize {
        Place::take(&mut &self.packed[..]).map_or(0, |place| place.field_bytes() - self.offset)
    }

    /// The memory that the places take.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.packed.len()
    }

    /// Reads the next bytes of the field with this `number`, which is below 16: as many whole key-values as fit into
    /// `bytes_max`, or else a part of one.
    pub fn read(&mut self, tables: &impl Tables, number: u8, bytes_max: usize) -> Result<Bytes, Fault> {
        let (mut rest, mut wanted) = (&self.packed[..], Vec::new());
        let (mut bytes, mut skipped, mut passed) = (0, 0, 0);
        while let Some(place) = Place::take(&mut rest)
            && (bytes == 0
                || bytes + place.field_bytes() - self.offset <= bytes_max
                    && skipped < SKIPPED_BYTES_MAX.get())
        {
            wanted.push((place, bytes));
            (bytes, skipped) = (bytes + place.field_bytes(), skipped + place.skipped);
            passed = self.packed.len() - rest.len();
        }
        let mut out = vec![0; bytes_max.min(bytes - self.offset)];
        self.fetch(tables, wanted, number, &mut out)?;
        (self.offset, self.unread) = (self.offset + out.len(), self.unread - out.len());
        if self.offset == bytes {
            self.offset = 0;
            self.packed.advance(passed);
        }
        Ok(out.into())
    }

    /// Fills `out` with the fields from [`Self::offset`] on. Each place comes with the position of its field.
    fn fetch(
        &self,
        tables: &impl Tables,
        mut wanted: Vec<(Place, usize)>,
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
        let (mut found, mut head) = (0, vec![number << 3 | 2]);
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
        let Some((Place { at, .. }, _)) = wanted.get(found) else { return Ok(()) };
        Err(Fault::corrupt(format!(
            "revision {}.{} is not in the backend as the key index has it",
            at.main, at.sub
        )))
    }

    /// The key-values in whole fields that [`Self::read`] has returned.
    pub fn key_values(fields: &Bytes) -> impl Iterator<Item = KvBytes> {
        let mut rest = &fields[..];
        std::iter::from_fn(move || {
            rest.split_off_first()?;
            Some(KvBytes(fields.slice_ref(take_bytes(&mut rest).ok()?)))
        })
    }
}

/// [`Tables::get_sorted`] for `rows` that span so many `revisions`. Keys that were written together have neighbouring rows, which a
/// scan reads several times faster than lookups do. It gives up once it has passed more bytes than it has used.
fn read_rows(
    tables: &impl Tables,
    mut rows: &[Vec<u8>],
    revisions: usize,
    visit: &mut RowFn<'_>,
) -> Result<(), Fault> {
    if rows.len() >= SCANNED_ROWS_MIN.get() && revisions < 2 * rows.len() {
        let (first, mut used, mut passed) = (&rows[0], 0, 0);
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
