//! The hub's progress notifications: the periodic ones for watches without events, and the responses to a client's
//! progress requests.

use super::Hub;
use crate::{
    types::Instant,
    watch::{
        StreamId, WatchId,
        index::{WatchKey, mix_hash},
        stream::Queued,
    },
};

impl Hub {
    /// Returns the interval between a stream's progress notifications, in milliseconds. It is up to a tenth longer than
    /// configured, so that not all streams are notified at once.
    pub(super) fn progress_interval(&self, stream: StreamId) -> u64 {
        let interval = self.options.progress_interval_ms.max(1);
        interval + mix_hash(stream.0) % (interval / 10 + 1)
    }

    /// Advances the time to `now`, and queues the periodic progress notifications that are due.
    pub fn tick(&mut self, now: Instant) {
        self.set_time(now);
        let soon = self.now.after(self.options.tick_ms / 2);
        while let Some((due, key)) = self.idle_due.first().copied() {
            if due > soon {
                break;
            }
            self.idle_due.remove(&(due, key));
            let interval = self.progress_interval(key.stream);
            let Some(idle) = self.idle.get_mut(&key) else { continue };
            let quiet_until = idle.last_event.after(interval);
            let is_quiet = quiet_until <= soon;

            // Jitter the watches that find the queue full, or the same ones would find it full each time.
            let is_crowded = self
                .streams
                .get(&key.stream)
                .is_some_and(|stream| stream.queue.len() >= self.options.stream_queue_max);
            // The jitter differs at each attempt. A fixed one can keep a watch behind the others for ever.
            let jitter = mix_hash(key.id.0 as u64 ^ mix_hash(self.now.0)) % interval;
            let pause = if is_crowded { jitter } else { interval };
            // Always later than `soon`, so that each watch is handled at most once per tick.
            idle.due = if is_quiet { self.now.after(pause).max(soon.after(1)) } else { quiet_until };
            self.idle_due.insert((idle.due, key));

            if is_quiet {
                self.queue_periodic_progress(key);
            }
        }
    }

    /// Returns when [`Hub::tick`] must be called next, or `None` if no watch has requested progress notifications.
    pub fn next_tick(&self) -> Option<Instant> {
        self.idle_due.first().map(|(due, _)| *due)
    }

    /// Returns the earliest time at which [`Hub::tick`] has work. That is half a tick before [`Hub::next_tick`], so
    /// that a progress notification goes out with the nearest tick.
    #[doc(hidden)]
    pub fn earliest_tick(&self) -> Option<Instant> {
        let due = self.next_tick()?;
        Some(Instant(due.0.saturating_sub(self.options.tick_ms / 2)))
    }

    /// Advances the time to `now`, without the work of a tick. A caller that leaves out ticks calls this before it
    /// passes on events.
    #[doc(hidden)]
    pub fn set_time(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Queues a periodic progress notification for a watch, if it is synced, has reached its start revision, and its
    /// stream's queue has capacity.
    fn queue_periodic_progress(&mut self, key: WatchKey) {
        let revision = self.revision;
        let Some(stream) = self.streams.get_mut(&key.stream) else { return };
        if key.id == WatchId::NONE {
            // Clients understand this id as all watches of the stream.
            stream.progress_wanted = stream.progress_wanted.max(Some(revision));
            self.respond_to_progress(key.stream);
            return;
        }

        let up_to_date =
            stream.watch(key.id).is_some_and(|watch| !watch.is_unsynced && watch.next <= revision.next());
        if up_to_date && stream.has_capacity(0, &self.options) {
            self.push(key.stream, Queued::Progress { id: key.id, revision });
        }
    }

    /// Queues the response to the stream's pending progress request, if it has one and all its watches are up to date.
    pub(in crate::watch) fn respond_to_progress(&mut self, id: StreamId) {
        let revision = self.revision;
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let Some(wanted) = stream.progress_wanted else { return };

        // `starts` is pruned only here, of the watches that have reached their start revision or have ended.
        while let Some((start, watch_id)) = stream.starts.first().copied() {
            let is_in_future = start > revision.next();
            if is_in_future && stream.watch(watch_id).is_some_and(|watch| watch.next == start) {
                break;
            }
            stream.starts.remove(&(start, watch_id));
        }

        let is_up_to_date = wanted <= revision && stream.unsynced.is_empty() && stream.starts.is_empty();
        if !is_up_to_date || !stream.has_capacity(0, &self.options) {
            self.awaiting_progress.insert(id);
            return;
        }

        stream.progress_wanted = None;
        self.awaiting_progress.remove(&id);
        self.push(id, Queued::Progress { id: WatchId::NONE, revision });
    }
}
