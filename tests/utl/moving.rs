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
    time::{Duration, Instant},
};

use kontiki::wire::etcdserverpb::{PutRequest, kv_client::KvClient};
use tonic::transport::Endpoint;

use super::{
    etcd::{contents, etcd, fill},
    server::{KONTIKI, Server, free_port, kontiki, run, text, utl},
};

const WRITERS: usize = 16;
/// So many that the first entries are no longer in the log when a member joins: it needs a snapshot.
const WRITES_BEFORE: usize = 12_000;
/// How long a change of the members is tried again, and how long writes may take.
const PATIENCE: Duration = Duration::from_secs(180);

struct Member {
    name: String,
    peer: String,
    server: Server,
}

struct Cluster {
    dir: PathBuf,
    members: Vec<Member>,
    /// How many members there have been.
    count: usize,
}

impl Cluster {
    fn start(dir: &Path, program: &Path) -> Self {
        let mut cluster = Self { dir: dir.into(), members: Vec::new(), count: 0 };
        let places: Vec<(String, String)> = (0..3).map(|_| cluster.place()).collect();
        let list: Vec<String> = places.iter().map(|(name, peer)| format!("{name}={peer}")).collect();
        for (name, peer) in places {
            let server = cluster.begin(program, &name, &peer, &list.join(","), "new", &[]);
            cluster.members.push(Member { name, peer, server });
        }
        cluster.members.iter_mut().for_each(|member| drop(member.server.wait()));
        cluster
    }

    /// A new member's name and URL.
    fn place(&mut self) -> (String, String) {
        self.count += 1;
        (format!("m{}", self.count), format!("http://127.0.0.1:{}", free_port()))
    }

    fn begin(
        &self,
        program: &Path,
        name: &str,
        peer: &str,
        list: &str,
        state: &str,
        flags: &[&str],
    ) -> Server {
        let args = [
            ["--name", name],
            ["--listen-peer-urls", peer],
            ["--initial-advertise-peer-urls", peer],
            ["--initial-cluster", list],
            ["--initial-cluster-state", state],
            ["--snapshot-count", "1000"],
        ];
        Server::begin(
            program,
            &self.dir.join(name),
            &args.concat().iter().chain(flags).map(ToString::to_string).collect::<Vec<_>>(),
        )
    }

    /// Starts a member again on its directory, and waits until it serves.
    fn restart(
        &mut self,
        name: String,
        peer: String,
        program: &Path,
        flags: &[&str],
        endpoints: &Mutex<Vec<String>>,
    ) {
        let mut server = self.begin(program, &name, &peer, &format!("{name}={peer}"), "existing", flags);
        server.wait();
        self.members.push(Member { name, peer, server });
        *endpoints.lock().expect("no panic") = self.clients();
    }

    fn clients(&self) -> Vec<String> {
        self.members.iter().map(|member| member.server.client.clone()).collect()
    }

    /// Repeats a command until it succeeds.
    fn ctl(&self, args: &[&str]) -> String {
        let end = Instant::now() + PATIENCE;
        loop {
            let mut command = std::process::Command::new(KONTIKI);
            let done = run(command.args(["ctl", "--endpoints", &self.clients().join(",")]).args(args));
            if done.code == Some(0) {
                return done.out;
            }
            assert!(Instant::now() < end, "{args:?}: {done:?}");
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// Adds a member, waits until it serves, and removes the first. Returns what the new one logged until it served.
    fn replace_first(&mut self, program: &Path, endpoints: &Mutex<Vec<String>>) -> String {
        let (name, peer) = self.place();
        self.ctl(&["member", "add", &name, "--peer-urls", &peer]);
        let others = self.members.iter().map(|member| format!("{}={}", member.name, member.peer));
        let list: Vec<String> = others.chain([format!("{name}={peer}")]).collect();
        let mut server = self.begin(program, &name, &peer, &list.join(","), "existing", &[]);
        let log = server.wait();
        self.members.push(Member { name, peer, server });
        let first = self.members.remove(0);
        *endpoints.lock().expect("no panic") = self.clients();
        let members = self.ctl(&["member", "list"]);
        let id =
            members.lines().find(|line| line.contains(&format!(", {}, ", first.name))).expect("it is listed");
        self.ctl(&["member", "remove", id.split(',').next().expect("its id")]);
        log
    }
}

/// Clients that write one key after another, and keep those whose write was acknowledged.
struct Load {
    endpoints: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
    written: Arc<Mutex<BTreeSet<String>>>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(endpoints: Vec<String>) -> Self {
        let endpoints = Arc::new(Mutex::new(endpoints));
        let (stop, written) = (Arc::<AtomicBool>::default(), Arc::<Mutex<BTreeSet<String>>>::default());
        let writer = |number: usize| {
            let (endpoints, stop, written) = (endpoints.clone(), stop.clone(), written.clone());
            std::thread::spawn(move || {
                let runtime =
                    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                runtime.block_on(write(number, &endpoints, &stop, &written));
            })
        };
        let writers = (0..WRITERS).map(writer).collect();
        Self { endpoints, stop, written, writers }
    }

    fn wait_for(&self, writes: usize) {
        let end = Instant::now() + PATIENCE;
        let count = || self.written.lock().expect("no panic").len();
        let wanted = count() + writes;
        while count() < wanted {
            assert!(Instant::now() < end, "{} of {wanted} writes", count());
            std::thread::sleep(Duration::from_millis(10));
        }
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
        }
    }
}

/// The state of each member, which has to be the same on all.
fn agreed(cluster: &Cluster) -> Vec<String> {
    let mut states = cluster.members.iter().map(|member| {
        let mut all = contents(&member.server);
        for line in ["alarm list", "member list", "get --prefix load/ --keys-only"] {
            all.push(member.server.ctl(&line.split(' ').collect::<Vec<_>>()));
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
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(dir.path(), &etcd());
    fill(&cluster.members[0].server);
    let load = Load::start(cluster.clients());
    load.wait_for(WRITES_BEFORE);
    let snapshot_came = [(kontiki(), "sent a database of etcd"), (etcd(), "saved database snapshot to disk")];
    for (program, text) in snapshot_came {
        let log = cluster.replace_first(&program, &load.endpoints);
        assert!(log.contains(text), "{log}");
        for _ in 0..2 {
            load.wait_for(1_000);
            cluster.replace_first(&program, &load.endpoints);
        }
        load.wait_for(WRITES_BEFORE);
    }
    check(&cluster, load);
}

#[test]
#[ignore = "needs a real etcd"]
fn moving_in_by_directories_and_out_again_under_load() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(dir.path(), &etcd());
    fill(&cluster.members[0].server);
    let load = Load::start(cluster.clients());
    load.wait_for(2_000);
    for _ in 0..3 {
        let Member { name, peer, server } = cluster.members.remove(0);
        // This is `kill -9`.
        drop(server);
        load.wait_for(100);
        cluster.restart(name, peer, &kontiki(), &["--take-over-etcd"], &load.endpoints);
        load.wait_for(1_000);
    }
    for _ in 0..3 {
        let Member { name, peer, server } = cluster.members.remove(0);
        server.stop();
        load.wait_for(100);
        let data = cluster.dir.join(&name);
        let ours = data.with_extension("ours");
        std::fs::rename(&data, &ours).expect("it can be moved");
        utl(&["export", "--data-dir", text(&ours), "--output-dir", text(&data)]);
        cluster.restart(name, peer, &etcd(), &[], &load.endpoints);
        load.wait_for(1_000);
    }
    check(&cluster, load);
}

/// The same move with TLS, passwords, leases and watches, as etcd's own client sees it: `tests/go/migration`.
/// `KONTIKI_BIN` takes another binary than the one of this build.
#[test]
#[ignore = "needs a real etcd and Go"]
fn clients_of_etcd_lose_nothing_while_the_cluster_moves_in_and_out() {
    let program = std::env::var_os("KONTIKI_BIN").map_or_else(kontiki, PathBuf::from);
    let absolute = |path: PathBuf| std::path::absolute(path).expect("a path");
    let mut go = std::process::Command::new("go");
    go.args(["test", "-count=1", "-v", "./migration"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/go"));
    let output = go.env("KONTIKI_BIN", absolute(program)).env("ETCD_BIN", absolute(etcd())).output();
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
