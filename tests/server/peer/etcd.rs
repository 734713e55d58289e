//! Tests that the peer transport interoperates with a real etcd process. It needs etcd's binary:
//! `ETCD_BIN=$(tools/build-etcd) cargo test --test server peer:: -- --ignored`.

use std::{sync::Arc, time::Duration};

use kontiki::{
    membership::Member,
    raft::{Body, LogId, Message},
    runtime::PeerNet,
    server::peer::{cluster_members, version_of},
    types::{ClusterId, NodeId, Term},
};
use support::{
    ports::{free_url, port_of},
    process,
    wait::{HANG_TIMEOUT, eventually},
};

use super::node::Node;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a real etcd"]
async fn etcd_accepts_our_transport_as_a_peer_and_is_elected_with_its_vote() {
    let member = support::server::Member::new().name("etcd").binary(process::etcd("etcd"));
    let (etcd_url, our_url) = (member.peer_url.clone(), free_url("http"));
    let member = member.initial_cluster(format!("etcd={etcd_url},ours={our_url}"));
    let server = member.line("--initial-cluster-token=links --logger=zap").spawn();

    let urls = [etcd_url.clone()];
    let view = eventually("etcd's members", async || {
        let view = cluster_members(&Arc::default(), &urls, Duration::from_secs(2)).await;
        view.map_err(|error| format!("{error:?}"))
    })
    .await;
    let find = |name: &str| view.members.iter().find(|member| member.peer_urls == [name.to_owned()]).cloned();
    let (etcd, we): (Member, Member) = (find(&etcd_url).expect("etcd"), find(&our_url).expect("ours"));
    assert_eq!(version_of(&Arc::default(), &urls, HANG_TIMEOUT).await.expect("it answers").cluster, None);

    let mut node =
        Node::start(we.id.0, ClusterId(view.cluster.0), port_of(&our_url), server.member.dir()).await;
    node.peers.add_peer(etcd.id, vec![etcd_url]);
    node.connected(etcd.id.0).await;
    elect(&mut node, &etcd, &we).await;
    let log = server.log();
    for line in ["established TCP streaming connection with remote peer", "became leader at term"] {
        assert!(log.contains(line), "etcd's log has no '{line}':\n{log}");
    }
    let streams = log.matches("established TCP streaming connection with remote peer").count();
    assert!(streams >= 4, "{streams} of the four streams were set up");
    assert!(!log.contains("\"level\":\"panic\"") && !log.contains("\"level\":\"fatal\""), "{log}");
    node.end().await;
}

/// Acts as etcd's follower: grants its vote requests and acknowledges its heartbeats and appends. Returns once a
/// pre-vote, a vote, a heartbeat and four appends have arrived.
async fn elect(node: &mut Node, etcd: &Member, we: &Member) {
    let mut seen: Vec<&str> = Vec::new();
    let reply = |term: Term, body| Message { from: NodeId(we.id.0), to: etcd.id, term, body };
    let deadline = tokio::time::Instant::now() + HANG_TIMEOUT;
    loop {
        assert!(tokio::time::Instant::now() < deadline, "only {seen:?} came in time");
        let message = node.message().await;
        assert_eq!((message.from, message.to), (etcd.id, we.id));
        let body = match message.body {
            Body::Vote { pre, last: LogId { .. }, .. } => {
                seen.push(if pre { "prevote" } else { "vote" });
                Body::VoteReply { pre, granted: true }
            }
            Body::Append { prev, entries, .. } => {
                seen.push("append");
                let matched = entries.last().map_or(prev.index, |entry| entry.index);
                Body::AppendAccepted { matched }
            }
            Body::Heartbeat { context, .. } => {
                seen.push("heartbeat");
                Body::HeartbeatReply { context, state: None }
            }
            other => panic!("{other:?} is not for a follower"),
        };
        node.peers.send(vec![reply(message.term, body)]);
        let all = ["prevote", "vote", "append", "heartbeat"].iter().all(|kind| seen.contains(kind));
        if all && seen.iter().filter(|kind| **kind == "append").count() > 3 {
            return;
        }
    }
}
