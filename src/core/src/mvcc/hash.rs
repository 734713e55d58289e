//! Implements etcd's `HashKV` for the store: members with equal data up to a revision return the same hash, however far
//! their physical compactions have progressed.
//!
//! Before a compaction removes anything, the history up to its revision may be hashed. As in etcd, the store keeps the
//! newest of these hashes in memory, and returns them when their revisions are requested.

use super::{
    Error,
    hasher::{Hash, Hasher},
    store::Store,
};
use crate::{
    error::{Fault, Refusal},
    knob::Knob,
    sync::lock,
    table::Tables,
    types::{Revision, SubRevision},
};

/// How many of the hashes computed before compactions the store keeps in memory; etcd's value.
const REMEMBERED_MAX: Knob<usize> = Knob::new("hash.remembered_max", 10, 1..=3);

impl<T: Tables> Store<T> {
    /// Computes etcd's `HashKV` at `revision`, or at the newest revision if it is 0. For the revision of a recent
    /// compaction, returns the hash computed before that compaction, as etcd versions after 3.5.1 do.
    pub fn hash_kv(&self, revision: Revision) -> Result<Hash, Error> {
        if let Some(hash) = lock(&self.hashes).iter().find(|hash| hash.revision == revision) {
            return Ok(Hash { current: self.revision(), ..*hash });
        }
        let (view, _pin) = {
            let index = self.index();
            let view = self.published_view(&index)?;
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
        let mut keep = self.revisions_current_at(upto);
        if keep.is_empty() {
            keep = self.revisions_current_at(view.compacted);
        }
        let mut hasher = Hasher::new(view.compacted, upto, view.now, keep);
        hasher.advance(&self.tables, usize::MAX)?;
        Ok(hasher.hash)
    }

    /// Starts the `HashKV` computation that precedes a compaction to `target`. Nothing may have been removed since the
    /// compaction to `finished`. Returns `None` if no hash should be recorded for `target`.
    pub(super) fn hasher_before(&self, finished: Revision, target: Revision) -> Option<Hasher> {
        let keep = self.revisions_current_at(target);
        // If the last keys were deleted between the two revisions, etcd records a different hash than it returned
        // earlier. A corruption check would see either as a mismatch with the other, so record none.
        let is_ambiguous = keep.is_empty() && !self.revisions_current_at(finished).is_empty();
        if target.0 <= 0 || is_ambiguous {
            return None;
        }
        Some(Hasher::new(finished, target, self.revision(), keep))
    }

    /// Hashes one more chunk of the history before a compaction. Returns `true` once the hash is complete, and then
    /// records it for [`Store::hash_kv`].
    pub(super) fn hash_step(&self, hasher: &mut Hasher) -> Result<bool, Fault> {
        let complete = hasher.advance(&self.tables, self.options.chunk_bytes_max)?;
        if complete {
            let mut hashes = lock(&self.hashes);
            hashes.push_front(hasher.hash);
            hashes.truncate(REMEMBERED_MAX.get());
        }
        Ok(complete)
    }

    /// Returns the sorted revisions that were current at `compacted`, which the compaction to that revision keeps.
    /// Returns `None` if a later compaction has been published, or the store is retired.
    #[doc(hidden)]
    pub fn kept_by(&self, compacted: Revision) -> Option<Vec<SubRevision>> {
        let revisions = if compacted.0 > 0 { self.revisions_current_at(compacted) } else { Vec::new() };
        // No revision was pinned while the index was read, so check afterwards that none has been removed.
        let index = self.index();
        if index.compacted != compacted || self.is_retired() {
            return None;
        }
        Some(revisions)
    }

    /// Returns the sorted revisions of all keys as of revision `at`. The index is read in chunks, so the caller must
    /// prevent compaction in between: it has pinned the compact revision, or is the compaction itself.
    fn revisions_current_at(&self, at: Revision) -> Vec<SubRevision> {
        let mut revisions = self.collect_from_index(|entry, revisions| {
            if let Some(seen) = entry.visible_at(at) {
                revisions.push(seen.at());
            }
        });
        revisions.sort_unstable();
        revisions
    }
}
