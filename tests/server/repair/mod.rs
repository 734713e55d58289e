//! Tests that real members detect damaged or diverged data and repair themselves. The tests tamper with RocksDB and WAL
//! files, and this module has the helpers that they share.

mod backup;
mod damage;
mod device;
mod divergence;
mod history;
mod two_faults;

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use kontiki::{
    storage::{Backend as _, RocksBackend},
    table::{Batch, Scan, Table, Tables as _},
    wire::etcdserverpb::{self as pb, kv_client::KvClient, maintenance_client::MaintenanceClient},
};
use support::{
    cluster::Cluster,
    http,
    server::Member,
    wait::{eventually, until},
};
use tokio::task::JoinHandle;

/// The correct value of the test key `k`. Tests simulate corruption by replacing it with `WRONG` in a member's backend.
const SOUND: &str = "sound-value";
const WRONG: &str = "wrong-value";

/// Starts three members, puts the key `k` with the value `SOUND`, and waits until every member can read it.
async fn three(configure: impl Fn(usize, Member) -> Member) -> Cluster {
    let cluster = Cluster::new(3, configure).start().await;
    cluster[0].ctl().args(["put", "k", SOUND]).succeed().await;
    for n in 0..3 {
        assert_eq!(value(&cluster, n).await, SOUND);
    }
    cluster
}

async fn value(cluster: &Cluster, n: usize) -> String {
    eventually("a read", async || cluster[n].ctl().line("get k --print-value-only").run().await.one_line())
        .await
}

async fn alarms(member: &Member) -> Vec<u64> {
    let list = async || MaintenanceClient::new(member.channel()).alarm(pb::AlarmRequest::default()).await;
    let listed = eventually("the alarms", list).await.into_inner().alarms;
    listed.iter().map(|alarm| alarm.member_id).collect()
}

async fn status(member: &Member) -> (u64, pb::StatusResponse) {
    let ask = async || MaintenanceClient::new(member.channel()).status(pb::StatusRequest {}).await;
    let status = eventually("the status", ask).await.into_inner();
    (status.header.as_ref().expect("a header").member_id, status)
}

/// Waits until the member's metrics show that the integrity check named `check` has succeeded at least once.
async fn checked(member: &Member, check: &str) {
    let series = format!("kontiki_check_last_success_timestamp_seconds{{check=\"{check}\"}}");
    until(&series, async || http::metric(&member.client_url, &series).await > Some(0.0)).await;
}

/// Waits until member `n` has finished its `count`-th repair from a snapshot and is serving again. Asserts that the
/// repair was counted and that the damaged data were kept.
async fn repaired(cluster: &Cluster, n: usize, count: usize) {
    eventually("a repair", async || {
        let log = cluster.log(n);
        let mut after = log.split("repaired this member from a snapshot").skip(count);
        let is_back = after.next().is_some_and(|rest| rest.contains(support::server::READY));
        is_back.then_some(()).ok_or_else(|| cluster.tails())
    })
    .await;
    let member = &cluster.members[n];
    assert_eq!(http::metric(&member.client_url, "kontiki_repairs_total").await, Some(count as f64));
    assert!(member.data_dir.join(format!("damaged-{count}/member/wal")).is_dir());
}

/// Waits until the member has repaired its damaged WAL by taking a checkpoint, and asserts that it did not move its
/// data aside for a full repair.
async fn checkpointed(server: &support::server::Server) {
    server.logged("repaired the WAL with a checkpoint").await;
    assert!(!server.member.data_dir.join("damaged-1").exists());
}

/// Returns the files below `dir` whose names end with `ending`, largest first.
fn files(dir: &Path, ending: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    let below = |path: PathBuf| if path.is_dir() { files(&path, ending) } else { vec![path] };
    let mut found: Vec<_> =
        paths.flat_map(below).filter(|path| path.to_string_lossy().ends_with(ending)).collect();
    found.sort_by_cached_key(|path| std::cmp::Reverse(path.metadata().map_or(0, |file| file.len())));
    found
}

fn flip(path: &Path, offset: u64) -> std::io::Result<()> {
    let (file, mut byte) = (OpenOptions::new().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ 0x40], offset)
}

/// Flips one bit of the byte at `offset` in the member's only WAL segment.
fn flip_log(member: &Member, offset: u64) {
    flip(&files(&member.data_dir.join("member/wal"), ".wal")[0], offset).expect("a segment");
}

fn falsify(member: &Member) {
    replace_value(member, SOUND, WRONG);
}

/// Replaces the value `old` with `by` in the backend of a cleanly stopped member. It writes through RocksDB, so the
/// checksums stay valid.
fn replace_value(member: &Member, old: &str, by: &str) {
    let tables =
        RocksBackend::open(&member.data_dir.join("member/kontiki"), &Default::default()).expect("tables");
    let mut batch = Batch::default();
    let mut row = |key: &[u8], value: &[u8]| {
        if let Some(rest) = value.strip_suffix(old.as_bytes()) {
            batch.put(Table::Rev, key.to_vec(), [rest, by.as_bytes()].concat());
        }
        Ok(Scan::Continue)
    };
    tables.scan(Table::Rev, b"", None, &mut row).expect("no fault");
    assert_eq!(batch.writes.len(), 1);
    tables.write(batch).and_then(|()| tables.flush()).expect("no fault");
}

/// A background client that writes new keys through all members in turn, and records which writes were acknowledged.
struct Load {
    acknowledged: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let mut clients: Vec<_> =
            cluster.members.iter().map(|member| KvClient::new(member.channel())).collect();
        let acknowledged: Arc<Mutex<Vec<String>>> = Arc::default();
        let noted = acknowledged.clone();
        let task = tokio::spawn(async move {
            for n in 0_usize.. {
                let (key, client) = (format!("load/{n:06}"), &mut clients[n % 3]);
                let put = pb::PutRequest {
                    key: key.clone().into(),
                    value: vec![b'v'; 200].into(),
                    ..Default::default()
                };
                if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_millis(500), client.put(put)).await {
                    noted.lock().expect("no panic").push(key);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        Self { acknowledged, task }
    }

    /// Waits until `writes` more writes have been acknowledged.
    async fn advance(&self, writes: usize) {
        let count = || self.acknowledged.lock().expect("no panic").len();
        let goal = count() + writes;
        until("writes", async || count() >= goal).await;
    }

    /// Stops the background writes. Asserts that every member has all acknowledged writes and the same `HashKV` result,
    /// and that no alarm was ever raised.
    async fn finish(self, cluster: &Cluster) {
        self.advance(10).await;
        self.task.abort();
        let acknowledged = self.acknowledged.lock().expect("no panic").clone();
        let (mut revision, mut hashes) = (0, Vec::new());
        for (n, member) in cluster.members.iter().enumerate() {
            assert_eq!(value(cluster, n).await, SOUND);
            let all =
                pb::RangeRequest { key: "load/".into(), range_end: "load0".into(), ..Default::default() };
            let found = KvClient::new(member.channel()).range(all).await.expect("a range").into_inner();
            let keys: Vec<_> = found.kvs.iter().map(|kv| kv.decode_kv().expect("a key-value").key).collect();
            let has = |key: &String| keys.binary_search_by_key(&key.as_bytes(), |key| &key[..]).is_ok();
            assert_eq!(acknowledged.iter().find(|key| !has(key)), None, "{} has lost a write", member.name);
            revision = if n == 0 { found.header.expect("a header").revision } else { revision };
            let hash = MaintenanceClient::new(member.channel()).hash_kv(pb::HashKvRequest { revision }).await;
            hashes.push(hash.expect("a hash").into_inner().hash);
            assert!(!cluster.log(n).contains("alarm raised"), "{}", cluster.tails());
        }
        assert_eq!(hashes, [hashes[0]; 3]);
    }
}
