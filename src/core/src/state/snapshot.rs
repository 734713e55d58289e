//! Reads the whole backend as batches of rows and encodes them as a byte stream. This is the row format of the snapshot
//! for a member that is too far behind to be sent entries. Offline tools use the same batches to copy a backend.
//!
//! ```text
//!   stream  frames (`framed`), each of a payload:
//!   payload (table u8 | key length u32 | key | value length u32 | value)…        numbers little endian
//! ```
//!
//! The applied index comes last, so a backend without it was not loaded completely.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::meta::{INDEX_KEY, Meta};
use crate::{
    error::Fault,
    framed,
    mvcc::SAVED_INDEX_KEY,
    raft::{LogId, SnapshotMeta},
    table::{Batch, Scan, Table, Tables, Write},
    types::Index,
};

/// The magic bytes at the start of a snapshot stream of backend rows.
pub const SNAPSHOT_MAGIC: &[u8; framed::MAGIC_BYTES] = b"kontiki1";

/// Reads the index and term of the last entry applied to the backend, and the Raft configuration at that entry.
pub fn position(tables: &impl Tables) -> Result<SnapshotMeta, Fault> {
    let meta = Meta::load(tables)?;
    let last = LogId { term: meta.term, index: meta.applied };
    Ok(SnapshotMeta { last, config: meta.config })
}

/// Adds the rows that [`position`] reads to `batch`, for a backend that was built by other means than applying entries,
/// such as a restore. `hash` is the initial state hash, which must be equal on all members that start from the same
/// data and entry; it is `None` if no other member does.
pub fn put_position(at: &SnapshotMeta, hash: Option<u64>, batch: &mut Batch) {
    let SnapshotMeta { last, config } = at.clone();
    Meta { applied: last.index, term: last.term, hash, restarted: false, config }.store(true, batch);
    assert!(index_in(batch) == Some(last.index), "snapshot batch has the wrong applied index");
}

/// Returns the applied index that a write batch stores, if any. Among the batches of [`Rows`], only the last has it.
pub fn index_in(batch: &Batch) -> Option<Index> {
    batch.writes.iter().rev().find_map(|write| match write {
        Write::Put(Table::Meta, key, value) if key == INDEX_KEY => {
            let bytes = value.as_ref().try_into().ok()?;
            Some(Index(u64::from_be_bytes(bytes)))
        }
        Write::Put(..) | Write::Delete(..) | Write::DeleteRange(..) => None,
    })
}

/// An iterator over all backend rows as batches of puts, for the server's `Backend::replace`. It
/// omits the rows of the saved key index, which are local to the member. `tables` must be a consistent snapshot of the
/// backend.
pub struct Rows<'t, T: Tables> {
    tables: &'t T,
    batch_bytes_max: usize,
    /// Where reading resumes: a table's position in [`Table::ALL`], and the first unread key in that table. `None` at
    /// the end.
    next: Option<(usize, Vec<u8>)>,
}

impl<'t, T: Tables> Rows<'t, T> {
    /// Reads `tables` in batches of about `batch_bytes_max` bytes; one row may be larger.
    pub fn new(tables: &'t T, batch_bytes_max: usize) -> Self {
        assert!(batch_bytes_max > 0, "snapshot batch size is zero");
        Self { tables, batch_bytes_max, next: Some((0, Vec::new())) }
    }

    /// Makes the iterator resume at `next`, the position that [`Self::rest`] returned for an earlier iterator over the
    /// same backend snapshot.
    #[doc(hidden)]
    pub fn resumed(self, next: (usize, Vec<u8>)) -> Self {
        Self { next: Some(next), ..self }
    }

    /// Returns the table position and key at which reading would continue, for [`Self::resumed`]; `None` if all rows
    /// were read.
    #[doc(hidden)]
    pub fn rest(self) -> Option<(usize, Vec<u8>)> {
        self.next
    }

    /// Fills `batch` with the rows from key `start` on of the table at `position` in [`Table::ALL`].
    fn fill(&mut self, position: usize, start: &[u8], batch: &mut Batch) -> Result<(), Fault> {
        let Some(table) = Table::ALL.get(position).copied() else {
            // The applied index comes after all tables, and marks the copy as complete.
            if let Some(index) = self.tables.get(Table::Meta, INDEX_KEY)? {
                batch.put(Table::Meta, INDEX_KEY, index);
            }
            return Ok(());
        };

        let mut bytes = 0;
        let mut rest = None;
        self.tables.scan(table, start, None, &mut |key, value| {
            if bytes >= self.batch_bytes_max {
                rest = Some(key.to_vec());
                return Ok(Scan::Stop);
            }
            let is_omitted = table == Table::Meta && (key == INDEX_KEY || key.starts_with(SAVED_INDEX_KEY));
            if !is_omitted {
                bytes += key.len() + value.len();
                batch.put(table, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            }
            Ok(Scan::Continue)
        })?;
        assert!(rest.as_deref().is_none_or(|rest| rest > start), "snapshot batch made no progress");
        assert!(index_in(batch).is_none(), "applied index appears before the last snapshot batch");

        self.next = match rest {
            Some(key) => Some((position, key)),
            None => Some((position + 1, Vec::new())),
        };
        Ok(())
    }
}

impl<T: Tables> Iterator for Rows<'_, T> {
    type Item = Result<Batch, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = Batch::default();
        while batch.is_empty() {
            let (position, start) = self.next.take()?;
            if let Err(fault) = self.fill(position, &start, &mut batch) {
                self.next = None;
                return Some(Err(fault));
            }
        }
        Some(Ok(batch))
    }
}

/// The overhead of one encoded snapshot row in bytes: the table number, and the lengths of the key and the value.
const ROW_BYTES: usize = 9;

/// Appends a batch from [`Rows`] to `out`, encoded as the payload of one snapshot frame.
pub fn encode_rows(batch: &Batch, out: &mut BytesMut) {
    let mut encoded_bytes = 0;
    for write in &batch.writes {
        if let Write::Put(_, key, value) = write {
            encoded_bytes += ROW_BYTES + key.len() + value.len();
        }
    }
    out.reserve(encoded_bytes);

    for write in &batch.writes {
        let Write::Put(table, key, value) = write else {
            unreachable!("snapshot batch contains a write other than a put")
        };
        assert!(Table::ALL[*table as usize] == *table, "table number does not map back to its table");
        out.put_u8(*table as u8);
        put_bytes(out, key);
        put_bytes(out, value);
    }
}

/// Decodes the payload of one snapshot frame, as written by [`encode_rows`], into a batch of puts.
pub fn decode_rows(payload: Bytes) -> Result<Batch, Fault> {
    take_rows(payload).ok_or_else(|| Fault::corrupt("failed to decode snapshot rows"))
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("key or value exceeds 4 GiB"));
    out.put_slice(bytes);
}

fn take_rows(mut payload: Bytes) -> Option<Batch> {
    let mut batch = Batch::default();
    while payload.has_remaining() {
        let table = *Table::ALL.get(usize::from(payload.get_u8()))?;
        let key = take_bytes(&mut payload)?;
        let value = take_bytes(&mut payload)?;
        batch.put(table, key, value);
    }
    Some(batch)
}

fn take_bytes(payload: &mut Bytes) -> Option<Bytes> {
    let length = payload.try_get_u32_le().ok()? as usize;
    if length > payload.len() {
        return None;
    }
    Some(payload.split_to(length))
}
