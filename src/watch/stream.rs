//! One client's stream: its watches, the frames that wait to be sent, and how many of them the client can take.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    Frame, HubOptions, WatchEvent, WatchId,
    index::Span,
    ledger::{EVENT_BYTES, Holding, Lane, STREAM_BYTES_MIN},
};
use crate::{
    mvcc::{Event, KvRef},
    types::Revision,
};

/// A watch that is alive.
#[derive(Debug)]
pub(super) struct Watch {
    pub span: Span,
    /// All events below this revision that the watch wants have been queued or sent. While it is synced, this may be
    /// lower than the hub's revision.
    pub next: Revision,
    /// Whether it reads history. Otherwise it is in the index of synced watches.
    pub behind: bool,
    pub no_put: bool,
    pub no_delete: bool,
    pub prev_kv: bool,
    pub fragment: bool,
}

impl Watch {
    pub fn wants(&self, deleted: bool) -> bool {
        if deleted { !self.no_delete } else { !self.no_put }
    }
}

/// What an id stands for.
#[derive(Debug)]
pub(super) enum Slot {
    Live(Watch),
    /// A compaction or a revocation ended the watch. As in etcd, the id stays taken until the client cancels it.
    Canceled,
}

/// What waits to be sent.
#[derive(Debug)]
pub(super) enum Queued {
    /// An answer, or the end of a watch. It is never dropped.
    Control(Frame),
    /// One watch's events of some whole revisions, of which `revision` is the first.
    Events { id: WatchId, revision: Revision, events: Vec<Event>, holding: Holding },
    /// Progress of one watch, or of the stream (id -1).
    Progress { id: WatchId, revision: Revision },
}

impl Queued {
    pub fn bytes(&self) -> usize {
        match self {
            Self::Control(_) | Self::Progress { .. } => 0,
            Self::Events { events, .. } => bytes_of(events),
        }
    }
}

#[derive(Debug)]
struct InFlight {
    /// The bytes of its events.
    bytes: usize,
    /// Its watch and the revision of its first event, if it has any.
    first: Option<(WatchId, Revision)>,
    holding: Holding,
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    pub slots: BTreeMap<WatchId, Slot>,
    pub next_id: i64,
    pub queue: VecDeque<Queued>,
    /// Only so many of the first entries of `queue` may be events or progress. Those are never added to a full queue.
    droppable: usize,
    /// Whether it waits for memory, so that no history is read for it.
    pub is_parked: bool,
    /// Whether its frames may have placeholders for previous key-values.
    pub takes_placeholders: bool,
    /// Bytes of events in `queue`.
    pub queued_bytes: usize,
    /// The frames that were handed out and are not drained yet, and the bytes of events in all of them.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// The watches that are behind.
    pub behind: BTreeSet<WatchId>,
    /// The watch in `behind` that was served last.
    pub turn: WatchId,
    /// Watches that start at a future revision, sorted by it. Those that have reached their start are removed when
    /// progress is asked for.
    pub starts: BTreeSet<(Revision, WatchId)>,
    /// Set while the client waits for progress: the lowest revision that it accepts.
    pub progress_wanted: Option<Revision>,
}

impl Stream {
    pub fn watch(&self, id: WatchId) -> Option<&Watch> {
        match self.slots.get(&id)? {
            Slot::Live(watch) => Some(watch),
            Slot::Canceled => None,
        }
    }

    pub fn watch_mut(&mut self, id: WatchId) -> Option<&mut Watch> {
        match self.slots.get_mut(&id)? {
            Slot::Live(watch) => Some(watch),
            Slot::Canceled => None,
        }
    }

    /// Chooses the id of a new watch: the one asked for, or the next free one. None if the one asked for is taken.
    pub fn assign(&mut self, asked: WatchId) -> Option<WatchId> {
        if asked != WatchId(0) {
            return (!self.slots.contains_key(&asked)).then_some(asked);
        }
        while self.slots.contains_key(&WatchId(self.next_id)) {
            self.next_id = self.next_id.wrapping_add(1);
        }
        let id = WatchId(self.next_id);
        self.next_id = self.next_id.wrapping_add(1);
        Some(id)
    }

    /// Whether the client can take more frames.
    pub fn has_credit(&self, options: &HubOptions) -> bool {
        self.in_flight.len() < options.stream_queue_max && self.in_flight_bytes < options.stream_bytes_max
    }

    /// Bytes of the events that the client has not received yet.
    pub fn bytes(&self) -> usize {
        self.queued_bytes + self.in_flight_bytes
    }

    /// The oldest revision that the client may still lack, for each watch that lacks any.
    pub fn lacking(&self) -> BTreeMap<WatchId, Revision> {
        let unread = self.behind.iter().filter_map(|id| Some((*id, self.watch(*id)?.next)));
        let queued = self.queue.iter().filter_map(|queued| match queued {
            Queued::Events { id, events, .. } => Some((*id, events.first()?.at.main)),
            Queued::Control(_) | Queued::Progress { .. } => None,
        });
        let mut oldest = BTreeMap::new();
        for (id, revision) in
            self.in_flight.iter().filter_map(|frame| frame.first).chain(queued).chain(unread)
        {
            oldest.entry(id).or_insert(revision);
        }
        oldest
    }

    /// A frame is handed out.
    pub fn hands_out(&mut self, frame: &Frame, holding: Holding) {
        let bytes = bytes_sent(&frame.events);
        let first = frame.events.first().and_then(|event| KvRef::decode(&event.kv.0).ok());
        self.in_flight.push_back(InFlight {
            bytes,
            first: first.map(|kv| (frame.watch_id, kv.modified)),
            holding,
        });
        self.in_flight_bytes += bytes;
    }

    /// The client has taken so many frames.
    pub fn drained(&mut self, frames: usize) {
        let had = self.in_flight.len();
        assert!(frames <= had, "{frames} frames acknowledged, but only {had} sent");
        self.in_flight_bytes -= self.in_flight.drain(..frames).map(|frame| frame.bytes).sum::<usize>();
    }

    /// Whether events of `bytes` bytes may be queued. An empty queue takes any.
    pub fn has_room(&self, bytes: usize, options: &HubOptions) -> bool {
        self.queue.is_empty()
            || (self.queue.len() < options.stream_queue_max
                && self.queued_bytes + bytes <= options.stream_bytes_max)
    }

    /// Whether so many more events and bytes leave it too small to be counted.
    pub fn stays_small(&self, events: usize, bytes: usize) -> bool {
        self.bytes() + bytes + events * EVENT_BYTES <= STREAM_BYTES_MIN.get()
    }

    /// The lanes in which its events are counted.
    pub fn lanes(&self) -> impl Iterator<Item = Lane> {
        let queued = self.queue.range(..self.droppable).filter_map(|queued| match queued {
            Queued::Events { holding, .. } => Some(holding),
            Queued::Control(_) | Queued::Progress { .. } => None,
        });
        self.in_flight.iter().map(|frame| &frame.holding).chain(queued).filter_map(Holding::lane)
    }

    pub fn push(&mut self, queued: Queued) {
        if !matches!(queued, Queued::Control(_)) {
            self.droppable = self.queue.len() + 1;
        }
        self.queue.push_back(queued);
    }

    pub fn pop(&mut self) -> Option<Queued> {
        self.droppable = self.droppable.saturating_sub(1);
        let queued = self.queue.pop_front()?;
        self.queued_bytes -= queued.bytes();
        assert!(!self.queue.is_empty() || self.queued_bytes == 0, "empty queue has queued bytes");
        Some(queued)
    }

    /// Records that queued events from `revision` to `last` are sent to a watch. No watch may get an event twice, or an older one
    /// after a newer one.
    pub fn sends(&mut self, id: WatchId, revision: Revision, last: Revision) {
        let Some(watch) = self.watch_mut(id) else { return };
        if watch.behind {
            // These were queued before it fell behind.
            assert!(
                last < watch.next,
                "unsynced watcher {id:?} resumes at {}, but {last} is queued",
                watch.next
            );
        } else {
            assert!(
                revision >= watch.next,
                "watcher {id:?} expects revision {} or later, got {revision}",
                watch.next
            );
            watch.next = last.next();
        }
    }

    /// Drops what is queued for a watch that ends, because its id may be used again. Queued progress of the whole
    /// stream would then cover events that the client never got. So it is dropped, too, and the stream gets new
    /// progress later.
    pub fn forget(&mut self, ended: WatchId) {
        // Many watches may end at once, each with a frame of its own. Only the frames before those are looked at.
        let mut front: Vec<_> = self.queue.drain(..self.droppable).collect();
        let before = front.len();
        front.retain(|queued| match queued {
            Queued::Control(_) => true,
            Queued::Events { id, .. } => *id != ended,
            Queued::Progress { id, .. } => *id == WatchId::NONE || *id != ended,
        });
        if front.len() < before {
            let wanted = &mut self.progress_wanted;
            front.retain(|queued| match queued {
                Queued::Progress { id: WatchId::NONE, revision } => {
                    *wanted = (*wanted).max(Some(*revision));
                    false
                }
                Queued::Control(_) | Queued::Events { .. } | Queued::Progress { .. } => true,
            });
            self.queued_bytes = front.iter().map(Queued::bytes).sum();
        }
        self.droppable = front.len();
        front.into_iter().rev().for_each(|queued| self.queue.push_front(queued));
    }

    /// Drops all events and progress from the queue. Returns the watches that lose events, each with the first revision
    /// that it loses. If the client asked for progress, it gets it later.
    pub fn lose(&mut self) -> BTreeMap<WatchId, Revision> {
        let mut lost = BTreeMap::new();
        let mut kept = Vec::new();
        for queued in self.queue.drain(..std::mem::take(&mut self.droppable)) {
            match queued {
                Queued::Control(_) => kept.push(queued),
                Queued::Events { id, revision, .. } => {
                    lost.entry(id).or_insert(revision);
                }
                Queued::Progress { id: WatchId::NONE, revision } => {
                    self.progress_wanted = self.progress_wanted.max(Some(revision));
                }
                Queued::Progress { .. } => {}
            }
        }
        kept.into_iter().rev().for_each(|queued| self.queue.push_front(queued));
        self.queued_bytes = 0;
        lost
    }
}

/// Bytes of the events' key-values.
pub(super) fn bytes_of(events: &[Event]) -> usize {
    events.iter().map(|event| event.kv.0.len()).sum()
}

/// The same, with the previous key-values.
pub(super) fn bytes_sent(events: &[WatchEvent]) -> usize {
    events.iter().map(|event| event.kv.0.len() + event.prev_kv.as_ref().map_or(0, |kv| kv.0.len())).sum()
}
