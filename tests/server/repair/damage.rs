//! Tests that real members detect corrupted or missing WAL and backend files, and either repair themselves from their
//! peers or fail safely.

use std::fs;

use support::{
    http,
    ports::free_url,
    process::{etcd, kontiki, utl},
    server::Member,
    wait::{eventually, until},
};

use super::{Load, SOUND, alarms, checked, files, flip, flip_log, repaired, status, three, value};

#[tokio::test]
async fn running_members_find_flipped_bytes_and_repair_themselves_under_load() {
    let cluster = three(|_, member| member.line("--corrupt-check-time=500ms --snapshot-count=50")).await;
    let load = Load::start(&cluster);
    load.advance(120).await;
    let (first, pid) = (cluster.leader().await, |n: usize| cluster[n].pid());
    let before = pid(first);
    let backend = cluster.members[first].data_dir.join("member/kontiki");
    // RocksDB may be about to replace the damaged file, so repeat until the damage is found.
    until("the damage is found", async || {
        if let Some(file) =
            files(&backend, ".sst").first().filter(|_| !cluster.log(first).contains("corrupt"))
        {
            let _ = flip(file, 100);
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        }
        cluster.log(first).contains("corrupt")
    })
    .await;
    repaired(&cluster, first, 1).await;
    assert!(cluster.is_running(first) && pid(first) == before, "the process is the same");

    let second = (first + 1) % 3;
    flip(&cluster.members[second].data_dir.join("member/kontiki/CURRENT"), 3).expect("a file");
    repaired(&cluster, second, 1).await;
    load.finish(&cluster).await;
    let evidence = cluster.members[second].data_dir.join("damaged-1");
    assert!(
        fs::read_to_string(evidence.join("cause.txt")).expect("a cause").contains("the backend is corrupt")
    );
    let verified = utl(["verify"]).arg(evidence).run().await;
    assert_ne!(verified.code, Some(0), "the damaged files are kept as they were");
    for check in ["tables", "log", "contents"] {
        checked(&cluster.members[second], check).await;
    }
}

#[tokio::test]
async fn member_damaged_at_startup_repairs_itself_three_times_and_then_waits() {
    let mut cluster = three(|_, member| {
        let wal = member.dir().join("wal");
        member.line("--wal-dir").flag(wal)
    })
    .await;
    let load = Load::start(&cluster);
    let member = cluster.members[2].clone();
    let segment = || files(&member.dir().join("wal"), ".wal").remove(0);
    let backend = member.data_dir.join("member/kontiki");
    let damages: [&dyn Fn(); 4] = [
        // The record with the ids of the member and its cluster.
        &|| flip(&segment(), 45).expect("a segment"),
        &|| flip(&files(&backend, "CURRENT")[0], 3).expect("a file"),
        &|| fs::remove_dir_all(&backend).expect("a directory"),
        &|| flip(&segment(), 45).expect("a segment"),
    ];
    for (damage, count) in damages.into_iter().zip(1..) {
        load.advance(10).await;
        cluster[2].stop().await;
        damage();
        cluster.spawn(2);
        if count < 4 {
            repaired(&cluster, 2, count).await;
        }
    }
    cluster[2].logged_all(&["has just been repaired", "after 3 repairs"]).await;
    let kept = [1, 2, 3].map(|n| member.data_dir.join(format!("damaged-{n}")).exists());
    assert_eq!(kept, [false, true, true]);

    cluster[2].kill();
    fs::remove_file(member.data_dir.join("member/repairs.json")).expect("the ledger");
    cluster.spawn(2).ready().await;
    load.finish(&cluster).await;
}

#[tokio::test]
async fn without_a_majority_a_damaged_member_changes_nothing_and_waits() {
    let metrics = free_url("http");
    let mut cluster = three(|_, member| member).await;
    for n in [1, 2] {
        cluster[n].kill();
    }
    flip_log(&cluster.members[2], 300);
    let waiting = cluster.spawn_with(2, |member| member.line("--listen-metrics-urls").flag(&metrics));
    waiting.logged("the repair waits for a majority").await;
    assert_eq!(http::get(&metrics, "/livez").await, "ok\n");
    assert!(http::get(&metrics, "/readyz").await.contains("repairing itself"));
    assert!(!cluster.members[2].data_dir.join("damaged-1").exists());

    cluster.spawn(1);
    repaired(&cluster, 2, 1).await;
    assert_eq!(value(&cluster, 2).await, SOUND);
    assert!(http::get(&metrics, "/metrics").await.contains("kontiki_repairs_total 1"));
}

#[tokio::test]
async fn member_that_lost_its_id_logs_which_flags_must_match_for_a_repair() {
    let mut cluster = three(|_, member| member).await;
    cluster[2].kill();
    flip_log(&cluster.members[2], 45);
    let waiting = cluster.spawn_with(2, |member| member.line("--name=other"));
    waiting.logged_all(&["lists no member with this one's --name", "If it was removed, stop it"]).await;
    waiting.kill();

    cluster.spawn(2);
    repaired(&cluster, 2, 1).await;
    assert_eq!(value(&cluster, 2).await, SOUND);
}

#[tokio::test]
async fn with_repairs_off_a_damaged_member_stops_and_changes_nothing() {
    let mut cluster = three(|_, member| member.line("--corrupt-check-time=200ms --auto-repair=false")).await;
    flip_log(&cluster.members[1], 300);
    for _ in 0..2 {
        assert_eq!(cluster[1].exited().await.code(), Some(1));
        cluster[1].logged_all(&["fatal", "the WAL is corrupt", "add it again"]).await;
        cluster.spawn(1);
    }
    assert!(!cluster.members[1].data_dir.join("damaged-1").exists());
}

#[tokio::test]
async fn damaged_sole_member_raises_corrupt_and_can_still_save_a_snapshot() {
    let server = Member::new().line("--corrupt-check-time=200ms").start().await;
    server.ctl().args(["put", "k", SOUND]).succeed().await;
    flip(&server.member.data_dir.join("member/kontiki/CURRENT"), 3).expect("a file");
    server.logged_all(&["raising a CORRUPT alarm", "utl salvage", "the backend is corrupt"]).await;
    let (id, _) = status(&server.member).await;
    until("the alarm", async || alarms(&server.member).await == [id]).await;
    assert!(server.ctl().line("put k other").run().await.err.contains("corrupt cluster"));
    server.ctl().line("snapshot save").arg(server.member.dir().join("saved.db")).succeed().await;
}

#[tokio::test]
#[ignore = "needs real etcd: ETCD_BIN"]
async fn a_member_is_repaired_while_etcd_leads() {
    let mut cluster = three(|n, member| member.binary(if n == 0 { etcd("etcd") } else { kontiki() })).await;
    let (id, _) = status(&cluster.members[0]).await;
    eventually("etcd leads", async || {
        let n = cluster.leader().await;
        cluster[n].ctl().line(&format!("move-leader {id:x}")).run().await.result()
    })
    .await;
    let load = Load::start(&cluster);
    load.advance(20).await;
    cluster[2].kill();
    flip_log(&cluster.members[2], 300);
    cluster.spawn(2);
    repaired(&cluster, 2, 1).await;
    load.finish(&cluster).await;
}
