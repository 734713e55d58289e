//! Tests, with real processes, how host names, address spellings and proxy environment variables are handled. etcd's
//! recorded results for such inputs are in `tests/fixtures/names` and `src/core/tests/fixtures`.

mod outages;
mod proxies;
mod relay;

use support::{
    ports::{free_port, port_of},
    server::{Member, Server},
};

use crate::ctl;

#[tokio::test]
async fn member_can_join_with_equivalent_spellings_of_the_peer_urls() {
    let first = Server::start().await;
    let second = Member::new().name("second").flag("--initial-cluster-state=existing");
    ctl(first.url(), Vec::new(), &format!("member add second --peer-urls={}", second.peer_url))
        .await
        .unwrap();
    let ports = (port_of(&first.member.peer_url), port_of(&second.peer_url));

    let wrong = format!("default=http://127.1:{},second=http://127.2:{}", ports.0, ports.1);
    second.clone().initial_cluster(wrong).spawn().logged("error validating peerURLs").await;

    // The system resolves `127.1` like a host name.
    let right = format!("default=http://127.1:{},second=HTTP://[::FFFF:127.0.0.1]:0{}", ports.0, ports.1);
    let second = second.initial_cluster(right).start().await;
    assert_eq!(ctl(second.url(), Vec::new(), "put a 1").await, Ok("OK".into()));
}

#[tokio::test]
async fn listeners_and_ctl_endpoints_accept_unusual_url_spellings() {
    let (all, mapped) = (free_port(), free_port());
    let _server =
        Member::new().client_url(format!("http://[::]:{all},http://[::ffff:7f00:1]:0{mapped}")).start().await;
    for endpoint in [format!("HTTP://u:p@localhost.:{all}?a"), format!("[::FFFF:127.0.0.1]:{mapped}")] {
        assert_eq!(ctl(&endpoint, Vec::new(), "put a 1").await, Ok("OK".into()), "{endpoint}");
    }
}
