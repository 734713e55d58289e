//! Tests simple auth tokens with real processes: that they work across a mixed cluster of etcd and Kontiki members, and
//! that `ctl` works when its endpoints reject each other's tokens.

use std::path::Path;

use kontiki::server::net::Security;
use support::{
    cluster::Cluster,
    process::{self, etcd, kontiki},
    server::Member,
    wait::eventually,
};

use super::{
    client::{Client, PASSWORD},
    running,
};

const LEASE: i64 = 7;

/// Starts a cluster of one etcd member and two Kontiki members, and asserts that a token issued by any member is
/// accepted by every member.
async fn tokens_work_at_all_members(etcd: &Path) {
    let ours = kontiki();
    let mut cluster = Cluster::new(3, |at, member| running(member, if at == 0 { etcd } else { &ours }));
    cluster.spawn_all();
    let mut clients = Vec::new();
    for member in &cluster.members {
        clients.push(Client::of(&member.client_url, &Security::default()).await);
    }
    clients[0].enable_auth().await;
    let root = clients[0].as_user("root").await;
    root.grant(LEASE).await.expect("a lease");
    // A member learns whether a peer runs etcd when their streams open. A successful write does not prove that they
    // have.
    for client in &clients {
        eventually("a token that etcd accepts", async || {
            clients[0].with("token", &client.log_in("root", PASSWORD).await?).put("k", "v").await
        })
        .await;
    }
    for (from, issuer) in clients.iter().enumerate() {
        for (to, target) in clients.iter().enumerate().cycle().take(15) {
            let token = issuer.log_in("root", PASSWORD).await.expect("a token");
            if to == 0 {
                // etcd 3.7 does not wait until it has applied a token's login entry, whichever member issued the token.
                root.put("k", "v").await.expect("etcd has caught up");
            }
            let client = target.with("token", &token);
            assert_eq!(client.watch().await, Ok(()), "from {from} to {to}");
            assert_eq!(client.put("k", "v").await, Ok(()), "from {from} to {to}");
            assert_eq!(client.keep_alive(LEASE).await, Ok(3_600), "from {from} to {to}");
        }
    }
    ctl_works(&cluster.endpoints()).await;
}

/// Asserts that `ctl` can put, watch and renew a lease with password authentication when it is given all of
/// `endpoints`.
async fn ctl_works(endpoints: &str) {
    let flags = format!("--user=root:{PASSWORD} --dial-timeout=30s --command-timeout=30s");
    let ctl = |line: &str| process::ctl(endpoints).line(&flags).line(line);
    for _ in 0..3 {
        let watch = ctl("watch --rev=1 ready").spawn();
        let keep_alive = ctl(&format!("lease keep-alive {LEASE}")).spawn();
        assert_eq!(ctl("put k v").succeed().await, "OK\n");
        let once = ctl(&format!("lease keep-alive --once {LEASE}")).succeed().await;
        assert!(once.contains("keepalived with TTL(3600)"), "{once}");
        for (process, text) in [(watch, "PUT\nready"), (keep_alive, "keepalived with TTL(3600)")] {
            let printed = async || process.stdout().contains(text).then_some(()).ok_or_else(|| process.log());
            eventually(text, printed).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn tokens_work_across_a_mixed_cluster_with_etcd_3_7() {
    tokens_work_at_all_members(&etcd("etcd")).await;
}

#[tokio::test]
#[ignore = "needs etcd-3.5.1 beside ETCD_BIN"]
async fn tokens_work_across_a_mixed_cluster_with_etcd_3_5_1() {
    tokens_work_at_all_members(&etcd("etcd-3.5.1")).await;
}

/// Members of release 0.1.0 accept a simple token only if it ends with the Raft index of its own login entry.
#[tokio::test]
async fn token_ends_with_its_login_index_in_a_cluster_without_etcd() {
    let cluster = Cluster::new(2, |_, member| running(member, &kontiki())).start().await;
    let client = Client::of(cluster[0].url(), &Security::default()).await;
    client.enable_auth().await;
    // Other entries may follow the login's while the cluster is new.
    eventually("a token with the newest index", async || {
        let token = client.log_in("root", PASSWORD).await?;
        let index = client.with("token", &token).status().await.raft_index;
        token.ends_with(&format!(".{index}")).then_some(()).ok_or(format!("{token} at {index}"))
    })
    .await;
}

/// Two separate clusters stand in for members that reject each other's tokens. A client that alternated between the
/// endpoints would always log in at one and send its request to the other.
#[tokio::test]
async fn ctl_sends_a_new_token_to_the_endpoint_that_issued_it() {
    let servers = [(); 2].map(|()| running(Member::new(), &kontiki()).spawn());
    for server in &servers {
        let client = Client::of(server.url(), &Security::default()).await;
        client.enable_auth().await;
        client.as_user("root").await.grant(LEASE).await.expect("a lease");
    }
    ctl_works(&format!("{},{}", servers[0].url(), servers[1].url())).await;
}
