//! The hub's memory limits. It divides the budget for events among the streams that have a backlog, and parks streams
//! while the budget is exhausted. `ledger` does the accounting.

use std::collections::BTreeMap;

use super::{
    Hub, StreamId,
    index::Match,
    ledger::{EVENT_BYTES, Lane, STREAM_BYTES_MIN},
    stream::Stream,
};
use crate::{knob::Knob, mvcc::Event};

/// How many streams that wait for memory are resumed in one poll, so that they can share a history read. Streams with
/// huge responses are resumed one at a time.
const UNPARKED_MAX: Knob<usize> = Knob::new("memory.unparked_max", 16, 1..=4);

impl Hub {
    /// Matches `events` against the synced watches. The memory budget bounds the number of matches visited. Watches
    /// beyond that bound become unsynced, and read these revisions from history.
    pub(super) fn match_synced(&mut self, events: &[Event]) -> Vec<Match> {
        let first = events[0].at.main;
        let last = events[events.len() - 1].at.main;
        let mut visits_left = events.len().max(self.ledger.bytes_max / EVENT_BYTES);
        let mut matches = Vec::new();
        let mut overflowed = Vec::new();
        let mut not_begun = Vec::new();
        for (position, event) in events.iter().enumerate() {
            let already_set_aside = not_begun.len();
            self.synced.matches(&event.key, |key| {
                let Some(watch) = self.watch(key) else { return };
                if visits_left > 0 {
                    visits_left -= 1;
                    let has_begun = watch.next <= event.at.main;
                    if has_begun && watch.wants(event.deleted) {
                        matches.push(Match { watch: key, position });
                    }
                } else if watch.next <= last {
                    overflowed.push((key, first.max(watch.next)));
                } else {
                    not_begun.push((key, watch.span.clone()));
                }
            });

            // A watch that starts after these events stays synced. It leaves the index until the end of this call, so
            // that the remaining events don't visit it.
            for (key, span) in &not_begun[already_set_aside..] {
                self.synced.remove(span, *key);
            }
            for (key, revision) in overflowed.drain(..) {
                self.handle_overflow(key, revision);
            }
        }
        for (key, span) in &not_begun {
            self.synced.insert(span, *key);
        }

        // Watches that have become unsynced will read their earlier matches from history, too.
        if visits_left == 0 {
            matches.retain(|Match { watch, .. }| {
                self.streams.get(&watch.stream).is_some_and(|stream| !stream.unsynced.contains(&watch.id))
            });
        }
        matches
    }

    /// Sets the per-stream limits so that all streams together hold about `bytes_max` bytes of events, and returns the
    /// bytes that are currently reserved. A watch whose events don't fit becomes unsynced, and loses nothing.
    #[doc(hidden)]
    pub fn share_memory(&mut self, bytes_max: usize) -> usize {
        self.ledger.bytes_max = bytes_max;
        self.ledger.forget_released();
        let held: usize = self.streams.values().map(Stream::bytes).sum();
        let backlogs = self
            .streams
            .values()
            .filter(|stream| stream.bytes() > STREAM_BYTES_MIN.get() || !stream.unsynced.is_empty())
            .count();

        // Memory that a stalled stream holds can't be reclaimed. So divide only the free memory, and leave a share for
        // the next stream. Halve it, because a stream may have its limit both queued and in flight.
        let free_bytes = bytes_max.saturating_sub(held);
        let share = (free_bytes / 2 / (backlogs + 1)).max(STREAM_BYTES_MIN.get());
        let limit = self.configured_options.stream_bytes_max.min(share);
        self.options.batch_bytes_max = self.configured_options.batch_bytes_max.min(share);

        if limit != self.options.stream_bytes_max {
            self.options.stream_bytes_max = limit;
            // The limit decides whether a stream that holds events has credit, and capacity for a progress response.
            let busy: Vec<StreamId> =
                self.streams.iter().filter(|(_, stream)| stream.bytes() > 0).map(|(id, _)| *id).collect();
            for id in busy {
                self.respond_to_progress(id);
                self.reschedule(id);
            }
        }
        Lane::ALL.into_iter().map(|lane| self.ledger.bytes(lane)).sum()
    }

    /// Returns whether any stream has reserved memory from the budget. Small responses need no reservation.
    #[doc(hidden)]
    pub fn holds_memory(&self) -> bool {
        Lane::ALL.into_iter().any(|lane| self.ledger.bytes(lane) > 0)
    }

    /// Returns the streams, with the bytes that each holds, whose memory blocks a waiting stream that holds none. The
    /// caller evicts those that have stalled.
    #[doc(hidden)]
    pub fn blocking_streams(&self) -> BTreeMap<StreamId, usize> {
        let starved = Lane::ALL.map(|lane| self.has_starved_stream(lane));
        if !starved.contains(&true) {
            return BTreeMap::new();
        }
        self.streams
            .iter()
            .filter(|(_, stream)| stream.lanes().any(|lane| starved[lane as usize]))
            .map(|(id, stream)| (*id, stream.bytes()))
            .collect()
    }

    /// Returns whether a stream that holds no events waits for memory in `lane`.
    fn has_starved_stream(&self, lane: Lane) -> bool {
        self.parked_streams[lane as usize]
            .iter()
            .filter_map(|id| self.streams.get(id))
            .any(|stream| stream.bytes() == 0)
    }

    /// Allows placeholders for previous key-values in the stream's large responses. The stream's owner must read the
    /// real key-values while it sends the response.
    #[doc(hidden)]
    pub fn allow_placeholders(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.takes_placeholders = true;
        }
    }

    /// Queues a stream to wait for memory in `lane`. No history is read for it until it is unparked.
    pub(super) fn park(&mut self, id: StreamId, lane: Lane) {
        if let Some(stream) = self.streams.get_mut(&id)
            && !stream.is_parked
        {
            stream.is_parked = true;
            self.parked_streams[lane as usize].push_back(id);
        }
        self.prev_kv_cache.clear();
        self.reschedule(id);
    }

    pub(super) fn can_unpark(&self, lane: Lane) -> bool {
        !self.parked_streams[lane as usize].is_empty() && !self.ledger.is_full(lane)
    }

    pub(super) fn unpark(&mut self) {
        for (lane, count) in [(Lane::Usual, UNPARKED_MAX.get()), (Lane::Huge, 1)] {
            for _ in 0..count {
                if self.ledger.is_full(lane) {
                    break;
                }
                let Some(id) = self.parked_streams[lane as usize].pop_front() else { break };
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.is_parked = false;
                }
                self.reschedule(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        error::Fault,
        mvcc::{KvBytes, KvRef},
        types::{Instant, KeyRange, Revision, SubRevision},
        watch::{Chunk, Create, Frame, History, HubOptions, WatchRequest},
    };

    const VALUE_BYTES: usize = 10_000;

    /// A fake history in which every revision puts the key `k` with these bytes. They must not begin with zero, which
    /// marks a placeholder.
    struct Puts(Bytes);

    impl History for Puts {
        fn compacted(&self) -> Revision {
            Revision(-1)
        }

        fn events(
            &self,
            from: Revision,
            to: Revision,
            _: usize,
            bytes_max: usize,
        ) -> Result<Option<Chunk>, Fault> {
            let through = to.min(Revision(from.0 + (bytes_max / VALUE_BYTES) as i64));
            let event = |main| {
                let at = SubRevision { main: Revision(main), sub: 0 };
                Event { key: "k".into(), deleted: false, at, kv: KvBytes(self.0.clone()) }
            };
            Ok(Some(Chunk { events: (from.0..=through.0).map(event).collect(), through }))
        }

        fn prev_kv(&self, _: &Bytes, _: Revision) -> Result<Option<KvBytes>, Fault> {
            Ok(None)
        }
    }

    const BYTES_MAX: usize = 20 << 20;
    const NOW: Revision = Revision(100_000);

    /// Opens a stream with a watch that starts at a revision derived from `number`, usually far in the past. Its client
    /// never consumes a frame.
    fn stall(hub: &mut Hub, number: i64) -> StreamId {
        let stream = hub.open_stream();
        let create = Create::of(KeyRange::single("k".into()), Revision(1 + number * 900));
        hub.request(stream, WatchRequest::Create(create), NOW, Instant(0));
        stream
    }

    /// Polls the hub until all streams have reached their limits, and returns the bytes that they hold.
    fn fill(hub: &mut Hub) -> usize {
        let history = Puts(vec![1; VALUE_BYTES].into());
        hub.share_memory(BYTES_MAX);
        while hub.has_work() {
            hub.poll(&history).expect("no fault");
        }
        hub.share_memory(BYTES_MAX)
    }

    #[test]
    fn watches_become_unsynced_when_a_revision_needs_too_many_matches() {
        let mut hub = Hub::new(HubOptions::default(), NOW);
        hub.share_memory(1_000 * EVENT_BYTES);
        let stream = hub.open_stream();
        for start in [0, NOW.0 + 2].repeat(20_000) {
            let create =
                Create { no_delete: true, ..Create::of(KeyRange::single("k".into()), Revision(start)) };
            hub.request(stream, WatchRequest::Create(create), NOW, Instant(0));
        }
        let event = |main, deleted| Event {
            key: "k".into(),
            deleted,
            at: SubRevision { main, sub: 0 },
            kv: KvBytes(Bytes::new()),
        };
        hub.events(&vec![event(NOW.next(), true); 100_000], NOW.next());
        assert_eq!(hub.watches(), (40_000, 20_000));
        hub.share_memory(usize::MAX);
        assert_eq!(hub.match_synced(&[event(NOW.next().next(), false)]).len(), 20_000);
    }

    #[test]
    fn catch_up_responses_fit_4_mib_and_carry_their_last_revision() {
        let mut hub = Hub::new(HubOptions::default(), NOW);
        let mut sent = 0;
        stall(&mut hub, 0);
        while hub.has_work() {
            let frames = hub.poll(&Puts(vec![1; VALUE_BYTES].into())).expect("no fault");
            for (_, frame) in frames.iter().filter(|(_, frame)| !frame.created) {
                sent += frame.events.len() as i64;
                assert!(frame.events.len() * VALUE_BYTES < 4 << 20);
                assert_eq!(frame.revision, Revision(sent));
            }
        }
        assert!(sent > 800, "{sent} events");
    }

    #[test]
    fn more_idle_watches_than_a_queue_holds_all_get_progress() {
        let mut hub = Hub::new(HubOptions::default(), NOW);
        let stream = hub.open_stream();
        let mut notified = std::collections::BTreeSet::new();
        let count = 3 * hub.options.stream_queue_max;
        let HubOptions { progress_interval_ms, tick_ms, .. } = hub.options;
        for _ in 0..count {
            let create =
                Create { progress_notify: true, ..Create::of(KeyRange::single("k".into()), Revision(0)) };
            hub.request(stream, WatchRequest::Create(create), NOW, Instant(0));
        }
        for now in (0..3 * progress_interval_ms).step_by(tick_ms.max(100) as usize) {
            hub.tick(Instant(now));
            while hub.has_work() {
                let frames = hub.poll(&Puts(Bytes::new())).expect("no fault");
                hub.drained(stream, frames.len());
                notified.extend(
                    frames.iter().filter(|(_, frame)| !frame.created).map(|(_, frame)| frame.watch_id),
                );
            }
        }
        assert_eq!(notified.len(), count);
    }

    #[test]
    fn unsynced_watches_with_few_matches_share_one_history_read() {
        let mut hub = Hub::new(HubOptions::default(), Revision(800));
        hub.ledger.bytes_max = 2_000 * EVENT_BYTES;
        let stream = hub.open_stream();
        for _ in 0..50 {
            let create = Create::of(KeyRange::single("other".into()), Revision(1));
            hub.request(stream, WatchRequest::Create(create), Revision(800), Instant(0));
        }
        while hub.watches() == (50, 50) {
            let sent = hub.poll(&Puts(Bytes::new())).expect("no fault").len();
            hub.drained(stream, sent);
        }
        assert_eq!(hub.watches(), (50, 0));
    }

    #[test]
    fn many_stalled_streams_share_one_limit() {
        let mut hub = Hub::new(HubOptions::default(), NOW);
        let streams: Vec<StreamId> = (0..100).map(|number| stall(&mut hub, number)).collect();
        let held = fill(&mut hub);
        assert!((BYTES_MAX / 4..=BYTES_MAX).contains(&held), "{held} bytes");
        // The remaining stream gets the capacity of the others.
        streams[1..].iter().for_each(|stream| hub.close_stream(*stream));
        assert!(fill(&mut hub) >= BYTES_MAX / 5);
    }

    #[test]
    fn streams_that_stall_one_after_the_other_keep_to_the_limit() {
        let mut hub = Hub::new(HubOptions::default(), NOW);
        for number in 0..100 {
            stall(&mut hub, number);
            let held = fill(&mut hub);
            assert!(held <= BYTES_MAX, "{held} bytes after stream {number}");
        }
    }

    /// Opens a stalled stream for each of `starts`, on a history in which every read returns a new 1 MiB value. Returns
    /// the frames with events that the hub sends.
    fn large_frames(hub: &mut Hub, starts: impl Iterator<Item = i64>) -> Vec<(StreamId, Frame)> {
        struct Large;
        impl History for Large {
            fn compacted(&self) -> Revision {
                Revision(-1)
            }

            fn events(
                &self,
                from: Revision,
                _: Revision,
                _: usize,
                _: usize,
            ) -> Result<Option<Chunk>, Fault> {
                let kv = KvRef { key: b"k", modified: from, value: &vec![0; 1 << 20], ..KvRef::default() }
                    .encode();
                let events = vec![Event {
                    key: "k".into(),
                    deleted: false,
                    at: SubRevision { main: from, sub: 0 },
                    kv,
                }];
                Ok(Some(Chunk { events, through: NOW }))
            }

            fn prev_kv(&self, _: &Bytes, _: Revision) -> Result<Option<KvBytes>, Fault> {
                Ok(None)
            }
        }
        let mut frames = Vec::new();
        for start in starts {
            stall(hub, start);
            hub.share_memory(BYTES_MAX);
            while hub.has_work() {
                frames.extend(
                    hub.poll(&Large).expect("no fault").into_iter().filter(|(_, frame)| !frame.created),
                );
            }
        }
        frames
    }

    #[test]
    fn event_read_for_many_streams_is_held_in_memory_once() {
        let mut hub = Hub::new(HubOptions::default(), NOW);
        let frames = large_frames(&mut hub, [0; 50].into_iter());
        let buffers: Vec<_> = frames.iter().map(|(_, frame)| frame.events[0].kv.0.as_ptr()).collect();
        assert_eq!((&buffers[..], hub.share_memory(BYTES_MAX) >> 20), (&[buffers[0]; 50][..], 1));
    }

    #[test]
    fn large_event_waits_until_another_stream_frees_memory() {
        let mut hub = Hub::new(HubOptions::default(), NOW);
        let frames = large_frames(&mut hub, 0..21);
        assert_eq!((frames.len(), hub.blocking_streams().len()), (20, 20));
        hub.drained(frames[0].0, 2);
        // The new stream starts in the future.
        assert_eq!((large_frames(&mut hub, 200..201).len(), hub.blocking_streams().len()), (1, 0));
    }

    /// If canceling each watch scanned the stream's whole queue, this test would take hours.
    #[test]
    fn compaction_cancels_many_watches_of_one_stream_quickly() {
        let mut hub = Hub::new(HubOptions::default(), NOW);
        let stream = hub.open_stream();
        for _ in 0..200_000 {
            hub.request(
                stream,
                WatchRequest::Create(Create::of(KeyRange::single("k".into()), Revision(1))),
                NOW,
                Instant(0),
            );
        }
        hub.compacted(NOW);
        assert_eq!(hub.watches(), (0, 0));
        hub.close_stream(stream);
    }
}
