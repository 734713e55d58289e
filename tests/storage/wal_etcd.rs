//! Tests that the WAL format is compatible with a real etcd process: etcd starts on a WAL that Kontiki wrote, and
//! Kontiki opens one that etcd wrote.
//!
//! The tests are ignored by default. Run them with
//! `ETCD_BIN=$(tools/build-etcd) cargo test --test storage wal_etcd -- --ignored`.

use bytes::Bytes;
use kontiki::{
    membership::{Change, ChangeKind, ChangeStep},
    raft::{Entry, HardState, Payload},
    storage::{
        OsDisk,
        wal::{Identity, Wal, WalOptions},
    },
    types::{ClusterId, Index, NodeId, Term},
    wire::internalpb,
};
use prost::Message as _;
use support::{
    process::{self, Program},
    server::{Member, Server},
};

const IDENTITY: Identity =
    Identity { node: NodeId(0x1234_5678_9abc_def0), cluster: ClusterId(0x0fed_cba9_8765_4321) };

/// Describes a real etcd member, without starting it. Dropping the started `Server` kills the process, as in a crash.
fn etcd() -> Member {
    Member::new().binary(process::etcd("etcd")).name("n1")
}

/// Runs etcd's `etcdctl` against `server` with the arguments in `line`, and returns its output. Panics if it fails.
async fn ctl(server: &Server, line: &str) -> String {
    Program::new(process::etcd("etcdctl")).args(["--endpoints", server.url()]).line(line).succeed().await
}

/// Returns the entry payload for a put, encoded as etcd's `InternalRaftRequest` with the request id `id` in its header.
fn put(key: &str, value: &str, id: u64) -> Payload {
    let request = kontiki::wire::etcdserverpb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        ..Default::default()
    };
    let request = internalpb::InternalRaftRequest {
        put: Some(request),
        header: Some(internalpb::RequestHeader { id, ..Default::default() }),
        ..Default::default()
    };
    Payload::Command(request.encode_to_vec().into())
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn etcd_starts_on_a_wal_written_by_kontiki() {
    let member = etcd();
    let dir = member.data_dir.join("member/wal");
    // Small segments make etcd read across segment boundaries that Kontiki wrote.
    let options = WalOptions { segment_bytes: 4096, ..WalOptions::default() };
    let mut wal = Wal::create(OsDisk, &dir, IDENTITY, options.clone()).expect("create");
    let context = format!(r#"{{"id":{},"peerURLs":["{}"],"name":"n1"}}"#, IDENTITY.node.0, member.peer_url);
    let step = ChangeStep { kind: ChangeKind::AddVoter, node: IDENTITY.node };
    let bootstrap = Payload::Change(Change::Single { id: 0, step, context: context.into() });
    let entry = |term, index, payload| Entry { term: Term(term), index: Index(index), payload };
    let hard = |commit| HardState { term: Term(2), vote: Some(IDENTITY.node), commit: Index(commit) };
    let founded = HardState { term: Term(1), vote: None, commit: Index(1) };
    wal.append(&[entry(1, 1, bootstrap)], Some(founded), true).expect("append");
    wal.append(&[entry(2, 2, Payload::Empty)], Some(hard(1)), true).expect("append");
    for i in 3..200 {
        let payload = put(&format!("k{i}"), &format!("v{i}"), i);
        wal.append(&[entry(2, i, payload)], Some(hard(i - 1)), true).expect("append");
    }
    drop(wal);
    let server = member.start().await;
    for i in 3..200 {
        assert_eq!(ctl(&server, &format!("get k{i} --print-value-only")).await.trim_end(), format!("v{i}"));
    }
    ctl(&server, "put after takeover").await;
    drop(server);
    // Read the WAL back: Kontiki's records are followed by etcd's in the same segment.
    let (_, found) = Wal::open(OsDisk, &dir, options).expect("open");
    assert_eq!(found.identity, IDENTITY);
    let last = found.entries.last().expect("entries");
    assert!(
        matches!(&last.payload, Payload::Command(bytes) if bytes.windows(8).any(|part| part == b"takeover"))
    );
    assert!(last.term > Term(2));
    println!("etcd served 197 keys from our log; {} entries came back", found.entries.len());
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn kontiki_opens_and_extends_a_wal_written_by_etcd() {
    let member = etcd();
    let server = member.start().await;
    for i in 0..50 {
        ctl(&server, &format!("put k{i} v{i}")).await;
    }
    ctl(&server, "del k0").await;
    drop(server);
    let dir = member.data_dir.join("member/wal");
    let (mut wal, found) = Wal::open(OsDisk, &dir, WalOptions::default()).expect("open");
    assert_eq!(found.repaired, None);
    let puts = found.entries.iter().filter_map(|entry| match &entry.payload {
        Payload::Command(bytes) => internalpb::InternalRaftRequest::decode(bytes.clone()).ok()?.put,
        Payload::Empty | Payload::Change(_) => None,
    });
    let keys: Vec<_> = puts.map(|put| put.key).filter(|key| key.starts_with(b"k")).collect();
    assert_eq!(keys.len(), 50);
    assert!(matches!(found.entries[0].payload, Payload::Change(_)));
    // etcd must accept an entry that Kontiki appends, and continue the log after it.
    let last = found.entries.last().expect("entries");
    let next = Entry { term: last.term, index: last.index.next(), payload: put("ours", "1", 7) };
    wal.append(&[next], Some(found.hard_state), true).expect("append");
    drop(wal);
    let server = member.start().await;
    assert_eq!(ctl(&server, "get ours --print-value-only").await.trim_end(), "1");
    assert_eq!(ctl(&server, "get k49 --print-value-only").await.trim_end(), "v49");
    println!("{} entries of etcd's log decoded; etcd went on behind ours", found.entries.len());
}
