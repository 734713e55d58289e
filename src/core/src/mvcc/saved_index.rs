//! Saves the key index to a file and loads it again, so that startup does not have to read every revision.
//!
//! ```text
//!   running    Cut ──► chunk, chunk, … ──► a file ──► the file's name in the backend
//!   starting   the backend names a file ──► its chunks, then the revisions after it
//! ```
//!
//! The saved index is the index as it was at one published revision, while no compaction was running. It is written in
//! chunks, and the index is locked only briefly for each, so that writes can continue. When the file is durable, its
//! name is stored in the backend ([`SAVED_INDEX_KEY`]). After a crash the backend contains a prefix of the writes made
//! to it, so a backend that has the name also has the revisions and the compaction that the saved index is based on.
//!
//! Revisions after the saved index are read from the backend. Of those that a compaction has removed, only the
//! tombstones matter, and the `tombstones` module records them.
//!
//! If a saved index can't be used, the index is rebuilt from the backend. Startup then takes longer, but no response
//! changes.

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

/// The key in [`Table::Meta`] under which the name of the saved key index is stored. Rows whose keys have this prefix
/// are local to the member, and are omitted when a snapshot is sent as rows.
pub const SAVED_INDEX_KEY: &[u8] = b"kontiki_index";

/// The format version of the saved key index. The first format had no version number and no sizes. A release that does
/// not record compacted tombstones rejects this version, and so removes the saved index's name before it compacts.
const FORMAT: u64 = 3;
/// The format version written by releases that don't record compacted tombstones. Its entries are encoded as in
/// [`FORMAT`].
const FORMAT_WITHOUT_TOMBSTONES: u64 = 2;

/// Identifies a file with a saved key index. The backend stores this name to mark the file as usable at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedIndexName {
    /// The revision at which the saved index was made.
    pub at: Revision,
    /// The checksum of the saved index file's contents.
    pub checksum: u32,
}

impl SavedIndexName {
    /// Reads the name of the saved key index from the backend. Returns `None` if there is none, or if it has an unknown
    /// format.
    pub fn load(tables: &impl Tables) -> Result<Option<Self>, Fault> {
        let Some(row) = tables.get(Table::Meta, SAVED_INDEX_KEY)? else { return Ok(None) };
        let Some((at, checksum)) = row.split_first_chunk() else { return Ok(None) };
        let Ok(checksum) = checksum.try_into() else { return Ok(None) };
        let at = Revision(i64::from_be_bytes(*at));
        let checksum = u32::from_be_bytes(checksum);
        Ok(Some(Self { at, checksum }))
    }

    /// Returns a write batch that removes the saved key index's name from the backend, so that the file is no longer
    /// used.
    pub fn forget() -> Batch {
        let mut batch = Batch::default();
        batch.delete(Table::Meta, SAVED_INDEX_KEY);
        batch
    }

    /// Returns a write batch that stores this name in the backend, and drops the tombstone records that the saved index
    /// makes unnecessary. Write it only after the file is durable.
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

/// The state of saving the key index as of one revision. [`Cut::next_chunk`] produces the file's contents chunk by
/// chunk.
#[derive(Debug)]
pub struct Cut {
    at: Revision,
    compacted: Revision,
    /// The value of [`KeyIndex::changes`] when saving began.
    changes: u64,
    started: bool,
    /// The key at which saving resumes; `None` once all keys are saved.
    next: Option<Box<[u8]>>,
}

/// The error when a compaction is published while the key index is being saved. The partly written index must be
/// discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overtaken;

impl Cut {
    /// Returns the revision as of which the key index is being saved.
    pub fn at(&self) -> Revision {
        self.at
    }

    /// Encodes the next chunk of the saved index, beginning with a header chunk. Returns `None` when the index is
    /// complete.
    pub fn next_chunk<T: Tables>(&mut self, store: &Store<T>) -> Result<Option<Bytes>, Overtaken> {
        let mut out = BytesMut::new();
        if !self.started {
            self.started = true;
            put_varint(&mut out, self.at.0 as u64);
            // The compact revision is -1 in a store that was never compacted.
            put_varint(&mut out, (self.compacted.0 + 1) as u64);
            put_varint(&mut out, FORMAT);
            return Ok(Some(out.freeze()));
        }

        let mut previous_key: Vec<u8> = Vec::new();
        let bytes_max = store.options.chunk_bytes_max;
        while out.len() < bytes_max
            && let Some(start) = self.next.take()
        {
            let index = store.index();
            if index.compacted != self.compacted || store.is_retired() {
                return Err(Overtaken);
            }
            for (visited, entry) in index.from(&start).enumerate() {
                if visited == store.options.chunk_keys_max || out.len() >= bytes_max {
                    self.next = Some(entry.key().into());
                    break;
                }
                if entry.save(self.at, &previous_key, &mut out) {
                    previous_key.clear();
                    previous_key.extend_from_slice(entry.key());
                }
            }
        }

        if out.is_empty() {
            return Ok(None);
        }
        Ok(Some(out.freeze()))
    }
}

impl<T: Tables> Store<T> {
    /// Opens a store, building its key index from all revisions in the backend. If a compaction was scheduled but not
    /// finished, [`Store::compact_step`] resumes it.
    pub fn open(tables: T, options: StoreOptions) -> Result<Self, Fault> {
        let (store, _) = Self::open_from(tables, options, None)?;
        Ok(store)
    }

    /// Opens a store like [`Store::open`], but loads the key index from `saved`, which yields the chunks that
    /// [`Cut::next_chunk`] produced. If the saved index can't be used, the index is built from the backend, and the
    /// second result gives the reason.
    pub fn open_from(
        tables: T,
        options: StoreOptions,
        saved: Option<&mut dyn Iterator<Item = Result<Bytes, Fault>>>,
    ) -> Result<(Self, Option<Unusable>), Fault> {
        let mut unusable = None;
        if let Some(chunks) = saved {
            match load_from(&tables, chunks, options.unread_bytes_max) {
                Ok((index, finished)) => return Ok((Self::new(tables, options, index, finished), None)),
                Err(reason) => unusable = Some(reason),
            }
        }

        let (index, finished) = load(&tables, options.unread_bytes_max)?;
        Ok((Self::new(tables, options, index, finished), unusable))
    }

    /// Begins saving the key index as of the published revision. Returns `None` while a compaction is running.
    pub fn cut(&self) -> Result<Option<Cut>, Fault> {
        self.has_cut.store(true, SeqCst);
        let (at, compacted, changes) = {
            let index = self.index();
            (index.published, index.compacted, index.changes)
        };
        // The last step of a compaction changes the index before the backend, so only the backend shows whether it has
        // finished.
        if compaction_revision(&self.tables, FINISHED)? != compacted {
            return Ok(None);
        }
        Ok(Some(Cut { at, compacted, changes, started: false, next: Some(Box::default()) }))
    }

    /// Records that the index saved by `cut` is registered in the backend, so that only later changes count as unsaved.
    #[doc(hidden)]
    pub fn note_saved(&self, cut: &Cut) {
        self.saved_changes.store(cut.changes, SeqCst);
    }

    /// Returns a write batch that removes the saved index's name and the tombstone records that it needs, and makes
    /// compactions record no more. No save may be in progress.
    #[doc(hidden)]
    pub fn give_up_saved_index(&self) -> Batch {
        self.has_cut.store(false, SeqCst);
        let mut batch = SavedIndexName::forget();
        tombstones::forget_up_to(&mut batch, self.revision());
        batch
    }

    /// Returns whether the key index should be saved on this `occasion`: there is no saved index, or enough keys have
    /// changed since it was saved.
    #[doc(hidden)]
    pub fn is_due_for_saving(&self, occasion: Occasion) -> Result<bool, Fault> {
        let Some(saved) = SavedIndexName::load(&self.tables)? else { return Ok(true) };
        let index = self.index();
        let unsaved = index.changes - self.saved_changes.load(SeqCst);
        Ok(saved.at != index.published && occasion.is_due(unsaved, index.keys() as u64))
    }

    /// Returns the revision after which a compaction must record the tombstones that it removes, so that the saved
    /// index stays usable. Returns `None` if no index is saved or being saved.
    pub(super) fn records_tombstones_after(&self) -> Result<Option<Revision>, Fault> {
        match SavedIndexName::load(&self.tables)? {
            Some(saved) => Ok(Some(saved.at)),
            // The first save may be in progress. Its revision is not known here, so all tombstones are recorded.
            None if self.has_cut.load(SeqCst) => Ok(Some(Revision(0))),
            None => Ok(None),
        }
    }
}

/// Builds the key index from the chunks of a saved index and the later revisions in the backend. Also returns the
/// revision of the last finished compaction.
fn load_from<T: Tables>(
    tables: &T,
    chunks: &mut dyn Iterator<Item = Result<Bytes, Fault>>,
    unread_max: usize,
) -> Result<(KeyIndex, Revision), Unusable> {
    let scheduled = compaction_revision(tables, SCHEDULED)?;
    let finished = compaction_revision(tables, FINISHED)?;

    let Some(first_chunk) = chunks.next() else { return Err(Unusable("file is empty".into())) };
    let first_chunk = first_chunk?;
    let mut header = &first_chunk[..];
    let at = Revision(i64::try_from(take_varint(&mut header)?).map_err(|_| Malformed)?);
    let compacted = Revision((take_varint(&mut header)? as i64).wrapping_sub(1));
    let has_tombstones = match take_varint(&mut header) {
        Ok(FORMAT) => true,
        Ok(FORMAT_WITHOUT_TOMBSTONES) => false,
        _ => return Err(Unusable("another release has saved it".into())),
    };

    let newest = scheduled.max(finished);
    let is_overtaken = newest > at.max(compacted);
    if compacted > finished || (is_overtaken && !has_tombstones) {
        return Err(Unusable(format!(
            "saved at revision {at} with compact revision {compacted}, but the backend has since been \
             compacted to {newest}"
        )));
    }

    let mut loader =
        Loader::new(at, |main, sub, tombstone| load_head(tables, main, sub, tombstone, is_overtaken));
    for chunk in chunks {
        loader.add_chunk(&chunk?)?;
    }
    let mut index = loader.finish(unread_max);
    index.published = at;

    let first_unsaved_row = SubRevision { main: Revision(at.0.saturating_add(1)), sub: 0 }.to_key(false);
    let removed = Tombstones::after(tables, at)?;
    scan(tables, &first_unsaved_row, removed, &mut index)?;

    if !has_tombstones {
        // The next compaction makes the file useless, so count all keys as changed to have it replaced at the first
        // opportunity.
        index.changes += index.keys() as u64;
    }
    if finished > compacted {
        compact(&mut index, finished);
    }
    index.compacted = newest;
    index.published = index.published.max(newest);
    Ok((index, finished))
}

/// Applies a compaction to revision `to` to the key index alone. The backend rows have already been deleted.
fn compact(index: &mut KeyIndex, to: Revision) {
    let mut next = Some(Box::default());
    while let Some(start) = next {
        next = index.compact(&start, to, usize::MAX, 1, &mut Removed::default());
    }
}

/// Reads a key's create revision, version and lease at revision `main`.`sub` from the backend. The saved index omits
/// them for keys that changed while it was being written. If a later compaction has passed the saved index
/// (`is_overtaken`), the row may be gone, and then they are not needed.
fn load_head<T: Tables>(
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

#[cfg(test)]
#[path = "saved_index_tests.rs"]
mod tests;
