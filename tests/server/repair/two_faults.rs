//! Tests repairs on real members when faults combine: damage on several members, damage while another member is down,
//! and damage together with a one-time flag such as `--force-new-cluster`.

use std::{fs, os::unix::fs::FileExt as _, process::Command, time::SystemTime};

use serde_json::json;
use support::{
    cluster::Cluster,
    http,
    process::utl,
    server::Member,
    wait::{eventually, until},
};

use super::{Load, SOUND, checkpointed, files, flip, flip_log, repaired, three, value};

/// Returns the byte offset of `text` in the member's only WAL segment.
fn offset_of(member: &Member, text: &str) -> usize {
    let bytes = fs::read(&files(&member.data_dir.join("member/wal"), ".wal")[0]).expect("a segment");
    bytes.windows(text.len()).position(|part| part == text.as_bytes()).expect("it is in the log")
}

fn damage_backend(member: &Member) {
    flip(&files(&member.data_dir.join("member/kontiki"), "CURRENT")[0], 3).expect("a file");
}

#[tokio::test]
async fn wal_damage_in_applied_entries_is_repaired_without_other_members() {
    let mut cluster = three(|_, member| member.line("--corrupt-check-time=200ms")).await;
    cluster[2].stop().await;
    cluster.members.iter().for_each(|member| flip_log(member, 300));
    for n in [0, 1] {
        checkpointed(&cluster[n]).await;
        assert_eq!(http::metric(cluster[n].url(), "kontiki_repairs_total").await, Some(1.0));
    }
    cluster[0].ctl().line("put after the-checkpoint").succeed().await;
    for n in [0, 1] {
        cluster[n].kill();
        utl(["verify"]).arg(&cluster.members[n].data_dir).succeed().await;
    }
    checkpointed(cluster.spawn(2)).await;
    cluster.spawn(0);
    cluster.spawn(1);
    Load::start(&cluster).finish(&cluster).await;
    assert!(cluster[2].ctl().line("get after").succeed().await.contains("the-checkpoint"));
}

#[tokio::test]
async fn two_members_with_damaged_backends_accept_writes_and_are_both_repaired() {
    let mut cluster = three(|_, member| member.line("--corrupt-check-time=500ms")).await;
    cluster[2].stop().await;
    for n in [0, 1] {
        damage_backend(&cluster.members[n]);
        cluster[n].logged("goes on serving").await;
        assert_eq!(http::metric(cluster[n].url(), "kontiki_check_damaged").await, Some(1.0));
    }
    let load = Load::start(&cluster);
    load.advance(5).await;
    cluster.spawn(2);
    for n in [0, 1] {
        repaired(&cluster, n, 1).await;
    }
    load.finish(&cluster).await;
}

#[tokio::test]
async fn a_member_that_has_lost_its_last_write_stays_out_until_it_is_repaired() {
    let mut cluster = three(|_, member| member).await;
    let n = (cluster.leader().await + 1) % 3;
    let without_repair = |member: Member| member.line("--auto-repair=false");
    cluster[n].ctl().line("put last the-last-write").succeed().await;
    cluster[n].kill();
    // Simulate a disk that dropped that write and the commit index after it.
    let member = cluster.members[n].data_dir.join("member");
    let segment = files(&member.join("wal"), ".wal").remove(0);
    let mut bytes = fs::read(&segment).expect("a segment");
    bytes[offset_of(&cluster.members[n], "the-last-write")..].fill(0);
    fs::write(&segment, bytes).and_then(|()| fs::remove_file(member.join("kontiki-wal-end"))).expect("files");
    cluster.spawn_with(n, without_repair).logged("had acknowledged index").await;
    cluster[n].exited().await;

    // Kill the others, so that no leader can reveal the lost entry again.
    (1..3).for_each(|step| cluster[(n + step) % 3].kill());
    assert_eq!(cluster.spawn_with(n, without_repair).exited().await.code(), Some(1));
    cluster[n].logged_all(&["had acknowledged index", "add it again"]).await;
    cluster.spawn_all();
    repaired(&cluster, n, 1).await;
    assert!(cluster[n].ctl().line("get last").succeed().await.contains("the-last-write"));
}

#[tokio::test]
async fn member_that_reached_the_repair_limit_still_serves_if_it_can() {
    let mut cluster = three(|_, member| member).await;
    cluster[2].stop().await;
    cluster[1].kill();
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs();
    for (name, text) in [
        ("repairs.json", json!({"repairs": 3, "times": [now, now, now]})),
        (
            "repairing.json",
            json!({"condition": "withdrawn", "cause": "a read", "contacts": [], "can_run": false, "moved": false}),
        ),
    ] {
        fs::write(cluster.members[2].data_dir.join("member").join(name), text.to_string()).expect("a file");
    }
    cluster.spawn(2).logged("after 3 repairs").await;
    cluster[2].ready().await;
    cluster[0].ctl().line("put with-a quorum").succeed().await;
}

#[tokio::test]
async fn flipped_bit_in_the_last_wal_write_is_corruption_not_a_torn_write() {
    // With these long ticks, no commit index is written after the entry.
    let member = Member::new().line("--heartbeat-interval=5000 --election-timeout=50000");
    let server = member.start().await;
    server.ctl().line("put last the-last-write").succeed().await;
    server.kill();
    flip_log(&member, offset_of(&member, "the-last-write") as u64);
    member.spawn().logged_all(&["fatal", "the WAL is corrupt"]).await;
}

#[tokio::test]
async fn repair_does_not_reapply_force_new_cluster() {
    let mut cluster = Cluster::new(1, |_, member| member).start().await;
    cluster[0].ctl().args(["put", "k", SOUND]).succeed().await;
    cluster[0].stop().await;
    let flags = "--corrupt-check-time=500ms --strict-reconfig-check=false";
    cluster.spawn_with(0, |member| member.env("ETCD_FORCE_NEW_CLUSTER", "true").line(flags)).ready().await;
    for _ in 0..2 {
        let n = cluster.add(|member| member.line("--initial-cluster-state=existing"));
        let add = format!("member add m{n} --peer-urls={}", cluster.members[n].peer_url);
        eventually("the member is added", async || cluster[0].ctl().line(&add).run().await.result()).await;
        cluster.spawn(n).ready().await;
    }
    for count in [1, 2] {
        damage_backend(&cluster.members[0]);
        repaired(&cluster, 0, count).await;
    }
    until("three members", async || {
        cluster[0].ctl().line("member list").run().await.out.lines().count() == 3
    })
    .await;
    assert_eq!(value(&cluster, 2).await, SOUND);
}

#[tokio::test]
async fn zeroed_synced_wal_page_is_corruption_unless_the_directory_is_a_copy() {
    let member = Member::new();
    let server = member.start().await;
    for n in 0..6 {
        server.ctl().line(&format!("put k write-{n}")).succeed().await;
    }
    server.kill();
    let segment = files(&member.data_dir.join("member/wal"), ".wal").remove(0);
    let (from, file) = (offset_of(&member, "write-1"), fs::File::options().write(true).open(segment));
    file.and_then(|file| file.write_all_at(&[0; 4096], from as u64)).expect("a segment");
    member.spawn().logged_all(&["fatal", "the WAL is corrupt", "has zeros"]).await;
    assert!(utl(["verify"]).arg(&member.data_dir).run().await.result().is_err());

    // `cp` of a running member also produces this state, if it copies the WAL first.
    let (mark, copy) = (member.data_dir.join("member/kontiki-wal-end"), member.dir().join("copy"));
    fs::copy(&mark, &copy).and_then(|_| fs::rename(&copy, &mark)).expect("a copy");
    assert!(member.start().await.ctl().line("get k").succeed().await.contains("write-0"));
}

#[tokio::test]
async fn member_exits_unrepaired_if_peers_have_lost_its_committed_entries() {
    let mut cluster = three(|_, member| member).await;
    let backup = |member: &Member| member.dir().join("older");
    // This member leads throughout, so the others can't reuse the term of its write.
    let n = cluster.leader().await;
    let others = [(n + 1) % 3, (n + 2) % 3];
    for other in others {
        cluster[other].stop().await;
        let member = &cluster.members[other];
        let copied = Command::new("cp").arg("-a").arg(&member.data_dir).arg(backup(member)).status();
        assert!(copied.expect("cp runs").success());
        cluster.spawn(other).ready().await;
    }
    cluster[n].ctl().line("put only here").succeed().await;
    others.into_iter().for_each(|other| cluster[other].kill());
    // A clean stop persists the member's commit index.
    cluster[n].stop().await;
    for other in others {
        let (dir, older) = (&cluster.members[other].data_dir, backup(&cluster.members[other]));
        fs::remove_dir_all(dir).and_then(|()| fs::rename(older, dir)).expect("directories");
        cluster.spawn(other);
    }
    // Write until the others' logs are longer than the stopped member's.
    for _ in 0..10 {
        eventually("a write", async || cluster[others[0]].ctl().line("put k v").run().await.result()).await;
    }
    assert_eq!(cluster.spawn(n).exited().await.code(), Some(1));
    cluster[n].logged_all(&["fatal", "diverged"]).await;
    assert!(!cluster.members[n].data_dir.join("damaged-1").exists());
}
