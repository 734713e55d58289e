//! Divides the memory for events among the streams that have a backlog.

use super::{Hub, StreamId, stream::Stream};

/// A stream may always hold this many bytes of events, and one frame of any size.
const STREAM_BYTES_MIN: usize = 16 << 10;

impl Hub {
    /// Sets the limit of each stream so that all together hold about `bytes_max`, and returns what they hold now. Watches
    /// that find no room fall behind, and lose nothing.
    pub(crate) fn share_memory(&mut self, bytes_max: usize) -> usize {
        let held = || self.streams.values().map(Stream::bytes);
        let backlogs = self.streams.values().filter(|s| s.bytes() > STREAM_BYTES_MIN || !s.behind.is_empty());
        // A stream has that much queued, and as much again on its way.
        let share = bytes_max / 2 / backlogs.count().max(1);
        let (held, share) = (held().sum(), share.max(STREAM_BYTES_MIN));
        let limit = self.given.stream_bytes_max.min(share);
        self.options.batch_bytes_max = self.given.batch_bytes_max.min(share);
        if std::mem::replace(&mut self.options.stream_bytes_max, limit) != limit {
            for id in self.streams.keys().copied().collect::<Vec<StreamId>>() {
                self.answer_progress(id);
                self.reschedule(id);
            }
        }
        held
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        error::Fault,
        mvcc::{Event, KvBytes},
        types::{Instant, KeyRange, Revision, SubRevision},
        watch::{Chunk, Create, History, HubOptions, WatchRequest},
    };

    const VALUE_BYTES: usize = 10_000;

    /// Each revision has put the key `k`.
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

    #[test]
    fn many_stalled_streams_share_one_limit() {
        const BYTES_MAX: usize = 20 << 20;
        let (now, history) = (Revision(100_000), Puts(vec![0; VALUE_BYTES].into()));
        let mut hub = Hub::new(HubOptions::default(), now);
        let streams: Vec<StreamId> = (0..100).map(|_| hub.open_stream()).collect();
        for (stream, start) in streams.iter().zip((1..).step_by(500)) {
            let create = Create::of(KeyRange::single("k".into()), Revision(start));
            hub.request(*stream, WatchRequest::Create(create), now, Instant(0));
        }
        let fill = |hub: &mut Hub| {
            hub.share_memory(BYTES_MAX);
            while hub.has_work() {
                hub.poll(&history).expect("no fault");
            }
            hub.share_memory(BYTES_MAX)
        };
        let held = fill(&mut hub);
        assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&held), "{held} bytes");
        // The last one gets the room of the others.
        streams[1..].iter().for_each(|stream| hub.close_stream(*stream));
        assert!(fill(&mut hub) >= BYTES_MAX / 2);
    }
}
