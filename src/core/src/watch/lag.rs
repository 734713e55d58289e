//! Reports how far the hub's watches lag behind its revision. `server::inspect` uses this to show slow watchers to
//! operators.

use std::collections::BinaryHeap;

use super::{Hub, StreamId, WatchId, stream::Slot};
use crate::{
    mvcc::KEY_BYTES_MAX,
    types::{KeyRange, Revision},
};

/// A report on how far a hub's watches lag behind its revision.
#[derive(Debug)]
#[doc(hidden)]
pub struct Lags {
    /// The revision up to which the hub had received all events when the report was made.
    pub revision: Revision,
    /// The watches that lag most, worst first.
    pub watches: Vec<Lag>,
    pub count: u64,
    /// The number of watches whose client lacks a revision that it should have received by now.
    pub lagging: u64,
}

#[derive(Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Lag {
    pub stream: StreamId,
    pub id: WatchId,
    pub range: KeyRange,
    /// The oldest revision that the watch's client may not have received yet, or the hub's next revision if it has
    /// received all.
    pub lacks: Revision,
    /// The size in bytes of the events that are queued or in flight on the watch's whole stream.
    pub stream_bytes: usize,
}

impl Hub {
    /// Returns a report that counts all watches, and lists the `watches_max` that lag most. A watch counts as lagging
    /// if its client lacks a revision up to `overdue`.
    #[doc(hidden)]
    pub fn lags(&self, overdue: Revision, watches_max: usize) -> Lags {
        let mut worst = BinaryHeap::new();
        let mut count = 0;
        let mut lagging = 0;
        for (stream_id, stream) in &self.streams {
            let lacking = stream.first_undelivered_revisions();
            for (id, _) in stream.slots.iter().filter(|(_, slot)| matches!(slot, Slot::Live(_))) {
                let lacks = match lacking.get(id) {
                    Some(&lacks) if lacks <= self.revision => lacks,
                    Some(_) | None => self.revision.next(),
                };
                count += 1;
                if lacks <= self.revision.min(overdue) {
                    lagging += 1;
                }

                // The top of the heap is the watch that lags least, which a worse one replaces.
                let lag = (lacks, *stream_id, *id);
                if worst.len() < watches_max {
                    worst.push(lag);
                } else if let Some(mut best) = worst.peek_mut()
                    && lag < *best
                {
                    *best = lag;
                }
            }
        }

        let mut watches = Vec::with_capacity(worst.len());
        for (lacks, stream_id, id) in worst.into_sorted_vec() {
            let Some(stream) = self.streams.get(&stream_id) else { continue };
            let Some(watch) = stream.watch(id) else { continue };
            let range = watch.span.truncated_range(KEY_BYTES_MAX);
            watches.push(Lag { stream: stream_id, id, range, lacks, stream_bytes: stream.bytes() });
        }
        Lags { revision: self.revision, watches, count, lagging }
    }
}
