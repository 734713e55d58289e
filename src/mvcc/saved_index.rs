//! The index on disk, so that a start does not have to read every revision.
//!
//! ```text
//!   running    cut ──► piece, piece, … ──► a file ──► the file's name in the tables
//!   starting   the tables name a file ──► its pieces, then the revisions after it
//! ```
//!
//! The saved index is the index as it was at one published revision, while no compaction was running. It is made in
//! pieces. Each piece locks the index for one chunk at a time, so that writers can go on. When the file is durable, its
//! name is put into the tables ([`SAVED_INDEX_KEY`]). After a crash the tables are a prefix of what was written to
//! them. So tables that have the name also have the revisions and the compaction that the saved index is based on.
//!
//! Revisions after the saved index are read from the tables. Only a compaction to a newer revision makes it
//! useless: that may have removed a key's last revision together with the tombstone that tells of its
//! deletion.
//!
//! If a saved index can't be used, the start takes longer, but no answer changes: the index is read from the tables.

use bytes::{Bytes, BytesMut};

use super::{
    index::{Head, KeyIndex, Loader, Size},
    rows::{FINISHED, SCHEDULED, compaction_revision, decode, load, scan},
    store::{Store, StoreOptions},
    values::{Malformed, take_varint},
};
use crate::{
    error::Fault,
    table::{Batch, Table, Tables},
    types::{LeaseId, Revision, SubRevision},
    varint::put_varint,
};

/// The row of [`Table::Meta`] that names the saved index. It belongs to this member alone and goes into no snapshot.
pub const SAVED_INDEX_KEY: &[u8] = b"kontiki_index";

/// The encoding of the entries. The first had no number, and no sizes.
const FORMAT: u64 = 2;

/// The name of a saved index, as the tables have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedIndexName {
    /// The revision at which the saved index was made.
    pub at: Revision,
    /// The checksum of the saved index's stream.
    pub checksum: u32,
}

impl SavedIndexName {
    /// Reads the name from `tables`. None if there is none, or if it has an unknown format.
    pub fn load(tables: &impl Tables) -> Result<Option<Self>, Fault> {
        let Some(row) = tables.get(Table::Meta, SAVED_INDEX_KEY)? else { return Ok(None) };
        let Some((at, checksum)) = row.split_first_chunk() else { return Ok(None) };
        let Ok(checksum) = checksum.try_into() else { return Ok(None) };
        let (at, checksum) = (Revision(i64::from_be_bytes(*at)), u32::from_be_bytes(checksum));
        Ok(Some(Self { at, checksum }))
    }

    /// The batch that removes the name from the tables.
    pub fn forget() -> Batch {
        let mut batch = Batch::default();
        batch.delete(Table::Meta, SAVED_INDEX_KEY);
        batch
    }

    /// The batch that puts the name into the tables. Write it only after the file is durable.
    pub fn batch(self) -> Batch {
        let mut batch = Batch::default();
        let row = [self.at.0.to_be_bytes().as_slice(), &self.checksum.to_be_bytes()].concat();
        batch.put(Table::Meta, SAVED_INDEX_KEY, row);
        batch
    }
}

/// Why a saved index can't be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unusable(String);

impl From<Malformed> for Unusable {
    fn from(_: Malformed) -> Self {
        Self("invalid encoding".into())
    }
}

impl From<Fault> for Unusable {
    fn from(fault: Fault) -> Self {
        Self(fault.to_string())
    }
}

/// A saved index that is being made.
#[derive(Debug)]
pub struct Cut {
    at: Revision,
    compacted: Revision,
    started: bool,
    /// The key to go on with; None at the end.
    next: Option<Box<[u8]>>,
}

/// A compaction came in between, so the saved index can't be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overtaken;

impl Cut {
    /// The revision at which the saved index is made.
    pub fn at(&self) -> Revision {
        self.at
    }

    /// Makes the next piece; None at the end.
    pub fn piece<T: Tables>(&mut self, store: &Store<T>) -> Result<Option<Bytes>, Overtaken> {
        let mut out = BytesMut::new();
        if !std::mem::replace(&mut self.started, true) {
            put_varint(&mut out, self.at.0 as u64);
            put_varint(&mut out, (self.compacted.0 + 1) as u64);
            put_varint(&mut out, FORMAT);
            return Ok(Some(out.freeze()));
        }
        let mut before: Vec<u8> = Vec::new();
        let bytes_max = store.options.chunk_bytes_max;
        while out.len() < bytes_max
            && let Some(start) = self.next.take()
        {
            let index = store.index();
            if index.compacted != self.compacted {
                return Err(Overtaken);
            }
            for (visited, entry) in index.from(&start).enumerate() {
                if visited == store.options.chunk_keys_max || out.len() >= bytes_max {
                    self.next = Some(entry.key().into());
                    break;
                }
                if entry.save(self.at, &before, &mut out) {
                    before.clear();
                    before.extend_from_slice(entry.key());
                }
            }
        }
        Ok((!out.is_empty()).then(|| out.freeze()))
    }
}

impl<T: Tables> Store<T> {
    /// Opens a store and reads its index from the tables. If a compaction was accepted but not finished,
    /// [`Store::compact_step`] goes on with it.
    pub fn open(tables: T, options: StoreOptions) -> Result<Self, Fault> {
        Ok(Self::open_from(tables, options, None)?.0)
    }

    /// Like [`Store::open`], but with the help of a saved index: `saved` yields its pieces as [`Cut::piece`] made them.
    /// If it can't be used, the index is read from the tables, and the second result says why.
    pub fn open_from(
        tables: T,
        options: StoreOptions,
        saved: Option<&mut dyn Iterator<Item = Result<Bytes, Fault>>>,
    ) -> Result<(Self, Option<Unusable>), Fault> {
        let ((index, finished), unusable) = load_best(&tables, saved, options.unread_bytes_max)?;
        Ok((Self::new(tables, options, index, finished), unusable))
    }

    /// Begins to save the index of what is published. None while a compaction is running.
    pub fn cut(&self) -> Result<Option<Cut>, Fault> {
        let (at, compacted) = {
            let index = self.index();
            (index.published, index.compacted)
        };
        // The last step of a compaction changes the index before the tables. So the tables tell whether it has
        // finished.
        let idle = compaction_revision(&self.tables, FINISHED)? == compacted;
        Ok(idle.then(|| Cut { at, compacted, started: false, next: Some(Box::default()) }))
    }
}

/// Builds the index of `tables` from a saved index's pieces and the revisions after them. Also returns which
/// compaction was finished.
fn load_from<T: Tables>(
    tables: &T,
    pieces: &mut dyn Iterator<Item = Result<Bytes, Fault>>,
    unread_max: usize,
) -> Result<(KeyIndex, Revision), Unusable> {
    let (scheduled, finished) =
        (compaction_revision(tables, SCHEDULED)?, compaction_revision(tables, FINISHED)?);
    let first = pieces.next().ok_or_else(|| Unusable("file is empty".into()))??;
    let mut first = &first[..];
    let at = Revision(i64::try_from(take_varint(&mut first)?).map_err(|_| Malformed)?);
    let compacted = Revision((take_varint(&mut first)? as i64).wrapping_sub(1));
    if take_varint(&mut first).ok() != Some(FORMAT) {
        return Err(Unusable("another release has saved it".into()));
    }
    let newest = scheduled.max(finished);
    if !(compacted <= finished && newest <= at.max(compacted)) {
        return Err(Unusable(format!(
            "saved at revision {at} with compact revision {compacted}, but the backend has since been \
             compacted to {newest}"
        )));
    }
    let mut loader = Loader::new(at, |main, sub, tombstone| head(tables, main, sub, tombstone));
    for piece in pieces {
        loader.piece(&piece?)?;
    }
    let mut index = loader.finish(unread_max);
    index.published = at;
    let behind = SubRevision { main: Revision(at.0.saturating_add(1)), sub: 0 }.to_key(false);
    scan(tables, &behind, &mut index)?;
    if finished > compacted {
        compact(&mut index, finished);
    }
    index.compacted = newest;
    index.published = index.published.max(newest);
    Ok((index, finished))
}

/// Removes what a compaction hides. Its rows are removed already.
fn compact(index: &mut KeyIndex, to: Revision) {
    let mut next = Some(Box::default());
    while let Some(start) = next {
        next = index.compact(&start, to, usize::MAX, usize::MAX, &mut Vec::new());
    }
}

/// The details of a head that had a newer one when the saved index was made. They are read from its row; its size was saved.
fn head<T: Tables>(tables: &T, main: Revision, sub: u32, tombstone: bool) -> Result<Head, Unusable> {
    if tombstone {
        // A compaction may have removed the row since.
        let (created, version, lease) = (Revision(0), 0, LeaseId(0));
        return Ok(Head {
            main,
            sub,
            tombstone,
            created,
            version,
            lease,
            size: Size::default(),
            bytes: None,
        });
    }
    let at = SubRevision { main, sub: i64::from(sub) };
    let row = tables.get(Table::Rev, &at.to_key(false))?;
    let row = row.ok_or_else(|| Unusable(format!("revision {main}.{sub} is not in the backend")))?;
    let kv = decode(&row, at)?;
    let (created, version, lease) = (kv.created, kv.version, kv.lease);
    Ok(Head { main, sub, tombstone, created, version, lease, size: Size::default(), bytes: None })
}

/// Loads the index from the saved index if it can be used, else from the tables. Also returns why the saved index
/// can't be used.
fn load_best<T: Tables>(
    tables: &T,
    saved: Option<&mut dyn Iterator<Item = Result<Bytes, Fault>>>,
    unread_max: usize,
) -> Result<((KeyIndex, Revision), Option<Unusable>), Fault> {
    let unusable = match saved.map(|pieces| load_from(tables, pieces, unread_max)) {
        Some(Ok(loaded)) => return Ok((loaded, None)),
        Some(Err(unusable)) => Some(unusable),
        None => None,
    };
    Ok((load(tables, unread_max)?, unusable))
}

#[cfg(test)]
#[path = "saved_index_tests.rs"]
mod tests;
