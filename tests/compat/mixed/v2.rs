//! Tests with real processes that the v2 store survives restarts, snapshots and backups, and has the same contents on
//! etcd 3.5 members and Kontiki members.

use std::path::PathBuf;

use serde_json::Value;
use support::{
    process::{self, etcd, kontiki},
    server::Member,
    wait::block_on,
};

use super::cluster::{Cluster, contains, eventually, http};

/// Server flags that keep few log entries, so that a member that was down needs a snapshot.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];

fn etcd_3_5() -> PathBuf {
    etcd("etcd-3.5.1")
}

/// Sends a `/v2/keys` request such as `PUT /a?value=1` to `url`. Returns the JSON response without its TTLs, which
/// change over time.
fn keys_at(url: &str, line: &str) -> Value {
    fn without_ttls(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.remove("ttl");
                fields.values_mut().for_each(without_ttls);
            }
            Value::Array(nodes) => nodes.iter_mut().for_each(without_ttls),
            _ => {}
        }
    }
    let response = http(url, &line.replacen(' ', " /v2/keys", 1), &[]);
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let mut json = serde_json::from_str(body).unwrap_or_else(|_| panic!("{line}: {response}"));
    without_ttls(&mut json);
    json
}

fn keys(cluster: &Cluster, n: usize, line: &str) -> Value {
    keys_at(&cluster.members[n].client_url, line)
}

/// Repeats the `/v2/keys` request `line` at member `n` until it succeeds, and returns the JSON response.
fn succeed(cluster: &Cluster, n: usize, line: &str) -> Value {
    eventually(|| {
        let json = keys(cluster, n, line);
        if json["action"].is_string() { Ok(json) } else { Err(format!("{line}: {json}")) }
    })
}

/// Writes one v2 node of each kind under `dir` through member `n`: a key, a hidden key, a directory, an in-order key,
/// and a deleted directory.
fn fill(cluster: &Cluster, n: usize, dir: &str) {
    for line in [
        "PUT /DIR/key?value=%3C%C3%A9%3E",
        "PUT /DIR/_hidden?value=1",
        "PUT /DIR/empty?dir=true&ttl=3000",
        "POST /DIR/queue?value=1&ttl=3000",
        "PUT /DIR/key?value=2&prevExist=true",
        "PUT /DIR/gone/key?value=1",
        "DELETE /DIR/gone?recursive=true",
    ] {
        succeed(cluster, n, &line.replace("DIR", dir));
    }
}

/// Returns the responses of member `n` that show its v2 store: all nodes, the store index (from an error response), and
/// a hidden key and past events under `/first`.
fn contents(cluster: &Cluster, n: usize) -> [Value; 5] {
    [
        succeed(cluster, n, "GET /?recursive=true&sorted=true&quorum=true"),
        keys(cluster, n, "GET /missing"),
        succeed(cluster, n, "GET /first/_hidden"),
        succeed(cluster, n, "GET /first/key?wait=true&waitIndex=1"),
        succeed(cluster, n, "GET /first/gone/other?wait=true&waitIndex=1"),
    ]
}

#[track_caller]
fn assert_agree(cluster: &Cluster) {
    // A member that has just started may still publish its URLs, which advances the v2 index.
    eventually(|| {
        let all: Vec<_> = (0..cluster.members.len()).map(|n| contents(cluster, n)).collect();
        if all.iter().all(|one| *one == all[0]) { Ok(()) } else { Err(format!("{all:#?}")) }
    });
}

/// Writes a v2 key with a TTL of 0 through member `n`, and asserts that every member reports its expiry.
fn assert_expires(cluster: &Cluster, n: usize) {
    let index = &succeed(cluster, n, "PUT /brief?value=1&ttl=0")["node"]["modifiedIndex"];
    let wait = format!("GET /brief?wait=true&waitIndex={}", index.as_u64().expect("an index") + 1);
    for n in 0..cluster.members.len() {
        assert_eq!(succeed(cluster, n, &wait)["action"], "expire");
    }
}

#[test]
fn keys_survive_a_kill_a_snapshot_and_a_backup() {
    let flags = [&["--enable-v2"][..], &SHORT_LOG].concat();
    let mut cluster = Cluster::start(&[kontiki(), kontiki(), kontiki()], &flags);
    cluster.lead(0);
    fill(&cluster, 1, "first");
    cluster[2].kill();
    (0..5).for_each(|round| fill(&cluster, 0, &format!("more{round}")));
    cluster.resume(2, &kontiki(), &[]);
    block_on(cluster[0].logged("sent database snapshot"));
    cluster[1].kill();
    cluster.resume(1, &kontiki(), &[]);
    assert_expires(&cluster, 2);
    assert_agree(&cluster);

    cluster.ctl(0, &["put", "v3", "too"]);
    let everything = succeed(&cluster, 0, "GET /?recursive=true");
    for (with_v3, expected) in [("--with-v3=true", "v3\ntoo\n"), ("--with-v3=false", "")] {
        let copy = Member::new().line("--enable-v2 --force-new-cluster");
        let backup = process::utl(["backup", with_v3, "--data-dir"]).arg(cluster.data(0));
        backup.arg("--backup-dir").arg(&copy.data_dir).succeed_blocking();
        let server = block_on(copy.start());
        assert_eq!(keys_at(server.url(), "GET /?recursive=true"), everything);
        assert_eq!(server.ctl().line("get v3").succeed_blocking(), expected);
    }
}

#[test]
fn v2_deprecation_stages_keep_reject_or_drop_existing_v2_keys() {
    let mut cluster = Cluster::start(&[kontiki()], &[]);
    let mut restart = |flag: &str| {
        cluster.stop(0);
        cluster.resume(0, &kontiki(), &[flag]);
        cluster.members[0].client_url.clone()
    };
    let url = restart("--enable-v2");
    assert_eq!(keys_at(&url, "PUT /a?value=1")["node"]["createdIndex"], 4);
    restart("--v2-deprecation=write-only-skip-check");
    cluster.stop(0);
    let refused = cluster.members[0].clone().flag("--v2-deprecation=write-only").program().run_blocking();
    assert!(refused.code == Some(1) && refused.err.contains("disallowed custom content"), "{refused:?}");
    cluster.resume(0, &kontiki(), &["--v2-deprecation=write-only-drop-data"]);
    block_on(cluster[0].logged("deleted the v2 store's content"));
    cluster.stop(0);
    cluster.resume(0, &kontiki(), &["--enable-v2"]);
    assert_eq!(keys(&cluster, 0, "GET /a")["errorCode"], 100);
}

#[test]
#[ignore = "needs a real etcd, with etcd-3.5.1 beside it"]
fn v2_store_matches_etcd_3_5_members_across_a_takeover_and_an_export() {
    let mut cluster = Cluster::start(&[etcd_3_5(), etcd_3_5()], &["--enable-v2", "--snapshot-count=10"]);
    fill(&cluster, 0, "first");
    fill(&cluster, 1, "second");
    cluster.join(&kontiki());
    cluster.stop(1);
    cluster.resume(1, &kontiki(), &["--take-over-etcd"]);
    for (writer, leader) in [(0, 1), (1, 0)] {
        cluster.lead(leader);
        fill(&cluster, writer, &format!("by{writer}"));
        assert_expires(&cluster, writer);
    }
    let added = cluster.ctl(1, &["member", "add", "learner", "--learner", "--peer-urls=http://127.0.0.1:1"]);
    let id = added.split_whitespace().nth(1).expect("the new member's id");
    cluster.ctl(1, &["member", "update", id, "--peer-urls=http://127.0.0.1:2"]);
    cluster.ctl(1, &["member", "remove", id]);
    assert_agree(&cluster);

    cluster.stop(2);
    cluster.export(2);
    cluster.resume(2, &etcd_3_5(), &[]);
    fill(&cluster, 2, "exported");
    assert_agree(&cluster);
}

#[test]
#[ignore = "needs a real etcd, with etcd-3.5.1 beside it"]
fn snapshots_carry_the_keys_to_etcd_3_5_and_from_it() {
    // An export's log begins at a snapshot, so a new member gets one from either leader.
    let mut cluster = Cluster::start(&[kontiki()], &["--enable-v2"]);
    fill(&cluster, 0, "first");
    cluster.stop(0);
    cluster.export(0);
    cluster.resume(0, &etcd_3_5(), &[]);
    cluster.join(&kontiki());
    assert!(cluster.log(1).contains("received an etcd database snapshot"), "{}", cluster.tail(1));
    cluster.lead(1);
    fill(&cluster, 1, "second");
    cluster.join(&etcd_3_5());
    block_on(cluster[1].logged("sent database snapshot"));
    fill(&cluster, 2, "third");
    assert_agree(&cluster);
}

#[test]
#[ignore = "needs a real etcd"]
fn etcd_3_7_starts_on_an_export_and_v2_writes_are_then_rejected() {
    let mut cluster = Cluster::start(&[kontiki()], &[]);
    cluster.stop(0);
    cluster.resume(0, &kontiki(), &["--enable-v2"]);
    fill(&cluster, 0, "first");
    cluster.stop(0);
    cluster.export(0);
    cluster.resume(0, &etcd("etcd"), &[]);
    cluster.join_with(&kontiki(), &["--enable-v2"]);
    let refused = keys(&cluster, 1, "PUT /a?value=1");
    contains(refused["cause"].to_string(), "runs etcd 3.6 or later").expect("the write is refused");
}
