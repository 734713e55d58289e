//! Tests the observability features of a real server process: profiles, traces, metrics, debug variables and the log.

mod awaited;
mod log;
mod metrics;
mod sockets;
mod traces;

use std::{collections::BTreeMap, io::Read as _};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use kontiki::wire::etcdserverpb::{PutRequest, kv_client::KvClient};
use support::{ports::free_port, server::Server, wait::HANG_TIMEOUT};
use tokio::{net::TcpStream, time::timeout};
use tonic::transport::{Channel, Endpoint};

/// Sends an HTTP request to the member on `port`, and returns the uncompressed response. `what` is the method and path,
/// such as `GET /metrics`.
async fn fetch(port: u16, what: &str, body: &'static str) -> Response<Bytes> {
    fetch_encoded(port, what, body, "identity").await
}

/// Sends the HTTP request `what` (method and path) to `port` with `encoding` as its `Accept-Encoding`, and returns the
/// response without decoding it.
async fn fetch_encoded(port: u16, what: &str, body: &'static str, encoding: &str) -> Response<Bytes> {
    fetch_with_header(port, what, body, (header::ACCEPT_ENCODING, encoding)).await
}

/// Sends the HTTP request `what` (method and path) to `port` with one extra header, and returns the complete response.
async fn fetch_with_header(
    port: u16,
    what: &str,
    body: &'static str,
    (name, value): (header::HeaderName, &str),
) -> Response<Bytes> {
    let asked = async {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
        let (mut client, connection) = http1::handshake(TokioIo::new(stream)).await.expect("it speaks HTTP");
        tokio::spawn(connection);
        let (method, path) = what.split_once(' ').expect("a method and a path");
        let request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
        let request = request.header(name, value);
        let request = request.body(Full::new(Bytes::from(body))).expect("a request");
        let (head, body) = client.send_request(request).await.expect("an answer").into_parts();
        Response::from_parts(head, body.collect().await.expect("a body").to_bytes())
    };
    timeout(HANG_TIMEOUT, asked).await.expect("it answers in time")
}

fn text(response: &Response<Bytes>) -> &str {
    std::str::from_utf8(response.body()).expect("it is text")
}

fn channel(port: u16) -> Channel {
    Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("a URL").connect_lazy()
}

fn put(key: &str) -> PutRequest {
    PutRequest { key: Bytes::from(key.to_owned()), value: Bytes::from_static(b"v"), ..Default::default() }
}

fn unzipped(response: &Response<Bytes>) -> Vec<u8> {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(&response.body()[..]).read_to_end(&mut bytes).expect("it is gzip");
    bytes
}

/// Returns true if the bytes of `file` contain `text`.
fn contains_text(file: &[u8], text: &str) -> bool {
    file.windows(text.len()).any(|part| part == text.as_bytes())
}

#[tokio::test(flavor = "multi_thread")]
async fn cpu_profile_has_symbols_and_only_one_runs_at_a_time() {
    let server = Server::start_with(&["--enable-pprof"]).await;
    let port = server.port();
    let busy = tokio::spawn(async move {
        let mut client = KvClient::new(channel(port));
        loop {
            client.put(put("k")).await.expect("a put");
        }
    });
    // Only one CPU profile can run at a time, so a concurrent request is rejected.
    let both = async {
        loop {
            let look = || fetch(port, "GET /debug/pprof/profile?seconds=2", "");
            let (one, two) = tokio::join!(look(), look());
            match (one.status().as_u16(), two.status().as_u16()) {
                (200, 500) => return (one, two),
                (500, 200) => return (two, one),
                (200, 200) => {}
                other => panic!("{other:?}: {one:?} {two:?}"),
            }
        }
    };
    let (profile, refused) = timeout(HANG_TIMEOUT, both).await.expect("both ask at the same time");
    assert_eq!(text(&refused), "Could not enable CPU profiling: cpu profiling already in use\n");
    busy.abort();
    assert_eq!(profile.headers()[header::CONTENT_DISPOSITION], "attachment; filename=\"profile\"");
    let profile = unzipped(&profile);
    for name in ["nanoseconds", "kontiki::", "src/server/member/"] {
        assert!(contains_text(&profile, name), "{name} is not in the profile");
    }
    assert!(!contains_text(&profile, "/backtrace-"), "the profiler counts its own work");
}

#[tokio::test]
async fn pprof_serves_threads_and_explains_unsupported_go_profiles() {
    let server = Server::start_with(&["--enable-pprof"]).await;
    let threads = unzipped(&fetch(server.port(), "GET /debug/pprof/threadcreate", "").await);
    assert!(contains_text(&threads, "applier") && contains_text(&threads, "tokio-rt-worker"));
    let command = fetch(server.port(), "GET /debug/pprof/cmdline", "").await;
    assert!(text(&command).ends_with("\0--enable-pprof"), "{command:?}");
    for (name, status, told) in [
        ("", 200, "<a href=\"profile\">"),
        ("symbol", 200, "num_symbols: 0\n"),
        ("heap", 501, "process_resident_memory_bytes"),
        ("goroutine", 501, "threadcreate lists the threads"),
        ("x", 404, "Unknown profile\n"),
    ] {
        let answer = fetch(server.port(), &format!("GET /debug/pprof/{name}"), "").await;
        assert_eq!(answer.status(), status, "{name}");
        assert!(text(&answer).contains(told), "{name}: {answer:?}");
        // With this header, `go tool pprof` shows the text.
        assert_eq!(answer.headers().contains_key("x-go-pprof"), status != 200, "{name}");
    }
}

#[tokio::test]
async fn log_level_can_be_changed_over_http() {
    let server = Server::start().await;
    let level = async |body| fetch(server.port(), "PUT /config/local/log", body).await.status();
    let told = || server.log().contains("\"debug\"");
    assert!(!told());
    assert_eq!(level(r#"{"Level":"loud"}"#).await, 400);
    assert_eq!(level(r#"{"Level":"DEBUG"}"#).await, 204);
    let debugging = async {
        while !told() {
            let _ = KvClient::new(server.channel()).put(put("k")).await.expect("a put");
        }
    };
    timeout(HANG_TIMEOUT, debugging).await.expect("connections are told at this level");
    assert_eq!(fetch(server.port(), "GET /config/local/log", "").await.status(), 405);
}

#[tokio::test]
async fn only_root_can_change_the_log_level_when_auth_is_enabled() {
    const ROOT: &str = r#"{"name":"root","password":"r"}"#;
    const GUEST: &str = r#"{"name":"guest","password":"g"}"#;
    let server = Server::start_with(&["--bcrypt-cost=4"]).await;
    let grant = r#"{"user":"root","role":"root"}"#;
    for (path, body) in [("user/add", ROOT), ("user/add", GUEST), ("user/grant", grant), ("enable", "{}")] {
        assert_eq!(
            fetch(server.port(), &format!("POST /v3/auth/{path}"), body).await.status(),
            200,
            "{path}"
        );
    }
    let (change, level) = ("PUT /config/local/log", r#"{"Level":"ERROR"}"#);
    assert_eq!(fetch(server.port(), change, level).await.status(), 403);
    for (user, status) in [(GUEST, 403), (ROOT, 204)] {
        let answer = fetch(server.port(), "POST /v3/auth/authenticate", user).await;
        let answer: serde_json::Value = serde_json::from_slice(answer.body()).expect("it is JSON");
        let token = (header::AUTHORIZATION, answer["token"].as_str().expect("a token"));
        assert_eq!(fetch_with_header(server.port(), change, level, token).await.status(), status, "{user}");
    }
}

#[tokio::test]
async fn listen_client_http_urls_separates_http_from_grpc() {
    let free = free_port();
    let server = Server::start_with(&[&format!("--listen-client-http-urls=http://127.0.0.1:{free}")]).await;
    KvClient::new(server.channel()).put(put("k")).await.expect("gRPC is where it was");
    for path in ["GET /version", "GET /metrics", "POST /v3/kv/range"] {
        assert_eq!(fetch(server.port(), path, "").await.status(), 415, "{path}");
    }
    assert_eq!(fetch(free, "GET /version", "").await.status(), 200);
    assert!(KvClient::new(channel(free)).put(put("k")).await.is_err());
}

/// Parses the response body as a JSON object, and returns its top-level fields.
fn fields(page: &Response<Bytes>) -> BTreeMap<String, serde_json::Value> {
    serde_json::from_slice(page.body()).expect("it is JSON")
}

/// Compression matters because the `/metrics` page is about 200 kB and Prometheus scrapes it repeatedly.
#[tokio::test]
async fn metrics_are_gzipped_if_the_client_accepts_it() {
    let server = Server::start().await;
    let packed = fetch_encoded(server.port(), "GET /metrics", "", "deflate, gzip;q=0.5").await;
    assert_eq!(packed.headers()[header::CONTENT_ENCODING], "gzip");
    assert!(contains_text(&unzipped(&packed), "etcd_server_has_leader 1"));
    assert!(text(&fetch(server.port(), "GET /metrics", "").await).contains("etcd_server_has_leader 1"));
}

/// A doubled slash is common, because clients append a path to a base URL that ends with a slash.
#[tokio::test]
async fn path_with_a_double_slash_redirects_to_the_clean_path() {
    let server = Server::start().await;
    let moved = fetch(server.port(), "GET //health?serializable=true", "").await;
    assert_eq!(moved.status(), 307);
    assert_eq!(moved.headers()[header::LOCATION], "/health?serializable=true");
    assert_eq!(text(&moved), "<a href=\"/health?serializable=true\">Temporary Redirect</a>.\n\n");
}

#[tokio::test]
async fn debug_vars_report_the_raft_status() {
    let server = Server::start().await;
    let vars = fields(&fetch(server.port(), "GET /debug/vars", "").await);
    let raft = &vars["raft.status"];
    assert_eq!(raft["raftState"], "StateLeader");
    assert_eq!(raft["lead"], raft["id"]);
    assert_eq!(raft["vote"], raft["id"]);
    let progress = &raft["progress"][raft["id"].as_str().expect("an id")];
    assert_eq!(progress["state"], "StateReplicate");
    // All values are from the same instant. A sole member commits all entries in its log, though not immediately.
    let index = |value: &serde_json::Value| value.as_u64().expect("an index");
    assert!(index(&raft["applied"]) <= index(&raft["commit"]));
    assert!(index(&raft["commit"]) <= index(&progress["match"]));
}
