//! Tests, with real members, that the continuous backup does not preserve wrong data when one member has diverged from
//! the others.

use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};

use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient};
use support::{
    cluster::Cluster,
    process::{etcd, kontiki, utl},
    wait::until,
};

use super::{
    SOUND, WRONG,
    divergence::{export_all, falsify_etcd, stop_all},
    falsify, repaired, replace_value, status, three,
};

fn backup_flags(cluster: &Cluster) -> String {
    format!("--backup-url={} --backup-max-lag=100ms", cluster.members[0].dir().join("archive").display())
}

#[tokio::test]
async fn a_wrong_value_that_was_backed_up_is_not_restored_after_the_repair() {
    let mut cluster = three(|_, member| member).await;
    let archive = cluster.members[0].dir().join("archive");
    let flags = format!("--backup-url={} --backup-max-lag=500ms", archive.display());
    let restores = async |value: &str| {
        let moment = archive.with_file_name("moment.db");
        let _ = fs::remove_file(&moment);
        utl(["archive", "restore"]).arg(&archive).arg("--output").arg(&moment).run().await;
        fs::read(moment).is_ok_and(|bytes| bytes.windows(value.len()).any(|part| part == value.as_bytes()))
    };
    // All members have the wrong value, so no alarm names any of them. Only one writes the archive.
    stop_all(&cluster).await;
    cluster.members.iter().for_each(falsify);
    cluster.spawn_with(0, |member| member.line(&flags));
    cluster.spawn(1);
    until("the wrong value is backed up", async || restores(WRONG).await).await;

    for n in [0, 1] {
        cluster[n].stop().await;
    }
    cluster.members[1..].iter().for_each(|member| replace_value(member, WRONG, SOUND));
    for n in [1, 2, 0] {
        cluster.spawn_with(n, |member| member.line(&flags));
    }
    repaired(&cluster, 0, 1).await;
    until("the sound value is backed up", async || restores(SOUND).await).await;
    assert!(!restores(WRONG).await);
}

#[tokio::test]
async fn diverged_member_backs_up_no_snapshot_until_it_is_repaired() {
    let mut cluster = three(|_, member| member).await;
    let archive = cluster.members[0].dir().join("archive");
    let flags = backup_flags(&cluster);
    // While a member is down, the other two raise no alarm until several checks have passed.
    stop_all(&cluster).await;
    falsify(&cluster.members[0]);
    cluster.spawn_with(0, |member| member.line(&flags));
    cluster.spawn(1);
    cluster[0].logged("they differ from another member's").await;
    cluster.spawn(2);
    repaired(&cluster, 0, 1).await;
    cluster[0].logged("backed up a full snapshot").await;
    let objects = utl(["archive", "list", "--objects"]).arg(&archive).succeed().await;
    let first = objects.split_whitespace().find(|word| word.ends_with(".db")).expect("a snapshot");
    assert!(String::from_utf8_lossy(&fs::read(archive.join(first)).expect("a file")).contains(SOUND));
}

#[tokio::test]
#[ignore = "needs real etcd: ETCD_BIN"]
async fn member_among_etcd_peers_backs_up_a_snapshot_only_if_hash_kv_matches() {
    let mut cluster = three(|n, member| member.binary(if n == 0 { kontiki() } else { etcd("etcd") })).await;
    let flags = backup_flags(&cluster);
    // etcd remembers another hash for this revision, and a member that has restarted does not.
    cluster[0].ctl().line("compact --physical 2").succeed().await;
    cluster[0].stop().await;
    falsify(&cluster.members[0]);
    cluster.spawn_with(0, |member| member.line(&flags)).logged("they differ from another member's").await;
    cluster[0].stop().await;
    assert!(!cluster.log(0).contains("backed up a full snapshot"));
    replace_value(&cluster.members[0], WRONG, SOUND);
    cluster.spawn_with(0, |member| member.line(&flags)).logged("backed up a full snapshot").await;
    assert!(!cluster.log(0).contains("too few members"));
}

#[tokio::test]
async fn backup_delta_with_a_diverged_revision_is_treated_as_a_gap() {
    // Members that took over etcd's data have no state hash while one of them is down.
    let mut cluster = three(|_, member| member).await;
    let (id, _) = status(&cluster.members[0]).await;
    let flags = backup_flags(&cluster) + " --take-over-etcd --backup-max-lag=1s";
    stop_all(&cluster).await;
    export_all(&cluster).await;
    falsify_etcd(&cluster, 0);
    cluster.spawn_with(2, |member| member.flag("--take-over-etcd"));
    cluster.spawn_with(1, |member| member.line(&flags)).logged("backed up a full snapshot").await;
    for n in [2, 1] {
        cluster[n].stop().await;
    }
    cluster.spawn_with(1, |member| member.line(&flags).flag("--election-timeout=20000"));
    cluster.spawn_with(0, |member| member.line(&flags)).ready().await;
    cluster[1].ctl().line(&format!("move-leader {id:x}")).run().await;
    let txn = format!("value(\"k\") = \"{WRONG}\"\n\nput taken 1\n\n\n");
    cluster[0].ctl().arg("txn").stdin(txn).succeed().await;
    cluster[1].logged("has another revision than this member had").await;

    let time = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs_f64();
    let undo = cluster[1].ctl().line(&format!("undo k --timeline 1 --time @{time:.3} --archive"));
    let done = undo.arg(cluster.members[0].dir().join("archive")).run().await;
    assert!(done.out.contains("at revision 2, from") || done.err.contains("data differed"), "{done:?}");
}

#[tokio::test]
async fn continuous_compactions_do_not_prevent_a_backup_snapshot() {
    let mut cluster = three(|_, member| member).await;
    let flags = backup_flags(&cluster);
    cluster[0].stop().await;
    cluster.spawn_with(0, |member| member.line(&flags));
    let compact = async {
        let mut client = KvClient::new(cluster[1].channel());
        loop {
            let Ok(put) = client.put(pb::PutRequest { key: "other".into(), ..Default::default() }).await
            else {
                continue;
            };
            let revision = put.into_inner().header.expect("a header").revision;
            let _ = client.compact(pb::CompactionRequest { revision, physical: false }).await;
        }
    };
    tokio::select! { () = compact => {}, _ = cluster[0].logged("backed up a full snapshot") => {} }
    utl(["archive", "verify"]).arg(cluster.members[0].dir().join("archive")).succeed().await;
}
