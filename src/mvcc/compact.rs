//! Physical compaction: removes revisions that no reader can see any more, one batch at a time.
//!
//! An entry of the log accepts a compaction (`Writer::compact`). Each member then removes the revisions by itself,
//! which changes nothing that anyone can read. It may stop anywhere. The next start goes on, because it finds in
//! the tables that a compaction was scheduled and not finished.

use bytes::Bytes;

use super::{index::Removed, rows::FINISHED, store::Store, tombstones};
use crate::{
    error::Fault,
    knob::Knob,
    sync::lock,
    table::{Batch, Lengths, Table, Tables},
    types::{Revision, SubRevision},
};

/// A hash is cheap in a store of up to this many keys, and [`KEYS_PER_REVISION`] more for each compacted revision.
const CHEAP_KEYS_MAX: Knob<u64> = Knob::new("compact.cheap_keys_max", 10_000, 0..=4);
const KEYS_PER_REVISION: u64 = 2;

/// Which compactions first hash the whole history, as all of etcd's do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hashing {
    Always,
    /// Only if that costs about as much as the compaction itself.
    IfCheap,
}

impl<T: Tables> Store<T> {
    /// The next deletions of the published compaction, at most `revisions_max`. The caller writes them before it calls
    /// this again. The last batch also says that the compaction is finished. The first batches of a large one
    /// are empty: these steps hash the history that it will remove.
    ///
    /// None if there is nothing to do, or if a reader still needs what would be removed. In the second case
    /// [`Store::compaction_finished`] is below [`Store::compacted`], and [`Store::poll_compactable`] tells when to go
    /// on.
    pub fn compact_step(&self, revisions_max: usize) -> Result<Option<Batch>, Fault> {
        Ok(self.compact_step_with(revisions_max, Hashing::Always)?.map(|(batch, _)| batch))
    }

    /// Also returns the lengths of the deleted rows, as far as the index knows them.
    pub(crate) fn compact_step_with(
        &self,
        revisions_max: usize,
        hashing: Hashing,
    ) -> Result<Option<(Batch, Lengths)>, Fault> {
        let mut compaction = lock(&self.compaction);
        let mut gone = Removed::default();
        loop {
            if let Some(hasher) = &mut compaction.hasher {
                if !self.hash_step(hasher)? {
                    return Ok(Some(Default::default()));
                }
                compaction.hasher = None;
            }
            let mut index = self.index_mut();
            let target = index.compacted;
            if compaction.finished >= target || self.lowest_pin().is_some_and(|pin| pin < target) {
                drop(index);
                return (!gone.rows.is_empty())
                    .then(|| self.batch_of(gone, target, compaction.resumed))
                    .transpose();
            }
            if compaction.target != target {
                // This compaction was accepted while another was running. Begin again at the first key; less is left to
                // remove.
                compaction.target = target;
                compaction.next = Box::default();
                let revisions = target.0.abs_diff(compaction.finished.0);
                let is_cheap = (index.keys() as u64).saturating_sub(CHEAP_KEYS_MAX.get()) / KEYS_PER_REVISION
                    <= revisions;
                if std::mem::take(&mut compaction.intact) && (is_cheap || hashing == Hashing::Always) {
                    drop(index);
                    compaction.hasher = self.hasher_before(compaction.finished, target);
                    continue;
                }
            }
            let visits_max = self.options.chunk_keys_max;
            let next = index.compact(&compaction.next, target, revisions_max.max(1), visits_max, &mut gone);
            // Writers and readers may take the lock between two chunks.
            drop(index);
            match next {
                Some(next) => compaction.next = next,
                None => {
                    let (mut batch, lengths) = self.batch_of(gone, target, compaction.resumed)?;
                    batch.put(Table::Meta, FINISHED, SubRevision { main: target, sub: 0 }.to_key(false));
                    assert!(target > compaction.finished, "compaction is already finished");
                    compaction.finished = target;
                    compaction.intact = true;
                    compaction.resumed = false;
                    return Ok(Some((batch, lengths)));
                }
            }
            if gone.rows.len() >= revisions_max.max(1) {
                return self.batch_of(gone, target, compaction.resumed).map(Some);
            }
        }
    }

    /// The last compaction whose batches have all been returned; -1 for none. It is finished when the caller has
    /// written the last of them.
    pub fn compaction_finished(&self) -> Revision {
        lock(&self.compaction).finished
    }

    /// The batch that removes the revisions `gone` for a compaction to `target`.
    fn batch_of(&self, gone: Removed, target: Revision, resumed: bool) -> Result<(Batch, Lengths), Fault> {
        let (mut batch, mut lengths) = (Batch::default(), Lengths::new());
        for row in gone.rows {
            assert!(row.main <= target.0, "deleting revision {} beyond compact revision {target}", row.main);
            let key = Bytes::from(row.key());
            if row.size.is_exact() && !resumed {
                lengths.insert(key.clone(), row.size.bytes());
            }
            batch.delete(Table::Rev, key);
        }
        if let Some(saved) = self.records_tombstones_after()? {
            for (at, key) in gone.keys.into_iter().filter(|(at, _)| at.main > saved) {
                tombstones::record(&mut batch, at, key);
            }
        }
        Ok((batch, lengths))
    }
}
