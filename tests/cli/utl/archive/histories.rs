//! Tests an archive that holds the timelines of several clusters, such as an original and its restored or copied
//! clones. With real processes, it checks which history a restore, `ctl undo` and `utl log` select.

use support::{
    process::{Program, utl},
    server::{Member, Server},
};

use super::store::{Store, hash, put};
use crate::utl::{etcd::RESTORED, server::text};

/// Restores the archive with `flags` into the data directory `name`, and starts a member on it that backs up to the
/// same store. Returns the member and the restore's stderr.
async fn restore(store: &Store, name: &str, flags: &str) -> (Server, String) {
    let done = store.utl(&format!("restore {flags} --data-dir {}", text(&store.path(name)))).run().await;
    assert_eq!(done.code, Some(0), "{done:?}");
    (store.member(Member::new().data_dir(store.path(name)).flags(RESTORED)).start().await, done.err)
}

#[tokio::test]
async fn timeline_of_a_test_restore_is_never_confused_with_the_original() {
    let store = Store::directory();
    let live = store.member(Member::new()).start().await;
    store.has(1, 1).await;
    put(&live, "key", "shared").await;
    let first = store.has(1, put(&live, "key", "live").await).await.remove(0);
    let (drill, warned) = restore(&store, "drill", "--revision 2").await;
    assert!(warned.contains("has seen revision 3"), "{warned}");
    let second = store.has(2, put(&drill, "key", "drill").await).await.remove(0);
    assert_eq!((&second["parent"], &second["branchRevision"]), (&first["timeline"], &2.into()));
    assert_ne!(second["history"], first["history"]);

    for line in ["restore --dry-run", "restore --dry-run --revision 3", "verify --max-age 1h"] {
        let done = store.utl(line).run().await;
        let lists_both = ["--timeline 0001-", "--timeline 0002-"].iter().all(|flag| done.err.contains(flag));
        assert!(done.code == Some(1) && lists_both, "{line}: {done:?}");
    }
    assert_eq!(store.hash("--revision 2").await, hash(&live, 2).await);
    assert_eq!(
        store.json("restore --dry-run --timeline 2 --revision 1").await["timeline"],
        first["timeline"]
    );

    for (timeline, server, expected) in [(1, &live, "key\nlive\n"), (2, &drill, "key\ndrill\n")] {
        server.ctl().line("del key").succeed().await;
        server.ctl().line("compact 4").succeed().await;
        store.has(timeline, 4).await;
        server.ctl().line("undo key --rev 3 --yes --archive").arg(&store.url).succeed().await;
        assert_eq!(server.ctl().line("get key").succeed().await, expected);
    }
    for (timeline, expected) in [(3, 1_000_000_003), (4, 2_000_000_003)] {
        let (bumped, warned) = restore(&store, &timeline.to_string(), "--revision 2 --auto-bump").await;
        assert_eq!((put(&bumped, "key", "new").await, warned.as_str()), (expected, ""));
        store.has(timeline, expected).await;
    }
}

#[tokio::test]
async fn stopping_member_starts_a_new_timeline_if_a_clone_took_over_its_own() {
    let store = Store::directory();
    let lazy = || store.member(Member::new()).flag("--backup-max-lag=1h");
    let first = lazy().start().await;
    store.has(1, 1).await;
    first.stop().await;
    Program::new("cp").arg("-a").arg(&first.member.data_dir).arg(store.path("copy")).succeed().await;
    let (original, copy) = (first.member.start().await, lazy().data_dir(store.path("copy")).start().await);
    for server in [&original, &copy, &copy, &copy, &copy] {
        put(server, "key", "value").await;
    }
    copy.stop().await;
    original.stop().await;
    original.logged("stopping while the backup lacks changes").await;
    let done = store.utl("restore --dry-run").run().await;
    assert!(done.code == Some(1) && done.err.contains("either may be the original"), "{done:?}");
    let done = store.utl("restore --dry-run --timeline 1").run().await;
    assert!(done.code == Some(0) && done.err.contains("The other one is in timeline 0002-"), "{done:?}");
    let original = store.member(original.member.clone()).start().await;
    store.has(2, 2).await;
    assert_eq!(store.hash("--timeline 2").await, hash(&original, 2).await);
}

#[tokio::test]
async fn delta_from_a_clone_is_detected_even_if_older_than_the_last_snapshot() {
    let (store, apart) = (Store::directory(), Store::directory());
    let first = store.member(Member::new()).start().await;
    store.has(1, put(&first, "key", "shared").await).await;
    first.stop().await;
    let copy_to = |from, to| Program::new("cp").arg("-a").arg(from).arg(to);
    copy_to(first.member.data_dir.clone(), apart.path("copy")).succeed().await;
    copy_to(store.path("disk/."), apart.path("disk")).succeed().await;
    let copy = apart.member(Member::new()).data_dir(apart.path("copy")).start().await;
    apart.has(1, put(&copy, "key", "copy").await).await;
    copy.kill();

    let original = first.member.start().await;
    let mut revision = 0;
    for _ in 0..12 {
        revision = put(&original, "key", "original").await;
        store.has(1, revision).await;
    }
    original.ctl().line("archive snapshot").succeed().await;
    // The copy's uploads arrive late, and it never gets a timeline of its own.
    for delta in apart.objects(1).await.iter().filter(|object| object["kind"] == "delta") {
        let name = delta["name"].as_str().expect("a name");
        let bytes = std::fs::read(apart.path("disk/some/prefix").join(name)).expect("a delta");
        store.replace(name, Some(&bytes)).await;
    }
    store.has(2, revision).await;
    original.logged("the backup has a gap").await;
    assert_eq!(store.hash("--timeline 2").await, hash(&original, revision).await);
}

#[tokio::test]
async fn force_new_cluster_starts_a_child_timeline() {
    let store = Store::directory();
    let server = store.member(Member::new()).start().await;
    let first = store.has(1, put(&server, "key", "before").await).await.remove(0);
    server.stop().await;
    let forced = server.member.clone().flag("--force-new-cluster").start().await;
    store.has(2, 2).await;
    let second = store.has(2, put(&forced, "key", "after").await).await.remove(0);
    assert_eq!((&second["parent"], &second["branchRevision"]), (&first["timeline"], &2.into()));
    assert_eq!(store.has(1, 2).await[0]["toRevision"], 2);
    forced.stop().await;
    for object in store.objects(2).await.iter().filter(|object| object["kind"] == "snapshot") {
        store.replace(object["name"].as_str().expect("a name"), Some(b"damaged")).await;
    }
    assert_eq!(
        store.json("restore --dry-run --timeline 2 --revision 2").await["timeline"],
        first["timeline"]
    );
}

#[tokio::test]
async fn archive_log_shows_user_and_time_and_undo_accepts_that_time() {
    let store = Store::directory();
    let server = store.member(Member::new()).flag("--bcrypt-cost=4").start().await;
    store.has(1, 1).await;
    let root = server.ctl().line("--user root:secret");
    for line in ["user add root:secret", "auth enable"] {
        server.ctl().line(line).succeed().await;
    }
    for line in ["put app/a 1", "put other 1", "del app/none", "del app/a", "compact 4"] {
        root.clone().line(line).succeed().await;
    }
    assert!(server.ctl().line("archive snapshot").run().await.result().is_err());
    assert!(root.clone().line("archive snapshot").succeed().await.contains(", 4, "));
    let log = utl(["log", &store.url, "--prefix", "app/"]).succeed().await;
    let [written, deleted] = log.lines().collect::<Vec<_>>()[..] else { panic!("{log}") };
    assert!(deleted.contains("delete \"app/a\" by root => revision 4 at 20"), "{log}");
    let time = written.split_whitespace().find(|word| word.ends_with('Z')).expect("a time");
    root.clone().line(&format!("undo app/a --yes --time {time} --archive {}", store.url)).succeed().await;
    assert_eq!(root.line("get app/a").succeed().await, "app/a\n1\n");
    assert!(store.utl("verify --replay --max-age 1h").succeed().await.contains("replayed up to"));
    server.kill();
    assert!(store.utl("verify --max-age 1ms").run().await.out.contains("exceeds --max-age"));
}
