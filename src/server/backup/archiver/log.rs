//! Gives the archiver access to the member's committed entries, from the backlog's cache or else from the WAL. The
//! archiver uses them to build deltas, and to check whether an archived entry is from this cluster.

use std::sync::Arc;

use super::{
    backlog::{Mark, Provenance, ProvenanceCheck},
    feed::UNSAVED_BYTES_MAX,
    remote::Remote,
};
use crate::{
    archive::Link,
    error::{Fault, Refusal},
    raft::Entry,
    runtime::Runtime,
    server::member::Handle,
    storage::wal::{Lookup, Wanted},
    types::Index,
};

/// The number of bytes that the archiver reads from the WAL at a time. Appends to the WAL wait during each read.
const CHUNK_BYTES: usize = 256 << 10;

/// The allowance, in bytes, for entries whose marks (revisions and times) were lost in a crash. Such entries must all
/// go into one delta, because only the revision after the last of them is known.
const UNMARKED_BYTES_MAX: usize = 4 * UNSAVED_BYTES_MAX;

/// The archiver's reader of the member's committed entries. It uses the backlog's cache, or else the WAL.
pub(super) struct Log<R: Runtime> {
    handle: Handle<R>,
    remote: Arc<Remote<R::Clock>>,
    lookup: Lookup,
}

impl<R: Runtime> Log<R> {
    pub fn new(handle: Handle<R>, remote: Arc<Remote<R::Clock>>) -> Self {
        Self { handle, remote, lookup: Lookup::default() }
    }

    /// Returns the entries from index `first` to the end of the last mark in `marks`.
    ///
    /// # Errors
    /// Returns [`Fault::Corrupt`] if the WAL no longer has the entries.
    pub async fn read(&mut self, first: Index, marks: &[Mark]) -> Result<Vec<Entry>, Fault> {
        let Some(&Mark { last, link, .. }) = marks.last() else { return Ok(Vec::new()) };
        if let Some(entries) = self.remote.feed.backlog().cached_entries(first, last.index) {
            return Ok(entries);
        }

        let bytes_max = UNMARKED_BYTES_MAX + marks.iter().map(|mark| mark.bytes).sum::<usize>();
        let mut lookup = std::mem::take(&mut self.lookup).then(Wanted { first, last, bytes_max });
        let entries = loop {
            let Some(read) = self.handle.read_log(first, lookup.next, CHUNK_BYTES).await else {
                return Err(Fault::Refused(Refusal::Stopped.to_string()));
            };
            let chunk = read?;
            let (found, returned) = self.remote.blocking(move || (lookup.take(&chunk), lookup)).await?;
            lookup = returned;
            if let Some(entries) = found? {
                break entries;
            }
        };
        self.lookup = lookup;

        if link.is_some() && entries.last().and_then(Link::of) != link {
            return Err(Fault::corrupt(format!("entry {} is not the one that was applied", last.index)));
        }
        Ok(entries)
    }

    /// Determines whether the archived entry `link` belongs to this member's history, reading the WAL if necessary. An
    /// entry that is still ahead of the member after a linearizable read is from another cluster, because it was listed
    /// before that read.
    pub async fn provenance(&mut self, link: Link) -> Result<Provenance, Fault> {
        let feed = self.remote.feed.clone();
        let is_ahead = link.index > feed.backlog().applied();
        // A sole member needs no linearizable read, and could not make one during its shutdown.
        let is_alone = self.handle.view().roster.members().map(|member| member.id).eq([self.handle.id()]);
        let has_all =
            is_alone && feed.timing().has_led() && self.handle.last_index() <= feed.backlog().applied();
        if is_ahead && !has_all && self.handle.catch_up().await.is_err() {
            return Ok(Provenance::Ahead);
        }

        let mark = match feed.backlog().provenance(link) {
            ProvenanceCheck::Known(Provenance::Ahead) => return Ok(Provenance::Foreign),
            ProvenanceCheck::Known(provenance) => return Ok(provenance),
            ProvenanceCheck::NeedsWal(mark) => mark,
        };
        match self.read(link.index, &[mark]).await {
            Ok(entries) if entries.first().and_then(Link::of) == Some(link) => {
                feed.backlog().record_found_in_wal(link);
                Ok(Provenance::Own)
            }
            Ok(_) => Ok(Provenance::Foreign),
            Err(Fault::Corrupt(why)) => {
                tracing::info!(index = %link.index, why, "the WAL does not reach back to an entry of the backup");
                feed.backlog().record_lost(link.index);
                Ok(Provenance::Unknown)
            }
            Err(fault) => Err(fault),
        }
    }
}
