//! Physical compaction: removes revisions that no reader can see any more, one batch at a time.
//!
//! An entry of the log accepts a compaction (`Writer::compact`). Each member then removes the revisions by itself,
//! which changes nothing that anyone can read. It may stop anywhere. The next start goes on, because it finds in
//! the tables that a compaction was scheduled and not finished.

use super::{rows::FINISHED, store::Store};
use crate::{
    error::Fault,
    sync::lock,
    table::{Batch, Table, Tables},
    types::{Revision, SubRevision},
};

impl<T: Tables> Store<T> {
    /// The next deletions of the published compaction, at most `revisions_max`. The caller writes them before it calls
    /// this again. The last batch also says that the compaction is finished. The first batches of a large one
    /// are empty: these steps hash the history that it will remove.
    ///
    /// None if there is nothing to do, or if a reader still needs what would be removed. In the second case
    /// [`Store::compaction_finished`] is below [`Store::compacted`], and [`Store::poll_compactable`] tells when to go
    /// on.
    pub fn compact_step(&self, revisions_max: usize) -> Result<Option<Batch>, Fault> {
        let mut compaction = lock(&self.compaction);
        let mut gone = Vec::new();
        loop {
            if let Some(hasher) = &mut compaction.hasher {
                if !self.hash_step(hasher)? {
                    return Ok(Some(Batch::default()));
                }
                compaction.hasher = None;
            }
            let mut index = self.index_mut();
            let target = index.compacted;
            if compaction.finished >= target || self.lowest_pin().is_some_and(|pin| pin < target) {
                return Ok((!gone.is_empty()).then(|| batch_of(&gone, target)));
            }
            if compaction.target != target {
                // This compaction was accepted while another was running. Begin again at the first key; less is left to
                // remove.
                compaction.target = target;
                compaction.next = Box::default();
                if std::mem::take(&mut compaction.intact) {
                    drop(index);
                    compaction.hasher = self.hasher_before(compaction.finished, target);
                    continue;
                }
            }
            let visits_max = self.options.chunk_keys_max;
            match index.compact(&compaction.next, target, revisions_max.max(1), visits_max, &mut gone) {
                Some(next) => compaction.next = next,
                None => {
                    let mut batch = batch_of(&gone, target);
                    batch.put(Table::Meta, FINISHED, SubRevision { main: target, sub: 0 }.to_key(false));
                    assert!(target > compaction.finished, "compaction is already finished");
                    compaction.finished = target;
                    compaction.intact = true;
                    return Ok(Some(batch));
                }
            }
            if gone.len() >= revisions_max.max(1) {
                return Ok(Some(batch_of(&gone, target)));
            }
            // Writers and readers may take the lock between two chunks.
            drop(index);
        }
    }

    /// The last compaction whose batches have all been returned; -1 for none. It is finished when the caller has
    /// written the last of them.
    pub fn compaction_finished(&self) -> Revision {
        lock(&self.compaction).finished
    }
}

/// The batch that removes the revisions `gone` for a compaction to `target`.
fn batch_of(gone: &[(SubRevision, bool)], target: Revision) -> Batch {
    let mut batch = Batch::default();
    for (at, tombstone) in gone {
        assert!(at.main <= target, "deleting revision {} beyond compact revision {target}", at.main);
        batch.delete(Table::Rev, at.to_key(*tombstone));
    }
    batch
}
