//! Tests, with real processes, the effects of the flags for the WAL, the data directory, compaction and memory locking.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    time::{Duration, Instant},
};

use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient};
use support::{
    http,
    process::{Program, utl},
    server::{Member, READY, Server},
    wait::until,
};

use super::{txn_of, write_revisions};

#[tokio::test]
async fn old_wal_segments_are_purged() {
    let member = Member::new();
    let wal = member.dir().join("elsewhere");
    let server = member.line("--max-wals=1 --snapshot-count=5 --wal-dir").flag(&wal).start().await;
    let first = wal.join("0000000000000000-0000000000000000.wal");
    let data = server.member.data_dir.join("member");
    assert!(first.exists() && data.join("snap").exists() && !data.join("wal").exists());

    // A little more than one segment of 64 MB. The branch that is not taken fills the WAL, but not the backend.
    let filler = pb::TxnRequest { failure: txn_of(1, 1_500_000).success, ..txn_of(1, 1) };
    let mut kv = KvClient::new(server.channel());
    for _ in 0..44 {
        kv.txn(filler.clone()).await.unwrap();
    }
    until("the first segment is purged", async || {
        write_revisions(&server, 5).await;
        !first.exists()
    })
    .await;
}

/// The C source of an `LD_PRELOAD` library that replaces `fdatasync` and prints one line to stdout for each call.
const COUNT_SYNCS: &str = r#"
#include <unistd.h>
int fdatasync(int fd) { return write(1, "sync\n", 5) < 0 ? -1 : 0; }
"#;

#[tokio::test]
async fn each_write_is_synced_unless_fsync_is_off() {
    const WRITES: usize = 30;
    let dir = tempfile::tempdir().unwrap();
    let library = dir.path().join("count_syncs.so");
    Program::new("cc").line("-shared -fPIC -x c - -o").arg(&library).stdin(COUNT_SYNCS).succeed().await;
    for off in [false, true] {
        let member = Member::new().env("LD_PRELOAD", &library).flag(format!("--unsafe-no-fsync={off}"));
        let server = member.start().await;
        let before = server.stdout().lines().count();
        write_revisions(&server, WRITES).await;
        let syncs = server.stdout().lines().count() - before;
        assert_eq!(syncs < WRITES, off, "{syncs} syncs for {WRITES} writes");
    }
}

/// The C source of an `LD_PRELOAD` library that replaces `fsync` and prints the inode number of each synced file to
/// stdout.
const NAME_SYNCS: &str = r#"
#include <stdio.h>
#include <sys/stat.h>
int fsync(int fd) { struct stat file; return fstat(fd, &file) || dprintf(1, "%lu\n", file.st_ino) < 0 ? -1 : 0; }
"#;

#[tokio::test]
async fn startup_syncs_the_parents_of_existing_data_and_wal_directories() {
    let member = Member::new();
    let library = member.dir().join("name_syncs.so");
    Program::new("cc").line("-shared -fPIC -x c - -o").arg(&library).stdin(NAME_SYNCS).succeed().await;
    let [data, wal] = ["a/data", "b/wal"].map(|dir| member.dir().join(dir));
    for dir in [&data, &wal] {
        fs::create_dir_all(dir).unwrap();
    }
    let member = member.env("LD_PRELOAD", &library).data_dir(&data);
    let server = member.line("--unsafe-no-fsync=false --wal-dir").flag(&wal).start().await;
    for dir in [data, wal] {
        let parent = fs::metadata(dir.join("..")).unwrap().ino().to_string();
        assert!(server.stdout().lines().any(|synced| synced == parent), "{}", dir.display());
    }
}

#[tokio::test]
async fn take_over_etcd_flag_converts_an_etcd_data_directory() {
    let server = Server::start().await;
    let revision = write_revisions(&server, 3).await;
    server.stop().await;
    let (ours, etcds) = (&server.member.data_dir, server.member.dir().join("etcd"));
    utl(["export", "--data-dir"]).arg(ours).arg("--output-dir").arg(&etcds).succeed().await;

    let member = server.member.clone().data_dir(&etcds);
    assert_eq!(member.program().run().await.code, Some(1));
    let server = member.flag("--take-over-etcd").start().await;
    assert_eq!(write_revisions(&server, 1).await, revision + 1);
    assert!(etcds.join("etcd.old/member/snap/db").exists());
}

async fn is_compacted(server: &Server, revision: i64) -> bool {
    let range = pb::RangeRequest { key: "k".into(), revision, ..Default::default() };
    let Err(refused) = KvClient::new(server.channel()).range(range).await else { return false };
    assert_eq!(refused.message(), "etcdserver: mvcc: required revision has been compacted");
    true
}

/// The `revision` mode compacts every five minutes, which is too long for a test to wait. As in etcd, that mode
/// interprets the retention `100ms` as a number of revisions.
#[tokio::test]
async fn auto_compaction_mode_selects_the_unit_of_the_retention() {
    let start = async |mode| {
        Server::start_with(&["--auto-compaction-retention=100ms", "--auto-compaction-mode", mode]).await
    };
    let (periodic, by_revision) = tokio::join!(start("periodic"), start("revision"));
    let kept = write_revisions(&by_revision, 2).await - 1;
    for _ in 0..3 {
        let old = write_revisions(&periodic, 2).await - 1;
        until("the old revision is compacted", async || is_compacted(&periodic, old).await).await;
    }
    assert!(!is_compacted(&by_revision, kept).await);
}

#[tokio::test]
async fn a_compaction_pauses_between_batches() {
    let server =
        Server::start_with(&["--compaction-batch-limit=2", "--compaction-sleep-interval=200ms"]).await;
    let revision = write_revisions(&server, 11).await;
    let began = Instant::now();
    KvClient::new(server.channel())
        .compact(pb::CompactionRequest { revision, physical: true })
        .await
        .unwrap();
    // Ten revisions make five batches.
    assert!(began.elapsed() >= 4 * Duration::from_millis(200), "{:?}", began.elapsed());
    let batches = "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_count";
    let batches = http::metric(server.url(), batches).await;
    assert!(batches >= Some(5.0), "{batches:?}");
}

/// Whether `--memory-mlock` locks the memory or fails the start depends on the privileges that the test runs with.
#[tokio::test]
async fn memory_mlock_locks_memory_or_fails_startup() {
    let server = Member::new().flag("--memory-mlock").spawn();
    if let Err(log) = server.try_logged(&[READY]).await {
        assert!(server.exited().await.code() == Some(1) && log.contains("ulimit -l"), "{log}");
        return;
    }
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:")).unwrap();
    assert_ne!(locked.trim(), "0 kB");
}
