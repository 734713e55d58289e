//! Tests the migration of a cluster of real processes from etcd to Kontiki and back while clients write to it. Either
//! members are replaced one by one with the other implementation, or each member's data directory is converted.
//!
//! The tests need a real etcd and are ignored by default; `etcd.rs` shows how to run them.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use kontiki::wire::etcdserverpb::{PutRequest, kv_client::KvClient};
use support::{
    cluster, http,
    process::{self, etcd, kontiki},
    server::initial_cluster,
    wait::{block_on, eventually_blocking, until},
};
use tonic::transport::Endpoint;

use super::{
    etcd::{contents, fill},
    server::{Server, text, utl},
};

const WRITERS: usize = 16;
/// The number of writes before a new member joins. It exceeds the 5,000 entries that the log keeps before the latest
/// snapshot, so the member needs a snapshot.
const WRITES_BEFORE: usize = 7_000;
/// A writer's pause between two puts while the test is not waiting for writes. It leaves CPU time to other tests.
const PAUSE: Duration = Duration::from_millis(50);
const FLAGS: &str = "--snapshot-count=1000";

/// A cluster whose members are being replaced. `all` has every member ever started, and `members` has the positions of
/// the current ones, oldest first.
struct Cluster {
    all: cluster::Cluster,
    members: Vec<usize>,
}

impl Cluster {
    /// Starts three etcd members, and fills them with some data.
    fn start() -> Self {
        let all = cluster::Cluster::new(3, |_, member| member.binary(etcd("etcd")).line(FLAGS));
        let cluster = Self { all: block_on(all.start()), members: vec![0, 1, 2] };
        fill(&cluster.server(0));
        cluster
    }

    fn server(&self, n: usize) -> Server {
        Server(self.all[n].clone())
    }

    /// Starts the stopped or new member `n` from `program`, and waits until it serves clients. Returns its log up to
    /// then.
    fn run(&mut self, n: usize, program: &Path, flags: &[&str]) -> String {
        let list = initial_cluster(self.members.iter().map(|n| &self.all.members[*n]));
        self.all.spawn_with(n, |member| {
            member.binary(program).initial_cluster(list).flag("--initial-cluster-state=existing").flags(flags)
        });
        self.server(n).wait()
    }

    fn clients(&self) -> Vec<String> {
        self.members.iter().map(|n| self.all.members[*n].address().to_owned()).collect()
    }

    /// Runs a `ctl` command against the current members until it succeeds, and returns its output.
    fn ctl(&self, args: &[&str]) -> String {
        let command = process::ctl(&self.clients().join(",")).args(args);
        eventually_blocking(&args.join(" "), || command.run_blocking().result())
    }

    /// Waits until every member lists member `n`. A joining etcd member queries only one peer, and exits if that peer
    /// does not list it yet.
    async fn known_to_all(&self, n: usize) {
        let url = format!("\"{}\"", self.all.members[n].peer_url);
        for member in self.members.iter().map(|at| &self.all.members[*at]) {
            let lists = async || http::get(&member.peer_url, "/members").await.contains(&url);
            until(&format!("{} lists {url}", member.name), lists).await;
        }
    }

    /// Adds a member that runs `program`, waits until it serves clients, then removes the oldest member and updates
    /// `endpoints`. Returns the new member's startup log.
    fn replace_first(&mut self, program: &Path, endpoints: &Mutex<Vec<String>>) -> String {
        let n = self.all.add(|member| member.line(FLAGS));
        self.ctl(&["member", "add", &self.all.members[n].name, "--peer-urls", &self.all.members[n].peer_url]);
        block_on(self.known_to_all(n));
        self.members.push(n);
        let log = self.run(n, program, &[]);
        let first = self.members.remove(0);
        *endpoints.lock().expect("no panic") = self.clients();
        let (members, name) =
            (self.ctl(&["member", "list"]), format!(", {}, ", self.all.members[first].name));
        let id = members.lines().find(|line| line.contains(&name)).expect("it is listed");
        self.ctl(&["member", "remove", id.split(',').next().expect("its id")]);
        self.all[first].kill();
        log
    }
}

/// Background clients that keep writing unique keys, and record the keys whose writes were acknowledged.
struct Load {
    endpoints: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
    /// Whether the test is waiting for writes, in which case the writers don't pause.
    hurry: Arc<AtomicBool>,
    written: Arc<Mutex<BTreeSet<String>>>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(endpoints: Vec<String>) -> Self {
        let endpoints = Arc::new(Mutex::new(endpoints));
        let (stop, written) = (Arc::<AtomicBool>::default(), Arc::<Mutex<BTreeSet<String>>>::default());
        let hurry = Arc::<AtomicBool>::default();
        let writer = |number: usize| {
            let (endpoints, stop, written) = (endpoints.clone(), stop.clone(), written.clone());
            let hurry = hurry.clone();
            std::thread::spawn(move || block_on(write(number, &endpoints, &stop, &hurry, &written)))
        };
        let writers = (0..WRITERS).map(writer).collect();
        Self { endpoints, stop, hurry, written, writers }
    }

    fn wait_for(&self, writes: usize) {
        let count = || self.written.lock().expect("no panic").len();
        // Wait in steps, so that the timeout applies to each thousand writes.
        let first = count();
        self.hurry.store(true, Ordering::Relaxed);
        for wanted in (1..=writes.div_ceil(1_000)).map(|step| first + writes.min(step * 1_000)) {
            eventually_blocking(&format!("{wanted} writes"), || {
                if count() < wanted { Err(count()) } else { Ok(()) }
            });
        }
        self.hurry.store(false, Ordering::Relaxed);
    }

    fn end(self) -> BTreeSet<String> {
        self.stop.store(true, Ordering::Relaxed);
        self.writers.into_iter().for_each(|writer| writer.join().expect("no panic"));
        std::mem::take(&mut self.written.lock().expect("no panic"))
    }
}

async fn write(
    number: usize,
    endpoints: &Mutex<Vec<String>>,
    stop: &AtomicBool,
    hurry: &AtomicBool,
    written: &Mutex<BTreeSet<String>>,
) {
    let mut writes = 0_u64;
    let mut tries = number;
    while !stop.load(Ordering::Relaxed) {
        let list = endpoints.lock().expect("no panic").clone();
        tries += 1;
        let url = format!("http://{}", list[tries % list.len()]);
        let endpoint = Endpoint::from_shared(url).expect("a URL").timeout(Duration::from_secs(3));
        let Ok(mut client) = endpoint.connect().await.map(KvClient::new) else { continue };
        while !stop.load(Ordering::Relaxed) {
            writes += 1;
            let key = format!("load/{number}/{writes:07}");
            let put =
                PutRequest { key: key.clone().into(), value: vec![b'v'; 100].into(), ..Default::default() };
            // A failed put may still have been applied, so the next put uses a different key.
            if client.put(put).await.is_err() {
                break;
            }
            written.lock().expect("no panic").insert(key);
            if !hurry.load(Ordering::Relaxed) {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Asserts that all members serve the same keys, hash, alarms and member list, and returns that state. Its last element
/// lists the keys that `Load` wrote.
fn agreed(cluster: &Cluster) -> Vec<String> {
    let mut states = cluster.members.iter().map(|n| {
        let server = cluster.server(*n);
        let mut all = contents(&server);
        for line in ["alarm list", "member list", "get --prefix load/ --keys-only"] {
            all.push(server.ctl(&line.split(' ').collect::<Vec<_>>()));
        }
        all
    });
    let first = states.next().expect("there are members");
    states.for_each(|state| assert!(state == first, "members differ"));
    first
}

#[test]
#[ignore = "needs a real etcd"]
fn migration_from_etcd_and_back_by_replacing_members_loses_no_write() {
    let mut cluster = Cluster::start();
    let load = Load::start(cluster.clients());
    let snapshot_came = [
        (kontiki(), "received an etcd database snapshot"),
        (etcd("etcd"), "saved database snapshot to disk"),
    ];
    for (program, text) in snapshot_came {
        load.wait_for(WRITES_BEFORE);
        let log = cluster.replace_first(&program, &load.endpoints);
        assert!(log.contains(text), "{log}");
        for _ in 0..2 {
            load.wait_for(1_000);
            cluster.replace_first(&program, &load.endpoints);
        }
    }
    load.wait_for(1_000);
    check(&cluster, load);
}

#[test]
#[ignore = "needs a real etcd"]
fn migration_from_etcd_and_back_by_converting_data_dirs_loses_no_write() {
    let mut cluster = Cluster::start();
    let load = Load::start(cluster.clients());
    load.wait_for(2_000);
    for n in 0..3 {
        cluster.all[n].kill();
        load.wait_for(100);
        cluster.run(n, &kontiki(), &["--take-over-etcd"]);
        load.wait_for(1_000);
    }
    for n in 0..3 {
        cluster.server(n).stop();
        load.wait_for(100);
        let data = &cluster.all.members[n].data_dir;
        let ours = data.with_extension("ours");
        std::fs::rename(data, &ours).expect("it can be moved");
        utl(&["export", "--data-dir", text(&ours), "--output-dir", text(data)]);
        cluster.run(n, &etcd("etcd"), &[]);
        load.wait_for(1_000);
    }
    check(&cluster, load);
}

/// Runs the Go test `tests/go/migration`, which migrates a cluster with TLS, passwords, leases and watches while etcd's
/// own client library uses it. `KONTIKI_BIN` selects a different Kontiki binary.
#[test]
#[ignore = "needs a real etcd and Go"]
fn go_clients_lose_nothing_during_a_migration_from_etcd_and_back() {
    let absolute = |path: PathBuf| std::path::absolute(path).expect("a path");
    let mut go = std::process::Command::new("go");
    go.args(["test", "-count=1", "-timeout=30m", "-v", "./migration"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/go"));
    let output = go.env("KONTIKI_BIN", absolute(kontiki())).env("ETCD_BIN", absolute(etcd("etcd"))).output();
    let output = output.expect("Go is installed");
    println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success());
}

/// Stops the writers, and asserts that all members agree and have every acknowledged write.
fn check(cluster: &Cluster, load: Load) {
    let written = load.end();
    let state = agreed(cluster);
    let keys: BTreeSet<&str> = state.last().expect("the keys").lines().collect();
    let lost: Vec<_> = written.iter().filter(|key| !keys.contains(key.as_str())).collect();
    assert!(
        lost.is_empty(),
        "{} of {} acknowledged writes are lost: {:?}",
        lost.len(),
        written.len(),
        lost.first()
    );
}
