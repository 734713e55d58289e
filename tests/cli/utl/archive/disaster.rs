//! Tests continuous backup in disasters, with real processes: all disks are lost, the object store is unavailable, or
//! objects are damaged or missing.

use std::{cell::Cell, fs, sync::Arc};

use futures_util::future::join_all;
use serde_json::Value;
use support::{
    cluster::Cluster,
    http::metric,
    s3::SECRET_KEY,
    server::{Member, Server},
    wait::until,
};

use super::store::{Store, hash, put};

super::with_each_store! {
    cluster_that_lost_all_disks_is_restored_to_a_chosen_revision
    writes_continue_during_a_backup_store_outage
    damaged_or_missing_object_is_reported_with_last_restorable_revision
}

/// Writes with four clients until `meanwhile` completes, and then 20 more times with each. Returns the highest revision
/// written.
async fn under_load(servers: &[Arc<Server>], meanwhile: impl Future<Output = ()>) -> i64 {
    let done = Cell::new(false);
    let client = async |(number, server): (usize, &Arc<Server>)| {
        let (mut left, mut revision) = (20, 0);
        while left > 0 {
            revision = put(server, &format!("load/{number}/{}", revision % 50), revision.to_string()).await;
            left -= i32::from(done.get());
        }
        revision
    };
    let clients = join_all(servers.iter().cycle().take(4).enumerate().map(client));
    let (revisions, ()) = tokio::join!(clients, async {
        meanwhile.await;
        done.set(true);
    });
    revisions.into_iter().max().expect("there are clients")
}

async fn leases_users_and_roles(server: &Server) -> Vec<String> {
    let mut all = Vec::new();
    for line in ["get leased -w fields", "lease list", "user list", "user get one", "role get reader"] {
        let printed = server.ctl().line(line).succeed().await;
        let of_header = |line: &&str| {
            ["ClusterID", "MemberID", "\"Revision", "RaftTerm"].iter().any(|name| line.contains(name))
        };
        all.extend(printed.lines().filter(|line| !of_header(line)).map(String::from));
    }
    all
}

async fn cluster_that_lost_all_disks_is_restored_to_a_chosen_revision(store: Store) {
    let mut cluster =
        Cluster::new(3, |_, member| store.member(member).line("--bcrypt-cost=4 --log-level=debug"))
            .start()
            .await;
    store.has(1, put(&cluster[0], "first", "key").await).await;
    let mut servers = Vec::from([0, 1, 2].map(|n| cluster[n].clone()));
    let roles = join_all(servers.iter().map(|server| metric(server.url(), "etcd_server_is_leader"))).await;
    let leader = servers.remove(roles.iter().position(|role| *role == Some(1.0)).expect("there is a leader"));
    let ctl = async |line: &str| servers[0].ctl().line(line).succeed().await;

    let mut lease = String::new();
    under_load(&servers, async {
        lease = ctl("lease grant 5000").await.split_whitespace().nth(1).expect("lease ID granted").to_owned();
        ctl(&format!("put --lease {lease} leased value")).await;
        ctl("role add reader").await;
        ctl("role grant-permission reader --prefix=true read load/").await;
        ctl("user add one:secret").await;
        ctl("user grant-role one reader").await;
        ctl("compaction 3").await;
        leader.kill();
    })
    .await;
    let (before, mut chosen) = (leases_users_and_roles(&servers[0]).await, 0);
    let last = under_load(&servers, async {
        chosen = put(&servers[0], "chosen", "moment").await;
        for mistake in ["del --prefix load/", "user delete one", &format!("lease revoke {lease}")] {
            ctl(mistake).await;
        }
    })
    .await;
    let (at_chosen, at_last) = (hash(&servers[0], chosen).await, hash(&servers[0], last).await);
    assert_eq!(store.has(1, last).await.len(), 1, "the change of the leader has left a gap");

    for n in 0..3 {
        cluster[n].kill();
        fs::remove_dir_all(&cluster.members[n].data_dir).expect("it is there");
    }
    store.utl("verify").succeed().await;
    let history = store.objects(1).await;
    for member in &cluster.members {
        let Member { name, peer_url, data_dir, initial_cluster, .. } = member;
        let all = initial_cluster.as_ref().expect("the list of members");
        // With the old token, the new cluster has the old one's id.
        let flags = format!(
            "--name {name} --initial-cluster {all} --initial-advertise-peer-urls {peer_url} --data-dir"
        );
        let done = store.utl(&format!("restore --revision {chosen}")).line(&flags).arg(data_dir).run().await;
        assert!(
            done.out.contains(&format!(", {chosen}, ")) && done.err.contains(&format!("--revision {chosen}")),
            "{done:?}"
        );
        assert_eq!(fs::read_dir(member.dir()).expect("it is there").count(), 1, "temporary files are left");
    }
    cluster = cluster.start().await;
    for n in 0..3 {
        assert_eq!(hash(&cluster[n], chosen).await, at_chosen);
        assert_eq!(leases_users_and_roles(&cluster[n]).await, before);
    }
    assert_eq!(put(&cluster[0], "another", "future").await, chosen + 1);

    store.has(2, chosen + 1).await;
    assert_eq!(store.hash("--timeline 2").await, hash(&cluster[0], chosen + 1).await);
    assert_eq!(store.objects(1).await, history);
    assert_eq!(store.hash("--timeline 1").await, at_last);
    store.utl("verify").succeed().await;
    assert_eq!(cluster[0].ctl().line("alarm list").succeed().await, "");
    assert!((0..3).all(|n| !cluster.log(n).contains(SECRET_KEY)));
}

async fn writes_continue_during_a_backup_store_outage(store: Store) {
    let server = Arc::new(store.member(Member::new()).start().await);
    store.has(1, put(&server, "first", "key").await).await;
    store.begin_outage();
    let during = under_load(std::slice::from_ref(&server), async {
        until("the metric shows the lag", async || metric(server.url(), LAG).await > Some(1.0)).await;
        server.logged("continuous backup failed").await;
    })
    .await;
    store.end_outage();
    let last = put(&server, "last", "key").await;
    assert_eq!(store.has(1, last).await.len(), 1, "there is a gap:\n{}", server.log());
    assert_eq!(store.hash(&format!("--revision {during}")).await, hash(&server, during).await);

    // An unavailable store does not keep a member from starting or stopping either.
    store.begin_outage();
    server.kill();
    let server = server.member.start().await;
    put(&server, "after", "a restart").await;
    server.stop().await;
}

const LAG: &str = "kontiki_backup_age_seconds";

async fn damaged_or_missing_object_is_reported_with_last_restorable_revision(store: Store) {
    let server = store.member(Member::new()).start().await;
    store.has(1, 1).await;
    let mut hashes = Vec::new();
    for revision in 2..=5 {
        store.has(1, put(&server, "key", revision.to_string()).await).await;
        hashes.push(hash(&server, revision).await);
    }
    server.kill();
    let objects = store.objects(1).await;
    let first = |kind: &str, revision: i64| -> (&str, usize) {
        let is_meant = |object: &&Value| object["kind"] == kind && object["revision"] == revision;
        let object = objects.iter().find(is_meant).unwrap_or_else(|| panic!("{objects:#?}"));
        (object["name"].as_str().expect("a name"), object["size"].as_u64().expect("a size") as usize)
    };
    let output = store.path("never.db");
    let fails = async |line: &str, parts: &[&str]| {
        let done = store.utl(line).run().await;
        let said = done.out.clone() + &done.err;
        assert!(done.code == Some(1) && parts.iter().all(|part| said.contains(part)), "{line}: {done:?}");
        assert!(!output.exists() && !store.path("never.db.archive.part").exists());
    };
    let restore = format!("restore --output={}", output.display());
    fails(&format!("{restore} --revision 6"), &["can be restored is revision 5 at"]).await;

    let (delta, bytes) = first("delta", 4);
    store.replace(delta, Some(&vec![7; bytes])).await;
    for line in ["verify", &restore] {
        fails(line, &[&format!("{delta} is damaged"), "can be restored is revision 3 at"]).await;
    }
    assert_eq!(store.hash("--revision 3").await, hashes[1]);

    store.replace(delta, None).await;
    for line in ["verify", &restore] {
        fails(line, &["the entries", "can be restored is revision 3 at"]).await;
    }
    assert_eq!(store.hash("--revision 2").await, hashes[0]);

    let (snapshot, bytes) = first("snapshot", 1);
    store.replace(snapshot, Some(&vec![7; bytes])).await;
    for line in ["verify", &format!("{restore} --revision 2")] {
        fails(line, &[&format!("{snapshot} is damaged"), "nothing can be restored"]).await;
    }
}
