//! Tests `Merge` with two real watch hubs, one local and one at the relay target, which may be at any revisions. A
//! property test opens and closes the mirror at random, and a model client checks that it receives every event exactly
//! once, in order.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::merge::{Merge, progress_request};
use crate::{
    error::Fault,
    mvcc::{Event, KvBytes, KvRef},
    types::{Instant, Revision, SubRevision},
    watch::{Chunk, History, Hub, HubOptions, StreamId},
    wire::{
        etcdserverpb::{self as pb, watch_request::RequestUnion},
        kv,
    },
};

const KEYS: [&str; 3] = ["a", "b", "c"];
const LAST: i64 = 60;

/// Returns the test's fixed event history for the revisions `from..=to`. Each revision has two events for one key, and
/// the revisions rotate through `KEYS`.
fn events(from: i64, to: i64) -> Vec<Event> {
    let event = |main: i64, sub| {
        let key = KEYS[main as usize % KEYS.len()];
        let kv = KvRef { key: key.as_bytes(), modified: Revision(main), ..KvRef::default() }.encode();
        Event { key: key.into(), deleted: false, at: SubRevision { main: Revision(main), sub }, kv }
    };
    (from..=to).flat_map(|main| [event(main, 0), event(main, 1)]).collect()
}

struct FixedHistory;

impl History for FixedHistory {
    fn compacted(&self) -> Revision {
        Revision(-1)
    }

    fn events(&self, from: Revision, to: Revision, _: usize, _: usize) -> Result<Option<Chunk>, Fault> {
        let through = to.min(Revision(from.0 + 7));
        Ok(Some(Chunk { events: events(from.0, through.0), through }))
    }

    fn prev_kv(&self, _: &Bytes, _: Revision) -> Result<Option<KvBytes>, Fault> {
        Ok(None)
    }
}

/// A test model of one member: its watch hub, one open stream, and the responses that are in flight on that stream.
struct Side(Hub, StreamId, VecDeque<pb::WatchResponse>);

impl Side {
    fn at(revision: i64) -> Self {
        let mut hub =
            Hub::new(HubOptions { fragment_bytes_max: 1, ..HubOptions::default() }, Revision(revision));
        let stream = hub.open_stream();
        Self(hub, stream, VecDeque::new())
    }

    fn apply(&mut self, revisions: i64) {
        let (now, to) = (self.0.revision().0, LAST.min(self.0.revision().0 + revisions));
        self.0.events(&events(now + 1, to), Revision(to));
    }

    fn request(&mut self, request: pb::WatchRequest) {
        self.0.request(self.1, kv::watch_request(request).expect("a request"), Revision(0), Instant(0));
    }

    fn response(&mut self) -> Option<pb::WatchResponse> {
        let frames = self.0.poll(&FixedHistory).expect("no fault");
        self.0.drained(self.1, frames.len());
        self.2.extend(frames.into_iter().map(|(_, frame)| kv::watch_response(frame, Default::default())));
        self.2.pop_front()
    }
}

#[derive(Default)]
struct Client {
    creating: VecDeque<pb::WatchCreateRequest>,
    /// For each watch id: the revision of the last event received, and the revisions of the events still expected.
    watches: BTreeMap<i64, (i64, VecDeque<i64>)>,
    in_fragments_of: Option<i64>,
    progress_requested: bool,
    waits: bool,
}

impl Client {
    fn receive(&mut self, response: pb::WatchResponse) {
        let (id, revision) = (response.watch_id, response.header.expect("a header").revision);
        assert!(self.in_fragments_of.is_none_or(|watch| watch == id && !response.events.is_empty()));
        self.in_fragments_of = response.fragment.then_some(id);
        if response.created {
            let create = self.creating.pop_front().expect("it was requested");
            let start = if create.start_revision == 0 { revision + 1 } else { create.start_revision };
            let due = events(start, LAST).into_iter().filter(|event| event.key == create.key);
            self.watches.insert(id, (0, due.map(|event| event.at.main.0).collect()));
        } else if response.canceled {
            assert!(self.watches.remove(&id).is_some() || response.cancel_reason.is_empty(), "revoked twice");
        } else if response.events.is_empty() {
            assert!(id == -1 && self.progress_requested, "progress that was not asked for");
            assert!(
                self.watches
                    .values()
                    .all(|(last, due)| *last <= revision && due.iter().all(|due| *due > revision))
            );
            self.waits = false;
        }
        for event in response.events {
            let (last, due) = self.watches.get_mut(&id).expect("the watch exists");
            *last = KvRef::decode(&event.kv.expect("a key").0).expect("it decodes").modified.0;
            assert_eq!(Some(*last), due.pop_front());
        }
    }
}

struct Model {
    merge: Merge,
    local: (Side, UnboundedReceiver<()>),
    mirror: Option<(Side, UnboundedReceiver<pb::WatchRequest>)>,
    client: Client,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Create(usize, i64, bool),
    Cancel(i64),
    Progress,
    Open(i64),
    Close,
    Now(i64),
    Tick,
    /// The local member applies this many revisions, handles one queued request, and sends one response. `Mirror` does
    /// the same for the relay target.
    Local(i64),
    Mirror(i64),
    /// Revokes the permission for the watches on the key with this index in `KEYS`: at the relay target if the flag is
    /// set and a mirror exists, and otherwise locally.
    Revoke(bool, usize),
}

impl Model {
    fn new() -> Self {
        let (progress_sender, asked) = unbounded_channel();
        Self {
            merge: Merge::new(progress_sender, 1),
            local: (Side::at(1), asked),
            mirror: None,
            client: Client::default(),
        }
    }

    fn request(&mut self, request: RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        if self.merge.request(&request) {
            self.local.0.request(request);
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Create(key, start_revision, fragment) => {
                let create = pb::WatchCreateRequest {
                    key: KEYS[key].into(),
                    start_revision,
                    fragment,
                    ..Default::default()
                };
                self.client.creating.push_back(create.clone());
                self.request(RequestUnion::CreateRequest(create));
            }
            Step::Cancel(watch_id) => {
                self.request(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }))
            }
            Step::Progress => {
                (self.client.progress_requested, self.client.waits) = (true, true);
                self.request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            }
            Step::Open(at) => {
                self.mirror =
                    self.merge.open(true).map(|requests| (Side::at(at), requests)).or(self.mirror.take())
            }
            Step::Close => {
                self.merge.close();
                self.merge.request_local_progress();
            }
            Step::Now(revision) => self.merge.set_now(revision),
            Step::Revoke(at_relay_target, key) => {
                let mirror = self.mirror.as_mut().filter(|_| at_relay_target);
                let Side(hub, stream, _) = mirror.map_or(&mut self.local.0, |(side, _)| side);
                hub.revoke(*stream, |range| !range.contains(KEYS[key].as_bytes()));
            }
            Step::Tick => self.merge.tick(),
            Step::Local(revisions) => {
                let (side, asked) = &mut self.local;
                side.apply(revisions);
                asked.try_recv().into_iter().for_each(|()| side.request(progress_request()));
                let merged = side
                    .response()
                    .and_then(|response| self.merge.local(response).expect("nothing is compacted"));
                merged.into_iter().for_each(|response| self.client.receive(response));
            }
            Step::Mirror(revisions) => {
                let Some((side, requests)) = self.mirror.as_mut().filter(|_| self.merge.wants().0) else {
                    return;
                };
                side.apply(revisions);
                requests.try_recv().into_iter().for_each(|request| side.request(request));
                let merged = side.response().into_iter().flat_map(|response| self.merge.mirrored(response));
                merged.for_each(|response| self.client.receive(response));
            }
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => (0..KEYS.len(), -30..30_i64, any::<bool>()).prop_map(|(key, start, fragment)| Step::Create(key, start.max(0), fragment)),
        1 => (0..6_i64).prop_map(Step::Cancel),
        1 => Just(Step::Progress),
        3 => (1..LAST).prop_map(Step::Open),
        1 => Just(Step::Close),
        1 => (1..LAST).prop_map(Step::Now),
        1 => (any::<bool>(), 1..KEYS.len()).prop_map(|(at_relay_target, key)| Step::Revoke(at_relay_target, key)),
        4 => Just(Step::Tick),
        15 => (0..2_i64).prop_map(Step::Local),
        15 => (0..2_i64).prop_map(Step::Mirror),
    ]
}

#[test]
fn a_mirror_without_progress_is_behind() {
    let mut world = Model::new();
    [Step::Create(0, 0, false), Step::Local(0), Step::Open(1)].into_iter().for_each(|step| world.step(step));
    [Step::Tick, Step::Mirror(0), Step::Mirror(0)].repeat(9).into_iter().for_each(|step| world.step(step));
    assert!(!world.merge.is_mirror_behind());
    (0..3).for_each(|_| world.step(Step::Tick));
    assert!(world.merge.is_mirror_behind());
    [Step::Create(0, LAST, false), Step::Local(0)].into_iter().for_each(|step| world.step(step));
    assert!(!world.merge.is_mirror_behind(), "a watch in the future withholds all progress");
}

proptest! {
    #[test]
    fn the_client_gets_each_event_once_from_either_member(steps in vec(step(), 1..200), recovers: bool) {
        let mut world = Model::new();
        let end = match recovers {
            true => [Step::Close, Step::Tick, Step::Local(9), Step::Local(9)],
            false => [Step::Open(LAST), Step::Tick, Step::Local(0), Step::Mirror(9)],
        };
        steps.into_iter().chain([Step::Create(0, 0, false)]).chain(end.repeat(1000)).for_each(|step| world.step(step));
        prop_assert!(world.client.watches.values().all(|(_, due)| due.is_empty()) && !world.client.waits);
    }
}

#[test]
fn mirror_without_progress_is_behind_unless_a_watch_starts_later() {
    for (start, is_behind) in [(0, true), (LAST, false)] {
        let mut world = Model::new();
        for step in
            [Step::Create(0, start, false), Step::Local(0), Step::Open(5), Step::Tick, Step::Mirror(0)]
        {
            world.step(step);
        }
        for _ in 0..3 {
            assert!(!world.merge.is_mirror_behind());
            world.step(Step::Tick);
        }
        assert_eq!(world.merge.is_mirror_behind(), is_behind);
    }
}

#[test]
fn progress_request_gets_one_response_even_if_both_members_respond() {
    let mut merge = Merge::new(unbounded_channel().0, usize::MAX);
    let header = Some(pb::ResponseHeader { revision: 5, ..Default::default() });
    let response = |watch_id, created| pb::WatchResponse { header, watch_id, created, ..Default::default() };
    merge.request(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(Default::default())) });
    merge.local(response(0, true)).unwrap();
    assert!(merge.request(&progress_request()));
    let _requests = merge.open(false);
    merge.tick();
    merge.mirrored(response(1, true));
    assert_eq!(merge.mirrored(response(-1, false)).len(), 1);
    assert_eq!(merge.local(response(-1, false)), Ok(None));
}
