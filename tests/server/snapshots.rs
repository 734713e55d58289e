//! Tests the transfer of a snapshot as RocksDB table files between two real processes, through a TCP proxy that can
//! count, stall and corrupt the bytes.

use std::{
    fs, io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient, maintenance_client::MaintenanceClient};
use rand::RngCore as _;
use support::{
    http,
    ports::address_of,
    process::utl,
    server::{Member, Server},
    wait::until,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::Notify,
};

use crate::ctl;

const VALUE_BYTES: usize = 128 << 10;
const KEYS: usize = 48;
const STORE_BYTES: usize = KEYS * VALUE_BYTES;

/// A TCP proxy in front of the learner's peer port. It counts and disturbs only transfers of snapshot table files, and
/// passes other traffic unchanged.
#[derive(Default)]
struct Link {
    bytes: AtomicUsize,
    /// If nonzero, a transfer stalls once the proxy has counted this many bytes. Its connection is then closed when
    /// `repaired` is notified.
    stall_at: AtomicUsize,
    repaired: Notify,
    /// If nonzero, the offset in the transferred bytes at which the proxy flips a bit.
    flip_at: AtomicUsize,
    /// Whether the proxy responds to table file transfers with 404, as a release that does not support them would.
    not_found: AtomicBool,
}

impl Link {
    async fn relay(self: Arc<Self>, mut leader: TcpStream, to: SocketAddr) -> io::Result<()> {
        let mut learner = TcpStream::connect(to).await?;
        let mut buffer = vec![0; 64 << 10];
        let mut read = leader.read(&mut buffer).await?;
        let transfer = buffer.starts_with(b"POST /kontiki/snapshot/");
        if transfer && self.not_found.load(SeqCst) {
            leader.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await?;
            return leader.read_to_end(&mut buffer).await.map(drop);
        }
        leader.set_nodelay(true).and(learner.set_nodelay(true))?;
        let ((mut requests, mut to_leader), (mut responses, mut to_learner)) =
            (leader.split(), learner.split());
        let forward = async {
            while read > 0 {
                if transfer && !self.pass(&mut buffer[..read]).await {
                    break;
                }
                to_learner.write_all(&buffer[..read]).await?;
                read = requests.read(&mut buffer).await?;
            }
            io::Result::Ok(())
        };
        tokio::select! {
            ended = forward => ended,
            ended = tokio::io::copy(&mut responses, &mut to_leader) => ended.map(drop),
        }
    }

    async fn pass(&self, bytes: &mut [u8]) -> bool {
        let before = self.bytes.fetch_add(bytes.len(), SeqCst);
        let flipped = self.flip_at.load(SeqCst).checked_sub(before).filter(|_| before > 0);
        if let Some(byte) = flipped.and_then(|at| bytes.get_mut(at)) {
            *byte ^= 1;
        }
        if (1..=before + bytes.len()).contains(&self.stall_at.load(SeqCst)) {
            self.repaired.notified().await;
            return false;
        }
        true
    }
}

/// A leader that has compacted its Raft log, and a learner that has been added but not started, so the learner will
/// need a snapshot.
struct Pair {
    leader: Server,
    learner: Member,
    link: Arc<Link>,
}

impl Pair {
    async fn new() -> Self {
        let leader = Member::new().line("--snapshot-count=5 --snapshot-catchup-entries=1").start().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let learner = (Member::new().name("new"))
            .initial_cluster(format!("default={},new={url}", leader.member.peer_url))
            .line(&format!("--initial-cluster-state=existing --initial-advertise-peer-urls={url}"));
        let pair = Self { leader, learner, link: Arc::default() };
        let (link, to) = (pair.link.clone(), address_of(&pair.learner.peer_url).parse().expect("an address"));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(link.clone().relay(stream, to));
            }
        });
        pair.fill(KEYS, VALUE_BYTES).await;
        let add = format!("member add new --learner --peer-urls={url}");
        ctl(pair.leader.url(), Vec::new(), &add).await.expect("a learner is added");
        pair
    }

    async fn fill(&self, keys: usize, value_bytes: usize) {
        let mut kv = KvClient::new(self.leader.channel());
        for key in 0..keys {
            let mut value = vec![0; value_bytes];
            rand::rng().fill_bytes(&mut value);
            let put =
                pb::PutRequest { key: key.to_string().into(), value: value.into(), ..Default::default() };
            kv.put(put).await.expect("a put");
        }
    }

    /// Waits until the learner has the leader's keys, and neither member has temporary files left from a snapshot
    /// transfer.
    async fn converge(&self) {
        let read = async |member: &Member| {
            let (key, range_end) = ("\0".into(), "\0".into());
            let all = pb::RangeRequest { key, range_end, serializable: true, ..Default::default() };
            let mut kv = KvClient::new(member.channel()).max_decoding_message_size(2 * STORE_BYTES);
            kv.range(all).await.ok().map(|found| found.into_inner().kvs)
        };
        let expected = read(&self.leader.member).await;
        assert_eq!(expected.as_ref().map(Vec::len), Some(KEYS));
        until("the learner has caught up", async || read(&self.learner).await == expected).await;
        for member in [&self.leader.member, &self.learner] {
            until("nothing is left", async || !backend(member).iter().any(|name| name.contains("transfer")))
                .await;
        }
    }
}

/// Returns the names of the entries in the member's backend directory, `member/kontiki`.
fn backend(member: &Member) -> Vec<String> {
    let entries = fs::read_dir(member.data_dir.join("member/kontiki")).expect("a backend");
    entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect()
}

#[tokio::test]
async fn interrupted_transfer_resumes_and_a_later_snapshot_reuses_its_files() {
    let mut pair = Pair::new().await;
    let link = pair.link.clone();
    link.stall_at.store(STORE_BYTES * 3 / 4, SeqCst);
    let learner = pair.learner.spawn();
    until("the transfer stalls", async || link.bytes.load(SeqCst) >= STORE_BYTES * 3 / 4).await;
    learner.kill();
    link.stall_at.store(0, SeqCst);
    link.repaired.notify_one();
    link.bytes.store(0, SeqCst);
    let learner = pair.learner.start().await;
    pair.converge().await;
    let resumed = link.bytes.swap(0, SeqCst);
    assert!((1..STORE_BYTES * 2 / 3).contains(&resumed), "{resumed} bytes were sent");
    let saved = fs::read_dir(pair.learner.data_dir.join("member/kontiki-index")).expect("a key index came");
    assert_eq!(saved.count(), 1);
    assert!(!learner.log().contains("key index"), "{}", learner.log());

    learner.kill();
    // Else the leader would keep its log for a member that has just had a snapshot.
    pair.leader.restart().await;
    pair.fill(20, 10).await;
    let learner = pair.learner.start().await;
    learner.logged("applied snapshot").await;
    pair.converge().await;
    let again = link.bytes.load(SeqCst);
    assert!((1..STORE_BYTES / 2).contains(&again), "{again} bytes were sent");
}

#[tokio::test]
async fn a_restarted_member_is_not_ready_until_it_has_caught_up() {
    let mut pair = Pair::new().await;
    pair.learner.start().await.stop().await;
    pair.leader.restart().await;
    pair.fill(KEYS, VALUE_BYTES).await;
    let stall_at = pair.link.bytes.load(SeqCst) + STORE_BYTES / 2;
    pair.link.stall_at.store(stall_at, SeqCst);
    let learner = pair.learner.spawn();
    until("the transfer stalls", async || pair.link.bytes.load(SeqCst) >= stall_at).await;
    learner.logged("failed to catch up in time").await;
    assert!(!learner.log().contains("ready to serve"), "{}", learner.log());
    pair.link.stall_at.store(0, SeqCst);
    pair.link.repaired.notify_one();
    learner.logged("ready to serve").await;
}

#[tokio::test]
async fn corrupted_file_is_resent_and_startup_completes_an_interrupted_install() {
    let pair = Pair::new().await;
    pair.link.flip_at.store(STORE_BYTES / 2, SeqCst);
    let learner = pair.learner.start().await;
    pair.leader.logged("checksum mismatch").await;
    pair.converge().await;
    assert!(pair.link.bytes.load(SeqCst) < 2 * STORE_BYTES);

    // As if it had crashed between the WAL's snapshot record and the rename.
    until("the old backend is removed", async || backend(&pair.learner) == ["tables-1"]).await;
    let applied: serde_json::Value =
        serde_json::from_str(&learner.logged("applied snapshot").await).expect("a line of JSON");
    let index = applied["incoming-leader-snapshot-index"].as_u64().expect("an index");
    learner.kill();
    let home = pair.learner.data_dir.join("member/kontiki");
    fs::rename(home.join("tables-1"), home.join(format!("transfer-{index:016x}"))).expect("a rename");
    fs::create_dir(home.join("transfer-to-1-0000000000000001")).expect("a leftover");
    let refused = utl(["defrag", "--data-dir"]).arg(&pair.learner.data_dir).run().await;
    support::advised(&refused.err, "has received: start the server once, then stop it");
    let learner = pair.learner.start().await;
    pair.converge().await;
    assert!(!learner.log().contains("applied snapshot"), "it needed another snapshot");
    learner.stop().await;
    utl(["defrag", "--data-dir"]).arg(&pair.learner.data_dir).succeed().await;
}

#[tokio::test]
async fn snapshot_falls_back_to_backend_rows_if_the_peer_rejects_table_files() {
    let pair = Pair::new().await;
    pair.link.not_found.store(true, SeqCst);
    let _learner = pair.learner.start().await;
    pair.leader.logged("404 Not Found").await;
    pair.converge().await;
    assert_eq!(pair.link.bytes.load(SeqCst), 0);
}

#[tokio::test]
async fn invalid_snapshot_transfer_requests_are_rejected_and_write_no_files() {
    let server = Server::start().await;
    let status = MaintenanceClient::new(server.channel()).status(pb::StatusRequest {}).await;
    let header = status.expect("it answers").into_inner().header.expect("a header");
    let [cluster, me] = [header.cluster_id, header.member_id].map(|id| format!("{id:x}"));
    let offer = r#"{"1.sst":2}"#;
    for (from, to, step, body, expected) in [
        ("a", "b", "offer", offer, "to field mismatch"),
        ("a", &me, "piece/1.sst/0", "ab", "no transfer from this sender"),
        ("a", &me, "offer", r#"{"../CURRENT":2}"#, "is not a file of a snapshot"),
        ("a", &me, "offer", r#"{"1.sst":-1}"#, "invalid offer"),
        ("a", &me, "offer", offer, "200 OK"),
        ("c", &me, "piece/1.sst/0", "ab", "no transfer from this sender"),
        ("a", &me, "piece/..%2FCURRENT/0", "ab", "were not offered"),
        ("a", &me, "offer", offer, "200 OK"),
        ("a", &me, "piece/1.sst/0", "abc", "were not offered"),
        ("a", &me, "offer", offer, "200 OK"),
        ("a", &me, "finish", "", "wrong raft message type"),
    ] {
        let headers = [
            ("X-Server-Version", "3.5.1"),
            ("X-Etcd-Cluster-ID", cluster.as_str()),
            ("X-Server-From", from),
            ("X-Raft-To", to),
        ];
        let line = format!("POST /kontiki/snapshot/{step}");
        let response = http::request_with(&server.member.peer_url, &line, &headers, body.as_bytes()).await;
        let response = response.expect("a response");
        assert!(response.contains(expected), "{step} {body}: {response}");
    }
    let arrived = fs::read_dir(server.member.data_dir.join("member/kontiki/transfer-in"));
    assert_eq!(arrived.expect("an offer was accepted").count(), 0);
}
