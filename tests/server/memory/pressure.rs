//! When memory is short, requests wait and are served. Only a client that holds it and does not go on loses anything.

use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient};
use prost::Message as _;
use serde_json::json;
use support::{cluster::Cluster, server::Member, wait::within};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};
use tonic::codec::CompressionEncoding::Gzip;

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
async fn paused_lists_delay_no_compaction_and_end_with_the_values_of_their_revision() {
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

#[tokio::test]
async fn floods_of_writes_on_one_connection_to_each_member_are_served() {
    let cluster = Cluster::new(3, |_, member| small(member).flag("--election-timeout=10000")).start().await;
    let flood = async |n: usize| {
        let (plain, large, little) = (KvClient::new(cluster[n].channel()), put(MB), put(3_000));
        let all =
            [vec![(plain.clone(), large); 30], vec![(plain.send_compressed(Gzip), little); 100]].concat();
        join_all(all.into_iter().map(async |(mut kv, put)| kv.put(put).await.expect("a put"))).await;
    };
    join_all((0..3).map(flood)).await;
}

#[tokio::test]
async fn clients_that_never_finish_their_requests_make_way() {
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
}

#[tokio::test]
async fn a_client_that_does_not_read_the_keys_of_a_lease_makes_way() {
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
async fn watchers_that_do_not_read_make_way() {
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
