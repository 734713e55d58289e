//! Tests a real member under memory pressure: requests wait for memory and are then served. Only a client that holds
//! memory without making progress is disconnected.

use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient};
use prost::Message as _;
use serde_json::json;
use support::{
    cluster::Cluster,
    http::metric,
    server::Member,
    wait::{until, within},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};
use tonic::{codec::CompressionEncoding::Gzip, transport::Endpoint};

use super::clients::{MB, base64, fill, grpc, read, send, small, under};

const EVICTED: &str = "disconnecting a client that holds memory";

fn put(bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: "k".into(),
        value: (0..bytes).map(|n| (n * n % 251) as u8).collect(),
        ..Default::default()
    }
}

#[tokio::test]
async fn paused_range_does_not_block_compaction_and_returns_its_original_values() {
    let server = small(Member::new()).start().await;
    fill(&server, "a/", 100, 200_000, 0).await;
    let list = grpc("etcdserverpb.KV/Range", &under("a", json!({})));
    let mut paused = join_all((0..30).map(|_| send(server.address().into(), list.clone()))).await;
    for line in ["get a/ --prefix --limit 5", "del a/ --prefix", "put k v", "compact --physical 23", "defrag"]
    {
        server.ctl().line(line).succeed().await;
    }
    let message = within("the rest", paused.remove(29).collect()).await.expect("a body").to_bytes();
    let kvs = pb::RangeResponse::decode(message.slice(5..)).expect("a response").kvs;
    let values = kvs.iter().map(|kv| kv.decode_kv().expect("a key-value").value);
    assert!(values.eq((0..100).map(|n| vec![n; 200_000])));
    assert!(!server.log().contains(EVICTED));
}

/// Starts `members` members with the minimum memory budget, and sends each of them 155 concurrent puts on one
/// connection. Returns the cluster and, for each member, the error messages of its failed puts.
async fn flood_with_writes(members: usize) -> (Cluster, Vec<Vec<String>>) {
    let cluster =
        Cluster::new(members, |_, member| small(member).flag("--election-timeout=10000")).start().await;
    let flood = async |n: usize| {
        let (plain, large, little) = (KvClient::new(cluster[n].channel()), put(MB), put(3_000));
        let zipped = plain.clone().send_compressed(Gzip);
        let all = [
            vec![(plain, large.clone()); 30],
            vec![(zipped.clone(), little); 100],
            vec![(zipped, large); 25],
        ]
        .concat();
        let results = join_all(all.into_iter().map(async |(mut kv, put)| kv.put(put).await)).await;
        results.into_iter().filter_map(|result| Some(result.err()?.message().to_owned())).collect()
    };
    let errors = join_all((0..members).map(flood)).await;
    (cluster, errors)
}

/// In a two-member cluster every commit needs both members, so neither can fall behind and need a snapshot.
#[tokio::test]
async fn write_floods_on_one_connection_per_member_all_succeed() {
    assert_eq!(flood_with_writes(2).await.1.concat(), Vec::<String>::new());
}

/// In a three-member cluster, a follower may fall behind the short Raft log that a small budget keeps. A snapshot does
/// not say which proposals it includes, so that follower's puts time out although they were applied, as in etcd.
#[tokio::test]
async fn floods_of_writes_are_applied_even_if_a_follower_needs_a_snapshot() {
    let (cluster, errors) = flood_with_writes(3).await;
    for (n, errors) in errors.iter().enumerate() {
        let has_lagged = cluster[n].log().contains("applied snapshot");
        assert!(
            errors.iter().all(|error| has_lagged && error == "etcdserver: request timed out"),
            "{errors:?}"
        );
    }
    let get = pb::RangeRequest { key: "none".into(), ..Default::default() };
    let read = KvClient::new(cluster[0].channel()).range(get).await.expect("a read");
    assert_eq!(read.get_ref().header.map(|header| header.revision), Some(1 + 3 * 155));
}

#[tokio::test]
async fn clients_with_stalled_uploads_are_evicted_to_free_memory() {
    let server = small(Member::new()).start().await;
    let mut stalled = Vec::new();
    for _ in 0..4 {
        let mut socket = TcpStream::connect(server.address()).await.expect("a connection");
        let begun = format!(
            "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2700000\r\n\r\n{{{:20000}",
            ""
        );
        socket.write_all(begun.as_bytes()).await.expect("it is sent");
        stalled.push(socket);
    }
    within("a put", KvClient::new(server.channel()).put(put(MB))).await.expect("a put");
    server.logged(EVICTED).await;
    for limit in ["memory", "stalled_client"] {
        let series = format!("kontiki_limit_reached_total{{limit=\"{limit}\"}}");
        assert!(metric(server.url(), &series).await >= Some(1.0), "{limit}");
    }
}

#[tokio::test]
async fn client_that_does_not_read_lease_keys_is_evicted_to_free_memory() {
    let server = small(Member::new()).start().await;
    drop(
        send(server.address().into(), grpc("etcdserverpb.Lease/LeaseGrant", &json!({"ID": 7, "TTL": 600})))
            .await,
    );
    fill(&server, &"k".repeat(10_000), 600, 0, 7).await;
    let keys = grpc("etcdserverpb.Lease/LeaseTimeToLive", &json!({"ID": 7, "keys": true}));
    let _idle = send(server.address().into(), keys.clone()).await;
    read(&mut within("the keys", send(server.address().into(), keys)).await, 6 * MB).await;
    server.logged(EVICTED).await;
}

#[tokio::test]
async fn leader_and_follower_both_return_all_keys_of_a_large_lease() {
    let cluster = Cluster::new(2, |_, member| member.flag("--election-timeout=5000")).start().await;
    drop(
        send(
            cluster[0].address().into(),
            grpc("etcdserverpb.Lease/LeaseGrant", &json!({"ID": 7, "TTL": 600})),
        )
        .await,
    );
    fill(&cluster[0], &"k".repeat(60_000), 300, 0, 7).await;
    for n in 0..2 {
        let mut leases =
            pb::lease_client::LeaseClient::new(cluster[n].channel()).max_decoding_message_size(usize::MAX);
        let found = leases
            .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true })
            .await
            .expect("the lease");
        assert_eq!((found.get_ref().granted_ttl, found.get_ref().keys.len()), (600, 300));
    }
}

#[tokio::test]
async fn watchers_that_do_not_read_are_evicted_to_free_memory() {
    let server = small(Member::new()).start().await;
    let mut watchers = Vec::new();
    for n in 0..12 {
        let create = json!({"create_request": {"key": base64(format!("a/{n:05}"))}});
        watchers.push(send(server.address().into(), grpc("etcdserverpb.Watch/Watch", &create)).await);
        read(&mut watchers[n], 1).await;
    }
    fill(&server, "a/", 12, MB, 0).await;
    read(&mut watchers[11], MB).await;
    server.logged(EVICTED).await;
}

#[tokio::test]
async fn watch_gets_previous_values_of_a_large_delete_despite_compaction() {
    let server = small(Member::new()).start().await;
    fill(&server, "a/", 300, 40_000, 0).await;
    let mut watches = Vec::new();
    for fragment in [false, true] {
        let create = pb::WatchCreateRequest {
            key: "a/".into(),
            range_end: "a0".into(),
            prev_kv: true,
            fragment,
            ..Default::default()
        };
        let request =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut client = pb::watch_client::WatchClient::new(server.channel())
            .max_decoding_message_size(if fragment { 2 << 20 } else { usize::MAX });
        let mut watch =
            client.watch(futures_util::stream::iter([request])).await.expect("a stream").into_inner();
        watch.message().await.expect("it is created");
        watches.push(watch);
    }
    server.ctl().line("del a/ --prefix").succeed().await;
    until("the events are on their way", async || {
        metric(server.url(), "etcd_debugging_mvcc_events_total").await == Some(600.0)
    })
    .await;
    server.ctl().line("compact --physical 15").succeed().await;
    for mut watch in watches {
        let mut events = Vec::new();
        while events.len() < 300 {
            events.extend(
                within("events", watch.message()).await.expect("no error").expect("a response").events,
            );
        }
        let values = events
            .into_iter()
            .map(|event| event.prev_kv.expect("it existed").decode_kv().expect("a key-value").value);
        assert!(values.eq((0..300).map(|n| vec![n as u8; 40_000])));
    }
}

#[tokio::test]
async fn a_huge_response_of_one_watch_delays_no_other_watch() {
    let server = small(Member::new()).start().await;
    fill(&server, &format!("a/{:4000}", ""), 3_000, 0, 0).await;
    let watch = async |name| {
        let create = grpc("etcdserverpb.Watch/Watch", &json!({"create_request": under(name, json!({}))}));
        let mut body = send(server.address().into(), create).await;
        read(&mut body, 1).await;
        body
    };
    let (mut huge, mut other) = (watch("a").await, watch("b").await);
    server.ctl().line("del a/ --prefix").succeed().await;
    fill(&server, "b/", 1, MB, 0).await;
    read(&mut other, MB).await;
    read(&mut huge, 12 * MB).await;
}

#[tokio::test]
async fn get_is_served_while_unread_range_streams_hold_all_buffers() {
    let server = small(Member::new()).start().await;
    fill(&server, "a/", 20, 100_000, 0).await;
    let connect = || {
        let endpoint = Endpoint::from_shared(server.url().to_owned()).expect("a URL");
        KvClient::new(endpoint.initial_stream_window_size(1_000).connect_lazy())
    };
    let all = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
    let (mut clients, mut unread) = ([connect(), connect()], Vec::new());
    for n in 0..305 {
        unread.push(clients[n / 300].range_stream(all.clone()).await.expect("a stream"));
    }
    let one = pb::RangeRequest { key: "a/00007".into(), ..Default::default() };
    for client in &mut clients {
        assert_eq!(within("a get", client.range(one.clone())).await.expect("a get").into_inner().count, 1);
    }
}

#[tokio::test]
async fn range_streams_waiting_for_memory_do_not_block_compaction() {
    let server = small(Member::new()).start().await;
    fill(&server, "a/", 3_000, 100, 0).await;
    let endpoint = Endpoint::from_shared(server.url().to_owned()).expect("a URL");
    let kv = KvClient::new(endpoint.initial_stream_window_size(1_000).connect_lazy());
    let all = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
    let mut lists = tokio::task::JoinSet::new();
    for (mut kv, all) in vec![(kv, all); 150] {
        lists.spawn(async move { kv.range_stream(all).await });
    }
    until("all have arrived", async || metric(server.url(), "etcd_mvcc_range_total").await >= Some(150.0))
        .await;
    let mut other = KvClient::new(server.channel());
    let revision = other.put(put(1)).await.expect("a put").get_ref().header.expect("a header").revision;
    within("the compaction", other.compact(pb::CompactionRequest { revision, physical: true }))
        .await
        .expect("a compaction");
    let begun: Vec<_> = std::iter::from_fn(|| lists.try_join_next()).collect();
    assert!(!lists.is_empty(), "no list has waited");
    drop(begun);
    while let Some(list) = within("a list", lists.join_next()).await {
        list.expect("no panic").expect("it begins at the new revision");
    }
}

#[tokio::test]
async fn waiting_compressed_lock_calls_reserve_only_their_actual_size() {
    use kontiki::wire::v3lockpb::{LockRequest, lock_client::LockClient};

    let server = small(Member::new()).start().await;
    let (locks, mut waiters) =
        (LockClient::new(server.channel()).send_compressed(Gzip), tokio::task::JoinSet::new());
    let name: Vec<u8> =
        (0..30).flat_map(|n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()).collect();
    for (mut locks, name) in vec![(locks, name); 120] {
        waiters.spawn(async move { locks.lock(LockRequest { name: name.into(), lease: 0 }).await });
    }
    until("each has its place", async || metric(server.url(), "etcd_mvcc_put_total").await >= Some(120.0))
        .await;
    within("the lock", waiters.join_next())
        .await
        .expect("a call")
        .expect("no panic")
        .expect("the first gets it");
}

#[tokio::test]
async fn large_json_watch_event_is_sent_as_one_http_chunk() {
    let server = small(Member::new()).start().await;
    fill(&server, "a/", 1, 300_000, 0).await;
    let body = json!({"create_request": under("a", json!({"start_revision": 1}))}).to_string();
    let mut socket = TcpStream::connect(server.address()).await.expect("a connection");
    let request =
        format!("POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).await.expect("it is sent");
    let mut lines = BufReader::new(socket).lines();
    loop {
        let line = within("a line", lines.next_line()).await.expect("text").expect("more");
        if line.contains("events") {
            return drop(serde_json::from_str::<serde_json::Value>(&line).expect("a whole message"));
        }
    }
}

#[tokio::test]
async fn rejected_puts_do_not_close_their_connection() {
    let server = small(Member::new()).start().await;
    let (kv, put) = (KvClient::new(server.channel()), put(100_000));
    for _ in 0..3 {
        for status in
            join_all((0..1_500).map(async |_| kv.clone().put(put.clone()).await.err())).await.iter().flatten()
        {
            assert!(status.message().starts_with("etcdserver: "), "{status}");
        }
    }
}
