//! Tests peer TLS with real members: the checks of a peer certificate's common name and host names, and
//! `--peer-auto-tls`.

use support::{certs::Authority, cluster::Cluster, dns};

use crate::ctl;

/// Configures three members with `https://` peer URLs and `flags`, without starting them.
fn three(flags: &[String]) -> Cluster {
    Cluster::new(3, |_, member| member.peer_scheme("https").flags(flags))
}

#[tokio::test]
async fn only_peers_with_an_allowed_common_name_join_the_cluster() {
    let ca = Authority::new();
    ca.issue("member", &["127.0.0.1"]);
    ca.issue("other", &["127.0.0.1"]);
    let mut cluster = three(&["--peer-client-cert-auth".into(), "--peer-cert-allowed-cn=member".into()]);
    for at in 0..2 {
        cluster.spawn_with(at, |member| member.flags(ca.server("peer-", "member")));
    }
    cluster.ready().await;
    assert_eq!(ctl(cluster[0].url(), vec![], "put a 1").await, Ok("OK".into()));
    // The third member's certificate is from the right CA, but its common name is not allowed.
    cluster.spawn_with(2, |member| member.flags(ca.server("peer-", "other")));
    cluster[2].logged("remote error: tls: bad certificate").await;
    cluster[0].logged("client certificate authentication failed").await;
    cluster[2].kill();
    cluster.spawn_with(2, |member| member.flags(ca.server("peer-", "member"))).ready().await;
    assert_eq!(ctl(cluster[2].url(), vec![], "get a --print-value-only").await, Ok("1".into()));
}

#[tokio::test]
async fn peer_certificate_may_match_any_reverse_dns_name_of_its_address() {
    let ca = Authority::new();
    ca.issue("server", &["127.0.0.1"]);
    ca.issue("member", &["*.members.test"]);
    let name = "1.0.0.127.in-addr.arpa";
    let named = dns::serve(vec![(name, "a.others.test", 0), (name, "b.members.test", 0)]).await;
    let stranger = dns::serve(vec![(name, "a.others.test", 0)]).await;
    let flags = [
        ca.flag("peer-cert-file", "server.pem"),
        ca.flag("peer-key-file", "server.key"),
        ca.flag("peer-client-cert-file", "member.pem"),
        ca.flag("peer-client-key-file", "member.key"),
        ca.flag("peer-trusted-ca-file", "ca.pem"),
        "--peer-client-cert-auth".into(),
    ];
    let mut cluster = three(&flags);
    for (at, dns) in [&named, &named, &stranger].into_iter().enumerate() {
        cluster.spawn_with(at, |member| member.env("KONTIKI_DNS", dns));
    }
    cluster[0].ready().await;
    cluster[2].logged("does not match any of DNSNames").await;
}

#[tokio::test]
async fn peer_auto_tls_forms_a_cluster_with_self_signed_certificates() {
    let cluster = three(&["--peer-auto-tls".into()]).start().await;
    assert_eq!(ctl(cluster[1].url(), vec![], "put a 1").await, Ok("OK".into()));
}
