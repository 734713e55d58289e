//! Simple tokens between members of both kinds, and `ctl` where endpoints refuse each other's tokens.

use std::path::Path;

use kontiki::server::net::Security;

use crate::support::{Client, Member, PASSWORD, Process, etcd, eventually, kontiki, run};

const LEASE: i64 = 7;

/// A cluster of one member of etcd and two of Kontiki. Each member's tokens must work at each member.
async fn tokens_work_at_all_members(etcd: &Path) {
    let [a, b, c] =
        [Member::new("a", "http").await, Member::new("b", "http").await, Member::new("c", "http").await];
    let _processes = [
        a.spawn(etcd, &[&b, &c], ""),
        b.spawn(&kontiki(), &[&a, &c], ""),
        c.spawn(&kontiki(), &[&a, &b], ""),
    ];
    let mut clients = Vec::new();
    for member in [&a, &b, &c] {
        clients.push(Client::of(&member.client, &Security::default()).await);
    }
    clients[0].enable_auth().await;
    let root = clients[0].as_user("root").await;
    root.grant(LEASE).await.expect("a lease");
    // A member learns what a peer runs when their streams open, which a write through it does not prove.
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
                // etcd 3.7 does not wait for the entry of a token, whoever issued it.
                root.put("k", "v").await.expect("etcd has caught up");
            }
            let client = target.with("token", &token);
            assert_eq!(client.watch().await, Ok(()), "from {from} to {to}");
            assert_eq!(client.put("k", "v").await, Ok(()), "from {from} to {to}");
            assert_eq!(client.keep_alive(LEASE).await, Ok(3_600), "from {from} to {to}");
        }
    }
    ctl_works(&[&a, &b, &c]).await;
}

/// Puts, watches and keep-alives with a password, through all endpoints.
async fn ctl_works(members: &[&Member]) {
    let endpoints: Vec<_> = members.iter().map(|member| member.client.as_str()).collect();
    let ctl = format!(
        "ctl --endpoints={} --user=root:{PASSWORD} --dial-timeout=30s --command-timeout=30s",
        endpoints.join(",")
    );
    for _ in 0..3 {
        let watch = Process::spawn(&kontiki(), &format!("{ctl} watch --rev=1 ready"));
        let keep_alive = Process::spawn(&kontiki(), &format!("{ctl} lease keep-alive {LEASE}"));
        let folder = watch.folder.path();
        assert_eq!(run(&kontiki(), folder, &format!("{ctl} put k v")).await, "OK");
        let once = run(&kontiki(), folder, &format!("{ctl} lease keep-alive --once {LEASE}")).await;
        assert!(once.contains("keepalived with TTL(3600)"), "{once}");
        watch.prints("PUT\nready").await;
        keep_alive.prints("keepalived with TTL(3600)").await;
    }
}

#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn with_etcd_3_7() {
    tokens_work_at_all_members(&etcd("etcd")).await;
}

#[tokio::test]
#[ignore = "needs etcd-3.5.1 beside ETCD_BIN"]
async fn with_etcd_3_5_1() {
    tokens_work_at_all_members(&etcd("etcd-3.5.1")).await;
}

/// Members of release 0.1.0 accept only this form.
#[tokio::test]
async fn without_etcd_a_token_has_the_index_of_its_own_entry() {
    let (a, b) = (Member::new("a", "http").await, Member::new("b", "http").await);
    let _processes = [a.spawn(&kontiki(), &[&b], ""), b.spawn(&kontiki(), &[&a], "")];
    let client = Client::of(&a.client, &Security::default()).await;
    client.enable_auth().await;
    // Other entries may follow the login's while the cluster is new.
    eventually("a token with the newest index", async || {
        let token = client.log_in("root", PASSWORD).await?;
        let index = client.with("token", &token).status().await.raft_index;
        token.ends_with(&format!(".{index}")).then_some(()).ok_or(format!("{token} at {index}"))
    })
    .await;
}

/// Two clusters stand for members that know nothing of each other's tokens. A client that takes turns between them would
/// always log in at one and send its request to the other.
#[tokio::test]
async fn ctl_uses_a_new_token_where_it_got_it() {
    let (a, b) = (Member::new("a", "http").await, Member::new("b", "http").await);
    let _processes = [a.spawn(&kontiki(), &[], ""), b.spawn(&kontiki(), &[], "")];
    for member in [&a, &b] {
        let client = Client::of(&member.client, &Security::default()).await;
        client.enable_auth().await;
        client.as_user("root").await.grant(LEASE).await.expect("a lease");
    }
    ctl_works(&[&a, &b]).await;
}
