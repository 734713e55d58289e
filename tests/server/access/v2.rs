//! Tests access control for the v2 API with real processes: which listeners serve it, users identified by certificate,
//! and the v2 requests that v3 authentication blocks. An ignored test runs the user checks against etcd 3.5.1.

use http_body_util::{BodyExt as _, Full};
use hyper::{Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use kontiki::server::net::Security;
use serde_json::{Value, json};
use support::{
    certs::Authority,
    http,
    ports::free_url,
    process::{etcd, kontiki},
    server::Member,
};

use super::{
    client::{Client, client_tls, tls_presenting},
    running,
};

const ROOT: &str = r#"{"user":"root","password":"pw"}"#;

/// Sends the HTTP request `line` (method and path) with a JSON body. Returns the status code, a space and the response
/// body.
async fn send(security: &Security, url: &str, line: &str, body: &str) -> String {
    let (method, target) = line.split_once(' ').expect("a method and a target");
    let stream = security.open(url).await.expect("a connection");
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
    tokio::spawn(connection);
    let request = Request::builder().method(method).uri(target).header("host", "localhost");
    let request =
        request.header("content-type", "application/json").body(Full::<bytes::Bytes>::from(body.to_owned()));
    let (head, body) =
        sender.send_request(request.expect("a request")).await.expect("a response").into_parts();
    let body = body.collect().await.expect("a whole body").to_bytes();
    format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body))
}

#[tokio::test]
async fn v2_api_is_served_only_on_client_listeners_for_whitelisted_hosts() {
    let (metrics, http_only) = (free_url("http"), free_url("http"));
    let flags = format!(
        "--enable-v2 --listen-metrics-urls={metrics} --listen-client-http-urls={http_only} \
         --host-whitelist=127.0.0.1 --cors=http://a.example:80"
    );
    let server = running(Member::new(), &kontiki()).line(&flags).start().await;
    for (url, status) in [(&http_only, " 200 "), (&metrics, " 404 "), (&server.member.peer_url, " 404 ")] {
        let response = http::request(url, "GET /v2/keys", &[]).await.expect("a response");
        assert!(response[8..].starts_with(status), "{url}: {response}");
    }
    assert!(send(&Security::default(), &http_only, "PUT /v2/keys/a", "").await.starts_with("421 "));
    for (origin, allowed) in [("http://a.example:80", true), ("http://b.example:80", false)] {
        let response = http::request_with(&http_only, "GET /v2/keys/a", &[("Origin", origin)], &[]).await;
        let response = response.expect("a response");
        assert!(response.contains("Key not found"), "{response}");
        assert_eq!(response.contains("Access-Control-Allow-Origin"), allowed, "{response}");
    }
}

async fn a_certificate_names_the_user(binary: &std::path::Path) {
    let ca = Authority::new();
    let member = running(Member::new().client_scheme("https"), binary).line(&client_tls(&ca));
    let server = member.flag("--enable-v2").start().await;
    for (name, line, body, status) in [
        ("nameless", "PUT /v2/auth/users/root", ROOT, 201),
        ("nameless", "PUT /v2/auth/roles/guest", r#"{"role":"guest"}"#, 201),
        ("nameless", "PUT /v2/auth/enable", "", 200),
        ("alice", "PUT /v2/keys/alice/a", "", 401),
        (
            "root",
            "PUT /v2/auth/roles/own",
            r#"{"role":"own","permissions":{"kv":{"write":["/alice/*"]}}}"#,
            201,
        ),
        ("root", "PUT /v2/auth/users/alice", r#"{"user":"alice","password":"pw","roles":["own"]}"#, 200),
        ("alice", "PUT /v2/keys/alice/a", "", 201),
        ("alice", "PUT /v2/keys/b", "", 401),
        ("alice", "DELETE /v2/auth/enable", "", 401),
        ("root", "DELETE /v2/auth/enable", "", 200),
    ] {
        let response = send(&tls_presenting(&ca, name), server.url(), line, body).await;
        assert!(response.starts_with(&status.to_string()), "{name}, {line}: {response}");
    }
}

async fn v3_auth_blocks_v2_membership_changes(binary: &std::path::Path) {
    let server = running(Member::new(), binary).flag("--enable-v2").start().await;
    let plain = Security::default();
    Client::of(server.url(), &plain).await.enable_auth().await;
    let before = http::get(server.url(), "/v2/members").await;
    let members: Value = serde_json::from_str(&before).expect("JSON");
    let id = members["members"][0]["id"].as_str().expect("an id");
    let body = json!({"peerURLs": [free_url("http")]}).to_string();
    for line in ["POST /v2/members".into(), format!("PUT /v2/members/{id}"), "DELETE /v2/members/1".into()] {
        assert_eq!(
            send(&plain, server.url(), &line, &body).await,
            r#"500 {"message":"Internal Server Error"}"#
        );
    }
    server.logged("v2 response error").await;
    assert_eq!(http::get(server.url(), "/v2/members").await, before);
    assert!(send(&plain, server.url(), "PUT /v2/keys/a", "").await.starts_with("201 "));
}

#[tokio::test]
async fn v2_honors_certificate_users_and_v3_auth_blocks_member_changes() {
    a_certificate_names_the_user(&kontiki()).await;
    v3_auth_blocks_v2_membership_changes(&kontiki()).await;
}

#[tokio::test]
#[ignore = "needs a real etcd, with etcd-3.5.1 beside it"]
async fn etcd_v2_honors_certificate_users_and_v3_auth_blocks_member_changes() {
    a_certificate_names_the_user(&etcd("etcd-3.5.1")).await;
    v3_auth_blocks_v2_membership_changes(&etcd("etcd-3.5.1")).await;
}

#[tokio::test]
async fn percent_encoded_dot_segments_cannot_reach_users_or_forbidden_keys() {
    let server = running(Member::new(), &kontiki()).flag("--enable-v2").start().await;
    for (line, body, status) in [
        ("PUT /v2/auth/users/root", ROOT, 201),
        ("GET /v2/keys/%2e%2e/2/users/root", "", 404),
        (
            "PUT /v2/auth/roles/guest",
            r#"{"role":"guest","permissions":{"kv":{"write":["/public/*",""]}}}"#,
            201,
        ),
        ("PUT /v2/auth/enable", "", 200),
        ("PUT /v2/keys/public/a", "", 201),
        ("PUT /v2/keys/public/%2e%2e/private", "", 401),
        ("PUT /v2/keys/public%2F..%2F..%2F2%2Fenabled?value=false", "", 401),
        ("PUT /v2/keys/public/%zz", "", 400),
    ] {
        let response = send(&Security::default(), server.url(), line, body).await;
        assert!(response.starts_with(&status.to_string()), "{line}: {response}");
    }
}
