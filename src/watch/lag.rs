//! Tells how far the watches are behind.

use std::collections::BinaryHeap;

use super::{Hub, StreamId, WatchId, stream::Slot};
use crate::{
    mvcc::KEY_BYTES_MAX,
    types::{KeyRange, Revision},
};

/// The watches of a hub.
#[derive(Debug)]
pub(crate) struct Lags {
    /// The hub's revision.
    pub revision: Revision,
    /// Those that lag most, the worst first.
    pub watches: Vec<Lag>,
    pub count: u64,
    /// How many lack a revision that is overdue.
    pub lagging: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lag {
    pub stream: StreamId,
    pub id: WatchId,
    pub range: KeyRange,
    /// The oldest revision that the client may still lack; the hub's next one if it has all.
    pub lacks: Revision,
    /// The bytes of events that wait for the stream's client.
    pub stream_bytes: usize,
}

impl Hub {
    /// Visits all watches, and lists at most `watches_max`. Revisions up to `overdue` should have reached their clients.
    pub(crate) fn lags(&self, overdue: Revision, watches_max: usize) -> Lags {
        let (mut worst, mut count, mut lagging) = (BinaryHeap::new(), 0, 0);
        for (stream_id, stream) in &self.streams {
            let lacking = stream.lacking();
            for (id, _) in stream.slots.iter().filter(|(_, slot)| matches!(slot, Slot::Live(_))) {
                let lacks = lacking.get(id).copied().filter(|lacks| *lacks <= self.revision);
                count += 1;
                lagging += u64::from(lacks.is_some_and(|lacks| lacks <= overdue));
                let lag = (lacks.unwrap_or(self.revision.next()), *stream_id, *id);
                if worst.len() < watches_max {
                    worst.push(lag);
                } else if let Some(mut best) = worst.peek_mut().filter(|best| lag < **best) {
                    *best = lag;
                }
            }
        }
        let watches = worst.into_sorted_vec().into_iter().filter_map(|(lacks, stream, id)| {
            let of = self.streams.get(&stream)?;
            let range = of.watch(id)?.span.shown(KEY_BYTES_MAX);
            Some(Lag { stream, id, range, lacks, stream_bytes: of.bytes() })
        });
        Lags { revision: self.revision, watches: watches.collect(), count, lagging }
    }
}
