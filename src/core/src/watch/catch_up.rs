//! The output side of the hub, [`Hub::poll`]. It sends the queued frames, round-robin among streams, and reads the
//! store's history for the watches that are behind (unsynced).

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Bound,
};

use super::{
    Frame, History, Hub, StreamId, WatchEvent, WatchId,
    index::{WatchIndex, WatchKey},
    ledger::{EVENT_BYTES, Lane, Reservation},
    split::{RESPONSE_BYTES_MAX, field_bytes, run_lengths, runs},
    stream::{Queued, bytes_sent},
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
            let Some(id) = after(&self.ready, self.turn.0) else { break };
            self.turn.0 = id;
            self.send_queued(id, history, &mut out)?;
        }
        self.previous.clear();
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
                    self.send(
                        id,
                        Frame { watch_id, revision, ..Frame::default() },
                        Reservation::default(),
                        out,
                    );
                }
                Some(Queued::Events { id: watch, revision, events, reservation }) => {
                    let key = WatchKey { stream: id, id: watch };
                    drop(reservation);
                    let last = events[events.len() - 1].at.main;
                    if !self.send_revisions(key, events, last, history, out)? {
                        self.overflow(key, revision);
                        break;
                    }
                    self.streams.entry(id).and_modify(|stream| stream.sends(watch, revision, last));
                }
            }
        }
        self.answer_progress(id);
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
        let Some((mut sent, reservation)) = self.prepare(key, events, history)? else { return Ok(false) };
        let sizes: Vec<_> = revisions.into_iter().zip(sent.iter().map(wire_size)).collect();
        let lengths = run_lengths(&sizes, RESPONSE_BYTES_MAX.get(), |(_, size)| *size, |a, b| a.0 == b.0);
        for &length in &lengths[..lengths.len() - 1] {
            // Some clients resume from the header's revision, so the header must not be ahead of unsent events.
            let (revision, _) = sizes[sizes.len() - sent.len() + length - 1];
            self.send_events(key, revision, (sent.drain(..length).collect(), Reservation::default()), out);
        }
        self.send_events(key, through, (sent, reservation), out);
        Ok(true)
    }

    /// Converts `events` to the form in which the watch gets them, with previous key-values if it requested those, and
    /// reserves memory for them. Returns `None` if the memory budget is exhausted; the stream then waits for memory.
    fn prepare(
        &mut self,
        key: WatchKey,
        events: Vec<Event>,
        history: &dyn History,
    ) -> Result<Option<(Vec<WatchEvent>, Reservation)>, Fault> {
        let watch = self.streams.get(&key.stream).and_then(|stream| stream.watch(key.id));
        let prev_kv = watch.is_some_and(|watch| watch.prev_kv);
        let mut sent = Vec::with_capacity(events.len());
        let takes_placeholders =
            self.streams.get(&key.stream).is_some_and(|stream| stream.takes_placeholders);
        let mut room = if takes_placeholders { PREVIOUS_BYTES_MAX } else { usize::MAX };
        for event in events {
            let prev_kv = match prev_kv && (event.deleted || !event.kv.is_new()) {
                true if room > 0 => self.previous(&event, history)?,
                true => history.prev_placeholder(&event.key, event.at.main)?,
                false => None,
            };
            room = room.saturating_sub(prev_kv.as_ref().map_or(0, |kv| kv.0.len()));
            sent.push(WatchEvent { deleted: event.deleted, kv: event.kv, prev_kv });
        }
        let Some(stream) = self.streams.get(&key.stream) else { return Ok(None) };
        if stream.stays_small(sent.len(), bytes_sent(&sent)) {
            return Ok(Some((sent, Reservation::default())));
        }
        let lane = Lane::of(sent.len(), bytes_sent(&sent));
        let kvs = sent.iter_mut().flat_map(|event| event.prev_kv.iter_mut().chain([&mut event.kv]));
        if let Some(reservation) = self.ledger.hold(lane, kvs, self.ledger.bytes_max) {
            return Ok(Some((sent, reservation)));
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
        (sent, mut reservation): (Vec<WatchEvent>, Reservation),
        out: &mut Vec<(StreamId, Frame)>,
    ) {
        let Some(watch) = self.streams.get(&key.stream).and_then(|stream| stream.watch(key.id)) else {
            return;
        };
        if !watch.fragment {
            let frame = Frame { watch_id: key.id, revision, events: sent, ..Frame::default() };
            return self.send(key.stream, frame, reservation, out);
        }
        let mut parts =
            runs(sent, self.options.fragment_bytes_max, wire_size, |_, _| false).into_iter().peekable();
        while let Some(events) = parts.next() {
            let fragment = parts.peek().is_some();
            let frame = Frame { watch_id: key.id, revision, fragment, events, ..Frame::default() };
            self.send(
                key.stream,
                frame,
                if fragment { Reservation::default() } else { std::mem::take(&mut reservation) },
                out,
            );
        }
    }

    /// Returns the key-value that `event` replaced. It is cached during a poll, for other watches of the same event.
    fn previous(&mut self, event: &Event, history: &dyn History) -> Result<Option<KvBytes>, Fault> {
        Ok(match self.previous.entry(event.at) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => new.insert(history.prev_kv(&event.key, event.at.main)?).clone(),
        })
    }

    /// Reads one chunk of history for the next unsynced watch, and sends its events to that watch and to the others
    /// that need the same revisions.
    fn catch_up(&mut self, history: &dyn History, out: &mut Vec<(StreamId, Frame)>) -> Result<(), Fault> {
        let Some((leader, from)) = self.next_behind() else { return Ok(()) };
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
        let mut served = self.served(leader, from, chunk.through, watches_max);
        let mut frames = self.match_events(&served, &chunk.events, events_max).unwrap_or_else(|| {
            served = self.served(leader, from, chunk.through, events_max / chunk.events.len());
            self.match_events(&served, &chunk.events, usize::MAX).expect("there is no limit")
        });
        for key in served.into_keys() {
            if let Some(events) = frames.remove(&key)
                && !self.send_revisions(key, events, chunk.through, history, out)?
            {
                continue;
            }
            self.advance_watch(key, chunk.through.next());
        }
        Ok(())
    }

    /// Returns the next unsynced watch to read history for, and the first revision that it needs. Calls alternate
    /// between round-robin and the watch that is furthest behind. Other watches join that one as it reaches their
    /// revisions, so that history is not read separately for each.
    fn next_behind(&mut self) -> Option<(WatchKey, Revision)> {
        self.furthest = !self.furthest;
        if self.furthest
            && let mut behind = self.behind.iter().take(4 * self.options.poll_frames_max)
            && let Some((next, key)) = behind.find(|(_, key)| self.lagging.contains(&key.stream))
        {
            return Some((*key, *next));
        }
        let id = after(&self.lagging, self.turn.1)?;
        self.turn.1 = id;
        let stream = self.streams.get_mut(&id)?;
        let watch = after(&stream.behind, stream.turn)?;
        stream.turn = watch;
        let from = stream.watch(watch)?.next;
        Some((WatchKey { stream: id, id: watch }, from))
    }

    /// Returns the watches to serve from the history chunk `from..=through`, each with the next revision that it needs.
    /// These are `leader`, for which the chunk was read, and up to `max` watches whose next revision lies in the chunk.
    fn served(
        &self,
        leader: WatchKey,
        from: Revision,
        through: Revision,
        max: usize,
    ) -> BTreeMap<WatchKey, Revision> {
        let lowest = WatchKey { stream: StreamId(0), id: WatchId(i64::MIN) };
        let in_chunk = (Bound::Included((from, lowest)), Bound::Excluded((through.next(), lowest)));
        // Skip streams that can't accept frames, but only a limited number of them.
        let others = self.behind.range(in_chunk).take(4 * max);
        let mut served: BTreeMap<WatchKey, Revision> = others
            .filter(|(_, key)| self.lagging.contains(&key.stream))
            .take(max)
            .map(|(next, key)| (*key, *next))
            .collect();
        if self.behind.contains(&(from, leader)) {
            served.insert(leader, from);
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
        let mut count = 0;
        let mut index = WatchIndex::default();
        let mut wanting = Vec::new();
        for (key, next) in served {
            if let Some(watch) = self.streams.get(&key.stream).and_then(|stream| stream.watch(key.id)) {
                index.insert(&watch.span, *key);
                wanting.push((*key, *next, watch, Vec::new()));
            }
        }
        for event in events {
            index.matches(&event.key, |key| {
                let Ok(at) = wanting.binary_search_by_key(&key, |(key, ..)| *key) else { return };
                let (_, next, watch, wanted) = &mut wanting[at];
                if watch.wants(event.deleted) && *next <= event.at.main {
                    wanted.push(event.clone());
                    count += 1;
                }
            });
            if count > events_max {
                return None;
            }
        }
        let lists = wanting.into_iter().map(|(key, .., wanted)| (key, wanted));
        Some(lists.filter(|(_, wanted)| !wanted.is_empty()).collect())
    }
}

/// Returns the first element of `set` that is greater than `last`, wrapping around to the smallest one, for round-robin
/// iteration.
fn after<T: Copy + Ord>(set: &std::collections::BTreeSet<T>, last: T) -> Option<T> {
    set.range((Bound::Excluded(last), Bound::Unbounded)).next().or_else(|| set.first()).copied()
}

/// Returns the encoded size of an event in bytes. A placeholder counts with the size of the previous key-value that it
/// stands for.
fn wire_size(event: &WatchEvent) -> usize {
    let prev = event
        .prev_kv
        .as_ref()
        .map_or(0, |kv| field_bytes(RowLocators::placeholder_len(&kv.0).unwrap_or(kv.0.len())));
    (if event.deleted { 2 } else { 0 }) + field_bytes(event.kv.0.len()) + prev
}
