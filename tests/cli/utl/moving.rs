//! A cluster moves from etcd to Kontiki and back while clients write to it. Either a member of the other kind is added and
//! one of the old kind removed, or each member's directory is taken over.
//!
//! Ignored unless asked for, as in `etcd.rs`.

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
/// So many that the first entries are no longer in the log when a member joins: it needs a snapshot. The log keeps
/// 5,000 entries before the latest snapshot.
const WRITES_BEFORE: usize = 7_000;
/// A writer's pause between two puts while the test waits for something else than writes. It leaves CPU to other tests.
const PAUSE: Duration = Duration::from_millis(50);
const FLAGS: &str = "--snapshot-count=1000";

/// The members that are in the cluster, oldest first, among all that the launcher has run.
struct Cluster {
    all: cluster::Cluster,
    members: Vec<usize>,
}

impl Cluster {
    /// Three members of etcd, with some data.
    fn start() -> Self {
        let all = cluster::Cluster::new(3, |_, member| member.binary(etcd("etcd")).line(FLAGS));
        let cluster = Self { all: block_on(all.start()), members: vec![0, 1, 2] };
        fill(&cluster.server(0));
        cluster
    }

    fn server(&self, n: usize) -> Server {
        Server(self.all[n].clone())
    }

    /// Starts a member that is down or new, and waits until it serves. Returns what it logged until then.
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

    /// Repeats a command until it succeeds.
    fn ctl(&self, args: &[&str]) -> String {
        let command = process::ctl(&self.clients().join(",")).args(args);
        eventually_blocking(&args.join(" "), || command.run_blocking().result())
    }

    /// Waits until every member lists member `n`. A new member of etcd asks only one, and exits if that one lags.
    async fn known_to_all(&self, n: usize) {
        let url = format!("\"{}\"", self.all.members[n].peer_url);
        for member in self.members.iter().map(|at| &self.all.members[*at]) {
            let lists = async || http::get(&member.peer_url, "/members").await.contains(&url);
            until(&format!("{} lists {url}", member.name), lists).await;
        }
    }

    /// Adds a member, waits until it serves, and removes the first. Returns what the new one logged until it served.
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

/// Clients that write one key after another, and keep those whose write was acknowledged.
struct Load {
    endpoints: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
    /// Whether the test waits for writes.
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
        // The deadline is for each thousand.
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
            // What failed may have happened. The next write has another key.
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

/// The state of each member, which has to be the same on all.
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
fn members_of_one_kind_replace_those_of_the_other_under_load() {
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
fn moving_in_by_directories_and_out_again_under_load() {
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

/// The same move with TLS, passwords, leases and watches, as etcd's own client sees it: `tests/go/migration`.
/// `KONTIKI_BIN` takes another binary than the one of this build.
#[test]
#[ignore = "needs a real etcd and Go"]
fn clients_of_etcd_lose_nothing_while_the_cluster_moves_in_and_out() {
    let absolute = |path: PathBuf| std::path::absolute(path).expect("a path");
    let mut go = std::process::Command::new("go");
    go.args(["test", "-count=1", "-timeout=30m", "-v", "./migration"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/go"));
    let output = go.env("KONTIKI_BIN", absolute(kontiki())).env("ETCD_BIN", absolute(etcd("etcd"))).output();
    let output = output.expect("Go is installed");
    println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success());
}

/// Ends the load. All members have to agree, and have each write that was acknowledged.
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
