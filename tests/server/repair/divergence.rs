//! Tests that real members detect and repair data that differ between members although all file checksums are valid.

use std::fs;

use support::{
    cluster::Cluster,
    http,
    process::{etcd, kontiki, utl},
    wait::{eventually, until},
};

use super::{Load, SOUND, WRONG, alarms, checked, falsify, repaired, status, three, value};

pub(super) async fn stop_all(cluster: &Cluster) {
    for n in 0..3 {
        cluster[n].stop().await;
    }
}

/// Converts the data directory of each stopped member to etcd's format with `utl export`.
pub(super) async fn export_all(cluster: &Cluster) {
    for member in &cluster.members {
        let old = member.dir().join("old");
        fs::rename(&member.data_dir, &old).expect("a directory");
        utl(["export", "--data-dir"]).arg(old).arg("--output-dir").arg(&member.data_dir).succeed().await;
    }
}

/// Overwrites the test value [`SOUND`] with `WRONG` in the etcd database file (`member/snap/db`) of member `n`.
pub(super) fn falsify_etcd(cluster: &Cluster, n: usize) {
    let path = cluster.members[n].data_dir.join("member/snap/db");
    let mut bytes = fs::read(&path).expect("a database");
    let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(SOUND.as_bytes())).collect();
    assert!(!places.is_empty());
    places.into_iter().for_each(|at| bytes[at..][..WRONG.len()].copy_from_slice(WRONG.as_bytes()));
    fs::write(path, bytes).expect("a database");
}

#[tokio::test]
async fn diverged_value_is_repaired_under_load_with_default_flags() {
    let mut cluster = three(|_, member| member).await;
    let load = Load::start(&cluster);
    cluster[1].stop().await;
    falsify(&cluster.members[1]);
    cluster.spawn(1).logged("differs from the majority's").await;
    repaired(&cluster, 1, 1).await;
    load.finish(&cluster).await;
}

#[tokio::test]
async fn initial_corrupt_check_repairs_a_diverged_member_before_it_serves() {
    let gates =
        "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true --compact-hash-check-time=100ms";
    let mut cluster = three(|_, member| member.line(gates)).await;
    cluster[1].stop().await;
    falsify(&cluster.members[1]);
    cluster.spawn(1).ready().await;
    let log = cluster[1].log();
    let before_serving = log.split(support::server::READY).next().expect("a log");
    for line in
        ["found data inconsistency with peers", "repaired this member", "initial corruption checking passed"]
    {
        assert!(before_serving.contains(line), "{line}: {log}");
    }
    // A member that has not finished compacting when another checks it has no hash yet, so each round compacts again.
    until("a compaction is compared", async || {
        let put = cluster[0].ctl().line("put other value -w json").succeed().await;
        let revision =
            serde_json::from_str::<serde_json::Value>(&put).expect("JSON")["header"]["revision"].to_string();
        cluster[0].ctl().args(["compact", "--physical", &revision]).succeed().await;
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        cluster[0].log().lines().any(|line| line.contains("compaction hash check") && line.contains("Agreed"))
    })
    .await;
    checked(&cluster.members[0], "compaction_hash").await;
}

#[tokio::test]
async fn two_diverged_members_wait_for_the_third_before_any_repair() {
    let mut cluster = three(|_, member| member.line("--corrupt-check-time=200ms")).await;
    stop_all(&cluster).await;
    falsify(&cluster.members[1]);
    for n in [0, 1] {
        cluster.spawn(n);
    }
    for n in [0, 1] {
        cluster[n].logged_all(&["raising a CORRUPT alarm", "no majority"]).await;
        assert!(!cluster.members[n].data_dir.join("damaged-1").exists());
    }
    until("both alarms", async || alarms(&cluster.members[0]).await.len() == 2).await;

    cluster.spawn(2);
    repaired(&cluster, 1, 1).await;
    until("no alarm", async || alarms(&cluster.members[0]).await.is_empty()).await;
    assert_eq!(value(&cluster, 1).await, SOUND);
    assert!(!cluster.members[0].data_dir.join("damaged-1").exists());
}

#[tokio::test]
async fn diverged_member_raises_a_corrupt_alarm_if_auto_repair_is_off() {
    let mut cluster = three(|_, member| member.line("--auto-repair=false")).await;
    let (id, _) = status(&cluster.members[2]).await;
    cluster[2].stop().await;
    falsify(&cluster.members[2]);
    cluster.spawn(2).logged_all(&["raising a CORRUPT alarm", "--auto-repair"]).await;
    until("the alarm", async || alarms(&cluster.members[0]).await == [id]).await;
    assert!(!cluster.members[2].data_dir.join("damaged-1").exists());
}

#[tokio::test]
async fn members_taken_over_from_etcd_detect_divergence_and_get_a_state_hash() {
    let mut cluster = three(|_, member| member).await;
    stop_all(&cluster).await;
    export_all(&cluster).await;
    falsify_etcd(&cluster, 2);
    for n in 0..3 {
        cluster.spawn_with(n, |member| member.flag("--take-over-etcd"));
    }
    repaired(&cluster, 2, 1).await;
    // The new hash outlives a crash.
    cluster[0].kill();
    cluster.spawn(0).ready().await;
    for (n, member) in cluster.members.iter().enumerate() {
        assert_eq!(value(&cluster, n).await, SOUND);
        let is_known =
            async || http::metric(&member.client_url, "kontiki_check_state_hash_known").await == Some(1.0);
        until("a state hash", is_known).await;
    }
    checked(&cluster.members[cluster.leader().await], "state_hash").await;
    assert!(alarms(&cluster.members[0]).await.is_empty());
}

#[tokio::test]
#[ignore = "needs real etcd: ETCD_BIN"]
async fn leader_compares_hash_kv_and_raises_corrupt_for_a_diverged_etcd_member() {
    let mut cluster = three(|n, member| match n {
        2 => member.binary(etcd("etcd")),
        _ => member.binary(kontiki()).line("--corrupt-check-time=300ms"),
    })
    .await;
    let (id, _) = status(&cluster.members[2]).await;
    cluster[2].stop().await;
    cluster.spawn(2).ready().await;
    let n = eventually("Kontiki leads", async || {
        Some(cluster.leader().await).filter(|n| *n < 2).ok_or("etcd leads")
    })
    .await;
    checked(&cluster.members[n], "hash_kv").await;
    assert!(alarms(&cluster.members[0]).await.is_empty());

    cluster[2].stop().await;
    falsify_etcd(&cluster, 2);
    cluster.spawn(2);
    until("the alarm", async || alarms(&cluster.members[0]).await == [id]).await;
}
