//! Tests, with real processes, how a new member joins when its peers have different member lists, because one of them
//! missed the member's addition or removal.

use std::{convert::identity, fs, net::TcpStream};

use serde_json::Value;
use support::{
    cluster::Cluster,
    http,
    process::etcd,
    server::Member,
    wait::{eventually, until},
};

const NEW: usize = 3;

fn as_etcd(member: Member) -> Member {
    member.binary(etcd("etcd"))
}

async fn three_members(kind: fn(Member) -> Member) -> Cluster {
    Cluster::new(3, |_, member| kind(member).flag("--strict-reconfig-check=false")).start().await
}

async fn wait_until_writable(member: &Member) {
    eventually("a write", async || member.ctl().line("put k v").run().await.result()).await;
}

/// Adds a fourth member through member 1 without starting it, and returns its member id.
async fn add(cluster: &mut Cluster) -> u64 {
    wait_until_writable(&cluster.members[1]).await;
    cluster.add(|member| member.flag("--initial-cluster-state=existing"));
    let add = cluster[1].ctl().line("--command-timeout=30s member add m3 -w json --peer-urls");
    let added = add.arg(&cluster.members[NEW].peer_url).succeed().await;
    serde_json::from_str::<Value>(&added).expect("JSON")["member"]["ID"].as_u64().expect("an id")
}

/// Takes member 2 down for good, and restarts members 0 and 1 with `flags`. They have no leader, so neither catches up
/// from the other.
async fn restart_two(cluster: &mut Cluster, flags: &[&str]) {
    cluster[1].stop().await;
    cluster[2].kill();
    for n in [0, 1] {
        cluster.spawn_with(n, |member| member.flags(flags));
        let url = &cluster.members[n].peer_url;
        until("it lists its members", async || {
            TcpStream::connect(url.trim_start_matches("http://")).is_ok()
                && http::get(url, "/members").await.contains("peerURLs")
        })
        .await;
    }
}

async fn missed_addition(mut cluster: Cluster) {
    cluster[0].stop().await;
    add(&mut cluster).await;
    restart_two(&mut cluster, &[]).await;
    cluster.spawn(NEW).ready().await;
    wait_until_writable(&cluster.members[0]).await;
}

async fn missed_removal(mut cluster: Cluster) {
    let id = add(&mut cluster).await;
    wait_until_writable(&cluster.members[0]).await;
    cluster[0].stop().await;
    cluster.spawn(NEW).ready().await;
    cluster[1].ctl().line(&format!("--command-timeout=30s member remove {id:x}")).succeed().await;
    cluster[NEW].exited().await;
    fs::remove_dir_all(&cluster.members[NEW].data_dir).expect("empty its disk");
    restart_two(&mut cluster, &["--election-timeout=50000", "--initial-election-tick-advance=false"]).await;
    cluster.spawn(NEW).logged(&format!("too few of the other members list member {id:x}")).await;
    assert_eq!(cluster[NEW].exited().await.code(), Some(1));
}

#[tokio::test]
async fn new_member_joins_and_restores_quorum_although_a_peer_missed_its_addition() {
    missed_addition(three_members(identity).await).await;
}

#[tokio::test]
async fn removed_member_cannot_rejoin_through_a_peer_that_missed_its_removal() {
    missed_removal(three_members(identity).await).await;
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn joining_member_distinguishes_missed_addition_from_removal_with_etcd_peers() {
    missed_addition(three_members(as_etcd).await).await;
    missed_removal(three_members(as_etcd).await).await;
}
