//! Unit tests of the proxy's watch `Feed`: sharing of upstream watches, compaction, progress and reconnection. Each
//! test drives a feed with one client and scripted member responses, without any I/O.

use prost::Message as _;

use super::*;
use crate::wire::{RawKeyValue, etcdserverpb::ResponseHeader, mvccpb::Event};

/// A protobuf `KeyValue` reduced to the fields that these tests need.
#[derive(prost::Message)]
struct Kv {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(int64, tag = "3")]
    modified: i64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

struct Rig {
    feed: Feed,
    upstream: mpsc::UnboundedReceiver<WatchRequest>,
    sent: mpsc::Receiver<WatchResponse>,
    ended: oneshot::Receiver<Status>,
}

fn response(watch_id: i64, revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..Default::default() });
    WatchResponse { header, watch_id, ..Default::default() }
}

fn events(revisions: impl IntoIterator<Item = i64>, bytes: usize) -> Vec<Event> {
    let kv = |modified| Kv { key: "k".into(), modified, value: vec![0; bytes] }.encode_to_vec();
    revisions
        .into_iter()
        .map(|at| Event { kv: Some(RawKeyValue(kv(at).into())), ..Default::default() })
        .collect()
}

impl Rig {
    fn new() -> Self {
        let (out, sent) = mpsc::channel(8);
        let (end, ended) = oneshot::channel();
        let mut feed = Feed::new(Namespace::new(""));
        feed.join(Client::new(1, out, end));
        Self { upstream: feed.reopen(), feed, sent, ended }
    }

    fn send_query(&mut self, query: Query) {
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        self.feed.send_query(1, query, (oneshot::channel().0, permit));
    }

    fn created(&mut self, id: i64, now: i64) {
        self.feed.receive(WatchResponse { created: true, ..response(id, now) }).unwrap();
    }

    /// Creates a client watch from `start_revision`, and simulates the member's response, which creates the upstream
    /// watch `id` at the revision `now`.
    fn watch(&mut self, start_revision: i64, id: i64, now: i64) {
        self.send_query(Query::Create(WatchCreateRequest {
            key: "k".into(),
            start_revision,
            ..Default::default()
        }));
        self.created(id, now);
        assert!(self.sent.try_recv().unwrap().created);
    }

    fn request_progress(&mut self, now: i64) {
        self.send_query(Query::Progress);
        self.feed.receive(WatchResponse { created: true, canceled: true, ..response(-1, now) }).unwrap();
    }

    fn publish(&mut self, id: i64, revisions: impl IntoIterator<Item = i64>, now: i64) {
        self.feed.receive(WatchResponse { events: events(revisions, 1), ..response(id, now) }).unwrap();
    }

    /// Drains the responses sent to the client, and returns each as (watch id, number of events, header revision).
    fn sent(&mut self) -> Vec<(i64, usize, i64)> {
        let responses = std::iter::from_fn(|| self.sent.try_recv().ok());
        responses.map(|one| (one.watch_id, one.events.len(), one.header.unwrap().revision)).collect()
    }

    fn requested(&mut self) -> Vec<String> {
        let text = |request| match request {
            RequestUnion::CreateRequest(create) => format!("from {}", create.start_revision),
            RequestUnion::CancelRequest(cancel) => format!("cancel {}", cancel.watch_id),
            RequestUnion::ProgressRequest(_) => "progress".into(),
        };
        std::iter::from_fn(|| self.upstream.try_recv().ok()?.request_union).map(text).collect()
    }
}

#[test]
fn watches_share_a_broadcast_that_has_not_passed_them() {
    let mut rig = Rig::new();
    rig.watch(7, 10, 4);
    rig.watch(0, 11, 4);
    rig.publish(10, 5..=8, 8);
    assert_eq!((rig.sent(), rig.feed.shared), (vec![(0, 2, 8), (1, 4, 8)], 1));
    rig.feed.leave(1);
    assert_eq!(rig.requested(), ["from 0", "from 0", "cancel 11", "cancel 10"]);
}

#[test]
fn catch_up_neither_delays_other_watches_nor_repeats_events() {
    let mut rig = Rig::new();
    rig.watch(2, 10, 8);
    rig.created(11, 8);
    rig.publish(11, 2..=7, 7);
    assert_eq!(rig.sent(), [(0, 6, 7)]);
    rig.watch(0, 12, 8);
    rig.publish(11, 8..=10, 10);
    rig.publish(12, 9..=11, 11);
    assert_eq!(rig.sent(), [(0, 3, 10), (0, 1, 11), (1, 3, 11)]);
    assert_eq!(rig.requested(), ["from 0", "cancel 10", "from 2", "from 0", "cancel 11"]);
}

#[test]
fn compaction_cancels_only_watches_that_need_compacted_revisions() {
    let mut rig = Rig::new();
    rig.watch(0, 10, 4);
    rig.watch(0, 11, 8);
    rig.feed.receive(WatchResponse { canceled: true, compact_revision: 9, ..response(10, 0) }).unwrap();
    assert_eq!(rig.requested()[3..], ["cancel 10", "from 9"]);
    rig.created(12, 9);
    rig.publish(12, [9], 9);
    assert_eq!(rig.sent(), [(0, 0, 0), (1, 1, 9)]);
}

#[test]
fn a_client_that_does_not_read_is_cut_off() {
    let mut rig = Rig::new();
    rig.watch(0, 10, 0);
    (1..=8).for_each(|revision| rig.publish(10, [revision], revision));
    rig.ended.try_recv().expect_err("eight fit");
    rig.publish(10, [9], 9);
    assert_eq!(rig.ended.try_recv().unwrap().code(), tonic::Code::Cancelled);
}

#[test]
fn progress_is_neither_stale_nor_ahead_of_events_nor_behind_them() {
    let mut rig = Rig::new();
    rig.watch(0, 10, 4);
    rig.request_progress(6);
    rig.publish(-1, [], 5);
    // The member has not yet created the upstream watch for this client watch.
    rig.watch(2, 11, 6);
    rig.publish(-1, [], 6);
    rig.created(12, 6);
    rig.publish(12, [2, 8], 8);
    // The stream is reopened on a member that lags.
    rig.upstream = rig.feed.reopen();
    rig.created(0, 7);
    rig.publish(-1, [], 7);
    rig.publish(0, [8], 8);
    rig.publish(-1, [], 9);
    rig.publish(-1, [], 10);
    assert_eq!(rig.sent(), [(1, 2, 8), (0, 1, 8), (-1, 0, 9)]);
}

#[test]
fn a_stream_that_breaks_between_fragments_repeats_their_revision() {
    let mut rig = Rig::new();
    rig.watch(0, 10, 4);
    let first = WatchResponse { fragment: true, events: events([5], 1), ..response(10, 5) };
    rig.feed.receive(first.clone()).unwrap();
    rig.upstream = rig.feed.reopen();
    assert_eq!(rig.requested(), ["from 5"]);
    rig.created(10, 5);
    rig.feed.receive(first).unwrap();
    rig.publish(10, [5], 5);
    assert_eq!(rig.sent(), [(0, 2, 5)]);
}

#[test]
fn etcd_batches_are_split_at_revisions_with_matching_headers() {
    let mut rig = Rig::new();
    rig.watch(0, 10, 0);
    rig.publish(10, 1..=1_000, 2_000);
    let events = events([1_001, 1_002, 1_003, 1_003, 1_003, 1_004], 1_500_000);
    rig.feed.receive(WatchResponse { events, ..response(10, 2_000) }).unwrap();
    assert_eq!(rig.sent(), [(0, 1_000, 1_000), (0, 2, 1_002), (0, 3, 1_003), (0, 1, 2_000)]);
}
