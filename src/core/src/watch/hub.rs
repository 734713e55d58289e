//! Defines [`Hub`] and its input side: how client requests, applied events, compactions and time change the streams and
//! their watches. Progress notifications are in `progress`, and the output side is in `catch_up`.

#[cfg(feature = "internals")]
mod audit;
mod progress;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use bytes::Bytes;

use super::{
    Create, Frame, HubOptions, StreamId, WatchId, WatchRequest,
    index::{Match, Span, WatchIndex, WatchKey},
    ledger::{Lane, Ledger, Reservation},
    split::run_lengths,
    stream::{Queued, Slot, Stream, Watch, bytes_of},
};
use crate::{
    error::Refusal,
    knob::Knob,
    mvcc::{Event, KvBytes},
    types::{Instant, KeyRange, Revision, SubRevision},
};

/// etcd's cancel reason for a create request whose watch id is already in use on the stream.
pub const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
/// etcd's cancel reason for a create request whose range can't contain any key.
pub const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

/// The maximum size in bytes of the events that the hub matches against watches as one batch. Only revisions of the
/// same batch may share a response.
const BATCH_BYTES_MAX: Knob<usize> = Knob::new("hub.batch_bytes_max", 64 << 10, 64..=1_024);

/// The panic message for an unsynced watch that is missing from the set `unsynced` at its next revision.
const MISPLACED: &str = "unsynced watcher is not indexed by its next revision";

/// The timer for the periodic progress notifications of one watch.
#[derive(Clone, Copy, Debug)]
struct Idle {
    due: Instant,
    last_event: Instant,
}

/// The pure state machine for all watch streams of one member. It matches applied events with watches, lets unsynced
/// watches catch up from history, and returns the responses from [`Hub::poll`].
#[derive(Debug)]
pub struct Hub {
    pub(super) options: HubOptions,
    /// The options as they were configured. `options` has the effective ones, whose byte limits are lowered while
    /// memory is short.
    pub(super) configured_options: HubOptions,
    /// The hub has received all events up to this revision.
    pub(super) revision: Revision,
    pub(super) compacted: Revision,
    now: Instant,
    streams_opened: u64,
    pub(super) streams: BTreeMap<StreamId, Stream>,
    /// The index of the synced watches, which get events as soon as they are applied.
    pub(super) synced: WatchIndex,
    /// The streams that have queued frames, and whose clients can accept more.
    pub(super) ready: BTreeSet<StreamId>,
    /// The streams for which history may be read: they have unsynced watches and an empty queue, and their clients can
    /// accept more frames.
    pub(super) lagging: BTreeSet<StreamId>,
    /// The unsynced watches, sorted by the next revision that they need.
    pub(super) unsynced: BTreeSet<(Revision, WatchKey)>,
    /// The round-robin cursor in `ready`: the last stream that was served from its queue.
    pub(super) ready_turn: StreamId,
    /// The round-robin cursor in `lagging`: the last stream that was served from history.
    pub(super) lagging_turn: StreamId,
    /// Whether the last history read was meant for the watch that is furthest behind. Such reads alternate with
    /// round-robin ones.
    pub(super) is_furthest_turn: bool,
    /// A cache of the previous key-values that the current poll has read, for other watches of the same events.
    pub(super) prev_kv_cache: BTreeMap<SubRevision, Option<KvBytes>>,
    pub(super) ledger: Ledger,
    /// The streams that wait for memory, in one FIFO queue per `Lane`. Some of them may have been closed since.
    pub(super) parked_streams: [VecDeque<StreamId>; 2],
    /// The streams whose client has a progress request that can't be answered yet.
    awaiting_progress: BTreeSet<StreamId>,
    idle: BTreeMap<WatchKey, Idle>,
    idle_due: BTreeSet<(Instant, WatchKey)>,
}

impl Hub {
    /// Creates a hub without streams, for a store whose current revision is `revision`.
    pub fn new(options: HubOptions, revision: Revision) -> Self {
        Self {
            configured_options: options,
            options,
            revision,
            compacted: Revision(0),
            now: Instant(0),
            streams_opened: 0,
            streams: BTreeMap::new(),
            synced: WatchIndex::default(),
            ready: BTreeSet::new(),
            lagging: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            ready_turn: StreamId(0),
            lagging_turn: StreamId(0),
            is_furthest_turn: false,
            prev_kv_cache: BTreeMap::new(),
            ledger: Ledger::new(),
            parked_streams: Default::default(),
            awaiting_progress: BTreeSet::new(),
            idle: BTreeMap::new(),
            idle_due: BTreeSet::new(),
        }
    }

    /// Returns the revision up to which the hub has received all events.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the number of open watch streams.
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Returns the number of active watches, and how many of them are unsynced.
    pub fn watches(&self) -> (usize, usize) {
        let mut active = 0;
        for stream in self.streams.values() {
            active += stream.slots.values().filter(|slot| matches!(slot, Slot::Live(_))).count();
        }
        (active, self.unsynced.len())
    }

    /// Returns the watch `key`, unless it has been canceled or its stream closed.
    pub(super) fn watch(&self, key: WatchKey) -> Option<&Watch> {
        self.streams.get(&key.stream)?.watch(key.id)
    }

    /// Opens a watch stream for a client, and returns its id.
    pub fn open_stream(&mut self) -> StreamId {
        self.streams_opened += 1;
        let id = StreamId(self.streams_opened);
        self.streams.insert(id, Stream::default());
        id
    }

    /// Closes a stream, and removes all its watches.
    pub fn close_stream(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else { return };
        let ids: Vec<WatchId> = stream.slots.keys().copied().collect();
        for watch in ids {
            self.end_watch(WatchKey { stream: id, id: watch });
        }
        self.streams.remove(&id);
        self.ready.remove(&id);
        self.lagging.remove(&id);
        self.awaiting_progress.remove(&id);
    }

    /// Whether the stream can accept another request. While too many responses are queued, its client has to wait.
    pub fn accepts(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|stream| stream.queue.len() < 2 * self.options.stream_queue_max)
    }

    /// Handles a client's request. `current` is the store's revision, which may be ahead of the events that the hub has
    /// received. Requests on a closed stream are ignored.
    pub fn request(&mut self, stream: StreamId, request: WatchRequest, current: Revision, now: Instant) {
        self.now = self.now.max(now);
        if !self.streams.contains_key(&stream) {
            return;
        }
        let current = current.max(self.revision);
        match request {
            WatchRequest::Create(create) => self.create(stream, create, current),
            WatchRequest::Refused(reason) => self.refuse(stream, reason, current),
            WatchRequest::Cancel { id } => {
                let key = WatchKey { stream, id };
                if self.end_watch(key) {
                    let frame = Frame { watch_id: id, revision: current, canceled: true, ..Frame::default() };
                    self.push(stream, Queued::Control(frame));
                    self.respond_to_progress(stream);
                }
            }
            WatchRequest::Progress => {
                if let Some(stream) = self.streams.get_mut(&stream) {
                    stream.progress_wanted = stream.progress_wanted.max(Some(current));
                }
                self.respond_to_progress(stream);
            }
        }
    }

    /// Rejects a request to create a watch, as [`WatchRequest::Refused`] does.
    pub fn refuse(&mut self, stream: StreamId, reason: impl Into<Cow<'static, str>>, current: Revision) {
        let frame = Frame {
            watch_id: WatchId::NONE,
            revision: current.max(self.revision),
            created: true,
            canceled: true,
            cancel_reason: reason.into(),
            ..Frame::default()
        };
        self.push(stream, Queued::Control(frame));
    }

    fn create(&mut self, id: StreamId, mut create: Create, current: Revision) {
        if create.range.start.is_empty() {
            create.range = KeyRange { start: Bytes::from_static(&[0]), end: create.range.end };
        }
        if create.start < Revision(0) {
            self.refuse(id, Refusal::Compacted.to_string(), current);
            return;
        }
        if create.range.is_empty() {
            self.refuse(id, EMPTY_RANGE, current);
            return;
        }
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if stream.slots.len() >= self.options.stream_watches_max {
            self.refuse(id, Refusal::TooManyRequests.to_string(), current);
            return;
        }
        let Some(watch_id) = stream.assign_id(create.watch_id) else {
            self.refuse(id, DUPLICATE_ID, current);
            return;
        };

        let key = WatchKey { stream: id, id: watch_id };
        let next = if create.start == Revision(0) { current.next() } else { create.start };
        let watch = Watch {
            span: Span::of(&create.range),
            next,
            is_unsynced: next <= self.revision,
            no_put: create.no_put,
            no_delete: create.no_delete,
            prev_kv: create.prev_kv,
            fragment: create.fragment,
        };
        if watch.is_unsynced {
            stream.unsynced.insert(watch_id);
            self.unsynced.insert((next, key));
        } else {
            self.synced.insert(&watch.span, key);
            if next > self.revision.next() {
                stream.starts.insert((next, watch_id));
            }
        }
        stream.slots.insert(watch_id, Slot::Live(watch));

        if create.progress_notify {
            let due = self.now.after(self.progress_interval(id));
            self.idle.insert(key, Idle { due, last_event: self.now });
            self.idle_due.insert((due, key));
        }
        let frame = Frame { watch_id, revision: current, created: true, ..Frame::default() };
        self.push(id, Queued::Control(frame));
    }

    /// Removes a watch, drops its queued events, and frees its id. Returns whether the id was in use.
    pub(super) fn end_watch(&mut self, key: WatchKey) -> bool {
        let Some(stream) = self.streams.get_mut(&key.stream) else { return false };
        let slot = stream.slots.remove(&key.id);
        stream.drop_queued_for(key.id);
        match slot {
            None => return false,
            Some(Slot::Canceled) => return true,
            Some(Slot::Live(watch)) if watch.is_unsynced => {
                stream.unsynced.remove(&key.id);
                assert!(self.unsynced.remove(&(watch.next, key)), "{MISPLACED}");
            }
            Some(Slot::Live(watch)) => self.synced.remove(&watch.span, key),
        }
        self.forget_idle(key);
        self.reschedule(key.stream);
        true
    }

    fn forget_idle(&mut self, key: WatchKey) {
        if let Some(idle) = self.idle.remove(&key) {
            self.idle_due.remove(&(idle.due, key));
        }
    }

    /// Queues newly applied events for the synced watches. `events` must have all events after the hub's revision up to
    /// `revision`, in order. Events that the hub has seen already are skipped.
    ///
    /// # Panics
    /// If a revision is missing, because the watches would lose its events. While no stream is open, events may be
    /// omitted.
    pub fn events(&mut self, events: &[Event], revision: Revision) {
        let first_new = events.partition_point(|event| event.at.main <= self.revision);
        let new_events = &events[first_new..];
        let mut seen = self.revision;
        for revision_events in new_events.chunk_by(|a, b| a.at.main == b.at.main) {
            let due = seen.next();
            seen = revision_events[0].at.main;
            assert!(seen == due || self.streams.is_empty(), "got events of revision {seen}, expected {due}");
        }

        let mut rest = new_events;
        let limit = BATCH_BYTES_MAX.get().min(self.options.stream_bytes_max);
        let batch_lengths = run_lengths(rest, limit, |event| event.kv.0.len(), |a, b| a.at.main == b.at.main);
        for length in batch_lengths {
            self.publish(&rest[..length]);
            rest = &rest[length..];
        }
        assert!(
            seen >= revision || self.streams.is_empty(),
            "events up to revision {revision} end early, at {seen}"
        );

        self.revision = self.revision.max(revision);
        let waiting: Vec<StreamId> = self.awaiting_progress.iter().copied().collect();
        for stream in waiting {
            self.respond_to_progress(stream);
        }
    }

    /// Queues `events`, which must consist of whole revisions, for the synced watches that match them.
    fn publish(&mut self, events: &[Event]) {
        let mut matches = self.match_synced(events);

        // `etcdctl watch` passes the header's revision to its command as the event's. So, as in etcd, each revision
        // gets its own response, unless there would be more responses than a stream's queue holds.
        let splits_by_revision = matches.len() <= self.options.stream_queue_max;
        let response_key = |matched: &Match| {
            let revision = if splits_by_revision { Some(events[matched.position].at.main) } else { None };
            (revision, matched.watch)
        };
        matches.sort_unstable_by_key(|matched| (response_key(matched), matched.position));

        // Finish these revisions before the next: each watch has its events in the queue, or has fallen behind.
        for response in matches.chunk_by(|a, b| response_key(a) == response_key(b)) {
            let key = response[0].watch;
            if let Some(idle) = self.idle.get_mut(&key) {
                idle.last_event = self.now;
            }
            let watch_events = response.iter().map(|matched| events[matched.position].clone()).collect();
            self.push_events(key, watch_events);
        }
    }

    fn push_events(&mut self, key: WatchKey, mut events: Vec<Event>) {
        let revision = events[0].at.main;
        let Some(stream) = self.streams.get_mut(&key.stream) else { return };
        let bytes = bytes_of(&events);
        // The watch may have fallen behind with an earlier event of this same call.
        if stream.watch(key.id).is_none_or(|watch| watch.is_unsynced) {
            return;
        }

        // A stream with a backlog leaves half of the memory to those without one.
        let has_backlog = !stream.stays_small(0, 0);
        let limit = if has_backlog { self.ledger.bytes_max / 2 } else { self.ledger.bytes_max };
        let reservation = if !stream.has_capacity(bytes, &self.options) {
            None
        } else if stream.stays_small(events.len(), bytes) {
            Some(Reservation::default())
        } else {
            let lane = Lane::of(events.len(), bytes);
            let kvs = events.iter_mut().map(|event| &mut event.kv);
            self.ledger.reserve(lane, kvs, limit)
        };
        let Some(reservation) = reservation else {
            self.handle_overflow(key, revision);
            return;
        };

        stream.queued_bytes += bytes;
        self.push(key.stream, Queued::Events { id: key.id, revision, events, reservation });
    }

    /// Handles a watch whose events from `revision` on can't be queued. All queued events of its stream are dropped,
    /// and the affected watches become unsynced and continue from history.
    pub(super) fn handle_overflow(&mut self, key: WatchKey, revision: Revision) {
        let Some(stream) = self.streams.get_mut(&key.stream) else { return };
        let mut lost = stream.drop_queued();

        // The watch resumes at the oldest revision that it lacks.
        let first_lost = lost.entry(key.id).or_insert(revision);
        *first_lost = revision.min(*first_lost);
        if let Some(watch) = stream.watch(key.id)
            && watch.is_unsynced
        {
            *first_lost = watch.next.min(*first_lost);
        }

        if stream.progress_wanted.is_some() {
            self.awaiting_progress.insert(key.stream);
        }
        for (id, first) in lost {
            self.mark_unsynced(WatchKey { stream: key.stream, id }, first);
        }
        self.reschedule(key.stream);
    }

    /// Marks a watch as unsynced, so that it reads history from revision `next` on.
    fn mark_unsynced(&mut self, key: WatchKey, next: Revision) {
        let Some(stream) = self.streams.get_mut(&key.stream) else { return };
        let Some(watch) = stream.watch_mut(key.id) else { return };
        let old = std::mem::replace(&mut watch.next, next);
        if watch.is_unsynced {
            assert!(self.unsynced.remove(&(old, key)), "{MISPLACED}");
        } else {
            assert!(next >= old, "watcher {key:?} regressed from revision {old} to {next}");
            self.synced.remove(&watch.span, key);
        }
        watch.is_unsynced = true;
        stream.unsynced.insert(key.id);
        self.unsynced.insert((next, key));
    }

    /// Records that an unsynced watch has been sent all events below `next`. If it has reached the hub's revision, it
    /// becomes synced.
    pub(super) fn advance_watch(&mut self, key: WatchKey, next: Revision) {
        let Some(stream) = self.streams.get_mut(&key.stream) else { return };
        let Some(watch) = stream.watch_mut(key.id) else { return };
        assert!(watch.is_unsynced, "catching up a synced watcher");
        let old = std::mem::replace(&mut watch.next, next);
        assert!(next > old, "watcher {key:?} did not advance: from revision {old} to {next}");
        assert!(self.unsynced.remove(&(old, key)), "{MISPLACED}");
        if next <= self.revision {
            self.unsynced.insert((next, key));
        } else {
            watch.is_unsynced = false;
            self.synced.insert(&watch.span, key);
            stream.unsynced.remove(&key.id);
            self.respond_to_progress(key.stream);
        }
        self.reschedule(key.stream);
    }

    /// Records a compaction at `revision`, and cancels the watches that still need earlier revisions.
    pub fn compacted(&mut self, revision: Revision) {
        self.compacted = self.compacted.max(revision);
        while let Some((next, key)) = self.unsynced.first().copied() {
            if next >= self.compacted {
                break;
            }
            self.unsynced.remove(&(next, key));
            if let Some(stream) = self.streams.get_mut(&key.stream) {
                stream.unsynced.remove(&key.id);
                stream.slots.insert(key.id, Slot::Canceled);
                stream.drop_queued_for(key.id);
            }
            self.forget_idle(key);
            let frame = Frame {
                watch_id: key.id,
                canceled: true,
                compact_revision: self.compacted,
                ..Frame::default()
            };
            self.push(key.stream, Queued::Control(frame));
            self.respond_to_progress(key.stream);
        }
    }

    /// Records that a snapshot has replaced the store, which is now at `revision`. The watches become unsynced, and
    /// read the skipped revisions from history.
    pub fn restored(&mut self, revision: Revision) {
        if revision <= self.revision {
            return;
        }

        let first_skipped = self.revision.next();
        let mut falling_behind = Vec::new();
        for (&stream_id, stream) in &self.streams {
            for (&id, slot) in &stream.slots {
                let Slot::Live(watch) = slot else { continue };
                let next = watch.next.max(first_skipped);
                // A watch that starts after `revision` has missed nothing, and stays synced.
                if !watch.is_unsynced && next <= revision {
                    falling_behind.push((WatchKey { stream: stream_id, id }, next));
                }
            }
        }

        self.revision = revision;
        for (key, next) in falling_behind {
            self.mark_unsynced(key, next);
            self.reschedule(key.stream);
        }
    }

    /// Records that the client's connection has consumed `frames` more frames, so that the stream may be sent more.
    pub fn drained(&mut self, id: StreamId, frames: usize) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.record_drained(frames);
            self.respond_to_progress(id);
            self.reschedule(id);
        }
    }

    pub(super) fn push(&mut self, id: StreamId, queued: Queued) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.push(queued);
        // Scheduling depends on whether the queue is empty, not on its length.
        if stream.queue.len() == 1 {
            self.reschedule(id);
        }
    }

    /// Updates whether the stream is in `ready` or `lagging`, the sets in which `poll` looks for work.
    pub(super) fn reschedule(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(&id) else { return };
        let has_credit = stream.has_credit(&self.options);
        if has_credit && !stream.queue.is_empty() {
            self.ready.insert(id);
        } else {
            self.ready.remove(&id);
        }

        let needs_history = stream.queue.is_empty() && !stream.unsynced.is_empty();
        if has_credit && needs_history && !stream.is_parked {
            self.lagging.insert(id);
        } else {
            self.lagging.remove(&id);
        }
    }
}
