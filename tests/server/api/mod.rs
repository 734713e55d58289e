//! Tests the API layer over real gRPC connections. The member behind it is a fake that returns scripted results.

mod auth;
mod budget;
mod gzip;

use std::sync::atomic::Ordering;

use futures_util::{StreamExt, stream};
use kontiki::{
    server::api::WatchInput,
    state::{Alarm, AlarmKind},
    types::{LeaseId, NodeId, Revision},
    watch::{Frame, StreamId, WatchId, WatchRequest},
    wire::etcdserverpb::{
        self as pb, kv_client::KvClient, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
        watch_client::WatchClient,
    },
};
use support::fake_member::{Fake, ME, Served, put_of, range_of, serve};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, codegen::http::uri::PathAndQuery};

fn with<T>(key: &'static str, value: &'static str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(key, value.parse().expect("a value"));
    request
}

/// Returns the gRPC code and message of a failed call. Panics if the call succeeded.
fn refused<T: std::fmt::Debug>(answer: Result<T, tonic::Status>) -> (Code, String) {
    let status = answer.expect_err("it is refused");
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn only_linearizable_reads_wait_for_a_read_barrier() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    let barriers = || served.fake.inner.barriers.load(Ordering::Relaxed);
    // The member's encoding of a key-value is passed through unchanged.
    let found = kv.range(range_of("k")).await.expect("found").into_inner();
    let header = found.header.expect("a header");
    assert_eq!((header.cluster_id, header.member_id, header.revision, header.raft_term), (3, 7, 41, 2));
    assert_eq!((found.kvs.len(), found.more, found.count), (1, true, 9));
    assert_eq!(found.kvs[0].0.as_ref(), b"\x0a\x01k");
    assert_eq!(barriers(), 1);
    kv.range(pb::RangeRequest { serializable: true, ..range_of("k") }).await.expect("found");
    assert_eq!(barriers(), 1);
    let future = pb::RangeRequest { revision: 99, ..range_of("k") };
    let future = refused(kv.range(future).await);
    assert_eq!(future, (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision".into()));
    let txn = kv.txn(pb::TxnRequest::default()).await.expect("an empty one reads").into_inner();
    assert_eq!(barriers(), 2, "nothing in it asks the quorum");
    let [range, nested] = &txn.responses[..] else { panic!("two responses") };
    let Some(pb::response_op::Response::ResponseRange(range)) = &range.response else { panic!("a range") };
    let header = range.header.expect("a header");
    assert_eq!((header.member_id, header.revision), (0, 40), "inner headers have only a revision");
    let Some(pb::response_op::Response::ResponseTxn(nested)) = &nested.response else { panic!("a txn") };
    assert_eq!(nested.header, Some(pb::ResponseHeader::default()));
}

#[tokio::test]
async fn range_stream_sends_header_and_count_in_its_last_chunk() {
    let served = serve().await;
    let stream = KvClient::new(served.channel).range_stream(range_of("k")).await.expect("a stream");
    let chunks: Vec<_> =
        stream.into_inner().map(|c| c.expect("a chunk").range_response.expect("set")).collect().await;
    let shape: Vec<_> = chunks.iter().map(|c| (c.kvs.len(), c.header.map(|h| h.revision), c.count)).collect();
    assert_eq!(shape, [(1, None, 0), (1, Some(39), 2)]);
}

#[tokio::test]
async fn learner_serves_only_serializable_reads_status_and_snapshots() {
    let served = serve().await;
    served.fake.inner.learner.store(true, Ordering::Relaxed);
    let mut kv = KvClient::new(served.channel.clone());
    let unsupported = (Code::Unavailable, "etcdserver: rpc not supported for learner".to_owned());
    assert_eq!(refused(kv.range(range_of("k")).await), unsupported);
    assert_eq!(refused(kv.put(put_of("k")).await), unsupported);
    kv.range(pb::RangeRequest { serializable: true, ..range_of("k") }).await.expect("serializable");
    let mut maintenance = MaintenanceClient::new(served.channel.clone());
    maintenance.status(pb::StatusRequest {}).await.expect("a status");
    assert_eq!(refused(maintenance.hash(pb::HashRequest {}).await), unsupported);
    let snapshot = maintenance.snapshot(pb::SnapshotRequest {}).await.expect("a snapshot").into_inner();
    assert_eq!(snapshot.count().await, 2);
    let watch = WatchClient::new(served.channel.clone()).watch(tokio_stream::pending()).await;
    assert_eq!(refused(watch.map(|_| ())), unsupported);
}

#[tokio::test]
async fn request_that_requires_a_leader_is_rejected_without_one() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    served.fake.inner.leader.send_replace(None);
    let no_leader = (Code::Unavailable, "etcdserver: no leader".to_owned());
    assert_eq!(refused(kv.put(with("hasleader", "true", put_of("k"))).await), no_leader);
    kv.put(with("hasleader", "false", put_of("k"))).await.expect("it does not ask");
    kv.put(put_of("k")).await.expect("it does not ask");
    served.fake.inner.leader.send_replace(Some(NodeId(9)));
    kv.put(with("hasleader", "true", put_of("k"))).await.expect("there is one again");
}

#[tokio::test]
async fn exceeded_quota_rejects_writes_and_raises_the_alarm_once() {
    let served = serve().await;
    let inner = &served.fake.inner;
    let mut kv = KvClient::new(served.channel.clone());
    inner.db_size.store(inner.limits.quota_bytes_max - 256 - 2, Ordering::Relaxed);
    kv.put(put_of("k")).await.expect("it just fits");
    let no_space = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_owned());
    assert_eq!(refused(kv.put(put_of("kk")).await), no_space);
    let alarm = Alarm { member: ME, kind: AlarmKind::NoSpace };
    let proposals = || inner.proposed.lock().expect("no panic").len();
    assert_eq!(proposals(), 2, "the put that fitted, and the alarm");
    inner.alarms.lock().expect("no panic").push(alarm);
    assert_eq!(refused(kv.put(put_of("kk")).await), no_space);
    assert_eq!(proposals(), 2, "it is raised already");
    // The quota is checked before the request is validated.
    assert_eq!(refused(kv.put(pb::PutRequest { value: "vv".into(), ..put_of("") }).await), no_space);
    kv.txn(pb::TxnRequest::default()).await.expect("what puts nothing passes");
    let lease = LeaseClient::new(served.channel.clone()).lease_grant(pb::LeaseGrantRequest::default()).await;
    lease.expect("a lease takes less");
}

#[tokio::test]
async fn lease_grant_assigns_an_id_and_enforces_the_minimum_ttl() {
    let served = serve().await;
    let mut leases = LeaseClient::new(served.channel.clone());
    let lease =
        leases.lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 0 }).await.expect("granted").into_inner();
    assert_eq!((lease.id, lease.ttl), (4711, 2));
    let lease =
        leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: -3 }).await.expect("granted").into_inner();
    assert_eq!((lease.id, lease.ttl), (-3, 60));
    let request = pb::LeaseTimeToLiveRequest { id: 5, keys: true };
    let gone = leases.lease_time_to_live(request).await.expect("no error").into_inner();
    assert_eq!((gone.id, gone.ttl, gone.granted_ttl), (5, -1, 0));
}

#[tokio::test]
async fn queued_keep_alives_are_all_renewed_and_responses_stay_in_order() {
    let served = serve().await;
    let (sender, receiver) = mpsc::unbounded_channel();
    let ask = |id| sender.send(pb::LeaseKeepAliveRequest { id }).expect("open");
    ask(1);
    let mut leases = LeaseClient::new(served.channel.clone());
    let inner = served.fake.inner.clone();
    inner.renew.add_permits(1);
    let mut answers =
        leases.lease_keep_alive(UnboundedReceiverStream::new(receiver)).await.expect("open").into_inner();
    let first = answers.message().await.expect("answered").expect("answered");
    assert_eq!((first.id, first.ttl, first.header.map(|h| h.revision)), (1, 10, Some(40)));
    for id in [2, 404, 2, 3] {
        ask(id);
    }
    drop(sender);
    inner.renew.add_permits(10);
    let rest: Vec<_> = answers.map(|a| a.map(|a| (a.id, a.ttl)).expect("answered")).collect().await;
    assert_eq!(rest, [(2, 20), (404, 0), (2, 20), (3, 30)]);
    let renewed: Vec<LeaseId> = inner.renewed.lock().expect("no panic").concat();
    assert_eq!(renewed, [1, 2, 404, 2, 3].map(LeaseId));
}

/// Receives the next input that the API layer sends to the watch hub, and returns it as text that starts with the
/// stream id. Dropping the input lets the stream accept another request.
async fn next_hub_input(served: &mut Served) -> String {
    match served.hub.recv().await.expect("the hub is held by the member") {
        WatchInput::Asked { stream, request, .. } => match request {
            WatchRequest::Create(create) => format!("{} create {}", stream.0, create.watch_id.0),
            WatchRequest::Cancel { id } => format!("{} cancel {}", stream.0, id.0),
            WatchRequest::Progress => format!("{} progress", stream.0),
            WatchRequest::Refused(reason) => format!("{} refused: {reason}", stream.0),
        },
        WatchInput::Drained(stream, frames) => format!("{} drained {frames}", stream.0),
        WatchInput::Closed(stream) => format!("{} closed", stream.0),
    }
}

fn create_request(watch_id: i64) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { watch_id, key: "k".into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

#[tokio::test]
async fn watch_stream_relays_requests_and_responses_until_client_disconnects() {
    let mut served = serve().await;
    let (sender, receiver) = mpsc::unbounded_channel();
    let mut client = WatchClient::new(served.channel.clone());
    let mut frames = client.watch(UnboundedReceiverStream::new(receiver)).await.expect("open").into_inner();
    sender.send(pb::WatchRequest { request_union: None }).expect("open");
    sender.send(create_request(5)).expect("open");
    assert_eq!(next_hub_input(&mut served).await, "0 create 5", "what asks for nothing is not passed on");
    let push = |frame| {
        let frames = served.fake.inner.frames.lock().expect("no panic");
        frames[&StreamId(0)].send(frame).expect("open");
    };
    push(Frame { watch_id: WatchId(5), revision: Revision(33), created: true, ..Default::default() });
    let frame = frames.message().await.expect("a frame").expect("a frame");
    assert_eq!((frame.watch_id, frame.created), (5, true));
    assert_eq!(frame.header.map(|h| (h.member_id, h.revision)), Some((7, 33)));
    assert_eq!(next_hub_input(&mut served).await, "0 drained 1");
    // The client disconnects: it closes both directions of the stream.
    drop((sender, frames));
    assert_eq!(next_hub_input(&mut served).await, "0 closed");
}

#[tokio::test]
async fn flooding_watch_client_is_throttled_but_still_gets_responses() {
    let mut served = serve().await;
    let requests = tokio_stream::iter((1..=200).map(create_request)).chain(tokio_stream::pending());
    let mut client = WatchClient::new(served.channel.clone());
    let mut frames = client.watch(requests).await.expect("open").into_inner();
    // Keep the requests that the hub receives, so that their permits are not released.
    let mut held = Vec::new();
    for _ in 0..64 {
        held.push(served.hub.recv().await.expect("a request"));
    }
    let push = |revision| {
        let frames = served.fake.inner.frames.lock().expect("no panic");
        frames[&StreamId(0)]
            .send(Frame { revision: Revision(revision), ..Default::default() })
            .expect("open");
    };
    push(9);
    let frame = frames.message().await.expect("a frame").expect("a frame");
    assert_eq!(frame.header.map(|h| h.revision), Some(9));
    assert_eq!(next_hub_input(&mut served).await, "0 drained 1", "no further request came before it");
    drop(held);
    assert_eq!(next_hub_input(&mut served).await, "0 create 65");
}

/// Removes the fake member's leader and awaits `answer`. Meanwhile the fake's sleeps are woken at once, so that the
/// timeout for finding a leader expires without delay.
async fn leaderless<T>(served: &Served, answer: impl Future<Output = T>) -> T {
    served.fake.inner.leader.send_replace(None);
    let waits = async {
        loop {
            served.fake.inner.wake.notify_waiters();
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        answer = answer => answer,
        () = waits => unreachable!("it does not end"),
    }
}

/// Failing the keep-alive stream lets the client try another member before the lease expires.
#[tokio::test]
async fn keep_alive_that_requires_a_leader_fails_without_one() {
    let served = serve().await;
    let asks = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 1 }).chain(tokio_stream::pending());
    let mut client = LeaseClient::new(served.channel.clone());
    let opened = client.lease_keep_alive(with("hasleader", "true", asks)).await;
    let mut answers = opened.expect("open").into_inner();
    let status = leaderless(&served, answers.message()).await.expect_err("it is cut");
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
}

#[tokio::test]
async fn watch_stream_that_requires_a_leader_is_closed_without_one() {
    let mut served = serve().await;
    let mut client = WatchClient::new(served.channel.clone());
    let mut asked =
        client.watch(with("hasleader", "true", tokio_stream::pending())).await.expect("open").into_inner();
    let mut other = client.watch(tokio_stream::pending()).await.expect("open").into_inner();
    let status = leaderless(&served, asked.message()).await.expect_err("it is cut");
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    assert_eq!(next_hub_input(&mut served).await, "0 closed");
    served.fake.inner.frames.lock().expect("no panic").remove(&StreamId(1));
    let status = other.message().await.expect_err("the hub is gone");
    assert_eq!(status.message(), "etcdserver: server stopped");
}

#[tokio::test]
async fn oversized_message_and_unknown_service_errors_match_etcd() {
    let served = serve().await;
    let mut kv = KvClient::new(served.channel.clone());
    let max = served.fake.inner.limits.message_bytes_max();
    let over = pb::PutRequest { value: vec![0; max].into(), ..put_of("k") };
    let bytes = prost::Message::encoded_len(&over);
    let text = format!("grpc: received message larger than max ({bytes} vs. {max})");
    assert_eq!(refused(kv.put(over).await), (Code::ResourceExhausted, text));
    let large = refused(kv.put(put_of("large")).await);
    assert_eq!(large, (Code::InvalidArgument, "etcdserver: request is too large".to_owned()));
    let mut grpc = tonic::client::Grpc::new(served.channel.clone());
    grpc.ready().await.expect("connected");
    let path = PathAndQuery::from_static("/v3lockpb.Key/Lock");
    let codec = tonic_prost::ProstCodec::<pb::StatusRequest, pb::StatusResponse>::default();
    let unknown = refused(grpc.unary(Request::new(pb::StatusRequest {}), path, codec).await);
    assert_eq!(unknown, (Code::Unimplemented, "unknown service v3lockpb.Key".to_owned()));
}
