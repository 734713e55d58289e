//! Tests how a real member serves the web console, and that other web sites can't use it. `listeners.rs` covers the
//! console's listeners and credentials, and `console/tests` covers its pages.

use support::{
    http::request_with,
    server::{Member, Server},
};

type Headers<'a> = [(&'a str, &'a str)];

const CONSOLE_HEADER: (&str, &str) = ("Kontiki-Console", "1");
const PUT: &str = "POST /console/api/kv/put";

/// Sends the HTTP request `line` (method and path), and returns the whole response, headers included, in lower case. A
/// POST carries the JSON body of a put.
async fn send(server: &Server, line: &str, headers: &Headers<'_>) -> String {
    let body = if line.starts_with("POST") { r#"{"key":"YQ=="}"# } else { "" };
    request_with(server.url(), line, headers, body.as_bytes()).await.expect("a response").to_lowercase()
}

fn status(response: &str) -> &str {
    response.split(' ').nth(1).expect("a status line")
}

#[tokio::test]
async fn console_is_off_by_default_and_its_404_names_the_flag() {
    let server = Server::start().await;
    for line in ["GET /console", "GET /console/", PUT] {
        let response = send(&server, line, &[CONSOLE_HEADER]).await;
        assert!(status(&response) == "404" && response.contains("--enable-console"), "{response}");
    }
}

#[tokio::test]
async fn console_files_have_content_types_security_headers_and_etags() {
    let server = Server::start_with(&["--enable-console"]).await;
    let response = send(&server, "GET /console", &[]).await;
    assert!(status(&response) == "307" && response.contains("location: console/\r"), "{response}");
    for (name, kind) in [
        ("", "text/html"),
        ("console.js", "text/javascript"),
        ("console.css", "text/css"),
        ("icon.svg", "image/svg+xml"),
        ("licenses.txt", "text/plain"),
    ] {
        let line = format!("GET /console/{name}");
        let response = send(&server, &line, &[]).await;
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        assert!(status(head) == "200" && !body.is_empty(), "{head}");
        for part in
            [kind, "frame-ancestors 'none'", "default-src 'none'", "nosniff", "no-referrer", "no-cache"]
        {
            assert!(head.contains(part), "{part}: {head}");
        }
        let etag = head.lines().find_map(|line| line.strip_prefix("etag: ")).expect("an ETag");
        assert_eq!(status(&send(&server, &line, &[("If-None-Match", etag)]).await), "304");
    }
    assert!(send(&server, "HEAD /console/", &[]).await.ends_with("\r\n\r\n"));
    assert_eq!(status(&send(&server, "POST /console/", &[]).await), "405");
    assert_eq!(status(&send(&server, "GET /console/../metrics", &[]).await), "404");
}

#[tokio::test]
async fn console_api_accepts_only_same_origin_requests_with_its_header() {
    let flags = ["--enable-console", "--enable-grpc-gateway=false", "--cors=*"];
    let server = Server::start_with(&flags).await;
    let other = ("Origin", "http://127.0.0.1:1");
    let websocket = [
        ("Connection", "Upgrade"),
        ("Upgrade", "websocket"),
        ("Sec-WebSocket-Version", "13"),
        ("Sec-WebSocket-Key", "AAAAAAAAAAAAAAAAAAAAAA=="),
        CONSOLE_HEADER,
    ];
    let refused: [(&str, &Headers<'_>, &str); 10] = [
        (PUT, &[], "403"),
        (PUT, &[("Origin", server.url()), ("Sec-Fetch-Site", "same-origin")], "403"),
        (PUT, &[CONSOLE_HEADER, other], "403"),
        (PUT, &[CONSOLE_HEADER, ("Origin", "null")], "403"),
        (PUT, &[CONSOLE_HEADER, ("Sec-Fetch-Site", "same-site")], "403"),
        (PUT, &[CONSOLE_HEADER, ("Origin", server.url()), ("Sec-Fetch-Site", "cross-site")], "403"),
        ("OPTIONS /console/api/kv/put", &[other, ("Access-Control-Request-Method", "POST")], "403"),
        ("GET /console/api/watch", &websocket, "405"),
        ("POST /console/api/kv/none", &[CONSOLE_HEADER], "404"),
        ("OPTIONS /console/", &[other], "405"),
    ];
    for (line, headers, expected) in refused {
        let response = send(&server, line, headers).await;
        assert_eq!(status(&response), expected, "{line} {headers:?}: {response}");
        assert!(!response.contains("access-control-"), "{response}");
    }
    assert_eq!(server.ctl().line("get a").succeed().await, "");

    // The second set of headers is what a reverse proxy sends if it rewrites the Host header.
    for headers in [
        &[CONSOLE_HEADER, ("Origin", server.url())][..],
        &[CONSOLE_HEADER, other, ("Sec-Fetch-Site", "same-origin")],
    ] {
        let response = send(&server, PUT, headers).await;
        assert!(status(&response) == "200" && response.contains("no-store"), "{response}");
        assert!(!response.contains("access-control-"), "{response}");
    }
    // nginx's `Host $host` has no port.
    for (origin, expected) in [("http://127.0.0.1:8080", "200"), ("http://127.0.0.2:8080", "403")] {
        assert_eq!(
            status(&send(&server, PUT, &[CONSOLE_HEADER, ("Host", "127.0.0.1"), ("Origin", origin)]).await),
            expected
        );
    }
    assert_eq!(status(&send(&server, "POST /v3/kv/put", &[]).await), "404");
}

#[tokio::test]
async fn console_without_tls_is_served_only_for_own_or_whitelisted_hosts() {
    let flags =
        "--enable-console --host-whitelist=*,listed.test --advertise-client-urls=http://Own.test:2379";
    let server = Member::new().line(flags).start().await;
    server.logged_all(&["serving the console", "test:2379/console/"]).await;
    for (host, expected) in [
        ("127.0.0.1:1", "200"),
        ("[::1]:2379", "200"),
        ("LocalHost", "200"),
        ("own.test:8080", "200"),
        ("listed.test", "200"),
        ("other.test:2379", "421"),
        ("127.0.0.1.other.test", "421"),
        ("*", "421"),
    ] {
        for line in ["GET /console/", PUT] {
            let response = send(&server, line, &[CONSOLE_HEADER, ("Host", host)]).await;
            assert_eq!(status(&response), expected, "{line} at {host}");
            assert_eq!(response.contains("--host-whitelist"), expected == "421", "{response}");
        }
    }

    // A whitelist without `*` narrows the console as it does the API.
    let server = Server::start_with(&["--enable-console", "--host-whitelist=127.0.0.1"]).await;
    assert_eq!(status(&send(&server, PUT, &[CONSOLE_HEADER, ("Host", "localhost")]).await), "421");
}
