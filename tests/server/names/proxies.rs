//! Tests that real members and `ctl` connect through the HTTP or SOCKS proxy named by `HTTP_PROXY` or `HTTPS_PROXY`.
//! Only the test's proxy can resolve the hosts under `.test`, so a direct connection would fail.

use std::sync::Arc;

use kontiki::server::{
    net::{Secure, Tls},
    settings::{TlsFiles, TlsRules},
};
use support::{
    certs::Authority,
    cluster::Cluster,
    ports::port_of,
    process::{self, Program},
    server::{Member, Server},
    wait::eventually,
};

use super::relay::{LOGIN, Relay};
use crate::ctl;

const LONG_TIMEOUTS: &str = "--dial-timeout=30s --command-timeout=30s";

#[tokio::test]
async fn grpc_goes_through_https_proxy_with_tls_or_without() {
    let ca = Authority::new();
    ca.issue("server", &["store.test"]);
    let plain = Server::start().await;
    let files = [ca.flag("cert-file", "server.pem"), ca.flag("key-file", "server.key")];
    let secure = Member::new().client_scheme("https").flags(files).start().await;
    let relay = Relay::start(None).await;
    let proxy = format!("http://{LOGIN}@{}", relay.address);

    for (scheme, port) in [("http", plain.port()), ("https", secure.port())] {
        let client = process::ctl(&format!("{scheme}://store.test:{port}")).arg(ca.flag("cacert", "ca.pem"));
        let put = client.env("https_proxy", &proxy).line(LONG_TIMEOUTS).line("put a 1");
        assert_eq!(put.succeed().await.trim(), "OK");
        assert!(relay.requests().contains(&format!("CONNECT store.test:{port} HTTP/1.1")));
    }

    // 0.0.0.0 reaches this machine, but unlike a loopback address it does not bypass the proxy by default.
    let (all, relayed) = (format!("0.0.0.0:{}", plain.port()), relay.requests().len());
    for direct in [
        process::ctl(plain.url()).env("HTTPS_PROXY", &proxy),
        process::ctl(&all).env("HTTP_PROXY", &proxy),
        process::ctl(&all).env("HTTPS_PROXY", &proxy).env("NO_PROXY", "0.0.0.0/8"),
    ] {
        assert_eq!(direct.line(LONG_TIMEOUTS).line("put a 1").succeed().await.trim(), "OK");
    }
    assert_eq!(relay.requests().len(), relayed);
}

#[tokio::test]
async fn proxy_auth_error_names_the_proxy_but_not_the_password() {
    let relay = Relay::start(None).await;
    let client = process::ctl("store.test:1").env("HTTPS_PROXY", format!("me:mistaken@{}", relay.address));
    let client = client.line("--debug --dial-timeout=500ms --command-timeout=500ms get a");
    eventually("the proxy's refusal", async || {
        let error = client.run().await.result().expect_err("the password is wrong");
        assert!(!error.contains("mistaken"), "{error}");
        let says_why = error.contains(&relay.address) && error.contains("407 Proxy Authentication Required");
        if says_why { Ok(()) } else { Err(error) }
    })
    .await;
}

#[tokio::test]
async fn the_v2_client_and_the_v2_proxy_send_their_requests_to_http_proxy() {
    let relay = Relay::start(None).await;
    let proxy = format!("http://{LOGIN}@{}", relay.address);
    let member = Member::new().flag("--enable-v2");
    let store = format!("http://store.test:{}", member.port());
    let member = member.flag(format!("--advertise-client-urls={store}")).start().await;
    let front =
        Member::new().initial_cluster(format!("default={}", member.member.peer_url)).flag("--proxy=on");
    let front = front.env("HTTP_PROXY", &proxy).spawn();
    let url = format!("http://front.test:{}", front.port());

    let client = Program::kontiki().env("ETCDCTL_API", "2").env("HTTP_PROXY", &proxy);
    let set = client.line(&format!("ctl --no-sync --endpoints={url} set a 1"));
    assert_eq!(eventually("a write through both", async || set.run().await.one_line()).await, "1");
    let requests = relay.requests();
    for url in [url, store] {
        assert!(requests.contains(&format!("PUT {url}/v2/keys/a HTTP/1.1")), "{requests:?}");
    }
}

/// Runs two members that reach each other by host name through `relay`, which is set in the environment variable
/// `variable`. Returns the requests that the proxy relayed.
async fn peers_through(relay: &Relay, variable: &str, proxy_scheme: &str, scheme: &str) -> Vec<String> {
    let mut cluster = Cluster::new(2, |_, member| member.peer_scheme(scheme).flag("--peer-auto-tls"));
    let url = |member: &Member| format!("{scheme}://peer.test:{}", port_of(&member.peer_url));
    let all: Vec<String> =
        cluster.members.iter().map(|member| format!("{}={}", member.name, url(member))).collect();
    for at in 0..2 {
        cluster.spawn_with(at, |member| {
            let advertised = format!("--initial-advertise-peer-urls={}", url(&member));
            let member = member.initial_cluster(all.join(",")).flag(advertised).flag("--log-level=debug");
            member.env(variable, format!("{proxy_scheme}://{LOGIN}@{}", relay.address))
        });
    }
    cluster.ready().await;
    assert_eq!(ctl(cluster[0].url(), Vec::new(), "put a 1").await, Ok("OK".into()));
    let log = cluster.log(0);
    assert!(!["se%2Fcret", "se/cret", "bWU6c2UvY3JldA"].iter().any(|secret| log.contains(secret)), "{log}");
    relay.requests()
}

#[tokio::test]
async fn peers_without_tls_send_their_requests_to_http_proxy() {
    let requests = peers_through(&*Relay::start(None).await, "HTTP_PROXY", "http", "http").await;
    assert!(requests.iter().all(|request| request.contains(" http://peer.test:")), "{requests:?}");
    assert!(requests.iter().any(|request| request.contains("/raft/stream/")), "{requests:?}");
}

#[tokio::test]
async fn peers_go_through_a_socks_proxy() {
    let requests = peers_through(&*Relay::start(None).await, "http_proxy", "socks5", "http").await;
    assert!(requests[0].starts_with("SOCKS peer.test:"), "{requests:?}");
}

#[tokio::test]
async fn peers_with_tls_tunnel_through_a_proxy_with_tls() {
    let ca = Authority::new();
    ca.issue("proxy", &["127.0.0.1"]);
    let files = TlsFiles { cert: ca.file("proxy.pem"), key: ca.file("proxy.key"), ..TlsFiles::default() };
    let secure = Secure::new(Arc::new(Tls::new(files, TlsRules::default())), "client", false);
    let requests = peers_through(&*Relay::start(Some(secure)).await, "HTTPS_PROXY", "https", "https").await;
    assert!(requests[0].starts_with("CONNECT peer.test:"), "{requests:?}");
}
