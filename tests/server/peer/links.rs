//! Tests the peer transport between in-process nodes over real sockets: that Raft messages and snapshots arrive intact,
//! and how failures to deliver them are reported.

use std::path::Path;

use kontiki::{
    membership::{Change, ChangeKind, ChangeStep, Configuration},
    raft::{Body, Entry, LogId, Message, Payload, Snapshot, SnapshotMeta, StateHash},
    runtime::{PeerEvent, PeerNet},
    state::SNAPSHOT_MAGIC,
    types::{ClusterId, Index, NodeId, Term},
};
use support::{
    ports::free_address,
    wait::{HANG_TIMEOUT, until},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::node::{CLUSTER, Node, listen, raw_bytes};

fn message(from: u64, to: u64, term: u64, body: Body) -> Message {
    Message { from: NodeId(from), to: NodeId(to), term: Term(term), body }
}

fn append(from: u64, to: u64, prev: u64, sizes: &[usize]) -> Message {
    let entries = sizes.iter().zip(prev + 1..).map(|(size, index)| Entry {
        term: Term(3),
        index: Index(index),
        payload: if *size == 0 { Payload::Empty } else { Payload::Command(vec![b'x'; *size].into()) },
    });
    let prev = LogId { term: Term(3), index: Index(prev) };
    message(from, to, 3, Body::Append { prev, entries: entries.collect(), commit: Index(2) })
}

/// Returns a sample Raft message of each kind, except appends and snapshots.
fn all_kinds(from: u64, to: u64) -> Vec<Message> {
    let at = LogId { term: Term(2), index: Index(9) };
    let state = Some(StateHash { index: Index(8), hash: 0xfeed });
    let step = ChangeStep { kind: ChangeKind::AddLearner, node: NodeId(77) };
    let change = Payload::Change(Change::Single { id: 5, step, context: "{}".into() });
    let mut list = vec![
        message(from, to, 0, Body::Propose { payloads: vec![Payload::Command("put".into()), change] }),
        message(from, to, 3, Body::AppendAccepted { matched: Index(9) }),
        message(from, to, 3, Body::AppendRejected { prev: Index(12), hint: at }),
        message(from, to, 3, Body::TimeoutNow),
        message(from, to, 3, Body::Heartbeat { commit: Index(4), context: "12345678".into(), state }),
        message(from, to, 3, Body::HeartbeatReply { context: "12345678".into(), state: None }),
        message(from, to, 0, Body::ReadIndex { context: "r".into() }),
        message(from, to, 3, Body::ReadIndexReply { index: Index(4), context: "r".into() }),
        message(from, to, 3, Body::TransferLeader { target: NodeId(from) }),
    ];
    for pre in [false, true] {
        list.push(message(from, to, 4, Body::Vote { pre, last: at, transfer: !pre }));
        list.push(message(from, to, 4, Body::VoteReply { pre, granted: pre }));
    }
    list
}

async fn linked(ids: &[u64], dir: &Path) -> Vec<Node> {
    let mut nodes = Vec::new();
    for id in ids {
        nodes.push(Node::start(*id, CLUSTER, 0, dir).await);
    }
    for (id, node) in ids.iter().zip(&nodes) {
        for (other, peer) in ids.iter().zip(&nodes).filter(|(other, _)| *other != id) {
            node.peers.add_peer(NodeId(*other), vec![peer.url()]);
        }
    }
    for (id, node) in ids.iter().zip(&nodes) {
        for other in ids.iter().filter(|other| *other != id) {
            node.connected(*other).await;
        }
    }
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_raft_message_kinds_are_delivered_among_three_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = linked(&[1, 2, 3], dir.path()).await;
    for (from, to) in [(1, 2), (2, 1), (3, 1), (1, 3), (2, 3)] {
        let sent = all_kinds(from, to);
        let appends =
            vec![append(from, to, 10, &[0, 5]), append(from, to, 12, &[]), append(from, to, 12, &[70_000])];
        let node = &nodes[from as usize - 1];
        node.peers.send(sent.iter().chain(&appends).cloned().collect());
        // Each stream keeps its order, but the two streams are not ordered relative to each other.
        let (mut got, mut got_appends) = (Vec::new(), Vec::new());
        for _ in 0..sent.len() + appends.len() {
            let message = nodes[to as usize - 1].message().await;
            let is_append = matches!(message.body, Body::Append { .. });
            if is_append { &mut got_appends } else { &mut got }.push(message);
        }
        assert_eq!(got, sent);
        assert_eq!(got_appends, appends);
    }
    for node in nodes {
        node.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_messages_are_delivered_by_post_before_any_stream_is_open() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = Node::start(1, CLUSTER, 0, dir.path()).await;
    let mut two = Node::start(2, CLUSTER, 0, dir.path()).await;
    // Node 2 does not know node 1: node 1's streams get 404, but its POST is accepted, and the reply goes to the URL
    // that the POST advertises.
    one.peers.add_peer(NodeId(2), vec![two.url()]);
    let vote = Body::Vote { pre: true, last: LogId::default(), transfer: false };
    one.peers.send(vec![message(1, 2, 1, vote.clone())]);
    assert_eq!(two.message().await, message(1, 2, 1, vote));
    let mut one = one;
    let reply = Body::VoteReply { pre: true, granted: true };
    two.peers.send(vec![message(2, 1, 1, reply.clone())]);
    assert_eq!(one.message().await, message(2, 1, 1, reply));
    assert_eq!(one.peers.active_since(NodeId(2)), None, "no stream is up");
    one.end().await;
    two.end().await;
}

/// A newly added member rejects streams until a snapshot gives it the member list, so a rejected stream does not mean
/// that the URL is wrong.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_url_stays_in_use_while_the_peer_rejects_streams_as_unknown() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = Node::start(1, CLUSTER, 0, dir.path()).await;
    let mut two = Node::start(2, CLUSTER, 0, dir.path()).await;
    one.peers.add_peer(NodeId(2), vec![two.url(), format!("http://{}", free_address())]);
    // Keep sending during several attempts to open the streams.
    for term in 1..=20 {
        one.peers.send(vec![message(1, 2, term, Body::TimeoutNow)]);
        assert_eq!(two.message().await, message(1, 2, term, Body::TimeoutNow));
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    one.end().await;
    two.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_reconnect_after_a_restart_and_after_a_url_change() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = linked(&[1, 2], dir.path()).await;
    let (two, mut one) = (nodes.pop().expect("two"), nodes.pop().expect("one"));
    let (port, old) = (two.address.port(), one.url());
    let since = one.peers.active_since(NodeId(2)).expect("they are connected");
    two.end().await;
    until("disconnected", async || one.peers.active_since(NodeId(2)).is_none()).await;
    // Node 2 opened a stream of each kind. Each stream reports when it breaks, and accepts messages until then.
    for _ in 0..2 {
        let report = tokio::time::timeout(HANG_TIMEOUT, one.events.recv()).await.expect("a report comes");
        assert_eq!(report, Some(PeerEvent::Unreachable(NodeId(2))), "a stream broke");
    }
    one.peers.send(vec![message(1, 2, 3, Body::TimeoutNow)]);
    let failed = "etcd_network_peer_sent_failures_total{To=\"2\"} 1";
    let page = || String::from_utf8(one.metrics.render()).expect("text");
    until("given up", async || page().lines().any(|line| line == failed)).await;

    let mut two = Node::start(2, CLUSTER, port, dir.path()).await;
    // Nothing listens at the first URL, so the transport moves on to the next.
    let dead = free_address();
    two.peers.add_peer(NodeId(1), vec![format!("http://{dead}"), old]);
    one.connected(2).await;
    two.connected(1).await;
    assert!(one.peers.active_since(NodeId(2)) > Some(since));
    let beat = message(2, 1, 3, Body::HeartbeatReply { context: Default::default(), state: None });
    two.peers.send(vec![beat.clone()]);
    assert_eq!(one.message().await, beat);
    one.peers.send(vec![append(1, 2, 4, &[1])]);
    assert_eq!(two.message().await, append(1, 2, 4, &[1]));

    // After the peer moves to another port, it is reached at its updated URL.
    two.end().await;
    let mut two = Node::start(2, CLUSTER, 0, dir.path()).await;
    two.peers.add_peer(NodeId(1), vec![one.url()]);
    one.peers.add_peer(NodeId(2), vec![two.url()]);
    one.connected(2).await;
    two.connected(1).await;
    one.peers.send(vec![append(1, 2, 4, &[1])]);
    assert_eq!(two.message().await, append(1, 2, 4, &[1]));
    one.end().await;
    two.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_send_queue_drops_messages_and_reports_the_peer_unreachable() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut one = Node::start(1, CLUSTER, 0, dir.path()).await;
    // This peer accepts connections and never responds.
    let silent = listen(0).await;
    one.peers.add_peer(NodeId(2), vec![format!("http://{}", silent.local_addr().expect("it is bound"))]);
    one.peers.send((0..200).map(|_| message(1, 2, 3, Body::TimeoutNow)).collect());
    assert_eq!(one.events.try_recv(), Ok(PeerEvent::Unreachable(NodeId(2))), "told at once");
    let page = String::from_utf8(one.metrics.render()).expect("text");
    // 64 messages are queued, and up to 4 are in flight.
    let dropped =
        page.lines().find_map(|line| line.strip_prefix("etcd_network_peer_sent_failures_total{To=\"2\"} "));
    let dropped: u64 = dropped.expect("it is counted").parse().expect("a number");
    assert!((132..=136).contains(&dropped), "{dropped}");
    one.end().await;
}

/// Opens the Raft stream `kind` (`message` or `msgapp`) to `node` with a raw HTTP request, posing as member 2. Returns
/// the socket after reading the response headers.
async fn dial(node: &Node, kind: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.address).await.expect("it listens");
    let request = format!(
        "GET /raft/stream/{kind}/2 HTTP/1.1\r\nHost: x\r\nX-Server-From: 2\r\nX-Server-Version: 3.5.1\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {CLUSTER}\r\nX-Raft-To: 1\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a head comes at once"));
    }
    assert!(head.starts_with(b"HTTP/1.1 200 OK\r\n"), "{}", String::from_utf8_lossy(&head));
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_is_not_blocked_by_a_stalled_append_stream() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut one = Node::start(1, CLUSTER, 0, dir.path()).await;
    // This peer accepts connections and never responds.
    let silent = listen(0).await;
    one.peers.add_peer(NodeId(2), vec![format!("http://{}", silent.local_addr().expect("it is bound"))]);
    let stuck = dial(&one, "msgapp").await;
    let mut alive = dial(&one, "message").await;
    for index in 0..120 {
        one.peers.send(vec![append(1, 2, index, &[1 << 20])]);
    }
    assert_eq!(
        one.events.try_recv(),
        Ok(PeerEvent::Unreachable(NodeId(2))),
        "64 MiB wait, the rest is dropped"
    );
    let context = "find me here";
    one.peers.send(vec![message(
        1,
        2,
        3,
        Body::Heartbeat { commit: Index(1), context: context.into(), state: None },
    )]);
    let mut seen = Vec::new();
    let reading = async {
        while !String::from_utf8_lossy(&seen).contains(context) {
            assert_ne!(alive.read_buf(&mut seen).await.expect("it goes on"), 0);
        }
    };
    tokio::time::timeout(HANG_TIMEOUT, reading).await.expect("the heartbeat comes");
    drop(stuck);
    one.end().await;
}

fn snapshot(from: u64, to: u64, index: u64) -> (Message, Snapshot) {
    let config = Configuration::of_voters([NodeId(1), NodeId(2)]);
    let last = LogId { term: Term(3), index: Index(index) };
    let snapshot = Snapshot { meta: SnapshotMeta { last, config }, data: "{\"members\":1}".into() };
    (message(from, to, 3, Body::Snapshot(snapshot.clone())), snapshot)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_body_arrives_intact_and_is_saved_to_a_file() {
    let (source, target) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let mut nodes = linked(&[1, 2], target.path()).await;
    let random = (0..3_000_001_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8);
    let bytes: Vec<u8> = SNAPSHOT_MAGIC.iter().copied().chain(random).collect();
    let file = source.path().join("body");
    std::fs::write(&file, &bytes).expect("room on the disk");
    let (sent, expected) = snapshot(1, 2, 0x2a);
    assert!(nodes[0].peers.takes_kontiki_snapshots(NodeId(2)));
    nodes[0].peers.send_snapshot(NodeId(2), sent, file);
    let PeerEvent::SnapshotReceived { from, term, snapshot: got, body } = nodes[1].event().await else {
        panic!("no snapshot came");
    };
    assert_eq!((from, term, got), (NodeId(1), Term(3), expected));
    assert_eq!(body, target.path().join("000000000000002a.snap.kontiki"));
    assert!(std::fs::read(&body).expect("it is there") == bytes, "the bytes are the same");
    assert_eq!(nodes[0].event().await, PeerEvent::SnapshotSent { to: NodeId(2), ok: true });
    // An empty file is a valid snapshot body, but a missing file is a failure.
    let empty = source.path().join("empty");
    std::fs::write(&empty, b"").expect("room on the disk");
    nodes[0].peers.send_snapshot(NodeId(2), snapshot(1, 2, 0x2b).0, empty);
    assert!(matches!(nodes[1].event().await, PeerEvent::SnapshotReceived { .. }));
    assert_eq!(nodes[0].event().await, PeerEvent::SnapshotSent { to: NodeId(2), ok: true });
    nodes[0].peers.send_snapshot(NodeId(2), snapshot(1, 2, 0x2c).0, source.path().join("missing"));
    assert_eq!(nodes[0].event().await, PeerEvent::SnapshotSent { to: NodeId(2), ok: false });
    let names: Vec<_> = std::fs::read_dir(target.path()).expect("it is there").collect();
    assert_eq!(names.len(), 2, "nothing temporary is left: {names:?}");
    for node in nodes {
        node.end().await;
    }
}

/// A received snapshot that is not in Kontiki's format gets a distinct file name, which shows that it must be converted
/// before use.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_in_etcds_format_is_saved_under_a_different_file_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = linked(&[1, 2], dir.path()).await;
    let file = dir.path().join("sent");
    std::fs::write(&file, b"not even a database").expect("room on the disk");
    nodes[0].peers.send_snapshot(NodeId(2), snapshot(1, 2, 0x2a).0, file);
    let PeerEvent::SnapshotReceived { body, .. } = nodes[1].event().await else { panic!("no snapshot came") };
    assert_eq!(body, dir.path().join("tmp-000000000000002a.snap.db"));
    assert_eq!(std::fs::read(body).expect("it is there"), b"not even a database");
    for node in nodes {
        node.end().await;
    }
}

/// etcd installs any snapshot that it is sent, and panics if the body is not in its own format.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kontiki_format_snapshot_is_not_sent_to_a_peer_that_now_runs_etcd() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut one = Node::start(1, CLUSTER, 0, dir.path()).await;
    let etcd = listen(0).await;
    one.peers.add_peer(NodeId(2), vec![format!("http://{}", etcd.local_addr().expect("it is bound"))]);
    let asked = tokio::spawn(async move {
        let mut asked = Vec::new();
        loop {
            let (mut stream, _) = etcd.accept().await.expect("it listens");
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") && stream.read_buf(&mut head).await.is_ok_and(|read| read > 0)
            {
            }
            let head = String::from_utf8_lossy(&head).into_owned();
            let answer =
                "HTTP/1.1 404 Not Found\r\nX-Etcd-Cluster-Id: c1\r\nContent-Length: 13\r\n\r\ninvalid path\n";
            drop(stream.write_all(answer.as_bytes()).await);
            if head.starts_with("GET /raft/stream/ ") {
                // Collect any further bytes on this connection until the sender closes it.
                drop(stream.read_to_end(&mut asked).await);
                return asked;
            }
        }
    });
    let file = dir.path().join("body");
    std::fs::write(&file, SNAPSHOT_MAGIC).expect("room on the disk");
    one.peers.send_snapshot(NodeId(2), snapshot(1, 2, 0x2a).0, file);
    assert_eq!(one.event().await, PeerEvent::SnapshotSent { to: NodeId(2), ok: false });
    assert!(!one.peers.takes_kontiki_snapshots(NodeId(2)));
    let more = tokio::time::timeout(HANG_TIMEOUT, asked).await.expect("it was asked").expect("no panic");
    assert_eq!(String::from_utf8_lossy(&more), "", "no snapshot is posted");
    one.end().await;
}

/// Returns the body of a `POST /raft/snapshot` from member `from` to member 2: the length-prefixed Raft message,
/// followed by `bytes` bytes of snapshot data.
fn posted_snapshot(from: u64, bytes: usize) -> Vec<u8> {
    let wire = kontiki::wire::raft::encode_message(&snapshot(from, 2, 0x2a).0);
    [&(wire.len() as u64).to_be_bytes()[..], &wire, &vec![7; bytes]].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_from_unknown_senders_are_size_limited_and_share_one_label() {
    let dir = tempfile::tempdir().expect("a directory");
    let two = Node::start(2, CLUSTER, 0, dir.path()).await;
    let cluster = CLUSTER.to_string();
    let headers =
        [("X-Server-Version", "3.5.1"), ("X-Min-Cluster-Version", "3.0.0"), ("X-Etcd-Cluster-ID", &cluster)];
    let post = async |body: &[u8]| raw_bytes(two.address, "POST /raft/snapshot", &headers, body).await;
    let answer = post(&(100_u64 << 20).to_be_bytes()).await;
    assert!(answer.body.contains("raft message is too large"), "{}", answer.body);
    for stranger in [7, 8] {
        assert_eq!(post(&posted_snapshot(stranger, 100)).await.status, 204);
    }
    let page = String::from_utf8(two.metrics.render()).expect("text");
    assert!(page.contains("etcd_network_snapshot_receive_success{From=\"unknown\"} 2"), "{page}");
    two.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_snapshot_transfer_leaves_no_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut two = Node::start(2, CLUSTER, 0, dir.path()).await;
    two.peers.add_peer(NodeId(1), vec!["http://127.0.0.1:1".into()]);
    let body = posted_snapshot(1, 200_000);
    let mut stream = TcpStream::connect(two.address).await.expect("it listens");
    let head = format!(
        "POST /raft/snapshot HTTP/1.1\r\nHost: x\r\nX-Server-From: 1\r\nX-Server-Version: 3.5.1\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {CLUSTER}\r\nX-Kontiki-Snapshot: 1\r\n\
         Transfer-Encoding: chunked\r\n\r\n{:x}\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await.expect("it reads");
    stream.write_all(&body).await.expect("it reads");
    stream.write_all(b"\r\n").await.expect("it reads");
    let names = || std::fs::read_dir(dir.path()).expect("it is there").count();
    until("being written", async || names() == 1).await;
    drop(stream);
    until("cleaned up", async || names() == 0).await;
    let page = || String::from_utf8(two.metrics.render()).expect("text");
    until("counted", async || page().contains("etcd_network_snapshot_receive_failures{From=\"1\"} 1")).await;
    assert!(two.events.try_recv().is_err(), "nobody hears of it");
    two.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_different_clusters_do_not_connect() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = Node::start(1, CLUSTER, 0, dir.path()).await;
    let mut two = Node::start(2, ClusterId(0xc2), 0, dir.path()).await;
    one.peers.add_peer(NodeId(2), vec![two.url()]);
    two.peers.add_peer(NodeId(1), vec![one.url()]);
    one.peers.send(vec![message(1, 2, 3, Body::TimeoutNow)]);
    let mut one = one;
    let report = tokio::time::timeout(HANG_TIMEOUT, one.events.recv()).await.expect("a report comes");
    assert_eq!(report, Some(PeerEvent::Unreachable(NodeId(2))));
    assert_eq!(one.peers.active_since(NodeId(2)), None);
    assert!(two.events.try_recv().is_err(), "nothing came through");
    one.end().await;
    two.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_learns_of_its_removal_from_a_peer() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = linked(&[1, 2], dir.path()).await;
    nodes[0].peers.remove_peer(NodeId(2));
    assert_eq!(nodes[1].event().await, PeerEvent::TurnedAwayBy(NodeId(1)));
    for node in nodes {
        node.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_falls_silent_is_disconnected() {
    let dir = tempfile::tempdir().expect("a directory");
    let patience = std::time::Duration::from_millis(300);
    let one = Node::start_with(1, CLUSTER, 0, dir.path(), patience).await;
    // This peer accepts both streams and then sends nothing, like a machine that has lost power.
    let silent = listen(0).await;
    one.peers.add_peer(NodeId(2), vec![format!("http://{}", silent.local_addr().expect("it is bound"))]);
    let answering = tokio::spawn(async move {
        let mut held = Vec::new();
        loop {
            let (mut stream, _) = silent.accept().await.expect("it dials");
            let head = format!(
                "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: {CLUSTER}\r\nTransfer-Encoding: chunked\r\n\r\n"
            );
            stream.write_all(head.as_bytes()).await.expect("it reads");
            held.push(stream);
        }
    });
    one.connected(2).await;
    until("disconnected", async || one.peers.active_since(NodeId(2)).is_none()).await;
    answering.abort();
    one.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_stream_is_reported_unreachable_but_a_replaced_one_is_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut one = Node::start(1, CLUSTER, 0, dir.path()).await;
    let silent = listen(0).await;
    one.peers.add_peer(NodeId(2), vec![format!("http://{}", silent.local_addr().expect("it is bound"))]);
    let mut first = dial(&one, "msgapp").await;
    let second = dial(&one, "msgapp").await;
    let mut rest = Vec::new();
    let ending = async {
        while !rest.ends_with(b"0\r\n\r\n") {
            rest.push(first.read_u8().await.expect("it ends in good order"));
        }
    };
    tokio::time::timeout(HANG_TIMEOUT, ending).await.expect("its body ends");
    assert!(one.events.try_recv().is_err(), "its place is taken: nothing is lost");
    drop(second);
    let report = tokio::time::timeout(HANG_TIMEOUT, one.events.recv()).await.expect("a report comes");
    assert_eq!(report, Some(PeerEvent::Unreachable(NodeId(2))));
    one.end().await;
}
