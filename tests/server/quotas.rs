//! Tests per-prefix quotas on real members: enforcement under concurrent writes, usage accounting, permissions, and
//! survival through backups and restores.

use std::path::Path;

use futures_util::future::join_all;
use kontiki::wire::etcdserverpb::{
    PutRequest, RequestOp, StatusRequest, TxnRequest, kv_client::KvClient,
    maintenance_client::MaintenanceClient, request_op,
};
use serde_json::{Value, json};
use support::{
    cluster::Cluster,
    http::{self, metric},
    process::{Program, Signal, etcd, kontiki, utl},
    server::{Member, Server},
    wait::until,
};
use tokio::task::JoinSet;
use tonic::Code;

async fn list_quotas(server: &Server) -> Value {
    serde_json::from_str(&server.ctl().line("quota list -w json").succeed().await).expect("JSON")
}

async fn run(server: &Server, lines: &[&str]) {
    for line in lines {
        server.ctl().line(line).succeed().await;
    }
}

async fn fails(command: Program, text: &str) {
    let done = command.run().await;
    assert!(done.code != Some(0) && done.err.contains(text), "{done:?}");
}

#[tokio::test]
async fn concurrent_writers_stop_within_5_percent_and_other_prefixes_stay_writable() {
    let cluster = Cluster::new(3, |_, member| member).start().await;
    run(&cluster[0], &["quota set /a/ --keys 600", "quota set /b/ --bytes 1MB"]).await;
    let flood = async |n: usize| {
        let (mut kv, prefix) = (KvClient::new(cluster[n % 3].channel()), ["/a/", "/b/"][n % 2]);
        list_quotas(&cluster[n % 3]).await;
        for round in 0.. {
            let put = PutRequest {
                key: format!("{prefix}{n}/{round}").into(),
                value: vec![0; 5_000].into(),
                ..Default::default()
            };
            let Err(status) = kv.put(put).await else { continue };
            // On a busy machine, a write may wait behind the other writers for longer than the request timeout.
            if status.message() == "etcdserver: too many requests" {
                continue;
            }
            return assert!(
                status.code() == Code::ResourceExhausted && status.message().contains(prefix),
                "{status}"
            );
        }
    };
    join_all((0..90).map(flood)).await;
    let quotas = list_quotas(&cluster[1]).await;
    assert!(
        matches!(
            (quotas[0]["usedKeys"].as_u64(), quotas[1]["usedBytes"].as_u64()),
            (Some(600..=630), Some(990_000..=1_050_000))
        ),
        "{quotas}"
    );
    run(&cluster[2], &["put /c v", "del /a/ --prefix", "put /a/again v"]).await;
    assert_eq!(cluster[0].ctl().line("alarm list").succeed().await, "");
}

#[tokio::test]
async fn old_revisions_count_until_compacted_and_quota_errors_name_the_prefix() {
    let server = Server::start().await;
    let large = format!("put /a/k {}", "v".repeat(375));
    run(
        &server,
        &[
            "put /a/b/1 v",
            "quota set /a/ --bytes 1000",
            "quota set /a/b/ --keys 1",
            &large,
            &large,
            "put /a/b/1 w",
        ],
    )
    .await;
    fails(server.ctl().line(&large), r#"quota of prefix "/a/" exceeded"#).await;
    fails(server.ctl().arg("txn").stdin("\nput /a/b/2 v\n\n\n"), r#""/a/b/" exceeded: 1 of 1 keys"#).await;
    let lock = http::request(server.url(), "POST /v3/lock/lock", br#"{"name":"L2EvYg=="}"#)
        .await
        .expect("a response");
    assert!(lock.contains("quota of prefix"), "{lock}");

    let top = server.ctl().arg("top").succeed().await;
    assert!(top.contains("QUOTA BY PREFIX") && top.contains(r#""/a/b/" (100%)"#), "{top}");
    for (series, value) in [
        ("kontiki_quota_refusals_total", 3.0),
        ("kontiki_quota_max_used_ratio", 1.0),
        (r#"kontiki_prefix_quota_limit{prefix="/a/",resource="bytes"}"#, 1000.0),
    ] {
        assert_eq!(metric(server.url(), series).await, Some(value), "{series}");
    }
    let update = format!("put /a/k {}", "v".repeat(25));
    fails(server.ctl().line(&update.replace('k', "n")), "bytes are used").await;
    run(&server, &[&update, "del /a/k"]).await;
    fails(server.ctl().line(&large), "raise the quota").await;
    run(&server, &["compact 7", &large, "quota remove /a/b/", "put /a/b/2 v"]).await;
    fails(server.ctl().line("quota remove /a/b/"), "has no quota").await;
    fails(server.ctl().line("quota set /a/"), "needs --bytes, --keys or both").await;
}

#[tokio::test]
async fn only_root_sees_and_changes_quotas() {
    let server = Server::start().await;
    run(&server, &["quota set /secret/ --keys 0", "user add root:r", "user add bob:b", "auth enable"]).await;
    for line in ["quota list", "quota set /a --keys 1", "quota remove /secret/", "put /secret/k v"] {
        fails(server.ctl().line("--user bob:b").line(line), "permission denied").await;
    }
    fails(server.ctl().line("--user root:r put /secret/k v"), "0 of 0 keys").await;
    assert!(!http::get(server.url(), "/metrics").await.contains("/secret/"));
}

/// Runs the restore command `restore` into a new member's data directory, and starts that member from `binary`.
async fn restored(restore: Program, binary: &Path) -> Server {
    let member = Member::new().binary(binary);
    restore.arg("--data-dir").arg(&member.data_dir).succeed().await;
    member.start().await
}

#[tokio::test]
async fn quotas_survive_a_crash_and_restores_from_snapshot_and_archive() {
    let member = Member::new();
    let [archive, file] = ["archive", "backup.db"].map(|name| member.dir().join(name));
    let server = member.flag("--backup-url").flag(&archive).start().await;
    run(
        &server,
        &[
            "put /a/1 v",
            "quota set /gone/ --keys 1",
            "archive snapshot",
            "quota remove /gone/",
            "quota set /a/ --keys 1",
        ],
    )
    .await;
    server.ctl().line("snapshot save").arg(&file).succeed().await;
    server.stop().await;
    let log = utl(["log", "--type=quota"]).arg(&archive).succeed().await;
    assert!(log.contains(r#""/a/" to unlimited bytes and 1 keys"#), "{log}");
    let expected = json!([{"prefix": "/a/", "usedBytes": 48, "maxBytes": null, "usedKeys": 1, "maxKeys": 1}]);
    for restore in [utl(["snapshot", "restore"]).arg(&file), utl(["archive", "restore"]).arg(&archive)] {
        let copy = restored(restore, &kontiki()).await;
        copy.kill();
        assert_eq!(list_quotas(&copy.member.start().await).await, expected);
    }
}

#[tokio::test]
#[ignore = "needs real etcd: ETCD_BIN"]
async fn etcd_restores_a_backup_with_quotas_and_mixed_cluster_rejects_quotas() {
    let server = Server::start().await;
    let file = server.member.dir().join("backup.db");
    run(&server, &["put /a/1 v", "quota set /a/ --keys 1"]).await;
    server.ctl().line("snapshot save").arg(&file).succeed().await;
    let theirs =
        restored(Program::new(etcd("etcdutl")).line("snapshot restore").arg(&file), &etcd("etcd")).await;
    assert_eq!(theirs.ctl().line("get --from-key /").succeed().await, "/a/1\nv\n");
    fails(theirs.ctl().line("quota list"), "this endpoint is etcd").await;

    let mixed = Cluster::new(2, |n, member| member.binary(if n == 0 { kontiki() } else { etcd("etcd") }))
        .start()
        .await;
    fails(mixed[0].ctl().line("quota set /a/ --keys 1"), "would not enforce").await;
}

#[tokio::test]
async fn quota_holds_when_concurrent_writes_increase_a_queued_writes_size() {
    let server = Server::start().await;
    run(
        &server,
        &["put /a/k v", "quota set /a/ --bytes 5MB", "quota set /b/ --keys 40", "quota set / --bytes 1GB"],
    )
    .await;
    let kv = KvClient::new(server.channel());
    let put = async |key: String, bytes: Option<usize>| {
        let value = vec![0; bytes.unwrap_or(0)].into();
        kv.clone()
            .put(PutRequest { key: key.into(), value, ignore_value: bytes.is_none(), ..Default::default() })
            .await
            .is_ok()
    };
    let touch = async |_| while put("/a/k".into(), None).await {};
    tokio::join!(join_all((0..50).map(touch)), put("/a/k".into(), Some(1_000_000)));

    let all = |name: &'static str, bytes| {
        join_all((0..40).map(move |n| format!("/b/{name}{n}")).map(|key| put(key, Some(bytes))))
    };
    all("old", 1).await;
    tokio::join!(all("old", 1_000_000), async {
        run(&server, &["del /b/ --prefix"]).await;
        all("new", 1).await
    });
    let quotas = list_quotas(&server).await;
    assert!(
        matches!(
            (quotas[1]["usedBytes"].as_u64(), quotas[2]["usedKeys"].as_u64()),
            (Some(..=5_250_000), Some(..=42))
        ),
        "{quotas}"
    );
}

#[tokio::test]
async fn nearly_empty_quota_does_not_limit_concurrent_proposals() {
    let timeouts = ["--election-timeout=5000", "--election-timeout=50000"];
    let cluster = Cluster::new(2, |n, member| member.flag(timeouts[n])).start().await;
    run(&cluster[0], &["quota set / --bytes 1MB --keys 1000", "put /k v"]).await;
    let kv = KvClient::new(cluster[0].channel());
    let touch = |_| PutRequest { key: "/k".into(), ignore_value: true, ..Default::default() };
    let create = |n| PutRequest { key: format!("/{n}").into(), ..Default::default() };
    let puts = (0..100).map(touch).chain((0..100).map(create));
    cluster[1].signal(Signal::STOP);
    tokio::join!(join_all(puts.map(async |put| kv.clone().put(put).await.expect("a put"))), async {
        let pending = async || metric(cluster[0].url(), "etcd_server_proposals_pending").await;
        until("all are proposed at once", async || pending().await >= Some(200.0)).await;
        cluster[1].signal(Signal::CONT);
    });
}

#[tokio::test]
async fn quota_usage_matches_db_size_and_delete_plus_compact_frees_it() {
    let server = Server::start().await;
    run(&server, &["quota set /a/ --bytes 20kB"]).await;
    let (mut kv, mut maintenance) =
        (KvClient::new(server.channel()), MaintenanceClient::new(server.channel()));
    let mut stored =
        async || maintenance.status(StatusRequest {}).await.expect("a status").get_ref().db_size_in_use;
    let (before, mut keys) = (stored().await, 0);
    while kv.put(PutRequest { key: format!("/a/{keys:0100}").into(), ..Default::default() }).await.is_ok() {
        keys += 1;
    }
    run(&server, &["del /a/ --prefix"]).await;
    assert_eq!(list_quotas(&server).await[0]["usedBytes"], stored().await - before);
    run(&server, &[&format!("compact {}", keys + 2), &format!("put /a/k {}", "v".repeat(19_900))]).await;
}

#[tokio::test]
async fn light_client_overtakes_a_heavy_clients_writes_queued_on_a_quota() {
    let server = Server::start().await;
    run(&server, &["quota set / --keys 2"]).await;
    // Each transaction could create both keys, so it reserves the whole available quota. None actually creates them.
    let put = |key: &'static str| PutRequest { key: key.into(), ..Default::default() };
    let op = |key| RequestOp { request: Some(request_op::Request::RequestPut(put(key))) };
    let txn =
        TxnRequest { compare: Vec::new(), success: vec![op("heavy")], failure: vec![op("/a"), op("/b")] };
    let mut flood: JoinSet<_> = vec![(KvClient::new(server.channel()), txn); 1_500]
        .into_iter()
        .map(|(mut kv, txn)| async move { kv.txn(txn).await })
        .collect();
    for _ in 0..200 {
        flood.join_next().await;
    }
    let (mut light, mut revisions) = (KvClient::new(server.channel()), Vec::new());
    for key in ["outside", "/light"] {
        let response = light.put(put(key)).await.expect("a put");
        revisions.extend(response.into_inner().header.map(|header| header.revision));
    }
    assert!(revisions[1] - revisions[0] < 600, "{revisions:?}");
}

#[tokio::test]
async fn one_terminating_object_cannot_use_up_the_over_quota_allowance() {
    let server = Server::start().await;
    run(&server, &["quota set /a/ --bytes 50kB"]).await;
    let mut kv = KvClient::new(server.channel());
    let mut write = async |key: u32| {
        let value = format!(r#"{{"deletionTimestamp":"{key:01000}"}}"#).into();
        let put = PutRequest { key: format!("/a/{key}").into(), value, ..Default::default() };
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        kv.txn(TxnRequest { success, ..Default::default() }).await.is_ok()
    };
    let (mut keys, mut updates) = (0, 0);
    while write(keys).await {
        keys += 1;
    }
    while write(0).await {
        updates += 1;
    }
    assert!((10..=13).contains(&updates), "{updates} updates");
    for key in (1..keys).flat_map(|key| [key; 6]) {
        assert!(write(key).await, "key {key}");
    }
}

#[tokio::test]
async fn quota_set_accepts_printed_values_and_keeps_the_other_limit() {
    let server = Server::start().await;
    let set = async |flag, limit| server.ctl().args(["quota", "set", "/a/", flag, limit]).succeed().await;
    assert_eq!(set("--bytes", "1.5 GB").await, "/a/, 0 B, 1.5 GB, 0, -\n");
    assert_eq!(set("--keys", "7").await, "/a/, 0 B, 1.5 GB, 0, 7\n");
    assert_eq!(set("--bytes", "-").await, "/a/, 0 B, -, 0, 7\n");
    fails(server.ctl().line("quota set /a/ --keys none"), "use quota remove").await;
}

#[tokio::test]
async fn v2_emulation_reports_an_exceeded_quota_and_still_allows_deletes() {
    let server = Server::start_with(&["--enable-v2", "--experimental-enable-v2v3=/old"]).await;
    let request = async |line| http::request(server.url(), line, b"").await.expect("a response");
    request("PUT /v2/keys/k?value=v").await;
    run(&server, &["quota set /old --bytes 1"]).await;
    assert!(request("PUT /v2/keys/k?value=w").await.contains("quota of prefix"));
    assert!(request("DELETE /v2/keys/k").await.contains(r#""action":"delete""#));
}
