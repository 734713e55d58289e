//! Tests the flags and exit codes of `utl archive`, and the server's backup flags, with real processes and an archive
//! in a directory.

use std::fs;

use support::{
    process::{self, Program, etcd},
    server::Member,
    wait::{block_on, until},
};

use super::store::{Store, hash, put};
use crate::utl::{
    etcd::{RESTORED, contents, fill, resume},
    server::{Server, succeed, text},
};

#[tokio::test]
async fn restore_to_a_time_accepts_the_flags_of_snapshot_restore() {
    let store = Store::directory();
    let server = store.member(Member::new()).start().await;
    store.has(1, 1).await;
    let spans = store.has(1, put(&server, "key", "early").await).await;
    let time = spans[0]["toTime"].as_str().expect("a time");
    store.has(1, put(&server, "key", "late").await).await;
    assert_eq!(store.hash(&format!("--time {time}")).await, hash(&server, 2).await);
    assert_eq!(store.hash("--time 2999-01-01T01:00:00+01:00").await, hash(&server, 3).await);

    let (data, wal) = (store.path("new/data"), store.path("wal"));
    let flags =
        format!("--data-dir {} --wal-dir {} --bump-revision 1000 --mark-compacted", text(&data), text(&wal));
    let restored = store.json(&format!("restore --time {time} {flags}")).await;
    assert_eq!((&restored["revision"], &restored["timeline"]), (&2.into(), &spans[0]["timeline"]));
    let server = Member::new().data_dir(&data).flags(RESTORED).flag("--wal-dir").flag(wal).start().await;
    assert_eq!(server.ctl().line("get key").succeed().await, "key\nearly\n");
    assert_eq!(put(&server, "key", "again").await, 1003);

    let timeline = spans[0]["timeline"].as_str().expect("a name");
    store.replace(&format!("{timeline}/about/clock-skew_7_1_-3600000"), Some(b"")).await;
    let done = store.utl(&format!("restore --dry-run --time {time}")).run().await;
    assert!(done.code == Some(1) && done.err.contains("between revision 2 and revision 3"), "{done:?}");
}

#[tokio::test]
async fn archive_command_failures_have_specific_exit_codes_and_messages() {
    let store = Store::directory();
    let fails = async |program: Program, code, part: &str| {
        let done = program.current_dir(store.path("")).run().await;
        assert!(
            done.code == Some(code) && done.err.contains(part) && !done.err.contains("hidden"),
            "{part}: {done:?}"
        );
    };
    fails(store.utl("list"), 1, "there is no archive at").await;
    fails(process::utl(["archive", "list", "s3://me:hidden@bucket"]), 128, "no user, password").await;
    let _server = store.member(Member::new()).start().await;
    store.has(1, 1).await;
    for (line, code, part) in [
        ("restore", 128, "either --data-dir"),
        ("restore --output=a --data-dir=b", 128, "either --data-dir"),
        ("restore --output=a --bump-revision=5", 128, "--bump-revision has no meaning"),
        ("restore --output=a --revision=0", 128, "at least 1"),
        ("restore --output=a --revision=1 --time=2026-01-01T00:00:00Z", 128, "mutually exclusive"),
        ("restore --output=a --time=2026-01-01T00:00:00", 128, "with its zone"),
        ("restore --output=a --timeline=7", 128, "the archive has 0001-"),
        ("restore --output=a --time=2001-01-01T00:00:00Z", 1, "the first moment that can be restored"),
        ("restore --output=a -w protobuf", 4, "protobuf"),
        ("restore --output=disk", 1, "exists already"),
        ("restore --data-dir=disk", 1, "not empty"),
        ("restore --output=none/a", 6, "no such file or directory"),
        ("restore --data-dir=a --temp-dir=none", 6, "no such file or directory"),
    ] {
        fails(store.utl(line), code, part).await;
    }
    assert!(!store.path("a").exists());
    store.begin_outage();
    fails(store.utl("verify"), 2, "not a directory").await;
}

#[tokio::test]
async fn retention_removes_old_objects_and_keeps_the_rest_restorable() {
    let store = Store::directory();
    let server =
        store.member(Member::new()).line("--backup-snapshot-interval=1s --backup-retention=1s").start().await;
    store.has(1, 1).await;
    until("the first snapshot is removed", async || {
        let spans = store.has(1, put(&server, "key", "value").await).await;
        store.utl("verify --replay").succeed().await;
        spans[0]["fromRevision"] != 1
    })
    .await;
    let last = put(&server, "key", "last").await;
    store.has(1, last).await;
    let at_last = hash(&server, last).await;
    server.stop().await;
    store.utl("verify").succeed().await;
    assert_eq!(store.hash("").await, at_last);
}

#[test]
#[ignore = "needs a real etcd"]
fn etcdutl_accepts_archived_snapshots_and_point_in_time_restores() {
    let store = Store::directory();
    let server = Server(store.member(Member::new()).flag("--backup-snapshot-interval=1s").spawn().into());
    server.wait();
    fill(&server);
    let revision = block_on(put(&server, "last", "key"));
    let full = support::wait::eventually_blocking("a full snapshot", || {
        let objects = block_on(store.objects(1));
        let object =
            objects.iter().find(|object| object["kind"] == "snapshot" && object["revision"] == revision);
        object
            .map(|object| store.path("disk/some/prefix").join(object["name"].as_str().expect("a name")))
            .ok_or("none yet")
    });
    let moment = store.path("moment.db");
    store.utl("restore").arg("--output").arg(&moment).succeed_blocking();
    for file in [full, moment] {
        let data = store.path("theirs");
        succeed(etcd("etcdutl"), ["snapshot", "restore", text(&file), "--data-dir", text(&data)]);
        assert_eq!(contents(&resume(&etcd("etcd"), &data, &[])), contents(&server));
        fs::remove_dir_all(data).expect("it is there");
    }
}
