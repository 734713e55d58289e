//! Detects whether two clusters have written to one timeline, which can happen if a data directory was copied.
//! Restores, `utl archive verify` and the archiver use it.
//!
//! The deltas of two such clusters overlap, but so do those of two members of one cluster. Only comparing the entries
//! distinguishes the two cases.

use std::collections::BTreeSet;

use super::{
    catalog::Timeline, delta::Delta, keys::BackupKeys, names::DeltaName, point::Link, store::ArchiveStore,
    verify::ReadAhead,
};
use crate::types::Index;

/// A delta, and the links (index and digest) of entries within its range that are known from other deltas or from the
/// log. Comparing them with the delta's contents reveals whether two clusters wrote to the timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Overlap {
    pub delta: DeltaName,
    links: Vec<Link>,
}

impl Overlap {
    /// Finds the `deltas` whose range contains the boundary of another delta or the entry `known`. Returns them sorted
    /// by their first entry.
    pub fn among(deltas: &[DeltaName], known: Option<Link>) -> Vec<Self> {
        let all: BTreeSet<Link> =
            deltas.iter().flat_map(|name| [name.after, name.link()]).chain(known).collect();
        let mut overlaps = Vec::new();
        for &delta in deltas {
            // Links sort by index first, so the digest 0 gives the lowest link at an index.
            let start = Link { index: delta.after.index.next(), digest: 0 };
            let end = Link { index: delta.end.index.next(), digest: 0 };
            let links: Vec<_> = all.range(start..end).copied().filter(|link| *link != delta.link()).collect();
            if !links.is_empty() {
                overlaps.push(Self { delta, links });
            }
        }
        overlaps.sort_by_key(|overlap| overlap.delta.after);
        overlaps
    }

    /// Returns the index of the delta's first entry if its decoded `contents` contradict one of the known links. Two
    /// cluster histories may then differ from that entry on.
    pub fn fork(&self, contents: &Delta) -> Option<Index> {
        let is_contradicted = self.links.iter().any(|link| contents.contradicts(*link));
        if is_contradicted { Some(self.delta.after.index.next()) } else { None }
    }
}

/// Returns the first index, up to `until`, from which two clusters may have written to `timeline`. Deltas that can't be
/// read are skipped, because old damage or a retired key must not block a restore.
pub(crate) async fn find_fork(
    store: &dyn ArchiveStore,
    keys: &BackupKeys,
    timeline: &Timeline,
    until: Index,
) -> Option<Index> {
    let conflict = timeline.conflict().filter(|index| *index <= until);
    let mut overlaps = Overlap::among(&timeline.deltas, None);
    overlaps.retain(|overlap| overlap.delta.after.index < conflict.unwrap_or(until));
    overlaps.retain(|overlap| keys.can_read(overlap.delta.key));
    let names: Vec<_> = overlaps.iter().map(|overlap| overlap.delta).collect();
    let mut deltas = ReadAhead::deltas(store, &names);
    for overlap in overlaps {
        if let Ok(Ok(contents)) = deltas.delta(&overlap.delta, keys).await
            && let Some(fork) = overlap.fork(&contents)
        {
            return Some(fork);
        }
    }
    conflict
}
