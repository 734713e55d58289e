//! Tests membership changes and recovery with real processes: catching up by snapshot, replacing a member, rebuilding a
//! lost backend, promoting a learner, and `--force-new-cluster`.

use std::{fs, path::Path, sync::Arc};

use kontiki::wire::etcdserverpb as pb;
use support::process::kontiki;

use super::{
    cluster::{Cluster, Contact, describe, retried},
    verify,
};

/// Server flags that make snapshots so frequent that a member needs one after it misses [`MANY`] writes.
const OPTIONS: [&str; 4] = ["--snapshot-count", "50", "--experimental-snapshot-catchup-entries", "10"];
const MANY: usize = 120;

/// Puts `MANY` keys under `prefix` through one member, and returns the revision of the last put.
async fn write_many(contact: &Contact, prefix: &str) -> i64 {
    let mut revision = 0;
    for number in 0..MANY {
        let key = format!("{prefix}/{number}");
        let request = pb::PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
        let answer = retried(|| {
            let mut client = contact.kv();
            let request = request.clone();
            async move { client.put(request).await }
        });
        revision = answer.await.header.expect("an answer has a header").revision;
    }
    revision
}

/// Returns the total number of keys, by a linearizable read.
async fn count(contact: &Contact) -> i64 {
    let request = pb::RangeRequest {
        key: b"\0".as_slice().into(),
        range_end: b"\0".as_slice().into(),
        count_only: true,
        ..Default::default()
    };
    retried(|| {
        let mut client = contact.kv();
        let request = request.clone();
        async move { client.range(request).await }
    })
    .await
    .count
}

async fn add(contact: &Contact, peer_url: &str, is_learner: bool) -> u64 {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url.to_owned()], is_learner };
    let answer = retried(|| {
        let mut client = contact.cluster();
        let request = request.clone();
        async move { client.member_add(request).await }
    });
    answer.await.member.expect("an answer has the member").id
}

async fn remove(contact: &Contact, id: u64) {
    retried(|| {
        let mut client = contact.cluster();
        async move { client.member_remove(pb::MemberRemoveRequest { id }).await }
    })
    .await;
}

/// Waits until a member has applied a revision.
async fn caught_up(contact: &Contact, revision: i64) {
    let answer = retried(|| {
        let mut client = contact.kv();
        async move { client.range(pb::RangeRequest { key: "none".into(), ..Default::default() }).await }
    });
    assert!(answer.await.header.expect("an answer has a header").revision >= revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_catch_up_replacement_promotion_and_forced_restart() {
    let mut cluster = Cluster::new(describe(3, &OPTIONS, None), Arc::default());
    cluster.start_all();
    cluster.ready().await;
    let contacts = cluster.contacts();
    write_many(&contacts[0], "first").await;

    // Member 2 misses so many writes that the others compact the entries that it needs.
    cluster.kill(2).await;
    let revision = write_many(&contacts[1], "second").await;
    cluster.start(2, &[0, 1, 2], &[]);
    cluster.ready().await;
    caught_up(&contacts[2], revision).await;
    verify::same_hash(&cluster, &[0, 1, 2], revision).await;

    // Member 2 loses its disk, so it is removed and added again.
    let old = cluster.member_list(0).await.into_iter().find(|m| m.name == "m2").expect("it is a member");
    cluster.kill(2).await;
    fs::remove_dir_all(cluster.data_dir(2)).expect("its directory can be removed");
    remove(&contacts[0], old.id).await;
    let revision = write_many(&contacts[0], "third").await;
    let new = add(&contacts[0], &contacts[2].peer_url, false).await;
    assert_ne!(new, old.id);
    cluster.start(2, &[0, 1, 2], &["--initial-cluster-state", "existing"]);
    cluster.ready().await;
    caught_up(&contacts[2], revision).await;
    verify::same_hash(&cluster, &[0, 1, 2], revision).await;

    lose_backend(&mut cluster).await;
    add_and_promote_learner(&mut cluster).await;
    cluster.kill(0).await;
    let revision = write_many(&contacts[2], "fifth").await;
    cluster.start(0, &[0, 1, 2], &[]);
    cluster.ready().await;
    caught_up(&contacts[0], revision).await;
    verify::same_hash(&cluster, &[0, 1, 2, 3], revision).await;
    assert_eq!(count(&contacts[0]).await, 5 * MANY as i64);
    force_new_cluster(&mut cluster).await;
    cluster.assert_no_panic();
}

/// Checks a member that joined by snapshot and then loses its backend. Its log begins at the snapshot, so it can't
/// rebuild the backend and must fetch it from a peer.
async fn lose_backend(cluster: &mut Cluster) {
    cluster.kill(2).await;
    let dir = cluster.data_dir(2).to_owned();
    let (tables, aside) = (dir.join("member/kontiki"), dir.join("aside"));
    fs::rename(&tables, &aside).expect("it can be moved");
    cluster.start_binary(kontiki(), 2, &[0, 1, 2], &["--auto-repair=false"]);
    let (code, log) = cluster.ended(2).await;
    assert_eq!(code, Some(1), "{log}");
    assert!(
        log.contains("put the backend directory back if you can. If the other members are healthy and have a quorum, remove"),
        "{log}"
    );
    assert!(!tables.exists(), "a start that refuses creates no database");
    // The source of a repair must run this release, too.
    cluster.kill(0).await;
    for at in [0, 2] {
        cluster.start_binary(kontiki(), at, &[0, 1, 2], &[]);
    }
    cluster.ready().await;
    assert!(dir.join("damaged-1/member/wal").is_dir());
}

/// Adds a fourth member as a learner, kills and restarts it, and promotes it to a voter.
async fn add_and_promote_learner(cluster: &mut Cluster) {
    let at = cluster.add_member(&OPTIONS);
    let contact = cluster.members[at].contact.clone();
    let id = add(&cluster.members[0].contact, &contact.peer_url, true).await;
    cluster.start(at, &[0, 1, 2, at], &["--initial-cluster-state", "existing"]);
    cluster.ready().await;
    cluster.kill(at).await;
    let revision = write_many(&cluster.members[1].contact, "fourth").await;
    cluster.start(at, &[0, 1, 2, at], &[]);
    cluster.ready().await;
    let promoted = retried(|| {
        let mut client = cluster.members[1].contact.cluster();
        async move { client.member_promote(pb::MemberPromoteRequest { id }).await }
    })
    .await;
    assert!(promoted.members.iter().all(|m| !m.is_learner), "{promoted:?}");
    caught_up(&contact, revision).await;
    verify::same_hash(cluster, &[0, 1, 2, at], revision).await;
}

/// Kills all members, and checks that `--force-new-cluster` on a copy of the leader's data directory keeps every
/// acknowledged write.
async fn force_new_cluster(cluster: &mut Cluster) {
    let leader = cluster.processes.leader().await;
    write_many(&cluster.members[leader].contact, "last").await;
    // Kill the leader before its next tick, which would write the commit index to disk.
    cluster.kill(leader).await;
    for at in (0..cluster.members.len()).filter(|at| *at != leader) {
        cluster.kill(at).await;
    }
    let at = cluster.add_member(&OPTIONS);
    copy(cluster.data_dir(leader), cluster.data_dir(at));
    let contact = cluster.members[at].contact.clone();
    for options in [&["--force-new-cluster"][..], &[]] {
        cluster.start(at, &[at], options);
        cluster.ready().await;
        let members = cluster.member_list(at).await;
        assert_eq!(members.len(), 1, "{members:?}");
        let before = count(&contact).await;
        // The leader's log has every acknowledged write, including those just before the kill.
        assert!(before >= 6 * MANY as i64, "{before} keys are left");
        write_many(&contact, &format!("alone/{}", options.len())).await;
        assert_eq!(count(&contact).await, before + MANY as i64);
        cluster.kill(at).await;
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory can be made");
    for entry in fs::read_dir(from).expect("it can be listed") {
        let entry = entry.expect("it can be listed");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("it has a type").is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("a file can be copied");
        }
    }
}
