//! The hub's state for one client's watch stream: its watches, its queue of frames to send, and the frames in flight,
//! which limit how many more the client is sent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    Frame, HubOptions, WatchEvent, WatchId,
    index::Span,
    ledger::{EVENT_BYTES, Lane, Reservation, STREAM_BYTES_MIN},
};
use crate::{
    mvcc::{Event, KvRef},
    types::Revision,
};

/// An active watch: its key range, its options, and its position in the revision history.
#[derive(Debug)]
pub(super) struct Watch {
    pub span: Span,
    /// The revision below which all of the watch's events have been queued or sent. While the watch is synced, this may
    /// lag behind the hub's revision.
    pub next: Revision,
    /// Whether the watch is unsynced, and catches up from history. Otherwise it is in the index of synced watches.
    pub is_unsynced: bool,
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

/// The state of a watch id that is in use on a stream: active, or canceled by the server.
#[derive(Debug)]
pub(super) enum Slot {
    Live(Watch),
    /// A compaction or a loss of permission canceled the watch. As in etcd, its id stays in use until the client
    /// cancels it.
    Canceled,
}

/// A response in a stream's send queue.
#[derive(Debug)]
pub(super) enum Queued {
    /// A response that creates, rejects or cancels a watch. Unlike events and progress, it is never dropped from the
    /// queue.
    Control(Frame),
    /// One watch's events of one or more whole revisions, of which `revision` is the first.
    Events { id: WatchId, revision: Revision, events: Vec<Event>, reservation: Reservation },
    /// A progress notification for one watch, or for the whole stream if `id` is -1.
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
    /// The size of the frame's events, in bytes.
    bytes: usize,
    /// The frame's watch id and the revision of its first event, or `None` if it has no events.
    first: Option<(WatchId, Revision)>,
    reservation: Reservation,
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    pub slots: BTreeMap<WatchId, Slot>,
    pub next_id: i64,
    pub queue: VecDeque<Queued>,
    /// The length of the prefix of `queue` that may contain events or progress notifications; the rest are control
    /// frames. It is bounded, because events and progress are never added to a full queue.
    droppable: usize,
    /// Whether the stream waits for memory, so that no history is read for it.
    pub is_parked: bool,
    /// Whether the stream's frames may contain placeholders instead of previous key-values, which are then read as the
    /// frame is sent.
    pub takes_placeholders: bool,
    /// The size of the events in `queue`, in bytes.
    pub queued_bytes: usize,
    /// The frames that `poll` has returned and the client's connection has not consumed yet, oldest first.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// The stream's unsynced watches, which catch up from history.
    pub unsynced: BTreeSet<WatchId>,
    /// The round-robin cursor in `unsynced`: the unsynced watch for which history was last read.
    pub turn: WatchId,
    /// The watches that start at a future revision, sorted by that revision. They block a progress response until they
    /// reach it, and are removed lazily when one is due.
    pub starts: BTreeSet<(Revision, WatchId)>,
    /// While the client has a pending progress request, the lowest revision that the response may carry.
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

    /// Returns the id for a new watch: `requested`, or the next free id if `requested` is 0. Returns `None` if the
    /// requested id is in use.
    pub fn assign_id(&mut self, requested: WatchId) -> Option<WatchId> {
        if requested != WatchId(0) {
            return if self.slots.contains_key(&requested) { None } else { Some(requested) };
        }
        while self.slots.contains_key(&WatchId(self.next_id)) {
            self.next_id = self.next_id.wrapping_add(1);
        }
        let id = WatchId(self.next_id);
        self.next_id = self.next_id.wrapping_add(1);
        Some(id)
    }

    /// Whether the client can be sent more frames: the number and size of those in flight are below the limits.
    pub fn has_credit(&self, options: &HubOptions) -> bool {
        self.in_flight.len() < options.stream_queue_max && self.in_flight_bytes < options.stream_bytes_max
    }

    /// Returns the size in bytes of the stream's queued and in-flight events.
    pub fn bytes(&self) -> usize {
        self.queued_bytes + self.in_flight_bytes
    }

    /// Returns, for each watch with undelivered events, the oldest revision that the client may not have received yet.
    pub fn first_undelivered_revisions(&self) -> BTreeMap<WatchId, Revision> {
        // A watch's events in flight precede its queued ones, which precede those that it must read from history. So
        // the first revision found is the oldest.
        let mut oldest = BTreeMap::new();
        for frame in &self.in_flight {
            if let Some((id, revision)) = frame.first {
                oldest.entry(id).or_insert(revision);
            }
        }
        for queued in &self.queue {
            if let Queued::Events { id, events, .. } = queued
                && let Some(event) = events.first()
            {
                oldest.entry(*id).or_insert(event.at.main);
            }
        }
        for &id in &self.unsynced {
            if let Some(watch) = self.watch(id) {
                oldest.entry(id).or_insert(watch.next);
            }
        }
        oldest
    }

    /// Records that `frame` is in flight to the client. Its `reservation` is kept until the frame is consumed.
    pub fn record_in_flight(&mut self, frame: &Frame, reservation: Reservation) {
        let bytes = bytes_sent(&frame.events);
        let first_kv = frame.events.first().and_then(|event| KvRef::decode(&event.kv.0).ok());
        let first = first_kv.map(|kv| (frame.watch_id, kv.modified));
        self.in_flight.push_back(InFlight { bytes, first, reservation });
        self.in_flight_bytes += bytes;
    }

    /// Records that the client's connection has consumed the oldest `frames` frames in flight, and releases their
    /// memory.
    pub fn record_drained(&mut self, frames: usize) {
        let sent = self.in_flight.len();
        assert!(frames <= sent, "{frames} frames acknowledged, but only {sent} sent");
        for frame in self.in_flight.drain(..frames) {
            self.in_flight_bytes -= frame.bytes;
        }
    }

    /// Whether the queue has capacity for a response with `bytes` bytes of events. An empty queue accepts any size.
    pub fn has_capacity(&self, bytes: usize, options: &HubOptions) -> bool {
        if self.queue.is_empty() {
            return true;
        }
        self.queue.len() < options.stream_queue_max && self.queued_bytes + bytes <= options.stream_bytes_max
    }

    /// Whether the stream, with `events` more events of `bytes` bytes in total, still holds too little to be counted
    /// against the memory budget.
    pub fn stays_small(&self, events: usize, bytes: usize) -> bool {
        self.bytes() + bytes + events * EVENT_BYTES <= STREAM_BYTES_MIN.get()
    }

    /// Returns the memory pool (`Lane`) of each reservation that the stream's queued and in-flight events hold.
    pub fn lanes(&self) -> impl Iterator<Item = Lane> {
        let queued = self.queue.range(..self.droppable).filter_map(|queued| match queued {
            Queued::Events { reservation, .. } => Some(reservation),
            Queued::Control(_) | Queued::Progress { .. } => None,
        });
        self.in_flight.iter().map(|frame| &frame.reservation).chain(queued).filter_map(Reservation::lane)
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

    /// Records that the queued events of revisions `revision..=last` are sent to the watch `id`. Panics if the watch
    /// would get an event twice, or out of order.
    pub fn record_sent(&mut self, id: WatchId, revision: Revision, last: Revision) {
        let Some(watch) = self.watch_mut(id) else { return };
        if watch.is_unsynced {
            // An unsynced watch can only have events that were queued before it fell behind.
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

    /// Drops the queued events and progress notifications of a canceled watch, because its id may be reused. A queued
    /// progress notification for the whole stream would then cover events that the client never got, so it is dropped,
    /// too, and sent again later.
    pub fn drop_queued_for(&mut self, ended: WatchId) {
        // Many watches may be canceled at once, each adding a control frame. So scan only the frames before those.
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
        for queued in front.into_iter().rev() {
            self.queue.push_front(queued);
        }
    }

    /// Drops all events and progress notifications from the queue. Returns each watch that loses events, with the first
    /// lost revision. A dropped response to a progress request is sent again later.
    pub fn drop_queued(&mut self) -> BTreeMap<WatchId, Revision> {
        let mut lost = BTreeMap::new();
        let mut control_frames = Vec::new();
        for queued in self.queue.drain(..self.droppable) {
            match queued {
                Queued::Control(_) => control_frames.push(queued),
                Queued::Events { id, revision, .. } => {
                    lost.entry(id).or_insert(revision);
                }
                Queued::Progress { id: WatchId::NONE, revision } => {
                    self.progress_wanted = self.progress_wanted.max(Some(revision));
                }
                Queued::Progress { .. } => {}
            }
        }

        for queued in control_frames.into_iter().rev() {
            self.queue.push_front(queued);
        }
        self.droppable = 0;
        self.queued_bytes = 0;
        lost
    }
}

/// Returns the total size of the events' key-values, in bytes.
pub(super) fn bytes_of(events: &[Event]) -> usize {
    events.iter().map(|event| event.kv.0.len()).sum()
}

/// Returns the total size of the events' key-values and previous key-values, in bytes.
pub(super) fn bytes_sent(events: &[WatchEvent]) -> usize {
    events.iter().map(|event| event.kv.0.len() + event.prev_kv.as_ref().map_or(0, |kv| kv.0.len())).sum()
}
