//! Tests continuous backup under outages and damage, with real members: a backup that falls behind catches up from the
//! WAL, and a broken one shows in the metrics and the log.

use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};

use support::{cluster::Cluster, http::metric, server::Member, wait::until};

use super::store::{Store, hash, put};

const GAPS: &str = "kontiki_backup_gaps_total";

fn now() -> String {
    format!("@{:.3}", SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs_f64())
}

#[tokio::test]
async fn a_burst_and_a_restart_during_an_outage_lose_no_revision_and_no_time() {
    let store = Store::directory();
    let server = store.member(Member::new()).flag("--memory-budget-bytes=67108864").start().await;
    store.has(1, 1).await;
    store.begin_outage();
    for fill in 0..8 {
        put(&server, "key", vec![fill; 1_000_000]).await;
    }
    let (time, expected) = (now(), hash(&server, 9).await);
    put(&server, "key", "later").await;
    server.stop().await;
    server.logged("stopping while the backup lacks changes").await;
    let server = server.member.start().await;
    store.end_outage();
    server.stop().await;
    assert_eq!(store.has(1, 10).await.len(), 1, "there is a gap:\n{}", server.log());
    assert_eq!(store.hash(&format!("--time {time}")).await, expected);
}

#[tokio::test]
async fn restore_to_a_time_is_rejected_if_a_crash_lost_its_timestamps() {
    let store = Store::directory();
    let server = store.member(Member::new()).flag("--backup-max-lag=1h").start().await;
    store.has(1, 1).await;
    put(&server, "key", "before").await;
    let time = now();
    put(&server, "key", "after").await;
    server.kill();
    server.member.start().await.stop().await;
    let done = store.utl(&format!("restore --dry-run --time {time}")).run().await;
    assert!(done.code == Some(1) && done.err.contains("between revision 1 and revision 3"), "{done:?}");
}

#[tokio::test]
async fn damaged_or_deleted_archive_counts_as_a_gap_and_triggers_a_snapshot() {
    let store = Store::directory();
    let server = store.member(Member::new()).flag("--backup-max-lag=100ms").start().await;
    store.has(1, 1).await;
    for (gaps, kind) in [(1.0, "delta"), (2.0, "snapshot"), (3.0, "all")] {
        store.has(1, put(&server, "key", kind).await).await;
        let objects = store.objects(1).await;
        let last = put(&server, "key", "last").await;
        until("it is backed up", async || {
            metric(server.url(), "kontiki_backup_revision").await == Some(last as f64)
        })
        .await;
        match objects.iter().rfind(|object| object["kind"] == kind) {
            Some(object) => store.replace(object["name"].as_str().expect("a name"), Some(b"damaged")).await,
            None => fs::rename(store.path("disk/some"), store.path("elsewhere")).expect("it is there"),
        }
        until(kind, async || metric(server.url(), GAPS).await == Some(gaps)).await;
        until("a new snapshot", async || {
            let done = store.utl("restore --dry-run").run().await;
            done.out.contains(&format!(", {last}, ")) && !done.err.contains("damaged")
        })
        .await;
    }
}

#[tokio::test]
async fn a_member_that_is_cut_off_does_not_report_a_current_backup() {
    let store = Store::directory();
    let cluster = Cluster::new(2, |_, member| store.member(member)).start().await;
    let gauge = async |name: &str| metric(cluster[0].url(), &format!("kontiki_backup_{name}")).await;
    until("it is current", async || {
        gauge("revision").await == Some(1.0) && gauge("age_seconds").await == Some(0.0)
    })
    .await;
    cluster[1].kill();
    until("the age rises", async || gauge("age_seconds").await > Some(1.0)).await;
}

#[tokio::test]
async fn a_last_delta_that_cannot_be_read_does_not_stop_the_backup() {
    let store = Store::directory();
    let server = store.member(Member::new()).flag("--backup-max-lag=100ms").start().await;
    store.has(1, 1).await;
    put(&server, "key", "before").await;
    server.stop().await;
    let tail = store.objects(1).await.pop().expect("a delta");
    let path = store.path("disk/some/prefix").join(tail["name"].as_str().expect("a name"));
    fs::remove_file(&path).and_then(|()| std::os::unix::fs::symlink(&path, &path)).expect("a loop");
    let server = server.member.start().await;
    put(&server, "key", "after").await;
    until("a new snapshot", async || store.utl("restore --dry-run").run().await.out.contains(", 3, ")).await;
}

#[tokio::test]
async fn restarted_member_detects_a_damaged_snapshot_in_the_archive() {
    let store = Store::directory();
    let server = store.member(Member::new()).flag("--backup-max-lag=1h").start().await;
    server.logged("backed up a full snapshot").await;
    server.stop().await;
    let snapshot = store.objects(1).await.into_iter().find(|object| object["kind"] == "snapshot");
    store.replace(snapshot.expect("a snapshot")["name"].as_str().expect("a name"), Some(b"damaged")).await;
    server.member.start().await.logged("the backup has a gap").await;
}

#[tokio::test]
async fn writes_not_backed_up_before_force_new_cluster_count_as_a_gap() {
    let store = Store::directory();
    let server = store.member(Member::new()).start().await;
    store.has(1, 1).await;
    store.begin_outage();
    put(&server, "key", "value").await;
    server.stop().await;
    store.end_outage();
    let forced = server.member.clone().flag("--force-new-cluster").start().await;
    store.has(2, 2).await;
    assert_eq!(metric(forced.url(), GAPS).await, Some(1.0));
}

#[tokio::test]
async fn restart_during_an_outage_does_not_reset_the_backup_age_metric() {
    let store = Store::directory();
    let server = store.member(Member::new()).start().await;
    let age = async || metric(server.url(), "kontiki_backup_age_seconds").await;
    store.has(1, 1).await;
    store.begin_outage();
    put(&server, "key", "value").await;
    until("the age rises", async || age().await > Some(4.0)).await;
    server.stop().await;
    let _again = server.member.start().await;
    assert!(age().await > Some(3.0));
    store.end_outage();
    until("it is current", async || age().await == Some(0.0)).await;
}

#[tokio::test]
async fn members_racing_to_start_the_first_timeline_leave_no_gap() {
    let store = Store::directory();
    store.begin_outage();
    let cluster =
        Cluster::new(3, |_, member| store.member(member).flag("--backup-max-lag=100ms")).start().await;
    for n in 0..3 {
        cluster[n].logged("continuous backup failed").await;
    }
    store.end_outage();
    let mut last = 0;
    until("a snapshot", async || {
        last = put(&cluster[0], "key", "value").await;
        metric(cluster[0].url(), "kontiki_backup_revision").await > Some(0.0)
    })
    .await;
    assert_eq!(store.has(1, last).await.len(), 1, "{}", cluster.tails());
    store.utl("verify --replay").succeed().await;
}
