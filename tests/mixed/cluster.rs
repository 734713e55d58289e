//! Members of either kind as processes, numbered from 0.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use serde_json::Value;

use super::free_port::free_port;

const PATIENCE: Duration = Duration::from_secs(240);

pub fn kontiki() -> PathBuf {
    env!("CARGO_BIN_EXE_kontiki").into()
}

/// `etcd`, `etcdctl` or `etcdutl`.
pub fn real(name: &str) -> PathBuf {
    PathBuf::from(std::env::var_os("ETCD_BIN").expect("ETCD_BIN has to name a real etcd"))
        .with_file_name(name)
}

/// A command without any settings of etcd from outside.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCD")) {
        command.env_remove(name);
    }
    command.stdin(Stdio::null());
    command
}

/// The standard output of a command, or its standard error if it fails.
pub fn run(program: &Path, args: &[&str]) -> Result<String, String> {
    let output = command(program).args(args).output().expect("it runs");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Repeats `attempt` until it succeeds.
#[track_caller]
pub fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(last) => assert!(Instant::now() < deadline, "{last}"),
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// For [`eventually`]: whether `text` contains `part`.
pub fn contains(text: String, part: &str) -> Result<(), String> {
    if text.contains(part) { Ok(()) } else { Err(format!("{part:?} is not in {text:?}")) }
}

/// A process that is killed when it is dropped.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Member {
    pub client: String,
    pub peer: String,
    pub process: Option<Process>,
}

pub struct Cluster {
    pub members: Vec<Member>,
    flags: Vec<String>,
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts one member of each program, and waits until all serve.
    pub fn start(programs: &[PathBuf], flags: &[&str]) -> Self {
        let flags = flags.iter().map(ToString::to_string).collect();
        let mut cluster = Self { members: Vec::new(), flags, dir: tempfile::tempdir().expect("a directory") };
        programs.iter().for_each(|_| cluster.reserve());
        programs.iter().enumerate().for_each(|(n, program)| cluster.spawn(n, program, &[]));
        (0..programs.len()).for_each(|n| drop(cluster.ctl(n, &["get", "ready"])));
        cluster
    }

    fn reserve(&mut self) {
        let [client, peer] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        self.members.push(Member { client, peer, process: None });
    }

    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().expect("paths here are text").to_owned()
    }

    pub fn data(&self, n: usize) -> String {
        self.path(&format!("m{n}"))
    }

    pub fn log(&self, n: usize) -> String {
        fs::read_to_string(self.path(&format!("m{n}.log"))).unwrap_or_default()
    }

    /// The flags that say who member `n` is.
    fn identity(&self, n: usize) -> [String; 4] {
        let all: Vec<_> =
            self.members.iter().enumerate().map(|(n, m)| format!("m{n}=http://{}", m.peer)).collect();
        [
            format!("--name=m{n}"),
            format!("--data-dir={}", self.data(n)),
            format!("--initial-cluster={}", all.join(",")),
            format!("--initial-advertise-peer-urls=http://{}", self.members[n].peer),
        ]
    }

    pub fn spawn(&mut self, n: usize, program: &Path, flags: &[&str]) {
        let Member { client, peer, .. } = &self.members[n];
        let log = File::options().create(true).append(true).open(self.path(&format!("m{n}.log")));
        let mut command = command(program);
        command
            .args(self.identity(n))
            .arg(format!("--listen-peer-urls=http://{peer}"))
            .arg(format!("--listen-client-urls=http://{client}"))
            .arg(format!("--advertise-client-urls=http://{client}"))
            .args(&self.flags)
            .args(flags)
            .stderr(log.expect("a file"));
        self.members[n].process = Some(Process(command.spawn().expect("it starts")));
    }

    /// Starts a member that is down, and waits until it serves.
    pub fn resume(&mut self, n: usize, program: &Path, flags: &[&str]) {
        self.spawn(n, program, flags);
        self.ctl(n, &["get", "ready"]);
    }

    /// Adds a voter, and waits until it serves.
    pub fn join(&mut self, program: &Path) {
        self.join_with(program, &[]);
    }

    pub fn join_with(&mut self, program: &Path, flags: &[&str]) {
        let n = self.members.len();
        self.reserve();
        self.ctl(
            0,
            &["member", "add", &format!("m{n}"), &format!("--peer-urls=http://{}", self.members[n].peer)],
        );
        self.resume(n, program, &[&["--initial-cluster-state=existing"], flags].concat());
    }

    pub fn kill(&mut self, n: usize) {
        self.members[n].process = None;
    }

    /// Stops a member as an operator does.
    pub fn stop(&mut self, n: usize) {
        let mut process = self.members[n].process.take().expect("it runs");
        run(Path::new("kill"), &["-TERM", &process.0.id().to_string()]).expect("it is signalled");
        process.0.wait().expect("it ends");
    }

    /// Replaces the directory of a member that is down by its export for etcd.
    pub fn export(&self, n: usize) {
        let (data, old) = (self.data(n), self.path(&format!("m{n}.old")));
        fs::rename(&data, &old).expect("it can be moved");
        run(&kontiki(), &["utl", "export", "--data-dir", &old, "--output-dir", &data])
            .expect("it is exported");
    }

    /// Replaces the only member by one of etcd, which is restored from a backup of it.
    pub fn restore_into_etcd(&mut self) {
        let backup = self.path("backup.db");
        self.ctl(0, &["snapshot", "save", &backup]);
        self.kill(0);
        fs::remove_dir_all(self.data(0)).expect("it can be removed");
        let identity = self.identity(0);
        let args: Vec<&str> =
            ["snapshot", "restore", &backup].into_iter().chain(identity.iter().map(String::as_str)).collect();
        run(&real("etcdutl"), &args).expect("it is restored");
        self.resume(0, &real("etcd"), &[]);
    }

    pub fn try_ctl(&self, n: usize, args: &[&str]) -> Result<String, String> {
        run(
            &kontiki(),
            &[&["ctl", "--command-timeout=60s", "--endpoints", &self.members[n].client], args].concat(),
        )
    }

    /// Repeats a command at member `n` until it succeeds.
    #[track_caller]
    pub fn ctl(&self, n: usize, args: &[&str]) -> String {
        eventually(|| self.try_ctl(n, args).map_err(|error| format!("{args:?}: {error}\n{}", self.log(n))))
    }

    pub fn status(&self, n: usize) -> Value {
        let all: Value =
            serde_json::from_str(&self.ctl(n, &["endpoint", "status", "-w", "json"])).expect("JSON");
        all[0]["Status"].clone()
    }

    pub fn id(&self, n: usize) -> u64 {
        self.status(n)["header"]["member_id"].as_u64().expect("an id")
    }

    /// Makes member `n` the leader.
    pub fn lead(&self, n: usize) {
        let id = self.id(n);
        let up = || (0..self.members.len()).filter(|at| self.members[*at].process.is_some());
        eventually(|| {
            if up().all(|at| self.status(at)["leader"] == id) {
                return Ok(());
            }
            // Only the leader accepts it.
            let errors: Vec<_> =
                up().map(|at| self.try_ctl(at, &["move-leader", &format!("{id:x}")])).collect();
            Err(format!("member {n} does not lead: {errors:?}"))
        });
    }

    /// The whole response to a GET at the client port of member `n`.
    pub fn get(&self, n: usize, path: &str) -> String {
        http(&self.members[n].client, &format!("GET {path} HTTP/1.0"), &[])
    }
}

/// Sends a request of HTTP/1.0, and returns the whole response.
pub fn http(address: &str, head: &str, body: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a time-out");
    let head = format!("{head}\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it responds");
    response
}
