//! Tests the peer port over real sockets: that its HTTP responses match etcd's byte for byte, and that the client
//! functions for requests between members parse them correctly.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kontiki::{
    error::Refusal,
    raft::{Body, Message},
    runtime::{LeaderRequest, LeaderResponse, PeerNet},
    server::peer::{ClientError, Renewer, cluster_members, lease_info_on, version_of},
    types::{Index, LeaseId, NodeId, Term},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::node::{CLUSTER, Node, listen, raw, raw_bytes};

const TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the HTTP headers of a valid peer request from member 2 to member 1, with the header `name` set to `value`.
/// An empty `value` omits that header.
fn headers<'a>(name: &'a str, value: &'a str) -> Vec<(&'a str, &'a str)> {
    let all = [
        ("X-Server-From", "2"),
        ("X-Server-Version", "3.5.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
        ("X-Etcd-Cluster-ID", "c1"),
        ("X-Raft-To", "1"),
    ];
    let kept = all.into_iter().filter(|(header, _)| *header != name);
    kept.chain([(name, value)]).filter(|(_, value)| !value.is_empty()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_errors_have_etcds_statuses_and_texts() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = Node::start(1, CLUSTER, 0, dir.path()).await;
    one.peers.add_peer(NodeId(2), vec!["http://127.0.0.1:9".into()]);
    one.peers.remove_peer(NodeId(7));
    let good = ("X-Raft-To", "1");
    let stream = "GET /raft/stream/message/2";
    let cases: &[(&str, (&str, &str), u16, &str)] = &[
        ("GET /raft/stream/", ("X-Server-Version", ""), 412, "incompatible version"),
        (stream, ("X-Server-Version", "2.3.0"), 412, "incompatible version"),
        (stream, ("X-Min-Cluster-Version", "3.6.0"), 412, "incompatible version"),
        (stream, ("X-Etcd-Cluster-ID", "c2"), 412, "cluster ID mismatch"),
        (stream, ("X-Raft-To", "3"), 412, "to field mismatch"),
        ("GET /raft/stream", good, 404, "invalid path"),
        ("GET /raft/stream/message", good, 404, "invalid path"),
        ("GET /raft/stream/message/2/3", good, 404, "invalid path"),
        ("GET /raft/stream/nonsense/2", good, 404, "invalid path"),
        ("GET /raft/stream/message/", good, 404, "invalid from"),
        ("GET /raft/stream/message/xyz", good, 404, "invalid from"),
        ("GET /raft/stream/message/5", good, 404, "error sender not found"),
        ("GET /raft/stream/msgapp/7", good, 410, "removed member"),
        ("POST /raft/stream/message/2", good, 405, "Method Not Allowed"),
        ("GET /raft", good, 405, "Method Not Allowed"),
        ("GET /raft/snapshot", good, 405, "Method Not Allowed"),
        ("POST /raft", ("X-Etcd-Cluster-ID", "c2"), 412, "cluster ID mismatch"),
        ("POST /raft", good, 400, "error unmarshalling raft message"),
        ("POST /raft/snapshot", good, 400, "failed to decode raft message (unexpected EOF)"),
        ("POST /members/promote/", good, 404, "member  not found in cluster"),
        ("POST /members/promote/abc", good, 404, "member abc not found in cluster"),
        ("POST /members/promote/5000", good, 404, "membership: ID not found"),
        ("GET /raft/", good, 404, "404 page not found"),
        ("GET /leases/x", good, 404, "404 page not found"),
        ("GET /leases", good, 405, "Method Not Allowed"),
        ("GET /leases/internal", good, 405, "Method Not Allowed"),
        ("GET /members/promote/1", good, 405, "Method Not Allowed"),
        ("GET /members/hashkv", good, 400, "error unmarshalling request"),
        ("GET /health", good, 404, "404 page not found"),
        ("GET /metrics", good, 404, "404 page not found"),
    ];
    for (start, (name, value), status, text) in cases {
        let body =
            if *start == "POST /raft" || start.starts_with("POST /raft/stream") { "rubbish" } else { "" };
        let answer = raw(one.address, start, &headers(name, value), body).await;
        assert_eq!(
            (answer.status, answer.body.as_str()),
            (*status, format!("{text}\n").as_str()),
            "{start} {name}"
        );
        assert!(answer.has("X-Content-Type-Options: nosniff"), "{}", answer.head);
        assert!(answer.has("Content-Type: text/plain; charset=utf-8"), "{}", answer.head);
        if start.contains("/raft/stream/") && *status != 405 {
            assert!(
                answer.has("X-Etcd-Cluster-Id: c1") && answer.has("X-Server-Version: 3.5.1"),
                "{}",
                answer.head
            );
        }
        let allow = match *start {
            "POST /raft/stream/message/2" => Some("Allow: GET"),
            "GET /raft" | "GET /raft/snapshot" | "GET /members/promote/1" => Some("Allow: POST"),
            _ => None,
        };
        assert_eq!(answer.head.contains("Allow: "), allow.is_some(), "{start}: {}", answer.head);
        assert!(allow.is_none_or(|allow| answer.has(allow)), "{start}: {}", answer.head);
    }
    one.end().await;
}

#[allow(deprecated, reason = "released programs call it")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_responses_match_etcd_and_are_parsed_by_the_peer_client() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = Node::start(1, CLUSTER, 0, dir.path()).await;
    let version = raw(one.address, "GET /version", &[], "").await;
    assert_eq!(version.body, r#"{"etcdserver":"3.5.1","etcdcluster":"3.5.0"}"#);
    assert!(version.has("Content-Type: application/json"));
    let members = raw(one.address, "GET /members", &[], "").await;
    assert!(members.has("X-Etcd-Cluster-Id: c1") && members.has("Content-Type: application/json"));
    let probe = raw(one.address, "GET /raft/probing", &[], "").await;
    assert!(
        probe.body.starts_with("{\"OK\":true,\"Now\":\"20") && probe.body.ends_with("Z\"}\n"),
        "{}",
        probe.body
    );
    let downgrade = raw(one.address, "GET /downgrade/enabled", &[], "").await;
    assert_eq!((downgrade.status, downgrade.body.as_str()), (200, "false"));
    let hash = raw(one.address, "GET /members/hashkv", &[], r#"{"revision":5}"#).await;
    assert_eq!(hash.body, r#"{"header":{"revision":7},"hash":12,"compact_revision":5}"#);
    let hash = raw(one.address, "GET /members/hashkv", &[], "{}").await;
    assert_eq!(hash.body, r#"{"header":{"revision":7},"hash":12}"#);
    let hash = raw(one.address, "GET /members/hashkv", &[], r#"{"revision":9}"#).await;
    assert_eq!((hash.status, hash.body.as_str()), (400, "mvcc: required revision is a future revision\n"));

    // Nothing listens at the first URL.
    let urls = ["http://127.0.0.1:9".to_owned(), one.url()];
    let view = cluster_members(&Arc::default(), &urls, TIMEOUT).await.expect("it answers");
    assert_eq!(view.cluster, CLUSTER);
    let ids: Vec<_> = view.members.iter().map(|member| (member.id.0, member.learner)).collect();
    assert_eq!(ids, [(4, false), (9, true)], "sorted by id");
    let versions = version_of(&Arc::default(), &urls, TIMEOUT).await.expect("it answers");
    assert_eq!((versions.server.as_str(), versions.cluster.as_deref()), ("3.5.1", Some("3.5.0")));

    assert_eq!(
        kontiki::server::peer::promote_on(&Arc::default(), &urls, NodeId(9), TIMEOUT)
            .await
            .expect("it is promoted")
            .len(),
        2
    );
    for (id, expected) in
        [(4, Refusal::MemberNotLearner), (5, Refusal::LearnerNotReady), (8, Refusal::MemberNotFound)]
    {
        let refused = kontiki::server::peer::promote_on(&Arc::default(), &urls, NodeId(id), TIMEOUT).await;
        assert!(matches!(refused, Err(ClientError::Refused(refusal)) if refusal == expected), "{refused:?}");
    }
    assert!(matches!(
        kontiki::server::peer::promote_on(&Arc::default(), &urls, NodeId(6), TIMEOUT).await,
        Err(ClientError::Unreachable { .. })
    ));

    let lease = LeaseId(-5);
    let info = lease_info_on(&Arc::default(), &urls, lease, true, TIMEOUT).await.expect("it is there");
    assert_eq!((info.ttl, info.granted, info.keys.len()), (3, 10, 1));
    let refused = lease_info_on(&Arc::default(), &urls, LeaseId(1), false, TIMEOUT).await;
    assert!(matches!(refused, Err(ClientError::Refused(Refusal::LeaseNotFound))));
    one.end().await;
}

/// An etcd member may have replaced the leader, and it responds to a batched renewal with 404. That must not be
/// mistaken for "lease not found".
#[tokio::test]
async fn batch_renewal_404_from_etcd_is_not_treated_as_lease_not_found() {
    let listener = listen(0).await;
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
        }
    });
    let renewed = Renewer::default().renew(&url, &[LeaseId(1), LeaseId(2)], TIMEOUT).await;
    assert!(matches!(renewed, Err(ClientError::Unreachable { .. })), "{renewed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_are_renewed_at_the_leader_singly_and_in_batches() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = Node::start(1, CLUSTER, 0, dir.path()).await;
    let mut renewer = Renewer::default();
    let (url, lease) = (one.url(), LeaseId);
    // All requests after the first reuse its connection.
    for (ids, expected) in [
        (vec![lease(-5)], vec![Some(77)]),
        (vec![lease(1)], vec![None]),
        (vec![lease(-5), lease(1), lease(-7)], vec![Some(77), None, Some(79)]),
    ] {
        assert_eq!(renewer.renew(&url, &ids, TIMEOUT).await.expect("an answer"), expected);
    }
    let refused = renewer.renew(&url, &[lease(6)], TIMEOUT).await;
    assert!(matches!(refused, Err(ClientError::Refused(Refusal::Timeout))), "{refused:?}");
    let nobody = renewer.renew(&support::ports::free_url("http"), &[lease(-5)], TIMEOUT).await;
    assert!(matches!(nobody, Err(ClientError::Unreachable { .. })));

    // Renew as a follower does: each caller gets the response for its own lease.
    let two = Node::start(2, CLUSTER, 0, dir.path()).await;
    two.peers.add_peer(NodeId(1), vec![one.url()]);
    let ask = |id| two.peers.ask(NodeId(1), LeaderRequest::RenewLease(lease(id)));
    let answers = futures_util::future::join_all((-100..100).map(ask)).await;
    for (id, answer) in (-100..100).zip(answers) {
        // The renewal of lease 6 never completes, so all renewals in its batch time out.
        let seconds = (id < 0).then_some(72 - id);
        let timeout = Some(Err(Refusal::Timeout));
        assert!(
            answer == Some(Ok(LeaderResponse::Renewed(seconds))) || answer == timeout,
            "{id}: {answer:?}"
        );
    }
    assert_eq!(ask(-9).await, Some(Ok(LeaderResponse::Renewed(Some(81)))), "after its connection broke");
    one.peers.add_peer(NodeId(2), vec![two.url()]);
    two.connected(1).await;
    let later = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        ask(-9).await
    };
    tokio::select! {
        biased;
        _ = ask(6) => panic!("a renewal has waited for an earlier one that the leader holds"),
        renewed = later => assert_eq!(renewed, Some(Ok(LeaderResponse::Renewed(Some(81))))),
    }
    two.end().await;
    one.end().await;
}

/// The body of a `POST /raft` recorded from etcd 3.5.1: a heartbeat to member 67e3df23a87b4c18.
const ETCD_POST: &[u8] = b"\x08\x08\x10\x98\x98\xed\xc3\xba\xe4\xf7\xf1\x67\x18\x9f\xc3\x8d\xc6\xa1\xb8\xd1\xa2\x37\x20\x02\x28\x00\x30\x00\x40\
    \x00\x4a\x0a\x12\x08\x0a\x02\x28\x00\x10\x00\x18\x00\x50\x00\x58\x00\x62\x08\x61\x9f\xa1\xfb\xa9\x90\x54\x05";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_post_from_etcd_is_accepted_unless_misdirected_or_sender_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut node = Node::start(0x67e3_df23_a87b_4c18, CLUSTER, 0, dir.path()).await;
    let answer = raw_bytes(node.address, "POST /raft", &headers("X-Raft-To", ""), ETCD_POST).await;
    assert_eq!((answer.status, answer.body.as_str()), (204, ""));
    assert!(answer.has("X-Etcd-Cluster-Id: c1"));
    let message = node.message().await;
    let context = Bytes::from_static(b"\x61\x9f\xa1\xfb\xa9\x90\x54\x05");
    let body = Body::Heartbeat { commit: Index(0), context, state: None };
    let from = NodeId(0x3745_45c2_18c3_619f);
    assert_eq!(message, Message { from, to: NodeId(0x67e3_df23_a87b_4c18), term: Term(2), body });

    // The same message, sent to a member that is not its recipient.
    let mut other = Node::start(1, CLUSTER, 0, dir.path()).await;
    let answer = raw_bytes(other.address, "POST /raft", &headers("X-Raft-To", ""), ETCD_POST).await;
    assert_eq!((answer.status, answer.body.as_str()), (412, "to field mismatch\n"));
    assert!(other.events.try_recv().is_err());
    // The same message, after its sender was removed.
    other.peers.remove_peer(from);
    let answer = raw_bytes(other.address, "POST /raft", &headers("X-Raft-To", ""), ETCD_POST).await;
    assert_eq!(answer.status, 403);
    node.end().await;
    other.end().await;
}

#[tokio::test]
async fn renewals_are_sent_concurrently_to_a_leader_that_runs_etcd() {
    const LEASES: i64 = 200;
    let (listener, all) = (listen(0).await, Arc::new(tokio::sync::Barrier::new(LEASES as usize)));
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    let renew = move || async move {
        all.wait().await;
        axum::http::StatusCode::NOT_FOUND
    };
    let router = axum::Router::new().route("/leases", axum::routing::post(renew));
    tokio::spawn(kontiki::server::ports::listen::serve(
        listener,
        router,
        Default::default(),
        std::future::pending(),
    ));
    let dir = tempfile::tempdir().expect("a directory");
    let follower = Node::start(2, CLUSTER, 0, dir.path()).await;
    follower.peers.add_peer(NodeId(1), vec![url]);
    let renewals =
        (1..=LEASES).map(|id| follower.peers.ask(NodeId(1), LeaderRequest::RenewLease(LeaseId(id))));
    for response in futures_util::future::join_all(renewals).await {
        assert_eq!(response, Some(Ok(LeaderResponse::Renewed(None))));
    }
    follower.end().await;
}
