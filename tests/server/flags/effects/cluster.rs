//! Tests, with real processes, the effects of the flags for a member's identity, membership changes and elections.

use std::time::{Duration, Instant};

use kontiki::{
    membership,
    wire::etcdserverpb::{self as pb, cluster_client::ClusterClient},
};
use support::{
    cluster::Cluster,
    http,
    ports::{free_url, port_of},
    server::{Member, Server},
    wait::{eventually, until},
};

use super::write_revisions;

async fn members(server: &Server) -> Vec<pb::Member> {
    let list = ClusterClient::new(server.channel()).member_list(pb::MemberListRequest::default()).await;
    list.unwrap().into_inner().members
}

#[tokio::test]
async fn a_member_has_the_given_name_and_urls() {
    let (member, metrics) = (Member::new().name("blue"), free_url("http"));
    let by_name = |url: &str| vec![format!("http://localhost:{}", port_of(url))];
    let (peer, client) = (by_name(&member.peer_url), by_name(&member.client_url));
    let flags = format!(
        "--initial-advertise-peer-urls={} --advertise-client-urls={} --listen-metrics-urls={metrics} \
         --initial-cluster-token=green",
        peer[0], client[0]
    );
    let server = member.without("--initial-cluster").line(&flags).start().await;

    let listed = members(&server).await.remove(0);
    assert_eq!((listed.name.as_str(), &listed.peer_ur_ls, &listed.client_ur_ls), ("blue", &peer, &client));
    let id = |token| membership::Member::initial("blue", &peer, token).id.0;
    assert!(listed.id == id("green") && listed.id != id("etcd-cluster"), "{listed:?}");
    assert!(http::get(&server.member.peer_url, "/members").await.contains(r#""name":"blue""#));
    assert_eq!(http::metric(&metrics, "etcd_server_has_leader").await, Some(1.0));
}

#[tokio::test]
async fn member_add_obeys_strict_reconfig_check_and_max_learners() {
    let mut cluster = Cluster::new(3, |_, member| member.flag("--max-learners=2"));
    // The third member stays down, which makes the cluster unhealthy.
    cluster.spawn(0);
    cluster.spawn_with(1, |member| member.flag("--strict-reconfig-check=false"));
    cluster.ready().await;
    assert_eq!(members(&cluster[0]).await.len(), 3);

    let add_learner = async |at: usize, url: &str| {
        cluster[at].ctl().line(&format!("member add new --learner --peer-urls={url}")).run().await.err
    };
    let refused = add_learner(0, &free_url("http")).await;
    assert!(refused.contains("etcdserver: unhealthy cluster"), "{refused}");
    // A request may be lost in an election. Repeating it with the same URL adds no further member.
    for count in [4, 5] {
        let url = free_url("http");
        eventually("a learner is added", async || {
            let error = add_learner(1, &url).await;
            (members(&cluster[1]).await.len() == count).then_some(()).ok_or(error)
        })
        .await;
    }
    let url = free_url("http");
    until("the third learner is refused", async || {
        add_learner(1, &url).await.contains("etcdserver: too many learner members in cluster")
    })
    .await;
}

#[tokio::test]
async fn member_lagging_beyond_the_catchup_entries_gets_a_snapshot() {
    let mut cluster = Cluster::new(1, |_, member| member.flag("--snapshot-catchup-entries=2")).start().await;
    write_revisions(&cluster[0], 20).await;
    let new = cluster.add(|member| member.flag("--initial-cluster-state=existing"));
    let add = format!("member add m1 --learner --peer-urls={}", cluster.members[new].peer_url);
    cluster[0].ctl().line(&add).succeed().await;
    cluster.spawn(new).ready().await;
    until("a snapshot is sent", async || {
        http::get(cluster[0].url(), "/metrics").await.contains("\netcd_network_snapshot_send_success{")
    })
    .await;
}

#[tokio::test]
async fn election_flags_apply_and_force_new_cluster_recovers_a_lost_quorum() {
    let member = Member::new();
    let eager = "--heartbeat-interval=10 --election-timeout=50 --pre-vote=false";
    let server = member.clone().line(eager).start().await;
    write_revisions(&server, 1).await;
    server.ctl().line(&format!("member add absent --peer-urls={}", free_url("http"))).succeed().await;

    let term = async || {
        let vars: serde_json::Value =
            serde_json::from_str(&http::get(server.url(), "/debug/vars").await).unwrap();
        vars["raft.status"]["term"].as_u64().unwrap()
    };
    // Pre-vote would keep the term unchanged. If either timing flag had its default, elections would be at least 500 ms
    // apart. One second with four elections is enough, so a busy machine only delays the test.
    until("four terms begin within a second", async || {
        let (began, first) = (Instant::now(), term().await);
        tokio::time::sleep(Duration::from_millis(600)).await;
        term().await >= first + 4 && began.elapsed() < Duration::from_secs(1)
    })
    .await;
    server.kill();

    let server = member.flag("--force-new-cluster").start().await;
    assert_eq!(members(&server).await.len(), 1);
    assert_eq!(write_revisions(&server, 1).await, 3, "the data is kept");
}
