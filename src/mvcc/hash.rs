//! etcd's `HashKV`: members with equal data up to a revision return the same number, however far each has compacted.
//!
//! Before a compaction removes anything, the history up to its revision may be hashed. As in etcd, the store remembers
//! the newest of these hashes until it is closed, and returns them for their revisions.

use super::{
    Error,
    hasher::{Hash, Hasher},
    index::Seen,
    store::Store,
};
use crate::{
    error::{Fault, Refusal},
    knob::Knob,
    sync::lock,
    table::Tables,
    types::{Revision, SubRevision},
};

/// How many hashes from before a compaction are remembered; etcd's value.
const REMEMBERED_MAX: Knob<usize> = Knob::new("hash.remembered_max", 10, 1..=3);

impl<T: Tables> Store<T> {
    /// Makes etcd's `HashKV` at `revision`; 0 for the newest. The revision of a recent compaction has the hash from before
    /// that compaction, as in later versions of etcd than 3.5.1.
    pub fn hash_kv(&self, revision: Revision) -> Result<Hash, Error> {
        if let Some(hash) = lock(&self.hashes).iter().find(|hash| hash.revision == revision) {
            return Ok(Hash { current: self.revision(), ..*hash });
        }
        let (view, _pin) = {
            let index = self.index();
            let view = Self::published_view(&index);
            if revision.0 > 0 && revision < view.compacted {
                return Err(Refusal::Compacted.into());
            }
            if revision > view.now {
                return Err(Refusal::FutureRevision.into());
            }
            (view, self.pin(&index, view.compacted))
        };
        let upto = if revision == Revision(0) { view.now } else { revision };
        // Of the revisions at or below the compaction, etcd hashes only those that are current at `upto`. If no key
        // exists at `upto`, etcd hashes all that the compaction has kept.
        let mut keep = self.keep(upto);
        if keep.is_empty() {
            keep = self.keep(view.compacted);
        }
        let mut hasher = Hasher::new(view.compacted, upto, view.now, keep);
        hasher.advance(&self.tables, usize::MAX)?;
        Ok(hasher.hash)
    }

    /// Begins the hash for a compaction to `target`. Nothing was removed since the compaction to `finished`.
    pub(super) fn hasher_before(&self, finished: Revision, target: Revision) -> Option<Hasher> {
        let keep = self.keep(target);
        // If the last keys were deleted in between, etcd remembers another hash than it returned before. A corruption
        // check would take either for a mismatch with the other, so none is remembered.
        let ambiguous = keep.is_empty() && !self.keep(finished).is_empty();
        (target.0 > 0 && !ambiguous).then(|| Hasher::new(finished, target, self.revision(), keep))
    }

    /// Hashes one more chunk for a compaction. Returns whether the hash is complete, and remembered.
    pub(super) fn hash_step(&self, hasher: &mut Hasher) -> Result<bool, Fault> {
        let complete = hasher.advance(&self.tables, self.options.chunk_bytes_max)?;
        if complete {
            let mut hashes = lock(&self.hashes);
            hashes.push_front(hasher.hash);
            hashes.truncate(REMEMBERED_MAX.get());
        }
        Ok(complete)
    }

    /// The revisions that the compaction to `compacted` keeps, sorted. None if a later one has begun.
    pub(crate) fn kept_by(&self, compacted: Revision) -> Option<Vec<SubRevision>> {
        let kept = if compacted.0 > 0 { self.keep(compacted) } else { Vec::new() };
        (self.index().compacted == compacted).then_some(kept)
    }

    /// The revisions that are current at `at`, sorted. The caller keeps compactions from changing them between two
    /// chunks: it has pinned the revision compacted to, or is the compaction.
    fn keep(&self, at: Revision) -> Vec<SubRevision> {
        let mut keep = self.collect(|entry, keep| keep.extend(entry.seen(at).as_ref().map(Seen::at)));
        keep.sort_unstable();
        keep
    }
}
