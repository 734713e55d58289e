//! Members that find each other, on the shipped binary: by SRV records, in another cluster, and in a discovery service
//! of the v2 API.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_methods, reason = "the operator's files")]

mod directory;
mod dns;
#[path = "../tls/support.rs"]
mod support;

use std::path::Path;

use support::{Server, alone, answer, command, ctl, free};

/// A member that has to find the others: `name`, and where it serves peers.
fn member(folder: &Path, name: &str, peer: &str, client: &str, discovery: &[String]) -> Vec<String> {
    let mut flags = alone(&folder.join(name), client, peer);
    flags.retain(|flag| !flag.starts_with("--initial-cluster="));
    flags.push(format!("--name={name}"));
    flags.extend_from_slice(discovery);
    flags
}

fn http(address: &str) -> String {
    format!("http://{address}")
}

fn port(address: &str) -> u16 {
    address.rsplit_once(':').expect("a port").1.parse().expect("a number")
}

/// Starts three members that find each other, and waits until they serve.
async fn three(folder: &Path, discovery: &[String]) -> Vec<Server> {
    let mut servers = Vec::new();
    for name in ["m1", "m2", "m3"] {
        let (peer, client) = (http(&free().await), http(&free().await));
        servers.push(Server::spawn(folder, &client, member(folder, name, &peer, &client, discovery)));
    }
    for server in &mut servers {
        server.log("ready to serve client requests").await;
    }
    servers
}

#[tokio::test]
async fn srv_records_name_members_and_endpoints() {
    let folder = tempfile::tempdir().expect("a folder");
    let peers = [free().await, free().await, free().await];
    let clients = [free().await, free().await, free().await];
    let records = |service, addresses: &[String; 3]| {
        addresses.each_ref().map(|address| (service, "localhost", port(address)))
    };
    let mut known = records("_etcd-server-blue._tcp.example.test", &peers).to_vec();
    known.extend(records("_etcd-client-blue._tcp.example.test", &clients));
    let dns = dns::serve(known).await;
    let found = ["--discovery-srv=example.test".to_owned(), "--discovery-srv-name=blue".into()];
    let mut servers = Vec::new();
    for (name, (peer, client)) in ["m1", "m2", "m3"].into_iter().zip(peers.iter().zip(&clients)) {
        // They may call themselves by their addresses: DNS has other names for them.
        let mut start = command(&member(folder.path(), name, &http(peer), &http(client), &found));
        start.env("KONTIKI_DNS", &dns);
        servers.push(Server::of(start, folder.path(), &http(client)));
    }
    for server in &mut servers {
        server.log("ready to serve client requests").await;
    }

    let ask = async |line: &str| {
        let words: Vec<String> = line.split(' ').map(Into::into).collect();
        let mut ctl = command(&words);
        ctl.env("KONTIKI_DNS", &dns);
        answer(ctl).await
    };
    let by_name = "ctl --discovery-srv example.test --discovery-srv-name blue";
    assert_eq!(ask(&format!("{by_name} put a 1")).await, Ok("OK".into()));
    let members = ask(&format!("{by_name} member list")).await.expect("it answers");
    // Their first entries name nobody: each knows its own name only. They are to agree all the same.
    let named = ["m1", "m2", "m3", "localhost"].into_iter().all(|text| members.contains(text));
    assert!(named, "{members}");
    assert_eq!(ask(&format!("{by_name} alarm list")).await, Ok(String::new()));

    let error = ask("ctl --discovery-srv other.test get a").await.expect_err("nobody knows it");
    let lookup = |service| format!("lookup _{service}._tcp.other.test on {dns}: no such host");
    let expected = format!("dns lookup errors: {} and {}", lookup("etcd-client-ssl"), lookup("etcd-client"));
    assert_eq!(error, format!("Error: {expected}"));
    let by_tls = format!("{by_name} --insecure-discovery=false --endpoints={} get a", clients[0]);
    let answered = ask(&by_tls).await.expect_err("what was not found over TLS is not taken");
    assert!(answered.contains("ignoring discovered insecure endpoint"), "{answered}");
}

#[tokio::test]
async fn a_member_may_be_given_by_name_and_advertise_its_address() {
    let peer = free().await;
    // The system looks up this spelling of 127.0.0.1 as it does a name.
    let (address, name) = (http(&peer), format!("http://127.1:{}", port(&peer)));
    for (given, advertised) in [(&name, &address), (&address, &name)] {
        let folder = tempfile::tempdir().expect("a folder");
        let client = http(&free().await);
        let mut flags = alone(folder.path(), &client, &address);
        flags.push(format!("--initial-cluster=default={given}"));
        flags.push(format!("--initial-advertise-peer-urls={advertised}"));
        Server::with(folder.path(), &client, flags).await.kill().await;
    }
}

#[tokio::test]
async fn members_register_in_another_cluster() {
    let folder = tempfile::tempdir().expect("a folder");
    let (peer, url) = (http(&free().await), http(&free().await));
    let registry =
        Server::with(folder.path(), &url, alone(&folder.path().join("registry"), &url, &peer)).await;
    let size = "put /_etcd/registry/blue/_config/size 3";
    assert_eq!(registry.ctl(Vec::new(), size).await, Ok("OK".into()));
    let discovery = |token| [format!("--discovery-endpoints={url}"), format!("--discovery-token={token}")];
    let servers = three(folder.path(), &discovery("blue")).await;
    assert_eq!(ctl(&servers[0].url, Vec::new(), "put a 1").await, Ok("OK".into()));
    assert_eq!(ctl(&servers[2].url, Vec::new(), "get a").await, Ok("a 1".into()));

    for (token, error) in [("blue", "cluster is full"), ("green", "size key not found")] {
        let (peer, client) = (http(&free().await), http(&free().await));
        let flags = member(folder.path(), "late", &peer, &client, &discovery(token));
        let mut late = Server::spawn(folder.path(), &client, flags);
        late.log(&format!("failed to join discovery cluster (discovery: {error})")).await;
    }
}

#[tokio::test]
async fn a_member_logs_in_at_the_registry_and_waits_for_one_that_comes_late() {
    let folder = tempfile::tempdir().expect("a folder");
    let (peer, url) = (http(&free().await), http(&free().await));
    let mut flags = alone(&folder.path().join("registry"), &url, &peer);
    flags.push("--bcrypt-cost=4".into());
    let registry = Server::with(folder.path(), &url, flags).await;
    for line in ["put /_etcd/registry/blue/_config/size 2", "user add root:secret", "auth enable"] {
        registry.ctl(Vec::new(), line).await.expect(line);
    }
    let spawn = async |name, password: &str| {
        let (peer, client) = (http(&free().await), http(&free().await));
        let discovery = [("endpoints", &*url), ("token", "blue"), ("user", "root"), ("password", password)]
            .map(|(flag, value)| format!("--discovery-{flag}={value}"));
        Server::spawn(folder.path(), &client, member(folder.path(), name, &peer, &client, &discovery))
    };
    spawn("m0", "wrong").await.log("authentication failed").await;
    let mut first = spawn("m1", "secret").await;
    first.log("waiting for peers from discovery service").await;
    let _late = spawn("m2", "secret").await;
    first.log("ready to serve client requests").await;
}

#[tokio::test]
async fn members_register_in_a_discovery_service() {
    let folder = tempfile::tempdir().expect("a folder");
    let service = directory::serve("3").await;
    // Nobody can look up that name but the proxy.
    let discovery =
        ["--discovery=http://discovery.invalid/token".to_owned(), format!("--discovery-proxy={service}")];
    let servers = three(folder.path(), &discovery).await;
    assert_eq!(ctl(&servers[0].url, Vec::new(), "put a 1").await, Ok("OK".into()));
    assert_eq!(ctl(&servers[2].url, Vec::new(), "get a").await, Ok("a 1".into()));

    // The same member again, on a new disk.
    let service = directory::serve("2").await;
    let discovery = [format!("--discovery=http://{service}/token")];
    let (peer, client) = (http(&free().await), http(&free().await));
    let flags = |disk: &str| member(&folder.path().join(disk), "m1", &peer, &client, &discovery);
    let mut first = Server::spawn(folder.path(), &client, flags("first"));
    first.log("waiting for peers from discovery service").await;
    drop(first);
    let mut second = Server::spawn(folder.path(), &client, flags("second"));
    second.log("failed to join discovery cluster (discovery: found duplicate id)").await;
}
