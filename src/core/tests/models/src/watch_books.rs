//! Drives the watch `Hub` with one model client per stream, which checks every frame. Each watch must receive every
//! matching event once, in order and in whole revisions, and progress notifications must be accurate. The watch
//! property test and fuzz target supply the steps.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_core::{
    mvcc::Event,
    types::{Instant, KeyRange, RangeEnd, Revision},
    watch::{Create, Frame, Hub, HubOptions, StreamId, WatchId, WatchRequest},
};

use super::watch::{Change, Model};

/// One input to the watch hub's test: a client request, a change to the store, a tick, a poll of the hub, or a client
/// consuming frames. Streams are selected by their position among the open ones.
#[derive(Clone, Debug)]
pub enum Step {
    Open,
    Close(usize),
    Create { stream: usize, range: (u8, u8), start: Option<i64>, flags: u8, id: i64 },
    Cancel { stream: usize, pick: usize },
    Progress(usize),
    Write { changes: Vec<(u8, bool)>, publish: bool },
    Restore,
    Compact(i64),
    Tick(u64),
    Poll,
    Drain(usize, usize),
}

/// A model client's record of one watch: its create request, and how far it has received events.
struct WatchState {
    create: Create,
    /// The first revision whose events the watch has not fully received yet.
    next: Revision,
    /// The events received so far of a fragmented response that is not complete yet.
    fragments: Vec<kontiki_core::watch::WatchEvent>,
}

#[derive(Default)]
struct Client {
    /// The client's create requests that have no response yet, oldest first.
    pending_creates: Vec<Create>,
    watch_states: BTreeMap<WatchId, WatchState>,
    undrained: usize,
}

/// A test harness with a watch `Hub`, the model store that feeds it, and the model clients that check its frames.
pub struct WatchHarness {
    hub: Hub,
    model: Model,
    unpublished: Vec<Event>,
    now: u64,
    clients: BTreeMap<StreamId, Client>,
}

fn wants(create: &Create, event: &Event) -> bool {
    if event.deleted { !create.no_delete } else { !create.no_put }
}

impl Default for WatchHarness {
    fn default() -> Self {
        Self::new()
    }
}

impl WatchHarness {
    pub fn new() -> Self {
        let config = HubOptions {
            progress_interval_ms: 500,
            fragment_bytes_max: 100,
            batch_revisions_max: 3,
            stream_queue_max: 3,
            poll_frames_max: 5,
            ..HubOptions::default()
        };
        let model = Model::new();
        let hub = Hub::new(config, model.revision());
        Self { hub, model, unpublished: Vec::new(), now: 0, clients: BTreeMap::new() }
    }

    fn stream(&self, pick: usize) -> StreamId {
        self.clients.keys().nth(pick).copied().unwrap_or(StreamId(0))
    }

    fn request(&mut self, stream: StreamId, request: WatchRequest) {
        self.hub.request(stream, request, self.model.revision(), Instant(self.now));
    }

    fn publish(&mut self) {
        self.hub.events(&std::mem::take(&mut self.unpublished), self.model.revision());
    }

    pub fn step(&mut self, step: Step) {
        match step {
            Step::Open => {
                if self.clients.len() < 4 {
                    self.clients.insert(self.hub.open_stream(), Client::default());
                }
            }
            Step::Close(pick) => {
                let stream = self.stream(pick);
                self.hub.close_stream(stream);
                self.clients.remove(&stream);
            }
            Step::Create { stream, range, start, flags, id } => self.create(stream, range, start, flags, id),
            Step::Cancel { stream, pick } => {
                let stream = self.stream(stream);
                if let Some(client) = self.clients.get(&stream)
                    && !client.watch_states.is_empty()
                {
                    let id = *client.watch_states.keys().nth(pick % client.watch_states.len()).unwrap();
                    self.request(stream, WatchRequest::Cancel { id });
                }
            }
            Step::Progress(pick) => self.request(self.stream(pick), WatchRequest::Progress),
            Step::Write { changes, publish } => {
                let key = |key: u8| Bytes::copy_from_slice(&[b'a' + key]);
                let mut changes: Vec<_> = changes;
                changes.sort_unstable();
                changes.dedup_by_key(|(key, _)| *key);
                let changes: Vec<Change> = changes
                    .into_iter()
                    .map(|(k, put)| match put {
                        true => Change::Put(key(k), Bytes::from_static(b"a value of some bytes")),
                        false => Change::Delete(key(k)),
                    })
                    .collect();
                let events = self.model.write(&changes);
                self.unpublished.extend(events);
                if publish {
                    self.publish();
                }
            }
            Step::Restore => {
                self.unpublished.clear();
                self.hub.restored(self.model.revision());
            }
            Step::Compact(back) => {
                // Compact only revisions that have already been published to the hub.
                let to = self.hub.revision().0 - back;
                if to > self.model.compacted && to > 0 {
                    self.model.compacted = to;
                }
            }
            Step::Tick(ms) => {
                self.now += ms;
                self.hub.tick(Instant(self.now));
            }
            Step::Poll => self.poll(),
            Step::Drain(pick, frames) => self.drain(self.stream(pick), frames),
        }
    }

    fn create(&mut self, stream: usize, range: (u8, u8), start: Option<i64>, flags: u8, id: i64) {
        let stream = self.stream(stream);
        let key = |key: u8| Bytes::copy_from_slice(&[b'a' + key]);
        let end = match range.1 {
            0..=3 => RangeEnd::Single,
            4 => RangeEnd::Unbounded,
            end => RangeEnd::Before(key(range.0 + end - 4)),
        };
        // Start near the newest revision, a little before or after it.
        let start = start.map_or(0, |back| (self.model.revision().0 + 3 - back).max(1));
        let create = Create {
            progress_notify: flags & 1 != 0,
            no_put: flags & 6 == 6,
            no_delete: flags & 24 == 24,
            prev_kv: flags & 32 != 0,
            fragment: flags & 64 != 0,
            watch_id: WatchId(id),
            ..Create::of(KeyRange { start: key(range.0), end }, Revision(start))
        };
        if let Some(client) = self.clients.get_mut(&stream) {
            client.pending_creates.push(create.clone());
            self.request(stream, WatchRequest::Create(create));
        }
    }

    fn drain(&mut self, stream: StreamId, frames: usize) {
        if let Some(client) = self.clients.get_mut(&stream) {
            let frames = frames.min(client.undrained);
            client.undrained -= frames;
            self.hub.drained(stream, frames);
        }
    }

    fn poll(&mut self) {
        for (stream, frame) in self.hub.poll(&self.model).unwrap() {
            self.receive(stream, frame);
        }
    }

    fn receive(&mut self, stream: StreamId, frame: Frame) {
        let model = &self.model;
        let published = self.hub.revision();
        let client = self.clients.get_mut(&stream).expect("frames go to open streams");
        client.undrained += 1;
        if frame.created {
            let create = client.pending_creates.remove(0);
            if frame.canceled {
                assert_eq!(frame.watch_id, WatchId::NONE);
                return;
            }
            let next = if create.start == Revision(0) { frame.revision.next() } else { create.start };
            let state = WatchState { create, next, fragments: Vec::new() };
            assert!(client.watch_states.insert(frame.watch_id, state).is_none(), "an id is not given twice");
            return;
        }
        if frame.canceled {
            let state = client.watch_states.remove(&frame.watch_id);
            if frame.compact_revision != Revision(0) {
                let state = state.expect("compaction ends a watch that is there");
                assert!(state.next < frame.compact_revision && frame.compact_revision.0 <= model.compacted);
                assert_eq!(frame.revision, Revision(0));
            }
            return;
        }
        if frame.events.is_empty() {
            assert!(frame.revision <= published);
            // A progress notification, for one watch or for all watches of the stream.
            let all = frame.watch_id == WatchId::NONE;
            for (_, state) in client.watch_states.iter_mut().filter(|(id, _)| all || **id == frame.watch_id) {
                let missed = model
                    .wanted(&state.create.range, state.next, frame.revision)
                    .find(|event| wants(&state.create, event));
                assert!(missed.is_none(), "progress at {} before {missed:?}", frame.revision);
                assert!(state.next <= frame.revision.next());
                state.next = frame.revision.next();
            }
            return;
        }
        let state = client.watch_states.get_mut(&frame.watch_id).expect("events go to live watches");
        state.fragments.extend(frame.events);
        if frame.fragment {
            assert!(state.create.fragment);
            return;
        }
        let got = std::mem::take(&mut state.fragments);
        let through = got.last().unwrap().kv.decode().unwrap().modified;
        assert!(frame.revision >= through && frame.revision <= published);
        let wanted: Vec<&Event> = model
            .wanted(&state.create.range, state.next, through)
            .filter(|event| wants(&state.create, event))
            .collect();
        assert_eq!(got.len(), wanted.len(), "{got:?} for {wanted:?}");
        for (got, wanted) in got.iter().zip(wanted) {
            assert_eq!((&got.kv, got.deleted), (&wanted.kv, wanted.deleted));
            let before = model.before(&wanted.key, wanted.at.main);
            let compacted = wanted.at.main.0 - 1 < model.compacted;
            match state.create.prev_kv {
                true => assert!(got.prev_kv == before || (compacted && got.prev_kv.is_none())),
                false => assert_eq!(got.prev_kv, None),
            }
        }
        state.next = through.next();
    }

    /// Publishes all writes, and polls the hub until it is idle. Then asserts that every watch has received all its
    /// events, and every create request its response.
    pub fn settle(&mut self) {
        self.publish();
        let mut polls = 0;
        loop {
            for stream in self.clients.keys().copied().collect::<Vec<_>>() {
                self.drain(stream, usize::MAX);
            }
            if !self.hub.has_work() {
                break;
            }
            self.poll();
            polls += 1;
            assert!(polls < 10_000, "it never ends");
        }
        assert_eq!(self.hub.watches().1, 0, "nobody is behind");
        for client in self.clients.values() {
            assert!(client.pending_creates.is_empty());
            for state in client.watch_states.values() {
                let missed = self
                    .model
                    .wanted(&state.create.range, state.next, self.model.revision())
                    .find(|event| wants(&state.create, event));
                assert!(missed.is_none(), "{missed:?} never came");
            }
        }
    }
}
