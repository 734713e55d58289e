//! Tests which cross-origin requests a real member rejects, and what client certificates protect while authentication
//! is off. `listeners.rs` repeats these checks for each kind of listener.

use std::fmt::Write as _;

use kontiki::server::net::Security;
use support::{
    certs::Authority,
    http,
    ports::{free_address, free_url},
    process::kontiki,
    server::{Member, Server},
    wait::{eventually, until, within},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{
    client::{Client, client_tls, server_tls, tls_presenting},
    command,
};

/// Sends the HTTP request `line` (method and path) with `Host: own.test:2379` and the comma-separated `headers`.
/// Returns the response in lower case.
async fn send(url: &str, security: &Security, line: &str, headers: &str) -> String {
    let mut head = format!("{line} HTTP/1.0\r\nHost: own.test:2379\r\n");
    for header in headers.split_terminator(", ").chain([""]) {
        write!(head, "{header}\r\n").expect("a string takes it");
    }
    let (mut stream, mut response) = (security.open(url).await.expect("a connection"), String::new());
    stream.write_all(head.as_bytes()).await.expect("it is sent");
    within(line, stream.read_to_string(&mut response)).await.expect("a response");
    response.to_lowercase()
}

#[tokio::test]
async fn member_requiring_certificates_allows_only_own_and_cors_origins() {
    let ca = Authority::new();
    let flags = format!("{} --cors=https://named.test:443", client_tls(&ca));
    let protected = || Member::new().client_scheme("https").line(&flags);
    let server = protected().flag("--enable-v2").start().await;
    let open = Server::start_with(&["--enable-v2"]).await;
    let proxy = protected().initial_cluster(format!("m={}", open.member.peer_url)).flag("--proxy=on").spawn();
    proxy.logged("v2 proxy started listening").await;
    let (security, plain) = (tls_presenting(&ca, "root"), Security::default());
    for (headers, is_served) in [
        ("", true),
        ("Sec-Fetch-Site: none", true),
        ("Sec-Fetch-Site: cross-site", false),
        ("Sec-Fetch-Site: same-site, Origin: https://own.test:2379", false),
        ("Sec-Fetch-Site: same-origin, Origin: https://reverse-proxy.test", true),
        ("Sec-Fetch-Site: cross-site, Origin: https://named.test", true),
        ("Origin: http://named.test", false),
        ("Origin: https://named.test:8443", false),
        ("Origin: https://named.test.other.test", false),
        ("Origin: null", false),
        ("Origin: file://", false),
        ("Origin: https://own.test", false),
        ("Origin: https://own.test:2379, User-Agent: Mozilla/5.0", true),
        ("Origin: http://own.test:2379, User-Agent: Mozilla/5.0", false),
        ("Origin: http://own.test:2379", true),
        ("Origin: http://localhost/", true),
        ("Origin: http://localhost/, User-Agent: Mozilla/5.0", false),
    ] {
        for line in ["POST /v3/maintenance/status", "GET /v2/keys", "OPTIONS /etcdserverpb.KV/Put"] {
            for url in [server.url(), proxy.url()] {
                let response = send(url, &security, line, headers).await;
                let status = if is_served { "http/1.0 200" } else { "http/1.0 403" };
                assert!(response.starts_with(status), "{url} {line} {headers}: {response}");
                let may_read = response.contains("access-control-allow-origin");
                assert_eq!(may_read, headers.ends_with("https://named.test"), "{headers}: {response}");
            }
            assert!(send(open.url(), &plain, line, headers).await.starts_with("http/1.0 200"), "as in etcd");
        }
    }
    let client = Client::of(server.url(), &security).await;
    client.with("origin", "https://other.test").put("a", "").await.expect_err("gRPC has the same rule");
    client.with("origin", "https://named.test").put("a", "").await.expect("it is named");
}

#[tokio::test]
async fn metrics_prefixes_flag_exposes_prefixes_on_member_but_not_on_tls_proxy() {
    let (ca, own, proxied) = (Authority::new(), free_url("http"), free_url("http"));
    let flags = format!("{} --metrics-prefixes=5 --listen-metrics-urls={own}", client_tls(&ca));
    let server = Member::new().client_scheme("https").line(&flags).start().await;
    let client = Client::of(server.url(), &tls_presenting(&ca, "root")).await;
    eventually("a put", async || client.put("a/1", "").await).await;
    let line = format!(
        "grpc-proxy start --endpoints={} --listen-addr={} --metrics-addr={proxied} {} {}",
        server.url(),
        free_address(),
        server_tls(&ca, ""),
        ca.client("nameless").join(" ")
    );
    let proxy = command(&kontiki(), server.member.dir(), &line).spawn();
    proxy.logged("started gRPC proxy").await;
    until("the prefixes are counted", async || http::get(&own, "/metrics").await.contains("prefix=")).await;
    let page = http::get(&proxied, "/metrics").await;
    assert!(page.contains("etcd_server_has_leader") && !page.contains("prefix="), "{page}");
}
