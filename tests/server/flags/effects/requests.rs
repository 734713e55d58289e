//! Tests, with real processes, the effects of the flags for request limits, HTTP endpoints, authentication and logging.

use std::{fs, time::Duration};

use kontiki::wire::etcdserverpb::{
    self as pb, auth_client::AuthClient, kv_client::KvClient, lease_client::LeaseClient,
    watch_client::WatchClient, watch_request::RequestUnion,
};
use support::{
    http,
    ports::free_url,
    server::{Member, READY, Server},
    wait::{eventually, until, within},
};
use tokio_stream::StreamExt as _;

use super::{put_of, txn_of, write_revisions};

#[tokio::test]
async fn request_limits_and_progress_interval_follow_the_flags() {
    let flags = "--max-request-bytes=1000 --max-txn-ops=3 --election-timeout=20000 \
                 --watch-progress-notify-interval=100ms";
    let server = Member::new().line(flags).start().await;
    let mut kv = KvClient::new(server.channel());
    kv.put(put_of("k", 900)).await.unwrap();
    assert_eq!(kv.put(put_of("k", 1_001)).await.unwrap_err().message(), "etcdserver: request is too large");
    kv.txn(txn_of(3, 1)).await.unwrap();
    let refused = kv.txn(txn_of(4, 1)).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: too many operations in txn request");

    let lease = LeaseClient::new(server.channel()).lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 0 }).await;
    assert_eq!(lease.unwrap().into_inner().ttl, 30, "the minimum TTL is 1.5 election timeouts");

    let create = pb::WatchCreateRequest { key: "idle".into(), progress_notify: true, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    let mut watch = WatchClient::new(server.channel()).watch(requests).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    let progress = within("a progress notification", watch.message()).await.unwrap().unwrap();
    assert!(progress.events.is_empty() && !progress.canceled, "{progress:?}");
}

#[tokio::test]
async fn http_endpoints_follow_the_flags() {
    let flags = "--host-whitelist=localhost --cors=http://localhost:1 --enable-grpc-gateway=false \
                 --metrics=extensive";
    let changed = Member::new().line(flags);
    let (changed, default) = tokio::join!(changed.start(), Server::start());
    tokio::join!(write_revisions(&changed, 1), write_revisions(&default, 1));
    // Each row has the request's host, method and path, and origin port; a text that only one server's response
    // contains; and whether that server is `changed`.
    for (host, line, origin, text, in_changed) in [
        ("127.0.0.1", "GET /version", 1, "HTTP/1.0 421", true),
        ("localhost", "GET /version", 1, "access-control-allow-origin: http://localhost:1\r", true),
        ("localhost", "GET /version", 2, "access-control-allow-origin", false),
        ("localhost", "POST /v3/maintenance/status", 1, "HTTP/1.0 404", true),
        ("localhost", "GET /metrics", 1, "\ngrpc_server_handling_seconds_bucket{", true),
    ] {
        for (server, expected) in [(&changed, in_changed), (&default, !in_changed)] {
            let (address, origin) =
                (format!("{host}:{}", server.port()), format!("http://localhost:{origin}"));
            let response = http::request_with(&address, line, &[("Origin", &origin)], &[]).await.unwrap();
            let found = response.to_lowercase().contains(&text.to_lowercase());
            assert_eq!(found, expected, "{text:?} in the response to {line}: {response:.500}");
        }
    }
}

#[tokio::test]
async fn bcrypt_cost_and_auth_token_ttl_follow_the_flags() {
    let server = Server::start_with(&["--bcrypt-cost=5", "--auth-token-ttl=1"]).await;
    server.ctl().line("user add root:secret").succeed().await;
    let wal = server.member.data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let mut head = [0; 16 << 10];
    std::io::Read::read_exact(&mut fs::File::open(wal).unwrap(), &mut head).unwrap();
    // The WAL has the hash in base64, and this is `$2a$05`.
    assert!(String::from_utf8_lossy(&head).contains("JDJhJDA1"), "no hash of cost 5 is in the WAL");

    server.ctl().line("auth enable").succeed().await;
    let put = async |token: &str| {
        let mut request = tonic::Request::new(put_of("k", 1));
        request.metadata_mut().insert("token", token.parse().unwrap());
        KvClient::new(server.channel()).put(request).await.map_err(|error| error.message().to_owned())
    };
    let token = eventually("a new token is accepted", async || {
        let root = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
        let token = AuthClient::new(server.channel()).authenticate(root).await.unwrap().into_inner().token;
        put(&token).await.map(|_| token)
    })
    .await;
    until("the token expires", async || {
        // Each use renews the token, so wait longer than its TTL.
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        put(&token).await.is_err_and(|error| error == "etcdserver: invalid auth token")
    })
    .await;
}

#[tokio::test]
async fn slow_apply_is_logged_with_the_configured_level_format_and_output() {
    let member = Member::new().line("--log-level=warn --log-format=console --warning-apply-duration=1ns");
    let file = member.dir().join("server.log");
    let server = member.flag(format!("--log-outputs={}", file.display())).spawn();
    let line = eventually("a slow apply is logged", async || {
        // The server may not be listening yet.
        let response = KvClient::new(server.channel()).txn(txn_of(128, 1_000)).await.map(drop);
        let log = fs::read_to_string(&file).unwrap_or_default();
        let line =
            log.lines().find(|line| line.contains("apply request took too long") && line.contains("1ns"));
        line.map(str::to_owned).ok_or(format!("{response:?}\n{log}"))
    })
    .await;
    assert!(line.contains("\twarn\t") && !line.starts_with('{'), "{line}");
    assert!(!fs::read_to_string(&file).unwrap().contains(READY), "a line of the level info is logged");
    assert_eq!(server.log(), "");
}

#[tokio::test]
async fn reported_version_flag_affects_clients_but_not_peers() {
    for (flag, version) in [("", "3.7.4"), ("--reported-version=3.5", "3.5.33")] {
        let peer_url = free_url("http");
        let server = Member::new().peer_url(&peer_url).line(flag).start().await;
        for (url, version) in [(server.url(), version), (&peer_url, "3.5.33")] {
            let wanted = format!(r#"{{"etcdserver":"{version}","etcdcluster":"3.5.0"}}"#);
            until(&wanted, async || http::get(url, "/version").await.contains(&wanted)).await;
        }
        let status = server.ctl().line("endpoint status -w json").succeed().await;
        assert!(status.contains(&format!(r#""version":"{version}""#)), "{status}");
        assert!(status.contains(r#""storageVersion":"3.5.0""#), "{status}");
        let metric = format!(r#"etcd_server_version{{server_version="{version}"}} 1"#);
        assert!(http::get(server.url(), "/metrics").await.contains(&metric));
    }
}
