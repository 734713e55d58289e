//! The output side of the hub, [`Hub::poll`]. It sends the queued frames, round-robin among streams, and reads the
//! store's history for the watches that are behind (unsynced).

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Bound,
};

use super::{
    Frame, History, Hub, StreamId, WatchEvent, WatchId,
    index::{WatchIndex, WatchKey},
    ledger::{EVENT_BYTES, Lane, Reservation},
    split::{RESPONSE_BYTES_MAX, field_bytes, run_lengths, runs},
    stream::{Queued, Watch, bytes_sent},
};
use crate::{
    error::Fault,
    knob::Knob,
    mvcc::{Event, KvBytes, RowLocators},
    types::Revision,
};

/// The maximum number of queued responses that one stream sends before the next stream gets its turn.
const TURN_FRAMES_MAX: Knob<usize> = Knob::new("catch_up.turn_frames_max", 16, 1..=4);

/// How many bytes of previous key-values the hub reads for one batch of a watch's events. It uses placeholders for the
/// rest, because a single range deletion can have any number of them.
const PREVIOUS_BYTES_MAX: usize = 2 << 20;

/// A watch's events in the form in which they are sent, with the memory that is reserved for them.
struct Prepared {
    events: Vec<WatchEvent>,
    reservation: Reservation,
}

/// An unsynced watch that is served from a chunk of history, with those of the chunk's events that match it.
struct Recipient<'w> {
    key: WatchKey,
    /// The first revision that the watch needs.
    next: Revision,
    watch: &'w Watch,
    events: Vec<Event>,
}

impl Hub {
    /// Whether [`Hub::poll`] has something to do now.
    pub fn has_work(&self) -> bool {
        !self.ready.is_empty()
            || !self.lagging.is_empty()
            || Lane::ALL.into_iter().any(|lane| self.can_unpark(lane))
    }

    /// Returns the next frames, in the order in which each stream must send them. One call does limited work: one
    /// history read, and about `poll_frames_max` frames. Call it again while [`Hub::has_work`] returns true.
    ///
    /// An error is a fatal failure of the store, and must stop the member.
    pub fn poll(&mut self, history: &dyn History) -> Result<Vec<(StreamId, Frame)>, Fault> {
        self.compacted(history.compacted());
        self.unpark();
        let mut out = Vec::new();
        self.catch_up(history, &mut out)?;
        while out.len() < self.options.poll_frames_max {
            let Some(id) = next_round_robin(&self.ready, self.ready_turn) else { break };
            self.ready_turn = id;
            self.send_queued(id, history, &mut out)?;
        }
        self.prev_kv_cache.clear();
        Ok(out)
    }

    /// Moves queued frames of the stream `id` to `out`, until its turn is over or its client has too many outstanding.
    fn send_queued(
        &mut self,
        id: StreamId,
        history: &dyn History,
        out: &mut Vec<(StreamId, Frame)>,
    ) -> Result<(), Fault> {
        for _ in 0..TURN_FRAMES_MAX.get() {
            let Some(stream) = self.streams.get_mut(&id) else { break };
            if !stream.has_credit(&self.options) {
                break;
            }
            match stream.pop() {
                None => break,
                Some(Queued::Control(frame)) => self.send(id, frame, Reservation::default(), out),
                Some(Queued::Progress { id: watch_id, revision }) => {
                    let frame = Frame { watch_id, revision, ..Frame::default() };
                    self.send(id, frame, Reservation::default(), out);
                }
                Some(Queued::Events { id: watch, revision, events, reservation }) => {
                    let key = WatchKey { stream: id, id: watch };
                    // Sending reserves memory for the events again, together with their previous key-values.
                    drop(reservation);
                    let last = events[events.len() - 1].at.main;
                    if !self.send_revisions(key, events, last, history, out)? {
                        self.handle_overflow(key, revision);
                        break;
                    }
                    if let Some(stream) = self.streams.get_mut(&id) {
                        stream.record_sent(watch, revision, last);
                    }
                }
            }
        }
        self.respond_to_progress(id);
        self.reschedule(id);
        Ok(())
    }

    fn send(
        &mut self,
        id: StreamId,
        frame: Frame,
        reservation: Reservation,
        out: &mut Vec<(StreamId, Frame)>,
    ) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.record_in_flight(&frame, reservation);
            out.push((id, frame));
        }
    }

    /// Sends `events`, which are all of a watch's events up to revision `through`, in responses that hold whole
    /// revisions. Returns false, and sends nothing, if the memory budget has no capacity for them.
    fn send_revisions(
        &mut self,
        key: WatchKey,
        events: Vec<Event>,
        through: Revision,
        history: &dyn History,
        out: &mut Vec<(StreamId, Frame)>,
    ) -> Result<bool, Fault> {
        let revisions: Vec<Revision> = events.iter().map(|event| event.at.main).collect();
        let Some(mut unsent) = self.prepare(key, events, history)? else { return Ok(false) };

        let sizes = unsent.events.iter().map(wire_size);
        let sized_events: Vec<(Revision, usize)> = revisions.into_iter().zip(sizes).collect();
        let lengths = run_lengths(
            &sized_events,
            RESPONSE_BYTES_MAX.get(),
            |(_, size)| *size,
            |(revision, _), (next, _)| revision == next,
        );

        let mut sent_count = 0;
        for &length in &lengths[..lengths.len() - 1] {
            sent_count += length;
            // Some clients resume from the header's revision, so the header must not be ahead of unsent events.
            let (revision, _) = sized_events[sent_count - 1];
            let events = unsent.events.drain(..length).collect();
            self.send_events(key, revision, Prepared { events, reservation: Reservation::default() }, out);
        }
        // The last response holds the reservation for all of them, until the client has consumed it.
        self.send_events(key, through, unsent, out);
        Ok(true)
    }

    /// Converts `events` to the form in which the watch gets them, with previous key-values if it requested those, and
    /// reserves memory for them. Returns `None` if the memory budget is exhausted; the stream then waits for memory.
    fn prepare(
        &mut self,
        key: WatchKey,
        events: Vec<Event>,
        history: &dyn History,
    ) -> Result<Option<Prepared>, Fault> {
        let wants_prev_kv = self.watch(key).is_some_and(|watch| watch.prev_kv);
        let takes_placeholders =
            self.streams.get(&key.stream).is_some_and(|stream| stream.takes_placeholders);
        let mut free_bytes = if takes_placeholders { PREVIOUS_BYTES_MAX } else { usize::MAX };
        let mut watch_events = Vec::with_capacity(events.len());
        for event in events {
            let needs_prev_kv = wants_prev_kv && (event.deleted || !event.kv.is_new());
            let prev_kv = if !needs_prev_kv {
                None
            } else if free_bytes > 0 {
                self.cached_prev_kv(&event, history)?
            } else {
                history.prev_placeholder(&event.key, event.at.main)?
            };
            if let Some(kv) = &prev_kv {
                free_bytes = free_bytes.saturating_sub(kv.0.len());
            }
            watch_events.push(WatchEvent { deleted: event.deleted, kv: event.kv, prev_kv });
        }

        let Some(stream) = self.streams.get(&key.stream) else { return Ok(None) };
        let bytes = bytes_sent(&watch_events);
        if stream.stays_small(watch_events.len(), bytes) {
            return Ok(Some(Prepared { events: watch_events, reservation: Reservation::default() }));
        }
        let lane = Lane::of(watch_events.len(), bytes);
        let kvs = watch_events.iter_mut().flat_map(|event| event.prev_kv.iter_mut().chain([&mut event.kv]));
        if let Some(reservation) = self.ledger.reserve(lane, kvs, self.ledger.bytes_max) {
            return Ok(Some(Prepared { events: watch_events, reservation }));
        }
        self.park(key.stream, lane);
        Ok(None)
    }

    /// Sends one response with a watch's events, in fragments if the watch requested that. A watch that was canceled
    /// meanwhile gets nothing.
    fn send_events(
        &mut self,
        key: WatchKey,
        revision: Revision,
        prepared: Prepared,
        out: &mut Vec<(StreamId, Frame)>,
    ) {
        let Prepared { events, reservation } = prepared;
        let Some(watch) = self.watch(key) else { return };
        if !watch.fragment {
            let frame = Frame { watch_id: key.id, revision, events, ..Frame::default() };
            self.send(key.stream, frame, reservation, out);
            return;
        }

        let mut fragments = runs(events, self.options.fragment_bytes_max, wire_size, |_, _| false);
        let Some(last_events) = fragments.pop() else { return };
        for events in fragments {
            let frame = Frame { watch_id: key.id, revision, fragment: true, events, ..Frame::default() };
            self.send(key.stream, frame, Reservation::default(), out);
        }
        let frame = Frame { watch_id: key.id, revision, events: last_events, ..Frame::default() };
        self.send(key.stream, frame, reservation, out);
    }

    /// Returns the key-value that `event` replaced. It is cached during a poll, for other watches of the same event.
    fn cached_prev_kv(&mut self, event: &Event, history: &dyn History) -> Result<Option<KvBytes>, Fault> {
        match self.prev_kv_cache.entry(event.at) {
            Entry::Occupied(cached) => Ok(cached.get().clone()),
            Entry::Vacant(slot) => {
                let prev_kv = history.prev_kv(&event.key, event.at.main)?;
                slot.insert(prev_kv.clone());
                Ok(prev_kv)
            }
        }
    }

    /// Reads one chunk of history for the next unsynced watch, and sends its events to that watch and to the others
    /// that need the same revisions.
    fn catch_up(&mut self, history: &dyn History, out: &mut Vec<(StreamId, Frame)>) -> Result<(), Fault> {
        let Some((target, from)) = self.next_unsynced() else { return Ok(()) };
        let to = self.revision;
        let options = &self.options;
        let chunk = history.events(from, to, options.batch_revisions_max, options.batch_bytes_max)?;
        // A compaction may have removed some of the events during the read. This cancels the watches that needed them.
        self.compacted(history.compacted());
        let Some(chunk) = chunk else { return Ok(()) };
        if chunk.through < from || chunk.through > to {
            let through = chunk.through;
            return Err(Fault::corrupt(format!("history read of {from}..={to} ended at revision {through}")));
        }

        // Most watches want few of the events. If their lists exceed the memory limit, serve only as many watches as
        // would fit if each wanted every event.
        let events_max = self.ledger.bytes_max / EVENT_BYTES;
        let watches_max = self.options.poll_frames_max;
        let mut served = self.watches_to_serve(target, from, chunk.through, watches_max);
        let mut events_by_watch = match self.match_events(&served, &chunk.events, events_max) {
            Some(events_by_watch) => events_by_watch,
            None => {
                served = self.watches_to_serve(target, from, chunk.through, events_max / chunk.events.len());
                self.match_events(&served, &chunk.events, usize::MAX).expect("there is no limit")
            }
        };

        for key in served.into_keys() {
            if let Some(events) = events_by_watch.remove(&key) {
                let is_sent = self.send_revisions(key, events, chunk.through, history, out)?;
                if !is_sent {
                    // The stream waits for memory. The watch does not advance, so it reads these revisions again.
                    continue;
                }
            }
            self.advance_watch(key, chunk.through.next());
        }
        Ok(())
    }

    /// Returns the next unsynced watch to read history for, and the first revision that it needs. Calls alternate
    /// between round-robin and the watch that is furthest behind. Other watches join that one as it reaches their
    /// revisions, so that history is not read separately for each.
    fn next_unsynced(&mut self) -> Option<(WatchKey, Revision)> {
        self.is_furthest_turn = !self.is_furthest_turn;
        if self.is_furthest_turn {
            // Skip streams that can't accept frames, but only a limited number of them.
            for &(next, key) in self.unsynced.iter().take(4 * self.options.poll_frames_max) {
                if self.lagging.contains(&key.stream) {
                    return Some((key, next));
                }
            }
        }

        let id = next_round_robin(&self.lagging, self.lagging_turn)?;
        self.lagging_turn = id;
        let stream = self.streams.get_mut(&id)?;
        let watch = next_round_robin(&stream.unsynced, stream.turn)?;
        stream.turn = watch;
        let from = stream.watch(watch)?.next;
        Some((WatchKey { stream: id, id: watch }, from))
    }

    /// Returns the watches to serve from the history chunk `from..=through`, each with the next revision that it needs.
    /// These are `target`, for which the chunk was read, and up to `max` watches whose next revision lies in the chunk.
    fn watches_to_serve(
        &self,
        target: WatchKey,
        from: Revision,
        through: Revision,
        max: usize,
    ) -> BTreeMap<WatchKey, Revision> {
        let lowest = WatchKey { stream: StreamId(0), id: WatchId(i64::MIN) };
        let in_chunk = (Bound::Included((from, lowest)), Bound::Excluded((through.next(), lowest)));
        // Skip streams that can't accept frames, but only a limited number of them.
        let mut served: BTreeMap<WatchKey, Revision> = self
            .unsynced
            .range(in_chunk)
            .take(4 * max)
            .filter(|(_, key)| self.lagging.contains(&key.stream))
            .take(max)
            .map(|(next, key)| (*key, *next))
            .collect();
        if self.unsynced.contains(&(from, target)) {
            served.insert(target, from);
        }
        served
    }

    /// Returns, for each watch in `served`, the events that match it. Returns `None` if there are more than
    /// `events_max` matches in total.
    fn match_events(
        &self,
        served: &BTreeMap<WatchKey, Revision>,
        events: &[Event],
        events_max: usize,
    ) -> Option<BTreeMap<WatchKey, Vec<Event>>> {
        let mut index = WatchIndex::default();
        let mut recipients = Vec::new();
        for (&key, &next) in served {
            if let Some(watch) = self.watch(key) {
                index.insert(&watch.span, key);
                recipients.push(Recipient { key, next, watch, events: Vec::new() });
            }
        }

        let mut count = 0;
        for event in events {
            index.matches(&event.key, |key| {
                let Ok(position) = recipients.binary_search_by_key(&key, |recipient| recipient.key) else {
                    return;
                };
                let recipient = &mut recipients[position];
                if recipient.watch.wants(event.deleted) && recipient.next <= event.at.main {
                    recipient.events.push(event.clone());
                    count += 1;
                }
            });
            if count > events_max {
                return None;
            }
        }

        let events_by_watch = recipients
            .into_iter()
            .filter(|recipient| !recipient.events.is_empty())
            .map(|recipient| (recipient.key, recipient.events))
            .collect();
        Some(events_by_watch)
    }
}

/// Returns the first element of `set` that is greater than `last`, wrapping around to the smallest one, for round-robin
/// iteration.
fn next_round_robin<T: Copy + Ord>(set: &BTreeSet<T>, last: T) -> Option<T> {
    let mut later = set.range((Bound::Excluded(last), Bound::Unbounded));
    match later.next() {
        Some(next) => Some(*next),
        None => set.first().copied(),
    }
}

/// Returns the encoded size of an event in bytes. A placeholder counts with the size of the previous key-value that it
/// stands for.
fn wire_size(event: &WatchEvent) -> usize {
    let mut bytes = field_bytes(event.kv.0.len());
    if event.deleted {
        // The field `type`. Protobuf omits it for a put, whose value is 0.
        bytes += 2;
    }
    if let Some(KvBytes(prev_kv)) = &event.prev_kv {
        let prev_kv_bytes = RowLocators::placeholder_len(prev_kv).unwrap_or(prev_kv.len());
        bytes += field_bytes(prev_kv_bytes);
    }
    bytes
}
