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
//! Revisions after the saved index are read from the tables. Of those that a compaction has removed, only the `tombstones`
//! matter, and these are recorded.
//!
//! If a saved index can't be used, the start takes longer, but no answer changes: the index is read from the tables.

use std::sync::atomic::Ordering::SeqCst;

use bytes::{Bytes, BytesMut};

use super::{
    index::{Head, KeyIndex, Loader, Removed, Size},
    rows::{FINISHED, SCHEDULED, compaction_revision, decode, load, scan},
    saving::Occasion,
    store::{Store, StoreOptions},
    tombstones::{self, Tombstones},
    values::{Malformed, take_varint},
};
use crate::{
    error::Fault,
    table::{Batch, Table, Tables},
    types::{Revision, SubRevision},
    varint::put_varint,
};

/// The row of [`Table::Meta`] that names the saved index. The rows that begin so belong to this member alone, and go into
/// no snapshot of rows.
pub const SAVED_INDEX_KEY: &[u8] = b"kontiki_index";

/// The encoding of the entries. The first had no number, and no sizes. A release that records no tombstones does not know this
/// number, and so removes the index's name before it compacts.
const FORMAT: u64 = 3;
/// The same encoding, from a release that records no tombstones.
const FORMAT_WITHOUT_TOMBSTONES: u64 = 2;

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
        tombstones::forget_up_to(&mut batch, self.at);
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
    /// [`KeyIndex::changes`] at the beginning.
    changes: u64,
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
        self.has_cut.store(true, SeqCst);
        let (at, compacted, changes) = {
            let index = self.index();
            (index.published, index.compacted, index.changes)
        };
        // The last step of a compaction changes the index before the tables. So the tables tell whether it has
        // finished.
        let idle = compaction_revision(&self.tables, FINISHED)? == compacted;
        Ok(idle.then(|| Cut { at, compacted, changes, started: false, next: Some(Box::default()) }))
    }

    /// Notes that the tables name the saved index of `cut`.
    pub(crate) fn note_saved(&self, cut: &Cut) {
        self.saved_changes.store(cut.changes, SeqCst);
    }

    /// Whether the index is to be saved now.
    pub(crate) fn is_due_for_saving(&self, occasion: Occasion) -> Result<bool, Fault> {
        let Some(saved) = SavedIndexName::load(&self.tables)? else { return Ok(true) };
        let index = self.index();
        let unsaved = index.changes - self.saved_changes.load(SeqCst);
        Ok(saved.at != index.published && occasion.is_due(unsaved, index.keys() as u64))
    }

    /// The revision after which removed tombstones must be recorded; None if no index is saved, or about to be.
    pub(super) fn records_tombstones_after(&self) -> Result<Option<Revision>, Fault> {
        let saved = SavedIndexName::load(&self.tables)?.map(|name| name.at);
        Ok(saved.or(self.has_cut.load(SeqCst).then_some(Revision(0))))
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
    let has_tombstones = match take_varint(&mut first) {
        Ok(FORMAT) => true,
        Ok(FORMAT_WITHOUT_TOMBSTONES) => false,
        _ => return Err(Unusable("another release has saved it".into())),
    };
    let newest = scheduled.max(finished);
    let is_overtaken = newest > at.max(compacted);
    if compacted > finished || is_overtaken && !has_tombstones {
        return Err(Unusable(format!(
            "saved at revision {at} with compact revision {compacted}, but the backend has since been \
             compacted to {newest}"
        )));
    }
    let mut loader = Loader::new(at, |main, sub, tombstone| head(tables, main, sub, tombstone, is_overtaken));
    for piece in pieces {
        loader.piece(&piece?)?;
    }
    let mut index = loader.finish(unread_max);
    index.published = at;
    let behind = SubRevision { main: Revision(at.0.saturating_add(1)), sub: 0 }.to_key(false);
    scan(tables, &behind, Tombstones::after(tables, at)?, &mut index)?;
    if !has_tombstones {
        // The next compaction makes the file useless, so it is replaced at the first occasion.
        index.changes += index.keys() as u64;
    }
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
        next = index.compact(&start, to, usize::MAX, 1, &mut Removed::default());
    }
}

/// The details of a head that had a newer one when the saved index was made. They are read from its row; its size was saved.
/// A compaction that has overtaken the saved index may have removed the row, and then the details are not needed.
fn head<T: Tables>(
    tables: &T,
    main: Revision,
    sub: u32,
    tombstone: bool,
    is_overtaken: bool,
) -> Result<Head, Unusable> {
    let bare = Head { tombstone, ..Head::tombstone(main, sub, Size::default()) };
    let at = SubRevision { main, sub: i64::from(sub) };
    match tables.get(Table::Rev, &at.to_key(false))? {
        Some(row) => {
            let kv = decode(&row, at)?;
            Ok(Head { created: kv.created, version: kv.version, lease: kv.lease, ..bare })
        }
        None if tombstone || is_overtaken => Ok(bare),
        None => Err(Unusable(format!("revision {main}.{sub} is not in the backend"))),
    }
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
