//! A view of the backend in which each stored revision has its true length but is filled with zeros. The lengths come
//! from the key index, so the backup stream can compute the number of pages in a backup without reading the values.

use bytes::Bytes;

use super::{
    index::Older,
    rows::{FINISHED, compaction_revision},
    store::{Store, missing},
};
use crate::{
    error::Fault,
    table::{OneMoment, RowFn, Scan, Table, Tables},
    types::Revision,
};

/// The zeros that stand in for stored revisions. 32 KiB suffice, because the key index records only shorter lengths
/// exactly; longer rows are read from the backend.
static ZEROS: [u8; 32 << 10] = [0; _];

/// A backend view whose scans of the revisions table return zeros of each row's true length. All other reads, and rows
/// of 32 KiB or more, come from the wrapped view.
#[doc(hidden)]
pub struct Blank<'v, V> {
    view: &'v V,
    /// All revisions that the wrapped view contains, in ascending order.
    rows: Vec<Older>,
}

impl<T: Tables> Store<T> {
    /// Wraps a `view` of this store's backend so that scanning revisions yields their lengths without reading their
    /// values. Returns `None` if a compaction was in progress when the view was taken, or has begun since, or
    /// if the store is retired.
    #[doc(hidden)]
    pub fn blank_view<'v, V: OneMoment>(&self, view: &'v V) -> Result<Option<Blank<'v, V>>, Fault> {
        let finished = compaction_revision(view, FINISHED)?;
        if !self.has_all_revisions_since(finished) {
            return Ok(None);
        }
        let mut rows = self.collect_from_index(|entry, rows| rows.extend(entry.revisions()));
        // The index was unlocked between the chunks, so a compaction may have begun meanwhile.
        if !self.has_all_revisions_since(finished) {
            return Ok(None);
        }

        rows.sort_unstable_by_key(|row| (row.main, row.sub));
        // Drop the revisions that were added to the index after the view was taken.
        while let Some(last) = rows.last()
            && view.get(Table::Rev, &last.key())?.is_none()
        {
            rows.pop();
        }
        Ok(Some(Blank { view, rows }))
    }

    /// Returns whether the key index still has every revision that the compaction to `finished` has left.
    fn has_all_revisions_since(&self, finished: Revision) -> bool {
        finished == self.compacted() && !self.is_retired()
    }
}

impl<V> Blank<'_, V> {
    /// Returns how many revisions have a backend key below `key`.
    fn rows_before(&self, key: &[u8]) -> usize {
        self.rows.partition_point(|row| *row.key() < *key)
    }
}

impl<V: Tables> Tables for Blank<'_, V> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.view.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
        take: &mut RowFn<'_>,
    ) -> Result<(), Fault> {
        if table != Table::Rev {
            return self.view.scan(table, start, end, take);
        }

        let end_position = match end {
            Some(end) => self.rows_before(end),
            None => self.rows.len(),
        };
        for row in self.rows[..end_position].iter().skip(self.rows_before(start)) {
            let key = row.key();
            let value = if row.size.is_exact() {
                Bytes::from_static(&ZEROS[..row.size.bytes() as usize])
            } else {
                self.view.get(table, &key)?.ok_or_else(|| missing(row.at()))?
            };
            if take(&key, &value)? == Scan::Stop {
                break;
            }
        }
        Ok(())
    }
}
