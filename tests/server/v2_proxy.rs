//! Tests the v2 proxy (`--proxy` and `--discovery-fallback`) as a real process, in front of real members and of a fake
//! member that echoes the requests it receives.

use std::{
    convert::Infallible,
    fs,
    os::unix::{net::UnixDatagram, process::ExitStatusExt as _},
    sync::{Arc, Mutex},
};

use axum::{
    Json, Router,
    body::{Body, Bytes},
    extract::Request,
    routing::{any, get},
};
use futures_util::{StreamExt as _, stream};
use kontiki::server::net::Security;
use serde_json::{Value, json};
use support::{
    certs::Authority,
    dns,
    http::{self, metric, request_with},
    ports::{address_of, free_url, port_of},
    server::{Member, Server, initial_cluster},
    wait::{until, within},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use crate::{ctl, discovery::directory};

const LISTENING: &str = "v2 proxy started listening on client requests";

/// Configures a v2 proxy for the cluster that has a member at `peer_url`, without starting it.
fn proxy_of(peer_url: &str) -> Member {
    Member::new()
        .without("--advertise-client-urls")
        .initial_cluster(format!("m={peer_url}"))
        .flag("--proxy=on")
}

async fn start(proxy: Member) -> Server {
    let proxy = proxy.spawn();
    proxy.logged(LISTENING).await;
    proxy
}

/// Sends the HTTP request `line` (method and path) to the proxy, and returns the response's status code and body.
async fn send(proxy: &Server, line: &str, body: &str) -> (u16, String) {
    let response = http::request(proxy.url(), line, body.as_bytes()).await.expect(line);
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    (head["HTTP/1.0 ".len()..][..3].parse().expect("a status"), body.to_owned())
}

async fn endpoints(proxy: &Server) -> Value {
    let page = http::get(proxy.url(), "/v2/config/local/proxy").await;
    serde_json::from_str::<Value>(&page).expect("JSON")["endpoints"].take()
}

fn error(status: u16, text: &str) -> (u16, String) {
    (status, format!(r#"{{"message":"httpproxy: {text}"}}"#))
}

/// A fake member for the v2 proxy to forward to, with one URL for both peers and clients. It serves `/members`, a
/// streaming `/wait` and a `/hang` that never responds, and echoes all other requests.
struct FakeMember {
    url: String,
    /// The client URLs that the fake member advertises in its `/members` response.
    listed: Arc<Mutex<Vec<String>>>,
    /// Yields, for each request to `/wait`, a sender through which the test writes that request's response body.
    waits: mpsc::UnboundedReceiver<mpsc::UnboundedSender<&'static str>>,
}

impl FakeMember {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let (listed, (waiting, waits)) = (Arc::new(Mutex::new(vec![url.clone()])), mpsc::unbounded_channel());
        let (own, urls) = (url.clone(), Arc::clone(&listed));
        let members = async move || {
            let urls = urls.lock().expect("nobody panicked").clone();
            let member = json!({"id": 1, "name": "m", "peerURLs": [own], "clientURLs": urls});
            ([("x-etcd-cluster-id", "1")], Json(json!([member])))
        };
        let wait = async move || {
            let (lines, mut body) = mpsc::unbounded_channel();
            waiting.send(lines).expect("the test runs");
            Body::from_stream(
                stream::poll_fn(move |context| body.poll_recv(context)).map(Ok::<&str, Infallible>),
            )
        };
        let echo = async |request: Request| {
            let (head, body) = request.into_parts();
            let body: Bytes = axum::body::to_bytes(body, usize::MAX).await.expect("a body");
            let headers =
                [("keep-alive", "timeout=1"), ("access-control-allow-origin", "*"), ("x-etcd-index", "7")];
            (headers, format!("{} {} {:?} {body:?}", head.method, head.uri, head.headers))
        };
        let router = Router::new()
            .route("/members", get(members))
            .route("/wait", get(wait))
            .route("/hang", any(std::future::pending::<()>))
            .fallback(echo);
        tokio::spawn(async { axum::serve(listener, router).await });
        Self { url, listed, waits }
    }

    fn list(&self, urls: &[&str]) {
        *self.listed.lock().expect("nobody panicked") = urls.iter().map(|url| (*url).to_owned()).collect();
    }
}

#[tokio::test]
async fn proxy_forwards_requests_without_hop_by_hop_headers() {
    let member = FakeMember::start().await;
    let proxy = start(proxy_of(&member.url).flag("--cors=http://page.test:8080")).await;
    let headers = [
        ("Authorization", "Basic eDp5"),
        ("X-Forwarded-For", "192.0.2.1"),
        ("Origin", "http://page.test:8080"),
        ("Proxy-Authorization", "private"),
        ("Connection", "x-hop"),
        ("X-Hop", "private"),
    ];
    let response = request_with(proxy.url(), "PUT /v2/keys/a%20b?ttl=1", &headers, b"value=1").await.unwrap();
    for part in [
        "PUT /v2/keys/a%20b?ttl=1 ",
        &format!(r#""host": "{}""#, proxy.address()),
        r#""authorization": "Basic eDp5""#,
        r#""x-forwarded-for": "192.0.2.1, 127.0.0.1""#,
        r#"b"value=1""#,
        "X-Etcd-Index: 7\r\n",
        "Access-Control-Allow-Origin: http://page.test:8080\r\n",
    ] {
        assert!(response.contains(part), "{part} in {response}");
    }
    for part in ["private", "Keep-Alive", "Origin: *"] {
        assert!(!response.contains(part), "{part} in {response}");
    }
    assert_eq!(send(&proxy, "OPTIONS /v2/keys", "").await, (200, String::new()));
    assert_eq!(send(&proxy, "PUT /v2/config/local/proxy", "").await.0, 405);
    let large = send(&proxy, "PUT /v2/keys/a", &"x".repeat((16 << 20) + 1)).await;
    assert_eq!(large, error(413, "request body is larger than 16777216 bytes"));
    assert_eq!(metric(proxy.url(), r#"etcd_proxy_requests_total{method="PUT"}"#).await, Some(2.0));
    assert_eq!(metric(proxy.url(), r#"etcd_proxy_handled_total{code="200",method="PUT"}"#).await, Some(1.0));
    let grpc = ctl(proxy.url(), Vec::new(), "get a").await.expect_err("gRPC is not forwarded");
    assert!(grpc.contains("does not forward gRPC"), "{grpc}");
}

#[tokio::test]
async fn readonly_proxy_rejects_writes_and_streams_a_wait_until_disconnect() {
    let mut member = FakeMember::start().await;
    let proxy = start(proxy_of(&member.url).flag("--proxy=readonly")).await;
    for method in ["PUT", "POST", "DELETE", "HEAD"] {
        assert_eq!(send(&proxy, &format!("{method} /v2/keys/a"), "").await, (501, String::new()));
    }
    let mut client = TcpStream::connect(proxy.address()).await.unwrap();
    client.write_all(b"GET /wait HTTP/1.1\r\nHost: proxy\r\n\r\n").await.unwrap();
    let events = within("the request", member.waits.recv()).await.unwrap();
    let mut lines = BufReader::new(client).lines();
    assert_eq!(within("the head", lines.next_line()).await.unwrap().unwrap(), "HTTP/1.1 200 OK");
    events.send("event\n").unwrap();
    while within("the event", lines.next_line()).await.unwrap().unwrap() != "event" {}
    drop(lines);
    within("the end of the wait", events.closed()).await;
}

#[tokio::test]
async fn proxy_tries_another_endpoint_unless_a_write_may_have_arrived() {
    let (first, second, down) = (FakeMember::start().await, FakeMember::start().await, free_url("http"));
    first.list(&[&first.url, &second.url, &down]);
    let flags = "--proxy-read-timeout=1000 --proxy-failure-wait=600000 --proxy-refresh-interval=600000";
    let proxy = start(proxy_of(&first.url).line(flags)).await;
    let (status, body) = send(&proxy, "POST /hang", "").await;
    assert_eq!(status, 502, "{body}");
    // Whatever the order of the endpoints, a working one remains.
    let (status, body) = send(&proxy, "POST /v2/keys/queue", "value=1").await;
    assert!(status == 200 && body.ends_with(r#"b"value=1""#), "{body}");
    let left = endpoints(&proxy).await.as_array().unwrap().len();
    let none = error(502, &format!("unable to get response from {left} endpoint(s)"));
    assert_eq!(send(&proxy, "GET /hang", "").await, none);
    assert_eq!(send(&proxy, "GET /v2/keys", "").await, error(503, "zero endpoints currently available"));
}

#[tokio::test]
async fn proxy_refreshes_its_endpoints_and_detects_a_forwarding_loop() {
    let member = FakeMember::start().await;
    member.list(&[]);
    let proxy = start(proxy_of(&member.url).flag("--proxy-refresh-interval=20")).await;
    assert_eq!(send(&proxy, "GET /v2/keys", "").await, error(503, "zero endpoints currently available"));
    for (url, status) in [(member.url.as_str(), 200), (proxy.url(), 508)] {
        member.list(&[url]);
        until("a refresh", async || endpoints(&proxy).await == json!([url])).await;
        assert_eq!(send(&proxy, "GET /v2/keys", "").await.0, status);
    }
}

#[tokio::test]
async fn proxy_role_and_peer_urls_persist_in_the_data_directory() {
    let member = FakeMember::start().await;
    let first = proxy_of(&member.url);
    let (data, socket) = (first.data_dir.clone(), first.dir().join("notify"));
    let manager = UnixDatagram::bind(&socket).unwrap();
    let proxy = start(first.env("NOTIFY_SOCKET", socket)).await;
    let file = data.join("proxy/cluster");
    assert_eq!(fs::read_to_string(&file).unwrap(), format!(r#"{{"PeerURLs":["{}"]}}"#, member.url));
    assert_eq!(proxy.stop().await.signal(), Some(15));
    manager.set_nonblocking(true).unwrap();
    for state in ["READY=1", "STOPPING=1"] {
        let mut buffer = [0; 20];
        let length = manager.recv(&mut buffer).unwrap();
        assert_eq!(buffer[..length], *state.as_bytes());
    }

    // Restart with only the flags of an ordinary member.
    let again = Member::new().data_dir(&data);
    assert_eq!(endpoints(&start(again.clone()).await).await, json!([member.url]));
    let refusal = async || again.program().run().await.result().expect_err("it must not start");
    fs::write(&file, "{}").unwrap();
    assert!(refusal().await.contains("is not a valid cluster file"));
    fs::create_dir(data.join("member")).unwrap();
    assert!(refusal().await.contains("both member and proxy directories exist"));
}

#[tokio::test]
async fn proxy_discovers_peers_through_srv_records() {
    let member = FakeMember::start().await;
    let dns = dns::serve(vec![("_etcd-server._tcp.example.test", "localhost", port_of(&member.url))]).await;
    let proxy = proxy_of("").without("--initial-cluster").flag("--discovery-srv=example.test");
    assert_eq!(endpoints(&start(proxy.env("KONTIKI_DNS", &dns)).await).await, json!([member.url]));
}

#[tokio::test]
async fn member_that_finds_the_discovery_cluster_full_becomes_a_proxy_or_exits() {
    let discovery = format!("--discovery=http://{}/token", directory::serve("1").await);
    let seeker = |name: &str| Member::new().name(name).without("--initial-cluster").flag(&discovery);
    // An explicit proxy waits for the members, and does not register as one.
    let early = seeker("early").flag("--proxy=on").spawn();
    early.logged("waiting for peers from discovery service").await;
    let mut member = seeker("first").start().await;
    early.logged(LISTENING).await;

    let late = start(seeker("late")).await;
    late.logged("discovery cluster is full, falling back to proxy").await;
    assert_eq!(send(&late, "POST /v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#).await.0, 200);
    assert_eq!(ctl(member.url(), Vec::new(), "get a").await, Ok("a 1".into()));
    let exits = seeker("exits").flag("--discovery-fallback=exit");
    let error = exits.program().run().await.result().expect_err("the cluster is full");
    assert!(
        error.contains("discovery: cluster is full") && !exits.data_dir.join("proxy").exists(),
        "{error}"
    );

    member.member = member.member.clone().flag("--proxy=on");
    member.restart().await;
    member.logged("--proxy is ignored").await;
}

#[tokio::test]
async fn proxy_uses_tls_towards_clients_and_the_members_client_and_peer_ports() {
    let ca = Authority::new();
    for name in ["member", "proxy", "client"] {
        ca.issue(name, &["127.0.0.1"]);
    }
    let secure = |member: Member, name| {
        member.client_scheme("https").flags(ca.server("", name)).flags(ca.server("peer-", name))
    };
    let member = secure(Member::new().peer_scheme("https"), "member").start().await;
    let proxy = start(secure(proxy_of(""), "proxy").initial_cluster(initial_cluster([&member.member]))).await;
    let version = async |files: [&str; 3]| {
        let url = format!("https://{}", address_of(proxy.url()));
        Security::new(files, false, true).unwrap().get(&url, "/version").await
    };
    let [cert, key, trusted] = ["client.pem", "client.key", "ca.pem"].map(|name| ca.file(name));
    assert!(version([&cert, &key, &trusted]).await.unwrap().contains("etcdserver"));
    assert!(version(["", "", &trusted]).await.is_err());
}
