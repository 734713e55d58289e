//! Retires a store that a snapshot replaces, so that its key index can be freed before the next one is loaded.
//!
//! ```text
//!   in use ── retire ──► reads that have pinned a revision finish ── free_index ──► no entries
//! ```
//!
//! A retired store refuses new reads with `Compacted`, so it never serves an index that is empty. A caller that gets
//! this error from a retired store repeats its read on the next store. Work that walks the index without a pin, such as
//! saving it, gives up as it does after a compaction. The revision, the quotas and the backend stay readable.

use std::sync::atomic::Ordering::SeqCst;

use super::store::Store;
use crate::{sync::lock, table::Tables};

impl<T: Tables> Store<T> {
    /// Makes the store refuse new reads, and ends its physical compaction. The writer must not use it again.
    #[doc(hidden)]
    pub fn retire(&self) {
        // A reader checks the flag and pins its revision under one lock of the index. So no pin is added after this.
        let _index = self.index_mut();
        self.retired.store(true, SeqCst);
    }

    /// Returns whether [`Store::retire`] has been called.
    #[doc(hidden)]
    pub fn is_retired(&self) -> bool {
        self.retired.load(SeqCst)
    }

    /// Frees the key index of a retired store. Returns `false`, and frees nothing, while a read still has a revision
    /// pinned.
    #[doc(hidden)]
    pub fn free_index(&self) -> bool {
        assert!(self.is_retired(), "freeing the key index of a store that is in use");
        if self.open_reads() > 0 {
            return false;
        }
        let entries = {
            // A compaction step in progress reads the index without a pin.
            let _compaction = lock(&self.compaction);
            self.index_mut().take_entries()
        };
        // No lock is held, so that nobody waits for this.
        drop(entries);
        true
    }
}

#[cfg(test)]
#[path = "retire_tests.rs"]
mod tests;
