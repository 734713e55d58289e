//! Reads past changes from the store as events: those of all keys, for watches that start at an old revision, or those
//! of one key, for inspecting its history.

use super::{
    Error,
    request::{Event, KvBytes},
    rows::{decode, invalid_revision},
    store::Store,
    write::{deletion_event, event_bytes},
};
use crate::{
    error::{Fault, Refusal},
    table::{Scan, Table, Tables},
    types::{Revision, SubRevision},
};
use bytes::Bytes;

/// The events of consecutive past revisions, as returned by [`Store::events`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The events in revision order. The events of one revision are included completely or not at all.
    pub events: Vec<Event>,
    /// The first revision that was not read, where the next call should start.
    pub next: Revision,
}

/// One page of the past revisions of a single key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct KeyHistory {
    /// The key's puts and deletions, newest first.
    pub events: Vec<Event>,
    /// Whether the key has older revisions that the limits excluded from `events`.
    pub more: bool,
    /// The store's current revision when the history was read.
    pub now: Revision,
    /// The store's compact revision. Values that were replaced at or before it are omitted from the history.
    pub compacted: Revision,
}

impl<T: Tables> Store<T> {
    /// Reads the uncompacted puts and deletions of `key` below revision `before`, newest first. Stops after
    /// `revisions_max` events, or once the events total `bytes_max` bytes.
    #[doc(hidden)]
    pub fn key_history(
        &self,
        key: &[u8],
        before: Revision,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<KeyHistory, Error> {
        let (view, revisions, _pin) = {
            let index = self.index();
            let view = self.published_view(&index)?;
            let newest = view.now.min(Revision(before.0.saturating_sub(1)));
            let visible = index.get(key).into_iter().flat_map(|entry| entry.visible(view.compacted, newest));
            // The one revision beyond the limit shows whether there are more.
            let revisions: Vec<_> = visible.take(revisions_max + 1).collect();
            (view, revisions, self.pin(&index, view.compacted))
        };

        let mut events = Vec::new();
        let mut bytes = 0;
        for &(at, deleted) in revisions.iter().take(revisions_max) {
            let event = if deleted {
                deletion_event(at, key)
            } else {
                let stored = self.load(at, &view)?;
                decode_event(&at.to_key(false), &stored)?
            };
            bytes += event_bytes(&event);
            events.push(event);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(KeyHistory {
            more: events.len() < revisions.len(),
            events,
            now: view.now,
            compacted: view.compacted,
        })
    }

    /// Reads the published events of the revisions `[from, to]`, always in whole revisions. Stops after `revisions_max`
    /// revisions, or once the events total `bytes_max` bytes. Fails with `Compacted` if `from` is below the compact
    /// revision.
    pub fn events(
        &self,
        from: Revision,
        to: Revision,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<History, Error> {
        let to = to.min(self.revision());
        if from < self.compacted() {
            return Err(Refusal::Compacted.into());
        }
        if from > to {
            return Ok(History { events: Vec::new(), next: from });
        }

        let mut history = History { events: Vec::new(), next: to.next() };
        let mut revisions = 0;
        let mut bytes = 0;
        let mut last = None;
        let start = SubRevision { main: from, sub: 0 }.to_key(false);
        let end = SubRevision { main: to.next(), sub: 0 }.to_key(false);
        self.tables.scan(Table::Rev, &start, Some(&end), &mut |row, stored| {
            let event = decode_event(row, stored)?;
            if last != Some(event.at.main) {
                // The first revision is read whatever the limits are, so that each call makes progress.
                let is_full = revisions >= revisions_max || bytes >= bytes_max;
                if revisions > 0 && is_full {
                    history.next = event.at.main;
                    return Ok(Scan::Stop);
                }
                revisions += 1;
                last = Some(event.at.main);
            }
            bytes += event_bytes(&event);
            history.events.push(event);
            Ok(Scan::Continue)
        })?;

        // A compaction is published before anything is removed. So if `from` is still not compacted, nothing is
        // missing.
        if from < self.compacted() {
            return Err(Refusal::Compacted.into());
        }
        Ok(history)
    }
}

fn decode_event(row: &[u8], stored: &[u8]) -> Result<Event, Fault> {
    let (at, tombstone) = SubRevision::from_key(row).ok_or_else(|| invalid_revision(row))?;
    let kv = decode(stored, at)?;
    if tombstone {
        return Ok(deletion_event(at, kv.key));
    }
    let bytes = Bytes::copy_from_slice(stored);
    let key = bytes.slice_ref(decode(&bytes, at)?.key);
    Ok(Event { key, deleted: false, at, kv: KvBytes(bytes) })
}
