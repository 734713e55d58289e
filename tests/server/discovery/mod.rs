//! Tests cluster bootstrap by discovery, with real processes: through DNS SRV records, through another cluster (v3
//! discovery), and through a v2 discovery service.

pub mod directory;

use support::{
    cluster::Cluster,
    dns,
    ports::{free_url, port_of},
    process::Program,
    server::{Member, Server},
};

use crate::ctl;

/// Configures a member that finds its peers through the `discovery` flags instead of `--initial-cluster`.
fn discovery_member(name: &str, discovery: &[String]) -> Member {
    Member::new().name(name).without("--initial-cluster").flags(discovery)
}

/// Configures three members that find each other through the `discovery` flags, without starting them.
fn discovery_cluster(discovery: &[String]) -> Cluster {
    Cluster::new(3, |at, _| discovery_member(&format!("m{}", at + 1), discovery))
}

#[tokio::test]
async fn members_and_ctl_discover_the_cluster_through_srv_records() {
    let mut cluster =
        discovery_cluster(&["--discovery-srv=example.test".into(), "--discovery-srv-name=blue".into()]);
    let records = |member: &Member| {
        [
            ("_etcd-server-blue._tcp.example.test", "localhost", port_of(&member.peer_url)),
            ("_etcd-client-blue._tcp.example.test", "localhost", member.port()),
        ]
    };
    let dns = dns::serve(cluster.members.iter().flat_map(records).collect()).await;
    for at in 0..3 {
        // The members may advertise IP addresses although the SRV records give host names.
        cluster.spawn_with(at, |member| member.env("KONTIKI_DNS", &dns));
    }
    cluster.ready().await;

    let ask =
        async |line: &str| Program::kontiki().line(line).env("KONTIKI_DNS", &dns).run().await.one_line();
    let by_name = "ctl --discovery-srv example.test --discovery-srv-name blue";
    let patient = format!("{by_name} --dial-timeout=30s --command-timeout=30s");
    assert_eq!(ask(&format!("{patient} put a 1")).await, Ok("OK".into()));
    let members = ask(&format!("{patient} member list")).await.expect("it answers");
    // Each member knows only its own name at bootstrap, so their first log entries contain no names. The members must
    // still agree.
    let named = ["m1", "m2", "m3", "localhost"].into_iter().all(|text| members.contains(text));
    assert!(named, "{members}");
    assert_eq!(ask(&format!("{patient} alarm list")).await, Ok(String::new()));

    let error = ask("ctl --discovery-srv other.test get a").await.expect_err("nobody knows it");
    let lookup = |service| format!("lookup _{service}._tcp.other.test on {dns}: no such host");
    let expected = format!("dns lookup errors: {} and {}", lookup("etcd-client-ssl"), lookup("etcd-client"));
    assert_eq!(error, format!("Error: {expected}"));
    let by_tls = format!("{by_name} --insecure-discovery=false --endpoints={} get a", cluster[0].address());
    let answered = ask(&by_tls).await.expect_err("what was not found over TLS is not taken");
    assert!(answered.contains("ignoring discovered insecure endpoint"), "{answered}");
}

#[tokio::test]
async fn initial_cluster_url_matches_advertised_url_after_name_resolution() {
    let peer = free_url("http");
    // The system resolves this spelling of 127.0.0.1 like a host name.
    let name = format!("http://127.1:{}", port_of(&peer));
    for (given, advertised) in [(&name, &peer), (&peer, &name)] {
        let member = Member::new().peer_url(&peer).initial_cluster(format!("default={given}"));
        member.flag(format!("--initial-advertise-peer-urls={advertised}")).start().await.kill();
    }
}

#[tokio::test]
async fn members_bootstrap_through_v3_discovery() {
    let registry = Server::start().await;
    let url = registry.url();
    let size = "put /_etcd/registry/blue/_config/size 3";
    assert_eq!(ctl(url, Vec::new(), size).await, Ok("OK".into()));
    let discovery = |token| [format!("--discovery-endpoints={url}"), format!("--discovery-token={token}")];
    let cluster = discovery_cluster(&discovery("blue")).start().await;
    assert_eq!(ctl(cluster[0].url(), Vec::new(), "put a 1").await, Ok("OK".into()));
    assert_eq!(ctl(cluster[2].url(), Vec::new(), "get a").await, Ok("a 1".into()));

    for (token, error) in [("blue", "cluster is full"), ("green", "size key not found")] {
        let late = discovery_member("late", &discovery(token)).spawn();
        late.logged(&format!("failed to join discovery cluster (discovery: {error})")).await;
    }
}

#[tokio::test]
async fn v3_discovery_authenticates_and_waits_for_a_late_member() {
    let registry = Server::start_with(&["--bcrypt-cost=4"]).await;
    let url = registry.url();
    for line in ["put /_etcd/registry/blue/_config/size 2", "user add root:secret", "auth enable"] {
        ctl(url, Vec::new(), line).await.expect(line);
    }
    let spawn = |name, password: &str| {
        let discovery = [("endpoints", url), ("token", "blue"), ("user", "root"), ("password", password)]
            .map(|(flag, value)| format!("--discovery-{flag}={value}"));
        discovery_member(name, &discovery).spawn()
    };
    spawn("m0", "wrong").logged("authentication failed").await;
    let first = spawn("m1", "secret");
    first.logged("waiting for peers from discovery service").await;
    let _late = spawn("m2", "secret");
    first.ready().await;
}

#[tokio::test]
async fn members_bootstrap_through_a_v2_discovery_service() {
    let service = directory::serve("3").await;
    // This host name does not resolve, so the service is reachable only through the proxy.
    let discovery =
        ["--discovery=http://discovery.invalid/token".to_owned(), format!("--discovery-proxy={service}")];
    let cluster = discovery_cluster(&discovery).start().await;
    assert_eq!(ctl(cluster[0].url(), Vec::new(), "put a 1").await, Ok("OK".into()));
    assert_eq!(ctl(cluster[2].url(), Vec::new(), "get a").await, Ok("a 1".into()));

    // The same member again, on a new disk.
    let service = directory::serve("2").await;
    let member = discovery_member("m1", &[format!("--discovery=http://{service}/token")]);
    member.spawn().logged("waiting for peers from discovery service").await;
    let new_disk = member.dir().join("second");
    let second = member.data_dir(new_disk).spawn();
    second.logged("failed to join discovery cluster (discovery: found duplicate id)").await;
}
