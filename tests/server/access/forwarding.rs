//! Tests the requests that a follower forwards to the leader while authentication is enabled: learner promotions, lease
//! renewals and lease TTL queries. The members are real processes, and the ignored tests mix Kontiki with etcd.

use std::path::Path;

use kontiki::wire::etcdserverpb as pb;
use support::{
    certs::Authority,
    cluster::Cluster,
    process::{etcd, kontiki},
    wait::eventually,
};

use super::{
    client::{Client, PASSWORD, client_tls, tls_presenting},
    running,
};

const LEASE: i64 = 7;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Credential {
    Token,
    Certificate,
}

/// Starts a leader and a follower from the given binaries, and asserts that lease requests sent to the follower succeed
/// for `root` and are denied to `alice`. Returns the result of promoting a learner through the follower as `root`.
async fn through_a_follower(leader: &Path, follower: &Path, credential: Credential) -> Result<(), String> {
    let ca = Authority::new();
    // A long election timeout prevents unwanted leader changes, even on a busy machine.
    let flags = format!("{} --strict-reconfig-check=false --election-timeout=2000", client_tls(&ca));
    let configure = |member, binary: &Path| running(member, binary).client_scheme("https").line(&flags);
    let mut cluster = Cluster::new(2, |at, member| configure(member, [leader, follower][at]));
    cluster.spawn_all();
    let learner =
        cluster.add(|member| configure(member, &kontiki()).flag("--initial-cluster-state=existing"));
    let [a, b, c] = [0, 1, learner].map(|at| cluster.members[at].clone());
    let at_leader = Client::of(&a.client_url, &tls_presenting(&ca, "root")).await;
    let at_follower = Client::of(&b.client_url, &tls_presenting(&ca, "root")).await;
    at_leader.enable_auth().await;
    let target_id = at_leader.status().await.header.expect("a header").member_id;
    eventually("the right leader", async || {
        if at_leader.status().await.leader == target_id {
            return Ok(());
        }
        at_follower.send("Maintenance/MoveLeader", pb::MoveLeaderRequest { target_id }).await
    })
    .await;
    let add = pb::MemberAddRequest { peer_ur_ls: vec![c.peer_url.clone()], is_learner: true };
    let added: pb::MemberAddResponse =
        eventually("a learner", async || at_leader.call("Cluster/MemberAdd", add.clone()).await).await;
    let id = added.member.expect("the learner").id;
    at_leader.grant(LEASE).await.expect("a lease");

    let connect = async |user: &str| {
        if credential == Credential::Certificate {
            return Client::of(&b.client_url, &tls_presenting(&ca, user)).await;
        }
        let token = at_follower.log_in(user, PASSWORD).await.expect("a token");
        Client::of(&b.client_url, &tls_presenting(&ca, "nameless")).await.with("token", &token)
    };
    let (root, alice) = (connect("root").await, connect("alice").await);
    let put = pb::PutRequest { key: "k".into(), lease: LEASE, ..Default::default() };
    root.send("KV/Put", put).await.expect("a key on the lease");
    let keys = async |client: &Client| {
        let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
        client.call("Lease/LeaseTimeToLive", request).await.map(|info: pb::LeaseTimeToLiveResponse| info.keys)
    };
    let promote =
        async |client: &Client| client.send("Cluster/MemberPromote", pb::MemberPromoteRequest { id }).await;
    assert_eq!(root.keep_alive(LEASE).await, Ok(3_600));
    assert_eq!(keys(&root).await, Ok(vec!["k".into()]));
    for refusal in
        [alice.keep_alive(LEASE).await.err(), keys(&alice).await.err(), promote(&alice).await.err()]
    {
        assert!(refusal.as_ref().is_some_and(|text| text.contains("permission denied")), "{refusal:?}");
    }

    let lags = |text: &str| text.contains("in sync with leader");
    let early = promote(&root).await.expect_err("the learner has not started");
    if !lags(&early) {
        return Err(early);
    }
    cluster.spawn(learner);
    eventually("a learner that has caught up", async || match promote(&root).await {
        Err(text) if lags(&text) => Err(text),
        result => Ok(result),
    })
    .await?;
    let list = pb::MemberListRequest { linearizable: true };
    let list: pb::MemberListResponse = at_leader.call("Cluster/MemberList", list).await.expect("the members");
    assert_eq!(list.members.iter().filter(|member| !member.is_learner).count(), 3);
    Ok(())
}

#[tokio::test]
async fn follower_forwards_requests_authenticated_by_token() {
    assert_eq!(through_a_follower(&kontiki(), &kontiki(), Credential::Token).await, Ok(()));
}

#[tokio::test]
async fn follower_forwards_requests_authenticated_by_certificate() {
    assert_eq!(through_a_follower(&kontiki(), &kontiki(), Credential::Certificate).await, Ok(()));
}

#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn etcd_leader_accepts_requests_forwarded_with_a_token() {
    assert_eq!(through_a_follower(&etcd("etcd"), &kontiki(), Credential::Token).await, Ok(()));
}

#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn leader_accepts_requests_that_etcd_forwards_with_a_token() {
    assert_eq!(through_a_follower(&kontiki(), &etcd("etcd"), Credential::Token).await, Ok(()));
}

/// An etcd leader accepts a forwarded promotion only with a token, even from an etcd follower.
#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn etcd_leader_rejects_promotion_forwarded_for_a_certificate_user() {
    let refusal = through_a_follower(&etcd("etcd"), &kontiki(), Credential::Certificate).await;
    assert_eq!(refusal, Err("etcdserver: not leader".into()));
}
