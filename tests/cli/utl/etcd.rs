//! Tests that snapshots and data directories move between Kontiki and a real etcd in both directions, and keep their
//! keys, revisions, leases, users and roles.
//!
//! The tests that need etcd are ignored by default:
//! `ETCD_BIN=$(tools/build-etcd) cargo test --test cli utl:: -- --ignored`.

use std::path::{Path, PathBuf};

use support::{
    process::{self, etcd, kontiki},
    server::Member,
};

use super::server::{Server, succeed, text, utl};

/// Fills `server` with keys, deletions, a compaction, a lease, a user and a role. Only the lease depends on time.
pub fn fill(server: &Server) {
    for number in 0..60 {
        server.ctl(&["put", &format!("key/{}", number % 25), &format!("value {number}")]);
    }
    server.ctl(&["del", "key/3"]);
    server.ctl(&["del", "--prefix", "key/1"]);
    let lease = server.ctl(&["lease", "grant", "5000"]);
    let lease = lease.split_whitespace().nth(1).expect("lease ID granted").to_owned();
    server.ctl(&["put", "--lease", &lease, "leased", "for a while"]);
    server.ctl(&["put", "large", &"x".repeat(100_000)]);
    server.ctl(&["compaction", "40"]);
    server.ctl(&["put", "key/4", "after the compaction"]);
    for line in
        ["role add reader", "role grant-permission reader --prefix=true read key/", "user add one:secret"]
    {
        server.ctl(&line.split(' ').collect::<Vec<_>>());
    }
    server.ctl(&["user", "grant-role", "one", "reader"]);
}

/// Returns the state of `server` that a move must preserve: keys, hash, revision, leases, a user, a role and an old
/// value. It omits the cluster and member ids, which change.
pub fn contents(server: &Server) -> Vec<String> {
    let kvs = server.ctl(&["get", "", "--prefix", "-w", "json"]);
    let (header, kvs) = kvs.split_once("\"kvs\":").expect("there are keys");
    let revision = header.split_once("\"revision\":").expect("it has one").1;
    let revision = revision.split(',').next().expect("a number").to_owned();
    let hash = server.ctl(&["endpoint", "hashkv", "--rev", &revision]);
    let mut all =
        vec![kvs.to_owned(), hash.split_once(", ").expect("endpoint and hash").1.to_owned(), revision];
    for line in ["lease list", "user get one", "role get reader", "get key/4 --rev 50"] {
        all.push(server.ctl(&line.split(' ').collect::<Vec<_>>()));
    }
    all
}

/// Server flags that match the peer URL that a restore gives a member by default. The member still listens on a free
/// port.
pub const RESTORED: [&str; 2] = [
    "--initial-cluster=default=http://localhost:2380",
    "--initial-advertise-peer-urls=http://localhost:2380",
];

/// Starts a member on a directory that a restore, an import or an export has written.
pub fn resume(program: &Path, data: &Path, flags: &[&str]) -> Server {
    assert!(data.exists());
    Server::start(program, data, &[&RESTORED, flags].concat())
}

#[test]
#[ignore = "needs a real etcd"]
fn etcd_snapshot_is_restored_by_kontiki() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let server = Server::start(&etcd("etcd"), &path("theirs"), &[]);
    fill(&server);
    let before = contents(&server);
    let endpoints = format!("--endpoints={}", server.address());
    succeed(etcd("etcdctl"), [&endpoints, "snapshot", "save", text(&path("saved"))]);
    server.stop();

    // Test both the saved snapshot and the database file from etcd's data directory.
    let db = path("theirs").join("member/snap/db");
    for (name, file, more) in [("a", path("saved"), &[][..]), ("b", db, &["--skip-hash-check"])] {
        assert_eq!(utl(&["hashkv", text(&file)]).split(',').next(), Some(before[1].trim()));
        // Compare only the hash and the revision: etcd 3.7 counts different rows, and also shows the version.
        let first = |status: String| status.splitn(3, ", ").take(2).collect::<Vec<_>>().join(", ");
        let theirs = succeed(etcd("etcdutl"), ["snapshot", "status", text(&file)]);
        assert_eq!(first(theirs), first(utl(&["snapshot", "status", text(&file)])));
        let data = path(name);
        utl(&[&["snapshot", "restore", text(&file), "--data-dir", text(&data)], more].concat());
        let server = resume(&kontiki(), &data, &[]);
        assert_eq!(contents(&server), before);
        assert!(server.ctl(&["--user", "one:secret", "put", "x", "y"]).contains("OK"));
    }
}

#[test]
#[ignore = "needs a real etcd"]
fn kontiki_snapshot_is_restored_by_etcd() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let server = Server::start(&kontiki(), &path("ours"), &[]);
    fill(&server);
    let before = contents(&server);
    server.ctl(&["snapshot", "save", text(&path("saved"))]);
    server.stop();
    let data = path("theirs");
    succeed(etcd("etcdutl"), ["snapshot", "restore", text(&path("saved")), "--data-dir", text(&data)]);
    let server = resume(&etcd("etcd"), &data, &[]);
    assert_eq!(contents(&server), before);
    assert!(server.ctl(&["put", "x", "y"]).contains("OK"));
}

/// Unpacks a backup of Kontiki 0.1.0 that has a branch page with one child.
fn old_backup(dir: &Path) -> PathBuf {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/branch-with-one-child.tar.gz");
    succeed("tar", ["-xzf", archive, "--no-same-owner", "-C", text(dir)]);
    dir.join("backup.db")
}

fn assert_compacts(program: &Path, data: &Path) {
    let server = resume(program, data, &[]);
    server.ctl(&["compaction", "--physical", "4"]);
    assert_eq!(server.ctl(&["get", "last", "--print-value-only"]), "new\n");
    assert_eq!(server.ctl(&["get", "--prefix", "k", "--keys-only"]).split_whitespace().count(), 123);
}

#[test]
fn old_backup_that_would_crash_etcd_gets_a_warning_and_restores() {
    let dir = tempfile::tempdir().expect("a directory");
    let (backup, data) = (old_backup(dir.path()), dir.path().join("data"));
    for command in [&["verify"][..], &["snapshot", "status"]] {
        let done = process::utl(command).arg(&backup).run_blocking();
        assert!(done.code == Some(0) && done.err.contains("a branch page with one child"), "{done:?}");
    }
    utl(&["snapshot", "restore", text(&backup), "--data-dir", text(&data)]);
    assert_compacts(&kontiki(), &data);
}

#[test]
#[ignore = "needs a real etcd"]
fn etcd_compacts_an_old_kontiki_backup_after_defrag_or_a_new_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let (backup, path) = (old_backup(dir.path()), |name: &str| dir.path().join(name));
    succeed(etcd("etcdutl"), ["snapshot", "restore", text(&backup), "--data-dir", text(&path("old"))]);
    succeed(etcd("etcdutl"), ["defrag", "--data-dir", text(&path("old"))]);
    assert_compacts(&etcd("etcd"), &path("old"));

    utl(&["snapshot", "restore", text(&backup), "--data-dir", text(&path("ours"))]);
    let server = resume(&kontiki(), &path("ours"), &[]);
    server.ctl(&["snapshot", "save", text(&path("new.db"))]);
    succeed(
        etcd("etcdutl"),
        ["snapshot", "restore", text(&path("new.db")), "--data-dir", text(&path("new"))],
    );
    assert_compacts(&etcd("etcd"), &path("new"));
}

/// Tests both directions without a real etcd: `utl import` takes over the directory that `utl export` wrote for etcd.
#[test]
fn export_then_import_preserves_a_data_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let (ours, theirs) = (path("ours"), path("theirs"));
    let server = Server::start(&kontiki(), &ours, &[]);
    fill(&server);
    let before = contents(&server);
    server.stop();
    utl(&["export", "--data-dir", text(&ours), "--output-dir", text(&theirs)]);
    utl(&["verify", text(&theirs)]);
    let log = utl(&["log", text(&theirs), "--prefix", "key/4", "--type", "put", "-w", "json"]);
    assert_eq!(log.lines().count(), 4, "{log}");
    let told = utl(&["import", "--data-dir", text(&theirs)]);
    assert!(told.contains("is Kontiki's now") && theirs.join("etcd.old/member/snap/db").exists(), "{told}");
    utl(&["verify", text(&theirs)]);
    let server = resume(&kontiki(), &theirs, &[]);
    assert_eq!(contents(&server), before);
    assert!(server.ctl(&["put", "x", "y"]).contains("OK"));
}

/// Creates a filled data directory in etcd's format under `dir`, by `utl export`. Returns its path and the expected
/// result of `contents`.
pub fn exported(dir: &Path) -> (PathBuf, Vec<String>) {
    let (ours, theirs) = (dir.join("ours"), dir.join("theirs"));
    let server = Server::start(&kontiki(), &ours, &[]);
    fill(&server);
    let before = contents(&server);
    server.stop();
    utl(&["export", "--data-dir", text(&ours), "--output-dir", text(&theirs)]);
    (theirs, before)
}

#[test]
fn take_over_etcd_flag_converts_the_directory_and_keeps_the_original() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, before) = exported(dir.path());
    // The WAL is in a separate directory, and stays there.
    let wal = dir.path().join("wal");
    std::fs::rename(data.join("member/wal"), &wal).expect("it can be moved");
    let flags = ["--wal-dir", text(&wal), "--take-over-etcd"];
    // The flag may stay set: the second start finds a Kontiki directory.
    for _ in 0..2 {
        let server = resume(&kontiki(), &data, &flags);
        assert_eq!(contents(&server), before);
        server.stop();
    }
    // For a rollback, `etcd.old` holds a complete etcd directory, including its WAL.
    let old = data.join("etcd.old");
    std::fs::rename(old.join("wal"), old.join("member/wal")).expect("it can be moved");
    utl(&["import", "--data-dir", text(&old)]);
    let server = resume(&kontiki(), &old, &[]);
    assert_eq!(contents(&server), before);
}

#[test]
fn failed_takeover_leaves_the_etcd_directory_unchanged() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, _) = exported(dir.path());
    let database = data.join("member/snap/db");
    let whole = std::fs::read(&database).expect("it is there");
    std::fs::write(&database, &whole[..whole.len() / 2]).expect("it can be written");
    let done =
        Member::new().data_dir(&data).flags(RESTORED).flag("--take-over-etcd").program().run_blocking();
    assert_eq!(done.code, Some(1), "{done:?}");
    assert!(done.err.contains("nothing of etcd's was changed: "), "{done:?}");
    assert!(done.err.contains("member/snap/db is truncated"), "{done:?}");
    let names: Vec<_> =
        std::fs::read_dir(&data).expect("it is there").flatten().map(|e| e.file_name()).collect();
    assert_eq!(names, ["member"]);
    assert_eq!(std::fs::read(&database).expect("it is there"), whole[..whole.len() / 2]);
}

#[test]
#[ignore = "needs a real etcd"]
fn directory_of_a_killed_etcd_is_imported_and_exported_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    // Snapshot early, so that etcd's log does not begin at the first entry.
    let flags = ["--snapshot-count=30"];
    let server = Server::start(&etcd("etcd"), &path("data"), &flags);
    fill(&server);
    let before = contents(&server);
    // After `kill -9`, etcd's database is behind its WAL.
    drop(server);
    utl(&["verify", text(&path("data"))]);
    utl(&["import", "--data-dir", text(&path("data"))]);
    let server = resume(&kontiki(), &path("data"), &[]);
    assert_eq!(contents(&server), before);
    assert_eq!(server.ctl(&["member", "list"]).lines().count(), 1);
    server.ctl(&["put", "x", "y"]);
    let before = contents(&server);
    server.stop();
    utl(&["export", "--data-dir", text(&path("data")), "--output-dir", text(&path("back"))]);
    let server = resume(&etcd("etcd"), &path("back"), &[]);
    assert_eq!(contents(&server), before);
    assert!(server.ctl(&["put", "x", "z"]).contains("OK"));
}
