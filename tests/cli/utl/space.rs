//! Tests with real processes that the reported database sizes and the backend quota count uncompressed bytes, as in
//! etcd, and that a compaction frees space.

use std::path::Path;

use serde_json::{Value, json};
use support::{
    process::{etcd, kontiki},
    wait::eventually_blocking,
};
use tempfile::tempdir;

use super::server::{Server, files, noise, succeed, text, utl};

const MIB: usize = 1 << 20;

/// The server flag that sets a backend quota of 4 MiB.
const QUOTA: [&str; 1] = ["--quota-backend-bytes=4194304"];

fn status(server: &Server) -> Value {
    let printed: Value =
        serde_json::from_str(&server.ctl(&["endpoint", "status", "-w", "json"])).expect("JSON");
    printed[0]["Status"].clone()
}

fn size(server: &Server, field: &str) -> usize {
    status(server)[field].as_u64().expect("a number") as usize
}

fn compact(server: &Server) {
    server.ctl(&["put", "newest", "value"]);
    server.ctl(&["compact", "--physical", &status(server)["header"]["revision"].to_string()]);
}

fn table_bytes(data: &Path) -> usize {
    let tables = files(&data.join("member/kontiki")).into_iter().filter(|file| text(file).ends_with(".sst"));
    tables.filter_map(|file| Some(file.metadata().ok()?.len() as usize)).sum()
}

#[test]
fn compacted_revisions_do_not_count_towards_the_quota() {
    let dir = tempdir().expect("a directory");
    let server = Server::start(&kontiki(), dir.path(), &QUOTA);
    for _ in 0..6 {
        assert!(server.put("key", &noise(MIB)) && server.put("key", &noise(MIB)));
        compact(&server);
        assert!((MIB..MIB + 30_000).contains(&size(&server, "dbSizeInUse")));
    }
}

#[test]
fn quota_limits_the_backup_size_even_for_compressible_values() {
    let dir = tempdir().expect("a directory");
    let (data, backup) = (dir.path().join("data"), dir.path().join("backup.db"));
    let server = Server::start(&kontiki(), &data, &QUOTA);
    let put = |n: &usize| {
        server.ctl(&["defrag", "--command-timeout=30s"]);
        server.put(&format!("key{n}"), &[b'x'; MIB])
    };
    assert_eq!((0..9).take_while(put).count(), 3);
    server.logs(&["message exceeded backend quota; raising alarm"]);
    server.logs(&["alarm raised", "NOSPACE"]);
    server.ctl(&["snapshot", "save", text(&backup)]);
    assert!(backup.metadata().expect("a file").len() < 4 * MIB as u64);

    // The size and the alarm survive a crash. A compaction frees the space without a defragmentation.
    let used = size(&server, "dbSizeInUse");
    drop(server);
    let server = Server::start(&kontiki(), &data, &QUOTA);
    assert!(size(&server, "dbSizeInUse").abs_diff(used) < 100 && size(&server, "dbSize") >= used);
    server.ctl(&["del", "key0", "key2"]);
    server.ctl(&["alarm", "disarm"]);
    server.logs(&["alarm disarmed", "NOSPACE"]);
    compact(&server);
    assert!(server.put("key0", &[b'x'; MIB]));
}

#[test]
fn a_compaction_frees_the_disk() {
    let dir = tempdir().expect("a directory");
    let server = Server::start(&kontiki(), dir.path(), &[]);
    (0..8).for_each(|n| assert!(server.put(&format!("key{n}"), &noise(MIB))));
    server.stop();
    assert!(table_bytes(dir.path()) > 8 * MIB);
    let server = Server::start(&kontiki(), dir.path(), &[]);
    server.ctl(&["del", "key1", "key9"]);
    compact(&server);
    eventually_blocking("the space is not freed", || {
        let sizes = [table_bytes(dir.path()), size(&server, "dbSize")];
        if sizes.iter().all(|size| *size < 2 * MIB) { Ok(()) } else { Err(format!("{sizes:?}")) }
    });
}

#[test]
fn status_has_the_fields_of_etcd_3_6() {
    for (flag, quota) in [("0", 2_i64 << 30), ("5000000", 5_000_000), ("-1", -1)] {
        let dir = tempdir().expect("a directory");
        let flag = format!("--quota-backend-bytes={flag}");
        let status = status(&Server::start(&kontiki(), dir.path(), &[&flag]));
        let found = ["dbSizeQuota", "storageVersion", "downgradeInfo"].map(|field| status[field].clone());
        assert_eq!(found, [json!(quota), json!("3.5.0"), json!({})]);
    }
}

/// The fixture was written by a release that counted compressed bytes. It holds 6 MiB of uncompressed data under a
/// quota of 4 MiB.
#[test]
fn upgrade_to_uncompressed_size_accounting_does_not_block_writes() {
    let dir = tempdir().expect("a directory");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/over-quota.tar.gz");
    succeed("tar", ["-xzf", text(&archive), "--no-same-owner", "-C", text(dir.path())]);
    for _ in 0..2 {
        let server = Server::begin(&kontiki(), dir.path(), &QUOTA);
        assert!(server.wait().contains("the store is over or near its quota"));
        assert!(size(&server, "dbSizeInUse") > 6 * MIB && server.put("small", b"value"));
        server.stop();
        utl(&["defrag", "--data-dir", text(dir.path())]);
    }
    let server = Server::start(&kontiki(), dir.path(), &QUOTA);
    server.ctl(&["del", "--prefix", "key"]);
    compact(&server);
    server.logs(&["the quota now counts uncompressed bytes"]);
    assert_eq!((0..9).take_while(|n| server.put(&format!("key{n}"), &[b'x'; MIB])).count(), 3);
}

#[test]
#[ignore = "needs a real etcd"]
fn db_size_in_use_is_within_ten_percent_of_etcds() {
    let sizes = [etcd("etcd"), kontiki()].map(|program| {
        let dir = tempdir().expect("a directory");
        let server = Server::start(&program, dir.path(), &[]);
        // A defragmentation makes etcd commit its backend, so that the size is current and excludes free pages.
        let measure = || {
            server.ctl(&["defrag", "--command-timeout=30s"]);
            size(&server, "dbSizeInUse")
        };
        (0..40).for_each(|n| assert!(server.put(&format!("key{}", n % 10), &[b'x'; 100_000])));
        let with_history = measure();
        compact(&server);
        [with_history, measure()]
    });
    for (theirs, ours) in sizes[0].into_iter().zip(sizes[1]) {
        assert!(theirs.abs_diff(ours) < theirs / 10, "{sizes:?}");
    }
}
