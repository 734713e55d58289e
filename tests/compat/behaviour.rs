//! Successful calls of the methods for which the recorded sessions have none, or none with content to compare.
//!
//! Each scenario runs on Kontiki, and as an ignored test on a real etcd, so it asserts only what etcd does, too.

use std::path::Path;

use kontiki::wire::etcdserverpb::{
    self as pb, cluster_client::ClusterClient, downgrade_request::DowngradeAction,
    maintenance_client::MaintenanceClient,
};
use support::{
    cluster::Cluster,
    http,
    ports::free_url,
    process::{etcd, kontiki},
    server::Server,
    wait::{eventually, until},
};

/// Makes the two tests of each scenario, and [`METHODS`].
macro_rules! scenarios {
    ($($(#[$attribute:meta])* $name:ident: $($method:literal),+;)*) => {
        /// The methods that the scenarios call. A scenario fails if no member counts a successful call of one.
        pub const METHODS: &[&str] = &[$($($method),+),*];

        $(mod $name {
            use super::*;

            #[tokio::test]
            $(#[$attribute])*
            async fn on_kontiki() {
                assert_served(&$name(&kontiki()).await, &[$($method),+]).await;
            }

            #[tokio::test]
            #[ignore = "needs a real etcd"]
            async fn on_etcd() {
                assert_served(&$name(&etcd("etcd")).await, &[$($method),+]).await;
            }
        })*
    };
}

scenarios! {
    a_learner_joins_at_its_new_url_and_is_promoted:
        "/etcdserverpb.Cluster/MemberAdd",
        "/etcdserverpb.Cluster/MemberUpdate",
        "/etcdserverpb.Cluster/MemberPromote";
    a_removed_member_leaves_the_list_and_exits: "/etcdserverpb.Cluster/MemberRemove";
    leadership_moves_to_the_transferee: "/etcdserverpb.Maintenance/MoveLeader";
    the_hash_changes_with_a_write_and_not_with_a_read: "/etcdserverpb.Maintenance/Hash";
    #[ignore = "needs a real etcd"]
    a_downgrade_lowers_the_cluster_version: "/etcdserverpb.Maintenance/Downgrade";
}

async fn assert_served(cluster: &Cluster, methods: &[&str]) {
    for path in methods {
        let (service, method) = path[1..].split_once('/').expect("/SERVICE/METHOD");
        let labels = [r#"grpc_code="OK""#.to_owned(), format!("\"{service}\""), format!("\"{method}\"")];
        let counts = |line: &str| {
            line.starts_with("grpc_server_handled_total{")
                && labels.iter().all(|label| line.contains(label))
                && !line.ends_with(" 0")
        };
        until(&format!("no member counts a successful {path}"), async || {
            let mut pages = String::new();
            for n in (0..cluster.members.len()).filter(|n| cluster.is_running(*n)) {
                pages += &http::get(cluster[n].url(), "/metrics").await;
            }
            pages.lines().any(counts)
        })
        .await;
    }
}

/// Members that accept a change of the membership at once. No election interrupts a scenario on a busy machine.
async fn start(binary: &Path, count: usize) -> Cluster {
    let flags = "--strict-reconfig-check=false --election-timeout=3000";
    Cluster::new(count, |_, member| member.binary(binary).line(flags)).start().await
}

async fn status(server: &Server) -> pb::StatusResponse {
    let mut client = MaintenanceClient::new(server.channel());
    client.status(pb::StatusRequest {}).await.expect("Status").into_inner()
}

async fn id(server: &Server) -> u64 {
    status(server).await.header.expect("a header").member_id
}

/// The numbers of the leader and of a follower.
async fn leader_and_follower(cluster: &Cluster) -> (usize, usize) {
    let count = cluster.members.len();
    eventually("no member leads", async || {
        for n in 0..count {
            if status(&cluster[n]).await.leader == id(&cluster[n]).await {
                return Ok((n, (n + 1) % count));
            }
        }
        Err(cluster.tails())
    })
    .await
}

/// The peer URLs of a member, and whether it is a learner.
fn entry(members: &[pb::Member], id: u64) -> Option<(Vec<String>, bool)> {
    members.iter().find(|member| member.id == id).map(|member| (member.peer_ur_ls.clone(), member.is_learner))
}

async fn a_learner_joins_at_its_new_url_and_is_promoted(binary: &Path) -> Cluster {
    let mut cluster = start(binary, 1).await;
    let mut client = ClusterClient::new(cluster[0].channel());
    cluster[0].ctl().line("put key value").succeed().await;

    let unused = vec![free_url("http")];
    let request = pb::MemberAddRequest { peer_ur_ls: unused.clone(), is_learner: true };
    let added = client.member_add(request).await.expect("MemberAdd").into_inner();
    let id = added.member.expect("the new member").id;
    assert_eq!((added.members.len(), entry(&added.members, id)), (2, Some((unused, true))));

    let n = cluster.add(|member| member.binary(binary).flag("--initial-cluster-state=existing"));
    let urls = vec![cluster.members[n].peer_url.clone()];
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: urls.clone() };
    let updated = client.member_update(request).await.expect("MemberUpdate").into_inner();
    assert_eq!((updated.members.len(), entry(&updated.members, id)), (2, Some((urls.clone(), true))));

    cluster.spawn(n).ready().await;
    assert!(status(&cluster[n]).await.is_learner);
    // It is refused until the learner has caught up.
    let promote = async || client.member_promote(pb::MemberPromoteRequest { id }).await;
    let promoted = eventually("MemberPromote", promote).await.into_inner();
    assert_eq!((promoted.members.len(), entry(&promoted.members, id)), (2, Some((urls, false))));
    until("it stays a learner", async || !status(&cluster[n]).await.is_learner).await;
    // A learner would refuse a linearizable read.
    assert_eq!(cluster[n].ctl().line("get key").succeed().await, "key\nvalue\n");
    cluster
}

async fn a_removed_member_leaves_the_list_and_exits(binary: &Path) -> Cluster {
    let cluster = start(binary, 3).await;
    let (leader, follower) = leader_and_follower(&cluster).await;
    let id = id(&cluster[follower]).await;
    let mut client = ClusterClient::new(cluster[leader].channel());
    let removed = client.member_remove(pb::MemberRemoveRequest { id }).await.expect("MemberRemove");
    let members = removed.into_inner().members;
    assert_eq!((members.len(), entry(&members, id)), (2, None));
    cluster[follower].exited().await;
    let listed = client.member_list(pb::MemberListRequest { linearizable: true }).await.expect("MemberList");
    assert_eq!(listed.into_inner().members, members);
    cluster
}

async fn leadership_moves_to_the_transferee(binary: &Path) -> Cluster {
    let cluster = start(binary, 2).await;
    let (leader, follower) = leader_and_follower(&cluster).await;
    let (before, target_id) = (status(&cluster[leader]).await, id(&cluster[follower]).await);
    let mut client = MaintenanceClient::new(cluster[leader].channel());
    client.move_leader(pb::MoveLeaderRequest { target_id }).await.expect("MoveLeader");
    let after = status(&cluster[leader]).await;
    assert_eq!(after.leader, target_id);
    until("the term stays", async || status(&cluster[leader]).await.raft_term > before.raft_term).await;
    cluster
}

/// `Hash` covers the whole backend, so its value is not etcd's.
async fn the_hash_changes_with_a_write_and_not_with_a_read(binary: &Path) -> Cluster {
    let cluster = start(binary, 1).await;
    let mut client = MaintenanceClient::new(cluster[0].channel());
    let mut hash = async || {
        let response = client.hash(pb::HashRequest {}).await.expect("Hash").into_inner();
        (response.header.expect("a header").revision, response.hash)
    };
    // A new member still writes its cluster and storage versions.
    let before = eventually("reads change the hash", async || {
        let before = hash().await;
        cluster[0].ctl().line("get key").succeed().await;
        if hash().await == before { Ok(before) } else { Err(before.1) }
    })
    .await;
    cluster[0].ctl().line("put key value").succeed().await;
    let after = hash().await;
    assert_eq!((before.0, after.0), (1, 2));
    assert_ne!(before.1, after.1);
    cluster
}

/// Only a cluster that came from a later etcd has a version that Kontiki can lower.
async fn a_downgrade_lowers_the_cluster_version(binary: &Path) -> Cluster {
    let mut cluster = start(&etcd("etcd"), 1).await;
    let url = cluster[0].url().to_owned();
    let reaches = async |version: &str| {
        let wanted = format!(r#""etcdcluster":"{version}""#);
        until(&wanted, async || http::get(&url, "/version").await.contains(&wanted)).await;
    };
    reaches("3.7.0").await;
    if binary == kontiki() {
        cluster[0].stop().await;
        cluster.spawn_with(0, |member| member.binary(binary).flag("--take-over-etcd")).ready().await;
    }
    let mut client = MaintenanceClient::new(cluster[0].channel());
    for action in [DowngradeAction::Validate, DowngradeAction::Enable] {
        let request = pb::DowngradeRequest { action: action.into(), version: "3.6".into() };
        let response = client.downgrade(request).await.expect("Downgrade").into_inner();
        assert_eq!(response.version, "3.7", "{action:?}");
    }
    reaches("3.6.0").await;
    cluster
}
