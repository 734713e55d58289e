//! Records the tombstones that compactions have removed since the key index was saved, which keeps the saved index
//! usable.
//!
//! A compaction removes all rows of a deleted key, while the saved index may still list that key as live. So the batch
//! that removes such a tombstone also records it in the meta table, and startup replays the records in order with the
//! revisions. Saving the index again makes the records unnecessary.

use std::collections::VecDeque;

use super::index::{Head, KeyIndex, Size};
use crate::{
    error::Fault,
    table::{Batch, Scan, Table, Tables, Write},
    types::{Revision, SubRevision},
};

/// The key prefix of the meta rows that record compacted tombstones. The tombstone's revision follows the prefix, and
/// the row's value is the deleted key.
const PREFIX: &[u8] = b"kontiki_index/";

fn row_of(at: SubRevision) -> Vec<u8> {
    [PREFIX, &at.to_key(false)].concat()
}

fn first_row_after(revision: Revision) -> Vec<u8> {
    row_of(SubRevision { main: Revision(revision.0.saturating_add(1)), sub: 0 })
}

/// Returns the corruption error for the record of a tombstone that can't be added to the key index.
fn out_of_order(at: SubRevision) -> Fault {
    Table::Meta.unreadable(&row_of(at), "it does not follow its key's revisions")
}

pub(super) fn record(batch: &mut Batch, at: SubRevision, key: Box<[u8]>) {
    batch.put(Table::Meta, row_of(at), key);
}

/// Adds to `batch` the deletion of the tombstone records up to `revision`, which an index saved at that revision does
/// not need.
pub(super) fn forget_up_to(batch: &mut Batch, revision: Revision) {
    let end = first_row_after(revision);
    batch.writes.push(Write::DeleteRange(Table::Meta, PREFIX.into(), end.into()));
}

/// The tombstones that compactions removed after the key index was saved, each with its deleted key, oldest first.
#[derive(Default)]
pub(super) struct Tombstones(VecDeque<(SubRevision, Box<[u8]>)>);

impl Tombstones {
    pub fn after(tables: &impl Tables, revision: Revision) -> Result<Self, Fault> {
        let mut found = VecDeque::new();
        tables.scan(Table::Meta, &first_row_after(revision), None, &mut |row, key| {
            let Some(at) = row.strip_prefix(PREFIX) else { return Ok(Scan::Stop) };
            let (at, _) =
                SubRevision::from_key(at).ok_or_else(|| Table::Meta.unreadable(row, "invalid revision"))?;
            found.push_back((at, key.into()));
            Ok(Scan::Continue)
        })?;
        Ok(Self(found))
    }

    /// Moves the recorded tombstones before revision `end` into `index`, or all of them if `end` is `None`.
    pub fn replay(&mut self, end: Option<SubRevision>, index: &mut KeyIndex) -> Result<(), Fault> {
        while let Some((at, key)) = self.0.pop_front_if(|(at, _)| end.is_none_or(|end| *at < end)) {
            let sub = u32::try_from(at.sub).map_err(|_| out_of_order(at))?;
            let head = Head::tombstone(at.main, sub, Size::default());
            index.push(&key, head).map_err(|_| out_of_order(at))?;
        }
        Ok(())
    }
}
