//! Checks a running store's key index against one freshly loaded from the same backend rows. It is built only with the
//! `internals` feature, for the simulator to find errors in the incrementally maintained state.

use std::sync::atomic::Ordering;

use super::{Account, Entry, KeyIndex, Size, cache_size};
use crate::{
    error::Fault,
    mvcc::{
        Store,
        survey::{Sizes, Walk},
    },
    table::{Scan, Table, Tables},
    types::Revision,
};

/// How many of the latest revisions the audit verifies the index's cached key counts at.
const COUNTED_REVISIONS: usize = 16;

impl<T: Tables> Store<T> {
    /// Panics if this store's in-memory state differs from that of `fresh`, which was just loaded from the same backend
    /// rows. All writes must have been published.
    pub(crate) fn audit(&self, fresh: &Store<impl Tables>) -> Result<(), Fault> {
        let is_compacted = fresh.compaction_finished() == fresh.compacted();
        assert_eq!(
            (self.revision(), self.compacted()),
            (fresh.revision(), fresh.compacted()),
            "derived/revisions"
        );
        if is_compacted {
            fresh.audit_survey()?;
        }
        let index = self.index();
        let loaded = fresh.index();
        index.audit_entries(&loaded, is_compacted);
        index.audit_sums(&loaded);
        assert_eq!(self.has_quotas.load(Ordering::Relaxed), !loaded.quotas.0.is_empty(), "derived/quotas");
        for entry in index.from(b"").filter(|entry| entry.bytes.is_some()) {
            assert_eq!(
                entry.bytes,
                fresh.tables.get(Table::Rev, &entry.at().to_key(entry.tombstone))?,
                "derived/value"
            );
        }
        Ok(())
    }

    /// Panics unless the revision count and total size that a [`Walk`] over the key index reports match the backend
    /// rows.
    fn audit_survey(&self) -> Result<(), Fault> {
        let mut walk = Walk::under(b"");
        let mut reported = Sizes::default();
        while walk.step(self, |key| reported += key.sizes) {}
        let mut rows = 0;
        let mut bytes = 0;
        self.tables.scan(Table::Rev, b"", None, &mut |_, row| {
            rows += 1;
            bytes += Size::of(row.len()).bytes();
            Ok(Scan::Continue)
        })?;
        assert_eq!(
            (reported.keys + reported.history_revisions, reported.all_bytes()),
            (rows, bytes),
            "derived/sizes"
        );
        Ok(())
    }
}

impl KeyIndex {
    /// Panics if the entries of this index differ from those of `fresh`. A compaction removes revisions from the index
    /// before it deletes their rows, so unless it has finished (`is_compacted`), only revisions visible to readers are
    /// compared.
    fn audit_entries(&self, fresh: &Self, is_compacted: bool) {
        let describe = |entry: &Entry| {
            let visible: Vec<_> = entry.visible(fresh.compacted, fresh.published).collect();
            if !is_compacted && visible.is_empty() {
                return None;
            }
            let past = if is_compacted { entry.older().to_vec() } else { Vec::new() };
            let head = (entry.as_older(), entry.created, entry.version, entry.lease);
            Some((entry.key.escape_ascii().to_string(), head, visible, past))
        };

        let mut loaded = fresh.from(b"").filter_map(describe);
        for held in self.from(b"").filter_map(describe) {
            assert_eq!(Some(held), loaded.next(), "derived/key");
        }
        assert_eq!(None, loaded.next(), "derived/key");
        assert!(self.from(b"").all(|entry| self.get(&entry.key).is_some()), "derived/key: one is not found");
    }

    fn audit_sums(&self, fresh: &Self) {
        let cached_bytes: usize = self.from(b"").map(|entry| cache_size(entry.bytes())).sum();
        assert_eq!(self.cached_bytes(), cached_bytes, "derived/cached-bytes");

        let readable = fresh.compacted.0.max(1)..=fresh.published.0;
        for revision in readable.rev().take(COUNTED_REVISIONS) {
            self.root.audit_tallies(Revision(revision));
        }

        assert!(self.quotas.0.keys().eq(fresh.quotas.0.keys()), "derived/quotas");
        for (prefix, account) in &self.quotas.0 {
            let mut counted = Account::default();
            counted.quota.limits = fresh.quotas.0[prefix].quota.limits;
            for entry in self.from(prefix).take_while(|entry| entry.key.starts_with(prefix)) {
                counted.add_key(entry, self.compacted);
            }
            assert_eq!(account.quota, counted.quota, "derived/quotas");
        }
    }
}
