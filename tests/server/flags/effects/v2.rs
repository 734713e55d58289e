//! Tests, with real processes, the effects of the flags for the v2 API and the v2 proxy.

use std::time::{Duration, Instant};

use axum::{Json, Router, routing::get};
use serde_json::json;
use support::{
    http,
    ports::free_url,
    server::{Member, Server},
    wait::{until, within},
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::watch,
    time::sleep,
};

/// Sends the HTTP request `line` (method and path) to `server`, and returns the response's status code.
async fn send(server: &Server, line: &str, body: &[u8]) -> u16 {
    let response = http::request(server.url(), line, body).await.expect(line);
    response.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status line")
}

#[tokio::test]
async fn v2_deprecation_flag_rejects_or_drops_existing_v2_data() {
    let member = Member::new();
    let with = |flag: &str| member.clone().flag(flag);
    let server = with("--enable-v2").start().await;
    assert_eq!(send(&server, "PUT /v2/keys/k?value=1", b"").await, 201);
    server.stop().await;

    let refused = with("--v2-deprecation=write-only").program().run().await;
    assert!(refused.code == Some(1) && refused.err.contains("disallowed custom content"), "{refused:?}");
    with("--v2-deprecation=write-only-drop-data").start().await.stop().await;
    let server = with("--enable-v2").start().await;
    assert!(http::get(server.url(), "/v2/keys/k").await.contains("Key not found"));
}

/// Starts a v2 proxy in front of a fake member whose member list advertises `client_url`. Returns the proxy and a
/// sender that changes the advertised URL.
async fn start_proxy(client_url: String, flags: &str) -> (Server, watch::Sender<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let peer_url = url_of(&listener);
    let (sender, listed) = watch::channel(client_url);
    let proxy = Member::new().without("--advertise-client-urls").initial_cluster(format!("m={peer_url}"));
    let members = async move || {
        let client_url = listed.borrow().clone();
        let member = json!({"id": 1, "name": "m", "peerURLs": [peer_url], "clientURLs": [client_url]});
        ([("x-etcd-cluster-id", "1")], Json(json!([member])))
    };
    let router = Router::new().route("/members", get(members));
    tokio::spawn(async { axum::serve(listener, router).await });
    let proxy = proxy.flag("--proxy=on").line(flags).spawn();
    proxy.logged("v2 proxy started listening on client requests").await;
    (proxy, sender)
}

fn url_of(listener: &TcpListener) -> String {
    format!("http://{}", listener.local_addr().expect("the listener is bound"))
}

/// Sends a v2 write through `proxy`, and returns how long the proxy takes to fail it with status 502.
async fn time_to_fail(proxy: &Server, body: &[u8]) -> Duration {
    let began = Instant::now();
    assert_eq!(send(proxy, "PUT /v2/keys/k", body).await, 502);
    began.elapsed()
}

/// Each timeout is set above its default and checked only as a lower bound, so a busy machine can't fail the test.
#[tokio::test]
async fn v2_proxy_timeouts_and_failure_wait_follow_the_flags() {
    let dial = async {
        // With its backlog full, a listener completes no handshake.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let full = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(full.local_addr().unwrap()).await.unwrap();
        let flags = "--proxy-dial-timeout=2000 --proxy-failure-wait=600000 --proxy-refresh-interval=600000";
        let (proxy, _listed) = start_proxy(url_of(&full), flags).await;
        assert!(time_to_fail(&proxy, b"").await >= Duration::from_secs(2));
        // By default the endpoint would be tried again after five seconds.
        sleep(Duration::from_secs(6)).await;
        assert_eq!(send(&proxy, "GET /v2/keys", b"").await, 503);
    };
    let write = async {
        // Nothing reads the body, which is larger than the sockets' buffers.
        let deaf = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (proxy, _listed) = start_proxy(url_of(&deaf), "--proxy-write-timeout=7000").await;
        let body = vec![b'x'; 16 << 20];
        assert!(time_to_fail(&proxy, &body).await >= Duration::from_secs(7));
    };
    tokio::join!(dial, write);
}

/// At the default interval of 30 s, the wait for six refreshes of the proxy's endpoints would time out.
#[tokio::test]
async fn v2_proxy_refreshes_its_endpoints_at_the_given_interval() {
    let (proxy, listed) = start_proxy(free_url("http"), "--proxy-refresh-interval=20").await;
    let endpoints = async || http::get(proxy.url(), "/v2/config/local/proxy").await;
    within("six refreshes", async {
        for _ in 0..6 {
            let url = free_url("http");
            let quoted = format!("\"{url}\"");
            listed.send_replace(url);
            until("a refresh", async || endpoints().await.contains(&quoted)).await;
        }
    })
    .await;
}
