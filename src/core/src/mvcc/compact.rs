//! Physical compaction: deletes the revisions that no reader can see any more, one batch at a time.
//!
//! A log entry schedules a compaction (`Writer::compact`). Each member then deletes the revisions at its own pace,
//! which has no effect on reads. The work can be interrupted at any point: the backend records that a compaction was
//! scheduled but not finished, and the next start resumes it.

use bytes::Bytes;

use super::{index::Removed, rows::FINISHED, store::Store, tombstones};
use crate::{
    error::Fault,
    knob::Knob,
    sync::lock,
    table::{Batch, Lengths, Table, Tables},
    types::{Revision, SubRevision},
};

/// Hashing the history before a compaction counts as cheap if the store has at most this many keys, plus
/// [`KEYS_PER_REVISION`] for each revision that is being compacted.
const CHEAP_KEYS_MAX: Knob<u64> = Knob::new("compact.cheap_keys_max", 10_000, 0..=4);
const KEYS_PER_REVISION: u64 = 2;

/// Whether a compaction first computes the `HashKV` of the history up to its revision. etcd does so before every
/// compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Hashing {
    Always,
    /// Hash the history only if that costs no more than about the compaction itself.
    IfCheap,
}

impl<T: Tables> Store<T> {
    /// Advances the physical compaction, and returns a batch that deletes at most `revisions_max` revisions. The caller
    /// must write the batch before calling again. The last batch also marks the compaction as finished. The first
    /// batches of a large compaction are empty, because those steps hash the history before it is removed.
    ///
    /// Returns `None` if there is nothing to do, or if a reader still needs what would be removed. In the second case
    /// [`Store::compaction_finished`] is below [`Store::compacted`], and [`Store::poll_compactable`] signals when to
    /// continue.
    pub fn compact_step(&self, revisions_max: usize) -> Result<Option<Batch>, Fault> {
        let step = self.compact_step_with(revisions_max, Hashing::Always)?;
        Ok(step.map(|(batch, _lengths)| batch))
    }

    /// Advances the physical compaction like [`Store::compact_step`], with a choice of whether to hash the history
    /// first. Also returns the lengths of the deleted rows, where the key index knows them exactly.
    #[doc(hidden)]
    pub fn compact_step_with(
        &self,
        revisions_max: usize,
        hashing: Hashing,
    ) -> Result<Option<(Batch, Lengths)>, Fault> {
        let mut compaction = lock(&self.compaction);
        if self.is_retired() {
            return Ok(None);
        }

        let revisions_max = revisions_max.max(1);
        let mut removed = Removed::default();
        loop {
            if let Some(hasher) = &mut compaction.hasher {
                if !self.hash_step(hasher)? {
                    return Ok(Some((Batch::default(), Lengths::new())));
                }
                compaction.hasher = None;
            }

            let mut index = self.index_mut();
            let target = index.compacted;
            if compaction.finished >= target || self.lowest_pin().is_some_and(|pin| pin < target) {
                drop(index);
                if removed.rows.is_empty() {
                    return Ok(None);
                }
                // Earlier chunks have taken these revisions out of the index, so their rows must still be deleted.
                return self.batch_of(removed, target, compaction.resumed).map(Some);
            }

            if compaction.target != target {
                // A new compaction starts at the first key, even if it was scheduled while another was running. In
                // that case less is left to remove.
                compaction.target = target;
                compaction.next = Box::default();
                let revisions = target.0.abs_diff(compaction.finished.0);
                let excess_keys = (index.keys() as u64).saturating_sub(CHEAP_KEYS_MAX.get());
                let is_cheap = excess_keys / KEYS_PER_REVISION <= revisions;
                let was_intact = compaction.intact;
                compaction.intact = false;
                if was_intact && (is_cheap || hashing == Hashing::Always) {
                    drop(index);
                    compaction.hasher = self.hasher_before(compaction.finished, target);
                    continue;
                }
            }

            let visits_max = self.options.chunk_keys_max;
            let next = index.compact(&compaction.next, target, revisions_max, visits_max, &mut removed);
            // Writers and readers may take the lock between two chunks.
            drop(index);
            match next {
                Some(next) => compaction.next = next,
                None => {
                    let (mut batch, lengths) = self.batch_of(removed, target, compaction.resumed)?;
                    batch.put(Table::Meta, FINISHED, SubRevision { main: target, sub: 0 }.to_key(false));
                    assert!(target > compaction.finished, "compaction is already finished");
                    compaction.finished = target;
                    compaction.intact = true;
                    compaction.resumed = false;
                    return Ok(Some((batch, lengths)));
                }
            }
            if removed.rows.len() >= revisions_max {
                return self.batch_of(removed, target, compaction.resumed).map(Some);
            }
        }
    }

    /// Returns the revision of the last compaction for which [`Store::compact_step`] has returned all batches; -1 if
    /// there is none. That compaction is finished once the caller has written its last batch.
    pub fn compaction_finished(&self) -> Revision {
        lock(&self.compaction).finished
    }

    /// Builds the write batch that deletes the revisions in `removed` from the backend, for a compaction to `target`.
    /// Also returns the rows' exact lengths, unless the compaction was `resumed` after a restart and some rows may
    /// already be missing.
    fn batch_of(&self, removed: Removed, target: Revision, resumed: bool) -> Result<(Batch, Lengths), Fault> {
        let mut batch = Batch::default();
        let mut lengths = Lengths::new();
        for row in removed.rows {
            assert!(row.main <= target.0, "deleting revision {} beyond compact revision {target}", row.main);
            let key = Bytes::from(row.key());
            if row.size.is_exact() && !resumed {
                lengths.insert(key.clone(), row.size.bytes());
            }
            batch.delete(Table::Rev, key);
        }
        if let Some(saved) = self.records_tombstones_after()? {
            for (at, key) in removed.keys.into_iter().filter(|(at, _)| at.main > saved) {
                tombstones::record(&mut batch, at, key);
            }
        }
        Ok((batch, lengths))
    }
}
