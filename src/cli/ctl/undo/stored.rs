//! Reads the keys of a past revision in key order from a snapshot file or a restored archive, for `ctl undo`.
//!
//! A snapshot is ordered by revision, not by key. One scan over it finds the newest change of each key, for as many of
//! the lowest keys as fit into a fixed amount of memory. Further scans find the remaining keys.

use std::{collections::BTreeMap, ops::RangeInclusive};

use bytes::Bytes;

use super::{deletions::Deletions, plan::Page};
use crate::{
    error::Fault,
    mvcc::{self, FINISHED, KvBytes, KvRef, SCHEDULED},
    table::{Scan, Table, Tables},
    types::{KeyRange, NodeId, Revision, SubRevision},
};

const INDEX_BYTES_MAX: usize = 64 << 20;
/// The estimated memory overhead of one entry in the in-memory key index, in bytes, excluding the key itself.
const INDEX_ENTRY_BYTES: usize = 80;
const PAGE_BYTES: usize = 1 << 20;

/// The backend of a snapshot file or a restored archive, opened for reading past revisions.
pub struct Stored {
    tables: Box<dyn Tables>,
    /// How messages refer to the backup, such as `the snapshot "backup.db"`.
    pub name: String,
    /// The revisions that can be read from the backup, from its compaction revision to its latest.
    pub revisions: RangeInclusive<Revision>,
}

impl Stored {
    pub fn new(tables: impl Tables + 'static, name: String) -> Result<Self, Fault> {
        let scheduled = mvcc::compaction_revision(&tables, SCHEDULED)?;
        let finished = mvcc::compaction_revision(&tables, FINISHED)?;
        let oldest = scheduled.max(finished).max(Revision(1));

        let mut stored = Self { tables: Box::new(tables), name, revisions: oldest..=oldest };
        let mut newest = oldest;
        stored.for_each_change(oldest..=Revision(i64::MAX), &mut |at, _, _| newest = at.main)?;
        stored.revisions = oldest..=newest;
        Ok(stored)
    }

    /// Returns the member ids of the cluster from which the snapshot was taken.
    pub fn members(&self) -> Result<Vec<NodeId>, Fault> {
        let mut members = Vec::new();
        self.tables.scan(Table::Members, b"", None, &mut |id, _| {
            if let Ok(id) = String::from_utf8_lossy(id).parse::<NodeId>() {
                members.push(id);
            }
            Ok(Scan::Continue)
        })?;
        Ok(members)
    }

    /// Adds to `deletions` every deletion of a key in `range` that the snapshot records at revision `since` or later.
    pub fn find_deletions(
        &self,
        range: &KeyRange,
        since: Revision,
        deletions: &mut Deletions,
    ) -> Result<(), Fault> {
        let first = since.max(*self.revisions.start());
        self.for_each_change(first..=*self.revisions.end(), &mut |at, key, deleted| {
            if deleted && range.contains(key) {
                deletions.add(at.main, key);
            }
        })
    }

    /// Calls `each` for every change in `revisions`, in order, with the change's main and sub revision, its key, and
    /// whether it is a deletion.
    fn for_each_change(
        &self,
        revisions: RangeInclusive<Revision>,
        each: &mut dyn FnMut(SubRevision, &[u8], bool),
    ) -> Result<(), Fault> {
        let start = SubRevision { main: *revisions.start(), sub: 0 }.to_key(false);
        self.tables.scan(Table::Rev, &start, None, &mut |row, bytes| {
            let (at, deleted) = SubRevision::from_key(row).ok_or_else(|| self.unreadable(row))?;
            let kv = KvRef::decode(bytes).map_err(|_| self.unreadable(row))?;
            if at.main > *revisions.end() {
                return Ok(Scan::Stop);
            }
            each(at, kv.key, deleted);
            Ok(Scan::Continue)
        })
    }

    fn unreadable(&self, row: &[u8]) -> Fault {
        Fault::corrupt(format!("{} is corrupt: failed to decode revision {row:02x?}", self.name))
    }
}

/// A cursor that reads the keys of a range at one revision from a snapshot, one page at a time and with bounded memory.
pub struct StoredPages {
    stored: Stored,
    revision: Revision,
    /// The part of the key range that later scans of the snapshot must still cover, or `None` if all of it has been
    /// scanned.
    unread: Option<KeyRange>,
    /// The keys found by the last scan that have not been returned in a page yet, each with the revision under which
    /// its value is stored.
    index: BTreeMap<Box<[u8]>, SubRevision>,
    index_bytes_max: usize,
}

impl StoredPages {
    pub fn new(stored: Stored, range: &KeyRange, revision: Revision) -> Self {
        assert!(stored.revisions.contains(&revision), "the snapshot lacks revision {revision}");
        let unread = Some(range.clone());
        let index = BTreeMap::new();
        Self { stored, revision, unread, index, index_bytes_max: INDEX_BYTES_MAX }
    }

    pub fn next(&mut self) -> Result<Page, Fault> {
        while self.index.is_empty()
            && let Some(range) = self.unread.take()
        {
            self.scan_next_keys(range)?;
        }
        let mut page = Page::default();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some((_, at)) = self.index.pop_first()
        {
            let row = at.to_key(false);
            let found = self.stored.tables.get(Table::Rev, &row)?;
            bytes += INDEX_ENTRY_BYTES + found.as_ref().map_or(0, Bytes::len);
            let kv = found.and_then(|bytes| KvBytes(bytes).decode().ok());
            page.keys.push_back(kv.ok_or_else(|| self.stored.unreadable(&row))?);
        }
        page.last = self.index.is_empty() && self.unread.is_none();
        Ok(page)
    }

    /// Scans the snapshot once, and fills `index` with as many of the lowest keys of `range` as fit. Sets `unread` to
    /// the rest of the range.
    fn scan_next_keys(&mut self, range: KeyRange) -> Result<(), Fault> {
        let index = &mut self.index;
        let bytes_max = self.index_bytes_max;
        // This key and those after it are left to the next pass.
        let mut deferred = None::<Box<[u8]>>;
        let mut bytes = 0;
        self.stored.for_each_change(Revision(0)..=self.revision, &mut |at, key, deleted| {
            if !range.contains(key) || deferred.as_deref().is_some_and(|deferred| key >= deferred) {
                return;
            }
            if deleted {
                if index.remove(key).is_some() {
                    bytes -= entry_bytes(key);
                }
            } else if index.insert(key.into(), at).is_none() {
                bytes += entry_bytes(key);
            }
            // One key always stays, so that each pass makes progress.
            while bytes > bytes_max
                && index.len() > 1
                && let Some((last, _)) = index.pop_last()
            {
                bytes -= entry_bytes(&last);
                deferred = Some(last);
            }
        })?;
        self.unread = deferred.map(|start| KeyRange { start: start.into(), ..range });
        Ok(())
    }
}

/// Returns the estimated memory that `key` takes in the key index, in bytes.
fn entry_bytes(key: &[u8]) -> usize {
    key.len() + INDEX_ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        storage::{Backend as _, MemBackend},
        table::Batch,
    };

    proptest! {
        #[test]
        fn keys_of_a_revision_are_found_with_any_index_size(
            changes in prop::collection::vec((0..20u8, prop::option::weighted(0.7, any::<u8>())), 1..60),
            asked: prop::sample::Index, index_keys in 0..25usize,
        ) {
            let range = KeyRange::from_wire(vec![3].into(), vec![17].into());
            let asked = asked.index(changes.len());
            let mut batch = Batch::default();
            let mut expected = BTreeMap::new();
            for (n, (key, value)) in changes.iter().enumerate() {
                let at = SubRevision { main: Revision(n as i64 + 2), sub: 0 };
                let kv = KvRef { key: &[*key], value: value.as_slice(), ..KvRef::default() };
                batch.put(Table::Rev, at.to_key(value.is_none()), kv.encode().0);
                if n <= asked && range.contains(kv.key) {
                    expected.insert(*key, *value);
                }
            }
            let tables = MemBackend::new();
            tables.write(batch)?;
            let stored = Stored::new(tables, String::new())?;
            prop_assert_eq!(&stored.revisions, &(Revision(1)..=Revision(changes.len() as i64 + 1)));
            let mut pages = StoredPages::new(stored, &range, Revision(asked as i64 + 2));
            pages.index_bytes_max = index_keys * (INDEX_ENTRY_BYTES + 1);
            let mut found = Vec::new();
            let mut last = false;
            while !last {
                let page = pages.next()?;
                prop_assert!(page.keys.len() <= index_keys.max(1));
                found.extend(page.keys.iter().map(|kv| (kv.key[0], kv.value[0])));
                last = page.last;
            }
            let expected: Vec<_> = expected.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
