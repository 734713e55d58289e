//! Finds out whether two clusters have written to one timeline, as copies of a data directory can.
//!
//! Their deltas overlap, but so do those of two members of one cluster. Only the entries tell the two cases apart.

use std::collections::BTreeSet;

use super::{
    catalog::Timeline, delta::Delta, names::DeltaName, point::Link, store::ArchiveStore, verify::ReadAhead,
};
use crate::types::Index;

/// A delta, and entries within its range that are known from elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Overlap {
    pub delta: DeltaName,
    links: Vec<Link>,
}

impl Overlap {
    /// The overlaps of `deltas` with each other and with the entry `known`, by their first entry.
    pub fn among(deltas: &[DeltaName], known: Option<Link>) -> Vec<Self> {
        let all: BTreeSet<Link> =
            deltas.iter().flat_map(|name| [name.after, name.link()]).chain(known).collect();
        let after = |index: Index| Link { index: index.next(), digest: 0 };
        let of = |&delta: &DeltaName| {
            let within = all.range(after(delta.after.index)..after(delta.end.index));
            let links: Vec<_> = within.copied().filter(|link| *link != delta.link()).collect();
            (!links.is_empty()).then_some(Self { delta, links })
        };
        let mut overlaps: Vec<_> = deltas.iter().filter_map(of).collect();
        overlaps.sort_by_key(|overlap| overlap.delta.after);
        overlaps
    }

    /// The first entry at which two histories may differ, if the delta's `contents` show that there are two.
    pub fn fork(&self, contents: &Delta) -> Option<Index> {
        self.links.iter().any(|link| contents.contradicts(*link)).then(|| self.delta.after.index.next())
    }
}

/// The first entry, up to `until`, from which two clusters may have written the timeline. A delta that can't be read is no
/// evidence: old damage must not block a restore.
pub(crate) async fn find_fork(store: &dyn ArchiveStore, timeline: &Timeline, until: Index) -> Option<Index> {
    let conflict = timeline.conflict().filter(|index| *index <= until);
    let mut overlaps = Overlap::among(&timeline.deltas, None);
    overlaps.retain(|overlap| overlap.delta.after.index < conflict.unwrap_or(until));
    let names: Vec<_> = overlaps.iter().map(|overlap| overlap.delta).collect();
    let mut deltas = ReadAhead::deltas(store, &names);
    for overlap in overlaps {
        if let Ok(Ok(contents)) = deltas.delta(&overlap.delta).await
            && let Some(fork) = overlap.fork(&contents)
        {
            return Some(fork);
        }
    }
    conflict
}
