//! Tests the log lines that an operator needs to diagnose a real member: startup, leader changes, lost peers and slow
//! requests. It also tests the debug level and log rotation.

use serde_json::Value;
use support::{cluster::Cluster, process::Process, server::Member, wait::eventually};

use super::{KvClient, Server, put};

/// Waits until `process` logs a message that starts with `begin`, and returns that line as JSON.
async fn line(process: &Process, begin: &str) -> Value {
    serde_json::from_str(&process.logged(&format!(r#""msg":"{begin}"#)).await).expect("the log is JSON")
}

#[tokio::test(flavor = "multi_thread")]
async fn log_reports_startup_the_leader_and_lost_peers() {
    let pair = Cluster::new(2, |_, member| member).start().await;
    let log = &pair[0];
    let start = line(log, "starting Kontiki").await;
    assert!(start["version"].is_string() && start["election-timeout"] == "1s", "{start}");
    assert_eq!(
        start["quota-backend-bytes"],
        2_u64 << 30,
        "the default is told as the number that it stands for"
    );
    assert!(line(log, "opening the data directory").await["data-dir"].is_string());
    let me = line(log, "starting local member").await;
    assert!(me["local-member-id"].is_string() && me["cluster-id"].is_string(), "{me}");
    let addresses = line(log, "now serving peer/client/metrics").await;
    assert_eq!(addresses["advertise-client-urls"], pair[0].url());
    assert_eq!(line(log, "serving client traffic").await["traffic"], "grpc+http");
    let elected = line(log, "raft.node: ").await;
    assert!(elected["msg"].as_str().is_some_and(|text| text.contains(" elected leader ")), "{elected}");
    assert!(["m0", "m1"].contains(&elected["leader"].as_str().expect("a name")), "{elected}");
    let all = pair.log(0);
    assert!(!all.contains(r#""level":"warn""#), "a start is normal: {all}");

    pair[1].kill();
    let lost = line(log, "peer became inactive").await;
    assert!(lost["remote-peer-id"].is_string() && lost["level"] == "warn", "{lost}");
    let quorum = line(log, "no leader: no quorum").await;
    assert!(quorum["msg"].as_str().is_some_and(|text| text.contains("not connected: m1 (")), "{quorum}");
    assert!(quorum["seconds"].as_u64() >= Some(3), "{quorum}");
}

#[tokio::test]
async fn slow_request_is_logged_with_its_key_and_client_address() {
    let server = Server::start_with(&["--warning-unary-request-duration=1ns"]).await;
    KvClient::new(server.channel()).put(put("slow")).await.expect("a put");
    let told = line(&server, "request stats").await;
    assert_eq!(told["response type"], "/etcdserverpb.KV/Put");
    assert_eq!(told["request content"], r#"key:"slow" value_size:1 "#);
    assert_eq!(told["request size"], 9);
    assert!(told["remote"].as_str().is_some_and(|remote| remote.starts_with("127.0.0.1:")), "{told}");
}

#[tokio::test]
async fn debug_level_logs_requests_but_no_secrets_or_library_output() {
    let member = Member::new().line("--log-level=debug --bcrypt-cost=4 --warning-unary-request-duration=1h");
    let server = member
        .env("ETCD_ROOT_PASSWORD", "secret")
        .env("ETCD_DISCOVERY_PASSWORD", "secret")
        .env("ETCD_DISCOVERY_PROXY", "me:secret@127.0.0.1:1")
        .start()
        .await;
    for line in ["put key secret", "user add me:secret", "put http://me:secret@host v", "get key"] {
        server.ctl().line(line).succeed().await;
    }
    let range: Value =
        serde_json::from_str(&server.logged("/etcdserverpb.KV/Range").await).expect("the log is JSON");
    assert!(range["level"] == "debug" && range["msg"] == "request stats", "{range}");
    assert!(range["request content"] == r#"key:"key" "# && range["response count"] == 1, "{range}");
    assert!(range["response size"].as_i64() > Some(9) && range["start time"].is_string(), "{range}");
    assert!(range["remote"].as_str().is_some_and(|remote| remote.starts_with("127.0.0.1:")), "{range}");
    let log = server.log();
    assert!(
        log.contains("Auth/UserAdd") && log.contains("ETCD_ROOT_PASSWORD") && !log.contains("secret"),
        "{log}"
    );
    assert!(log.lines().all(|line| line.contains(r#""caller":"kontiki::"#)), "{log}");
}

#[tokio::test]
async fn rotated_log_files_are_named_in_local_time_if_configured() {
    let member = Member::new();
    let dir = member.dir().to_owned();
    std::fs::write(dir.join("etcd.log"), vec![b'\n'; 1 << 20]).expect("a full log");
    let flags = r#"--log-outputs=etcd.log --enable-log-rotation --log-rotation-config-json={"maxsize":1,"localtime":true}"#;
    // Twelve hours ahead of UTC.
    let _server = member.current_dir(&dir).env("TZ", "FAR-12").line(flags).spawn();
    let rotated = eventually("the log is not rotated", async || {
        let mut names =
            std::fs::read_dir(&dir).expect("it is there").flatten().map(|entry| entry.file_name());
        names.find_map(|name| Some(name.to_str()?.strip_prefix("etcd-")?.to_owned())).ok_or("no file")
    })
    .await;
    let hour: u8 = rotated["2026-11-21T".len()..][..2].parse().expect("an hour");
    let ahead = (24 + hour - time::OffsetDateTime::from(std::time::SystemTime::now()).hour()) % 24;
    assert!([11, 12].contains(&ahead), "{rotated}");
}
