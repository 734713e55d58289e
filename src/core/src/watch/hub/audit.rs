//! Checks for the simulator: they recompute the hub's indices and byte counts from its streams, and panic on any
//! difference.

use std::collections::BTreeSet;

use super::{Hub, Lane, Queued, Revision, WatchKey};

impl Hub {
    /// Returns an upper bound on the bytes of events that are queued for streams, or in flight and counted against the
    /// memory budget. A queued event may be counted twice.
    #[doc(hidden)]
    pub fn held_bytes(&self) -> usize {
        let queued: usize = self.streams.values().map(|stream| stream.queued_bytes).sum();
        queued + Lane::ALL.into_iter().map(|lane| self.ledger.bytes(lane)).sum::<usize>()
    }

    /// Panics if the hub's indices or byte counts don't match its streams, or if it has streams but has not reached the
    /// store's `revision`.
    #[doc(hidden)]
    pub fn audit(&self, revision: Revision) {
        assert!(
            self.streams.is_empty() || self.revision >= revision,
            "derived/watches: revision {revision} was not reported"
        );
        let mut behind = BTreeSet::new();
        let mut ready = BTreeSet::new();
        let mut lagging = BTreeSet::new();
        for (&id, stream) in &self.streams {
            let mut own = BTreeSet::new();
            for key in stream.slots.keys().map(|&watch| WatchKey { stream: id, id: watch }) {
                let Some(watch) = self.watch(key) else { continue };
                let mut is_indexed = false;
                self.synced.matches(&watch.span.truncated_range(usize::MAX).start, |found| {
                    assert!(self.watch(found).is_some(), "derived/watches: {found:?} has ended");
                    is_indexed |= found == key;
                });
                assert_ne!(is_indexed, watch.is_unsynced, "derived/watches: {key:?}");
                if watch.is_unsynced {
                    own.insert(key.id);
                    behind.insert((watch.next, key));
                }
            }

            let bytes = stream.queue.iter().map(Queued::bytes).sum();
            assert_eq!((&stream.unsynced, stream.queued_bytes), (&own, bytes), "derived/watches");
            assert!(
                !stream.is_parked || self.parked_streams.iter().any(|lane| lane.contains(&id)),
                "derived/watches: {id:?} is forgotten"
            );
            if stream.has_credit(&self.options) {
                if !stream.queue.is_empty() {
                    ready.insert(id);
                } else if !own.is_empty() && !stream.is_parked {
                    lagging.insert(id);
                }
            }
        }

        assert_eq!(
            (&self.unsynced, &self.ready, &self.lagging),
            (&behind, &ready, &lagging),
            "derived/watches"
        );
        assert_eq!(
            self.idle_due,
            self.idle.iter().map(|(key, idle)| (idle.due, *key)).collect(),
            "derived/watches"
        );
        assert!(
            self.idle.keys().all(|key| self.watch(*key).is_some()),
            "derived/watches: an ended watch gets progress"
        );
        self.audit_reports();
    }

    /// Panics unless the metrics and the list of lagging watches agree with each other.
    fn audit_reports(&self) {
        let all = self.lags(self.revision, usize::MAX);
        let worst = self.lags(self.revision, 1);
        let lagging = all.watches.iter().filter(|watch| watch.lacks <= self.revision).count();
        assert_eq!(self.watches(), (all.watches.len(), self.unsynced.len()), "derived/lags");
        assert_eq!((all.count, all.lagging), (all.watches.len() as u64, lagging as u64), "derived/lags");
        assert!(worst.watches.iter().eq(all.watches.first()), "derived/lags");
    }
}
