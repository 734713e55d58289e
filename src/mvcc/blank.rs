//! A view of the tables whose revisions have their true lengths and no contents. The key index knows those, so a backup's pages
//! can be counted without reading them.

use bytes::Bytes;

use super::{
    index::Older,
    rows::{FINISHED, compaction_revision},
    store::{Store, missing},
};
use crate::{
    error::Fault,
    table::{OneMoment, RowFn, Scan, Table, Tables},
};

/// The index knows shorter lengths exactly.
static ZEROS: [u8; 32 << 10] = [0; _];

/// Scans of revisions return zeros; all else comes from the view.
pub(crate) struct Blank<'v, V> {
    view: &'v V,
    /// Sorted.
    rows: Vec<Older>,
}

impl<T: Tables> Store<T> {
    /// Blanks a `view` of this store's tables. None if a compaction was running in it, or has begun since.
    pub(crate) fn blank<'v, V: OneMoment>(&self, view: &'v V) -> Result<Option<Blank<'v, V>>, Fault> {
        let finished = compaction_revision(view, FINISHED)?;
        let is_whole = || finished == self.compacted();
        let rows = is_whole().then(|| self.collect(|entry, rows| rows.extend(entry.revisions())));
        let Some(mut rows) = rows.filter(|_| is_whole()) else { return Ok(None) };
        rows.sort_unstable_by_key(|row| (row.main, row.sub));
        // The index also has what was written after the view.
        while let Some(last) = rows.last()
            && view.get(Table::Rev, &last.key())?.is_none()
        {
            rows.pop();
        }
        Ok(Some(Blank { view, rows }))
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
        let position = |key: &[u8]| self.rows.partition_point(|row| *row.key() < *key);
        for row in self.rows.iter().take(end.map_or(usize::MAX, position)).skip(position(start)) {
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
