//! Tests the parts of the v2 API that need time or a cluster, with real processes: waits, key expiry, membership
//! changes and statistics. `tests/compat/v2` compares the API's responses with etcd's.

use std::path::Path;

use serde_json::{Value, json};
use support::{
    cluster::Cluster,
    http::{self, metric},
    ports::free_url,
    process::{etcd, kontiki},
    server::Server,
    wait::{until, within},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const FLAGS: [&str; 2] = ["--enable-v2", "--unsafe-no-fsync"];

/// Sends the HTTP request `line` (method and path) to `server`. Returns the status code and the JSON body, which is
/// `Null` if the body is not JSON.
async fn send(server: &Server, line: &str, content_type: &str, body: &str) -> (u16, Value) {
    let response =
        http::request_with(server.url(), line, &[("Content-Type", content_type)], body.as_bytes()).await;
    let response = response.expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    (head[9..12].parse().expect("a status"), serde_json::from_str(body).unwrap_or_default())
}

async fn call(server: &Server, line: &str) -> (u16, Value) {
    send(server, line, "", "").await
}

/// Sends the v2 wait request `GET target`, and returns the open connection once the response headers have been read.
async fn wait(server: &Server, target: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address()).await.expect("it listens");
    let request = format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(within("the head", stream.read_u8()).await.expect("a whole head"));
    }
    stream
}

async fn rest_of(mut stream: TcpStream) -> String {
    let mut body = String::new();
    within("the end of a wait", stream.read_to_string(&mut body)).await.expect("text");
    body
}

#[tokio::test]
async fn v2_api_and_its_metrics_are_absent_without_enable_v2() {
    let server = Server::start().await;
    for path in ["keys", "members", "machines", "stats/self", "auth/enable"] {
        assert_eq!(http::get(server.url(), &format!("/v2/{path}")).await, "404 page not found\n");
    }
    assert!(!http::get(server.url(), "/metrics").await.contains("etcd_debugging_store_"));
}

#[tokio::test]
async fn v2_wait_ends_on_its_event_client_disconnect_or_server_stop() {
    let server = Server::start_with(&FLAGS).await;
    let watchers = async || call(&server, "GET /v2/stats/store").await.1["watchers"].clone();
    let (leaves, stays) = (
        wait(&server, "/v2/keys/a?wait=true").await,
        wait(&server, "/v2/keys/a?wait=true&stream=true").await,
    );
    assert_eq!(watchers().await, 2);
    drop(leaves);
    until("the watcher is removed", async || watchers().await == 1).await;

    let index =
        call(&server, "PUT /v2/keys/b?ttl=0").await.1["node"]["modifiedIndex"].as_u64().expect("an index");
    let expiry = rest_of(wait(&server, &format!("/v2/keys/b?wait=true&waitIndex={}", index + 1)).await).await;
    assert!(expiry.contains(r#"{"action":"expire","node":{"key":"/b","#), "{expiry}");

    assert_eq!(call(&server, "GET /v2/keys/b?quorum=true").await.0, 404);
    for (series, value) in [
        (r#"etcd_http_received_total{method="PUT"}"#, 1.0),
        (r#"etcd_http_successful_duration_seconds_count{method="PUT"}"#, 1.0),
        (r#"etcd_http_failed_total{code="404",method="QGET"}"#, 1.0),
        ("etcd_debugging_store_expires_total", 1.0),
        ("etcd_debugging_store_watch_requests_total", 3.0),
        ("etcd_debugging_store_watchers", 1.0),
    ] {
        assert_eq!(metric(server.url(), series).await, Some(value), "{series}");
    }

    server.stop().await;
    assert_eq!(rest_of(stays).await, "0\r\n\r\n", "the body ends, and is not cut off");
}

#[tokio::test]
async fn oversized_v2_request_bodies_are_rejected() {
    let server = Server::start_with(&FLAGS).await;
    let form = "application/x-www-form-urlencoded";
    let (status, error) = send(&server, "PUT /v2/keys/a", form, &"v".repeat((10 << 20) + 1)).await;
    assert_eq!(
        (status, &error["errorCode"], &error["cause"]),
        (400, &json!(210), &json!("http: POST too large"))
    );
    let (status, error) = send(&server, "PUT /v2/auth/roles/a", "", &" ".repeat((1 << 20) + 1)).await;
    assert_eq!((status, error), (400, json!({"message": "http: POST too large"})));
    assert_eq!(call(&server, "GET /v2/keys/a").await.0, 404);
}

async fn check_cluster(binary: &Path) {
    let configure = |_, member: support::server::Member| {
        member.binary(binary).flags(FLAGS).flag("--strict-reconfig-check=false")
    };
    let cluster = Cluster::new(2, configure).start().await;
    let elected = call(&cluster[0], "GET /v2/members/leader").await.1;
    let at = usize::from(elected["name"] == "m1");
    let (leader, follower) = (&cluster[at], &cluster[1 - at]);

    let body = json!({"peerURLs": [free_url("http")]});
    let (status, added) = send(follower, "POST /v2/members", "application/json", &body.to_string()).await;
    let id = added["id"].as_str().expect("an id");
    assert_eq!(status, 201);
    assert_eq!(added, json!({"id": id, "name": "", "peerURLs": body["peerURLs"], "clientURLs": []}));
    assert!(
        call(follower, "GET /v2/members").await.1["members"].as_array().expect("a list").contains(&added)
    );
    let remove = format!("DELETE /v2/members/{id}");
    assert_eq!(call(follower, &remove).await.0, 204);
    assert_eq!(
        call(follower, &remove).await,
        (410, json!({"message": format!("Member permanently removed: {id}")}))
    );

    let (sender, receiver) =
        (call(leader, "GET /v2/stats/self").await.1, call(follower, "GET /v2/stats/self").await.1);
    assert_eq!((&sender["state"], &receiver["state"]), (&json!("StateLeader"), &json!("StateFollower")));
    assert_eq!((&sender["name"], &receiver["leaderInfo"]["leader"]), (&elected["name"], &elected["id"]));
    assert!(sender["sendAppendRequestCnt"].as_u64() >= Some(3), "{sender}");
    assert!(receiver["recvAppendRequestCnt"].as_u64() >= Some(3), "{receiver}");
    assert_eq!(call(follower, "GET /v2/stats/leader").await, (403, json!({"message": "not current leader"})));
    let followers = call(leader, "GET /v2/stats/leader").await.1["followers"].clone();
    let stats = &followers[receiver["id"].as_str().expect("an id")];
    assert!(stats["counts"]["success"].as_u64() >= Some(3), "{followers}");
    assert!(stats["latency"]["average"].as_f64() > Some(0.0), "{followers}");
}

#[tokio::test]
async fn v2_api_changes_members_and_reports_raft_statistics() {
    check_cluster(&kontiki()).await;
}

#[tokio::test]
#[ignore = "needs a real etcd, with etcd-3.5.1 beside it"]
async fn etcd_v2_api_changes_members_and_reports_raft_statistics() {
    check_cluster(&etcd("etcd-3.5.1")).await;
}
