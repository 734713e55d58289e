//! Tests successful calls of the gRPC methods that the random sessions in `generated` never call successfully, or never
//! with a response worth comparing.
//!
//! Each scenario runs on real Kontiki members, and as an ignored test on a real etcd, which shows that etcd behaves the
//! same.

use std::path::Path;

use kontiki::wire::{
    etcdserverpb::{
        self as pb, auth_client::AuthClient, cluster_client::ClusterClient,
        downgrade_request::DowngradeAction, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
    },
    v3electionpb::{
        CampaignRequest, LeaderRequest, LeaderResponse, ProclaimRequest, election_client::ElectionClient,
    },
};
use support::{
    cluster::Cluster,
    http,
    ports::free_url,
    process::{etcd, kontiki},
    server::Server,
    wait::{eventually, until, within},
};

/// Defines two tests for each scenario, one on Kontiki and one on etcd, and the constant [`METHODS`].
macro_rules! scenarios {
    ($($(#[$attribute:meta])* $name:ident: $($method:literal),+;)*) => {
        /// The gRPC methods that the scenarios call successfully. [`assert_served`] confirms each call in the members'
        /// metrics.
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
    hash_kv_at_a_compaction_revision_is_the_hash_before_compacting: "/etcdserverpb.Maintenance/HashKV";
    revoking_a_permission_or_role_leaves_the_others_in_force:
        "/etcdserverpb.Auth/RoleRevokePermission",
        "/etcdserverpb.Auth/UserRevokeRole";
    a_proclaimed_value_is_read_and_observed:
        "/v3electionpb.Election/Proclaim",
        "/v3electionpb.Election/Leader",
        "/v3electionpb.Election/Observe";
    #[ignore = "needs a real etcd"]
    a_downgrade_lowers_the_cluster_version: "/etcdserverpb.Maintenance/Downgrade";
}

async fn assert_served(cluster: &Cluster, methods: &[&str]) {
    for path in methods {
        let (service, method) = path[1..].split_once('/').expect("/SERVICE/METHOD");
        // `Observe` ends only when it is canceled.
        let success = if method == "Observe" { "grpc_server_msg_sent_total{" } else { r#"grpc_code="OK""# };
        let parts = [success.to_owned(), format!("\"{service}\""), format!("\"{method}\"")];
        let counts = |line: &str| parts.iter().all(|part| line.contains(part)) && !line.ends_with(" 0");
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

/// Starts `count` members of `binary` that accept membership changes immediately. A long election timeout keeps
/// elections from interrupting a scenario on a busy machine.
async fn start(binary: &Path, count: usize) -> Cluster {
    let flags = "--strict-reconfig-check=false --election-timeout=3000 --bcrypt-cost=4";
    Cluster::new(count, |_, member| member.binary(binary).line(flags)).start().await
}

async fn status(server: &Server) -> pb::StatusResponse {
    let mut client = MaintenanceClient::new(server.channel());
    client.status(pb::StatusRequest {}).await.expect("Status").into_inner()
}

async fn id(server: &Server) -> u64 {
    status(server).await.header.expect("a header").member_id
}

/// Returns the positions in `cluster` of the leader and of one follower.
async fn leader_and_follower(cluster: &Cluster) -> (usize, usize) {
    let leader = cluster.leader().await;
    (leader, (leader + 1) % cluster.members.len())
}

/// Returns the peer URLs of the member `id` and whether it is a learner, or `None` if `members` does not list it.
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
    // The promotion is rejected until the learner has caught up.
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

/// Checks that `Hash` changes only with writes. It covers the whole backend, so its value differs between Kontiki and
/// etcd and is not compared.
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

async fn hash_kv_at_a_compaction_revision_is_the_hash_before_compacting(binary: &Path) -> Cluster {
    let cluster = start(binary, 1).await;
    let writes =
        ["put a 1", "put b 1", "put a 2", "del b", "put c 1", "put a 3", "del a", "del c", "put d 1"];
    for line in writes.into_iter().chain(["compaction 5 --physical", "compaction 7 --physical", "defrag"]) {
        cluster[0].ctl().line(line).succeed().await;
    }
    let mut client = MaintenanceClient::new(cluster[0].channel());
    for (revision, expected) in [
        (5, Some((1_416_966_122, -1))),
        (6, None),
        (7, Some((643_951_048, 5))),
        (0, Some((1_837_925_556, 7))),
    ] {
        let response =
            client.hash_kv(pb::HashKvRequest { revision }).await.ok().map(tonic::Response::into_inner);
        assert_eq!(response.map(|found| (found.hash, found.compact_revision)), expected, "{revision}");
    }
    cluster
}

async fn revoking_a_permission_or_role_leaves_the_others_in_force(binary: &Path) -> Cluster {
    let cluster = start(binary, 1).await;
    let ctl = |line: &str| cluster[0].ctl().line(line);
    for line in [
        "user add root:secret",
        "user add ann:secret",
        "role add first",
        "role add second",
        "role grant-permission first read a",
        "role grant-permission first read b",
        "role grant-permission second read c",
        "user grant-role ann first",
        "user grant-role ann second",
    ] {
        ctl(line).succeed().await;
    }
    let mut client = AuthClient::new(cluster[0].channel());
    let request =
        pb::AuthRoleRevokePermissionRequest { role: "first".into(), key: "a".into(), ..Default::default() };
    let revoked = client.role_revoke_permission(request).await.expect("RoleRevokePermission");
    assert_eq!(revoked.into_inner().header.map(|header| header.revision), Some(1));
    let request = pb::AuthUserRevokeRoleRequest { name: "ann".into(), role: "second".into() };
    let revoked = client.user_revoke_role(request).await.expect("UserRevokeRole");
    assert_eq!(revoked.into_inner().header.map(|header| header.revision), Some(1));

    ctl("auth enable").succeed().await;
    ctl("--user=ann:secret get b").succeed().await;
    for key in ["a", "c"] {
        let refused = ctl("--user=ann:secret get").arg(key).run().await;
        assert!(refused.err.ends_with("Error: etcdserver: permission denied\n"), "{key}: {refused:?}");
    }
    cluster
}

async fn a_proclaimed_value_is_read_and_observed(binary: &Path) -> Cluster {
    let cluster = start(binary, 1).await;
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
    LeaseClient::new(cluster[0].channel()).lease_grant(grant).await.expect("LeaseGrant");
    let mut client = ElectionClient::new(cluster[0].channel());
    let campaign = CampaignRequest { name: "e".into(), lease: 7, value: "first".into() };
    let leader = client.campaign(campaign).await.expect("Campaign").into_inner().leader;
    let shown = |response: LeaderResponse| {
        let kv = response.kv.expect("a leader").decode_kv().expect("a key-value");
        (kv.key, kv.value, kv.modified.0)
    };
    let election = LeaderRequest { name: "e".into() };
    let mut observed = client.observe(election.clone()).await.expect("Observe").into_inner();
    let mut next = async || within("Observe", observed.message()).await.expect("Observe").map(shown);
    assert_eq!(next().await, Some(("e/7".into(), "first".into(), 2)));

    let proclaimed = client.proclaim(ProclaimRequest { leader, value: "second".into() }).await;
    assert_eq!(proclaimed.expect("Proclaim").into_inner().header.map(|header| header.revision), Some(3));
    let current = shown(client.leader(election).await.expect("Leader").into_inner());
    assert_eq!(current, ("e/7".into(), "second".into(), 3));
    assert_eq!(next().await, Some(current));
    cluster
}

/// Checks that `Downgrade` lowers the cluster version. The cluster starts on etcd 3.7, because only a cluster that came
/// from a later etcd has a version that Kontiki can lower.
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
