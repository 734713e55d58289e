//! Tests `Merge` with two real watch hubs, one local and one at the relay target, which may be at any revisions. A
//! property test opens and closes the mirror at random, and drops the merge whenever it is settled. A model client
//! checks that it receives every event exactly once, in order.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use tokio::sync::mpsc::UnboundedReceiver;

use super::merge::Merge;
use crate::{
    error::Fault,
    mvcc::{Event, KvBytes, KvRef},
    server::api::WatchTable,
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
        let now = self.0.revision().0;
        let to = LAST.min(self.0.revision().0 + revisions);
        self.0.events(&events(now + 1, to), Revision(to));
    }

    fn request(&mut self, request: pb::WatchRequest) {
        self.0.request(self.1, kv::watch_request(request).expect("a request"), Revision(0), Instant(0));
    }

    fn submit(&mut self, request: RequestUnion) {
        self.request(pb::WatchRequest { request_union: Some(request) });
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
        let id = response.watch_id;
        let revision = response.header.expect("a header").revision;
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

/// One watch stream with its client. It makes the same calls as `WatchSession` and `DegradedStream`.
struct Model {
    table: WatchTable,
    /// `None` while the stream is in the healthy mode.
    merge: Option<Merge>,
    is_degraded: bool,
    local: Side,
    mirror: Option<(Side, UnboundedReceiver<pb::WatchRequest>)>,
    client: Client,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Creates a watch on the key with this index in `KEYS`, from this revision, with or without fragments.
    Create(usize, i64, bool),
    Cancel(i64),
    Progress,
    /// Opens the mirror at a relay target that is at this revision.
    Open(i64),
    /// Closes the mirror, while the member stays degraded.
    Close,
    /// Closes the mirror, because the member is healthy again.
    Recover,
    /// A probe finds the relay target at this revision.
    Probe(i64),
    Tick,
    /// The local member applies this many revisions, and sends one response.
    Local(i64),
    /// The relay target applies this many revisions, handles one queued request, and sends one response.
    Mirror(i64),
    /// Revokes the permission for the watches on the key with this index in `KEYS`: at the relay target if the flag is
    /// set and a mirror exists, and otherwise locally.
    Revoke(bool, usize),
}

fn progress_request() -> RequestUnion {
    RequestUnion::ProgressRequest(pb::WatchProgressRequest {})
}

impl Model {
    fn after(steps: impl IntoIterator<Item = Step>) -> Self {
        let mut model = Self {
            table: WatchTable::default(),
            merge: None,
            is_degraded: false,
            local: Side::at(1),
            mirror: None,
            client: Client::default(),
        };
        model.run(steps);
        model
    }

    fn run(&mut self, steps: impl IntoIterator<Item = Step>) {
        for step in steps {
            self.step(step);
            if !self.is_degraded {
                self.merge.take_if(|merge| merge.is_settled(&self.table));
            }
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Create(key, start_revision, fragment) => {
                let key = KEYS[key].into();
                self.create(pb::WatchCreateRequest { key, start_revision, fragment, ..Default::default() });
            }
            Step::Cancel(watch_id) => {
                self.local.submit(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
            }
            Step::Progress => self.request_progress(),
            Step::Open(revision) => {
                self.is_degraded = true;
                let merge = self.merge.get_or_insert_with(|| Merge::new(&self.table, 1));
                if let Some(requests) = merge.open(&self.table, true) {
                    self.mirror = Some((Side::at(revision), requests));
                }
            }
            Step::Close => self.close(),
            Step::Recover => {
                self.is_degraded = false;
                self.close();
            }
            Step::Probe(revision) => {
                let merge = self.merge.get_or_insert_with(|| Merge::new(&self.table, 1));
                merge.raise_relayed_revision(revision);
            }
            Step::Revoke(at_relay_target, key) => {
                let Side(hub, stream, _) = match &mut self.mirror {
                    Some((side, _)) if at_relay_target => side,
                    _ => &mut self.local,
                };
                hub.revoke(*stream, |range| !range.contains(KEYS[key].as_bytes()));
            }
            Step::Tick => self.tick(),
            Step::Local(revisions) => self.advance_local(revisions),
            Step::Mirror(revisions) => self.advance_mirror(revisions),
        }
    }

    fn create(&mut self, create: pb::WatchCreateRequest) {
        self.client.creating.push_back(create.clone());
        self.request_local_progress();
        let relayed_revision = self.merge.as_mut().map_or(0, |merge| merge.raise_relayed_revision(0));
        self.table.record_create(&create, relayed_revision);
        self.local.submit(RequestUnion::CreateRequest(create));
    }

    fn request_progress(&mut self) {
        self.client.progress_requested = true;
        self.client.waits = true;
        if self.merge.as_mut().is_none_or(|merge| merge.client_requests_progress(&mut self.table)) {
            self.table.record_progress_request();
            self.local.submit(progress_request());
        }
    }

    fn request_local_progress(&mut self) {
        if self.merge.as_mut().is_some_and(Merge::begin_local_progress) {
            self.local.submit(progress_request());
        }
    }

    fn close(&mut self) {
        let Some(merge) = &mut self.merge else { return };
        merge.close();
        self.request_local_progress();
    }

    fn tick(&mut self) {
        if self.merge.as_ref().is_some_and(|merge| merge.needs_local_progress(&self.table)) {
            self.request_local_progress();
        }
        if let Some(merge) = &mut self.merge {
            merge.tick(&self.table);
        }
    }

    fn advance_local(&mut self, revisions: i64) {
        self.local.apply(revisions);
        let Some(mut response) = self.local.response() else { return };
        let Some(merge) = &mut self.merge else {
            self.table.record_response(&mut response);
            self.client.receive(response);
            return;
        };
        if let Some(response) = merge.merge_local(&mut self.table, response).expect("nothing is compacted") {
            self.client.receive(response);
        }
    }

    fn advance_mirror(&mut self, revisions: i64) {
        let Some(merge) = &mut self.merge else { return };
        let Some((side, requests)) = &mut self.mirror else { return };
        if !merge.accepts_mirrored(&self.table) {
            return;
        }
        side.apply(revisions);
        if let Ok(request) = requests.try_recv() {
            side.request(request);
        }
        let Some(response) = side.response() else { return };
        for response in merge.merge_mirrored(&mut self.table, response) {
            self.client.receive(response);
        }
    }

    fn is_mirror_behind(&self) -> bool {
        self.merge.as_ref().expect("the stream is degraded").is_mirror_behind()
    }

    /// Returns whether the client has all events of the test's history, and awaits no bookmark.
    fn is_complete(&self) -> bool {
        self.client.watches.values().all(|(_, due)| due.is_empty()) && !self.client.waits
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => (0..KEYS.len(), -30..30_i64, any::<bool>()).prop_map(|(key, start, fragment)| Step::Create(key, start.max(0), fragment)),
        1 => (0..6_i64).prop_map(Step::Cancel),
        1 => Just(Step::Progress),
        3 => (1..LAST).prop_map(Step::Open),
        1 => Just(Step::Close),
        2 => Just(Step::Recover),
        1 => (1..LAST).prop_map(Step::Probe),
        1 => (any::<bool>(), 1..KEYS.len()).prop_map(|(at_relay_target, key)| Step::Revoke(at_relay_target, key)),
        4 => Just(Step::Tick),
        15 => (0..2_i64).prop_map(Step::Local),
        2 => (0..20_i64).prop_map(Step::Local),
        15 => (0..2_i64).prop_map(Step::Mirror),
    ]
}

proptest! {
    #[test]
    fn the_client_gets_each_event_once_from_either_member(steps in vec(step(), 1..200), recovers: bool) {
        let mut model = Model::after(steps);
        model.run([Step::Create(0, 0, false)]);
        if recovers {
            model.run([Step::Recover]);
            model.run([Step::Tick, Step::Local(9), Step::Local(9)].repeat(1000));
            prop_assert!(model.is_complete());
            // The merge stays until the local stream, too, has lost the watches that the relay target has revoked.
            model.run([Step::Revoke(false, 1), Step::Revoke(false, 2)]);
            model.run([Step::Local(0)].repeat(100));
            prop_assert!(model.merge.is_none(), "the stream has not returned to the healthy mode");
        } else {
            model.run([Step::Open(LAST), Step::Tick, Step::Local(0), Step::Mirror(9)].repeat(1000));
            prop_assert!(model.is_complete());
        }
    }
}

#[test]
fn mirror_starts_where_the_healthy_stream_has_stopped() {
    let mut model = Model::after([Step::Create(0, 0, false), Step::Local(0), Step::Local(3)]);
    assert!(model.merge.is_none());
    model.run([Step::Open(LAST), Step::Tick]);

    let (_, requests) = model.mirror.as_mut().expect("the mirror is open");
    let request = requests.try_recv().expect("a request").request_union;
    let Some(RequestUnion::CreateRequest(create)) = request else { panic!("{request:?}") };
    assert_eq!(create.start_revision, 4, "the client has the events of revision 3");
}

#[test]
fn merge_stays_until_the_local_stream_has_caught_up() {
    let mut model = Model::after([Step::Create(0, 0, false), Step::Local(0), Step::Open(LAST), Step::Tick]);
    model.run([Step::Mirror(0)].repeat(20));
    assert!(model.is_complete());

    model.run([Step::Recover]);
    model.run([Step::Tick, Step::Local(1)].repeat(20));
    assert!(model.merge.is_some());
    model.run([Step::Tick, Step::Local(1)].repeat(100));
    assert!(model.merge.is_none());
}

#[test]
fn earlier_bookmark_does_not_end_the_merge_for_a_watch_that_still_reads_history() {
    // Both members are at the last revision, and the local stream has said so.
    let mut model = Model::after([Step::Local(LAST), Step::Open(LAST), Step::Create(0, 1, false)]);
    model.run([Step::Local(0), Step::Local(0), Step::Open(LAST), Step::Tick]);
    model.run([Step::Mirror(0)].repeat(20));
    assert!(model.is_complete());

    // The client fails the test if the local stream's history reaches it.
    model.run([Step::Recover]);
    model.run([Step::Tick, Step::Local(0)].repeat(20));
    assert!(model.merge.is_none());
}

#[test]
fn a_mirror_without_progress_is_behind() {
    let mut model = Model::after([Step::Create(0, 0, false), Step::Local(0), Step::Open(1)]);
    model.run([Step::Tick, Step::Mirror(0), Step::Mirror(0)].repeat(9));
    assert!(!model.is_mirror_behind());
    model.run([Step::Tick; 3]);
    assert!(model.is_mirror_behind());
    model.run([Step::Create(0, LAST, false), Step::Local(0), Step::Local(0)]);
    assert!(!model.is_mirror_behind(), "a watch in the future withholds all progress");
}

#[test]
fn mirror_without_progress_is_behind_unless_a_watch_starts_later() {
    for (start, is_behind) in [(0, true), (LAST, false)] {
        let mut model = Model::after([Step::Create(0, start, false), Step::Local(0)]);
        model.run([Step::Open(5), Step::Tick, Step::Mirror(0)]);
        for _ in 0..3 {
            assert!(!model.is_mirror_behind());
            model.run([Step::Tick]);
        }
        assert_eq!(model.is_mirror_behind(), is_behind);
    }
}

#[test]
fn progress_request_gets_one_response_even_if_both_members_respond() {
    let mut model = Model::after([Step::Create(0, 0, false), Step::Local(0), Step::Progress]);
    model.run([Step::Open(1), Step::Tick, Step::Mirror(0), Step::Mirror(0)]);
    assert!(!model.client.waits);

    // The client fails the test if it gets another bookmark.
    model.client.progress_requested = false;
    model.run([Step::Recover, Step::Local(0)]);
    assert!(model.merge.is_none(), "the local stream has responded");
}
