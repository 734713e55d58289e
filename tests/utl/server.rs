//! Servers and their clients as processes, on free ports.

use std::{
    ffi::OsStr,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

pub use super::free_port::free_port;

pub const KONTIKI: &str = env!("CARGO_BIN_EXE_kontiki");

/// What a command did.
#[derive(Debug, PartialEq, Eq)]
pub struct Done {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

/// Runs a command to its end, without any settings of etcd from outside.
pub fn run(command: &mut Command) -> Done {
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCD")) {
        command.env_remove(name);
    }
    let output = command.stdin(Stdio::null()).output().expect("it runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Done { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
}

/// Runs a command that has to succeed; its standard output.
pub fn succeed<A: AsRef<OsStr>>(program: impl AsRef<OsStr>, args: impl IntoIterator<Item = A>) -> String {
    let mut command = Command::new(program);
    let done = run(command.args(args));
    assert_eq!(done.code, Some(0), "{command:?}: {done:?}");
    done.out
}

/// `kontiki utl`, which has to succeed.
pub fn utl(args: &[&str]) -> String {
    succeed(KONTIKI, ["utl"].iter().chain(args))
}

/// Whether `holds` comes true within half a minute.
pub fn soon(mut holds: impl FnMut() -> bool) -> bool {
    let end = Instant::now() + Duration::from_secs(30);
    while !holds() {
        if Instant::now() > end {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}

/// Bytes that do not compress.
pub fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    rand::fill(&mut noise[..]);
    noise
}

/// All files below `dir`, sorted.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        found.extend(if path.is_dir() { files(&path) } else { vec![path] });
    }
    found.sort();
    found
}

/// A server that serves; it is killed when it is dropped.
pub struct Server {
    child: Child,
    pub client: String,
    /// What it has logged since it began to serve.
    log: Arc<Mutex<String>>,
}

impl Server {
    /// Starts a server, Kontiki's or etcd's, on a data directory, and waits until it serves.
    pub fn start(program: &Path, data: &Path, args: &[String]) -> Self {
        let mut server = Self::begin(program, data, args);
        server.wait();
        server
    }

    /// The same without the waiting, for members that need each other.
    pub fn begin(program: &Path, data: &Path, args: &[String]) -> Self {
        let client = format!("127.0.0.1:{}", free_port());
        let url = format!("http://{client}");
        let mut command = Command::new(program);
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCD")) {
            command.env_remove(name);
        }
        command
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--data-dir"])
            .arg(data)
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        Self { child: command.spawn().expect("it starts"), client, log: Arc::default() }
    }

    /// Returns what the server logged until it served.
    pub fn wait(&mut self) -> String {
        self.try_wait().unwrap_or_else(|log| panic!("it stopped:\n{log}"))
    }

    /// The same; the error is the log of a server that stopped instead.
    pub fn try_wait(&mut self) -> Result<String, String> {
        let mut log = BufReader::new(self.child.stderr.take().expect("it is taken once"));
        let (mut line, mut all) = (String::new(), String::new());
        while !line.contains("ready to serve client requests") {
            line.clear();
            if log.read_line(&mut line).expect("its log") == 0 {
                return Err(all);
            }
            all.push_str(&line);
        }
        // Drained, so that it never waits for us.
        let kept = self.log.clone();
        let keep = move |line: String| kept.lock().expect("no test panics with it").push_str(&(line + "\n"));
        std::thread::spawn(move || log.lines().map_while(Result::ok).for_each(keep));
        Ok(all)
    }

    /// Waits until the server, which serves, has logged a line with all of `parts`.
    #[track_caller]
    pub fn logs(&self, parts: &[&str]) {
        let log = || self.log.lock().expect("no test panics with it").clone();
        let has = || log().lines().any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(soon(has), "no line has {parts:?}:\n{}", log());
    }

    /// Waits until the server has ended by itself; its exit code.
    #[track_caller]
    pub fn ends(&mut self) -> Option<i32> {
        assert!(soon(|| self.child.try_wait().expect("it is ours").is_some()), "it goes on");
        self.child.wait().expect("it has ended").code()
    }

    /// `kontiki ctl` at this server, which may fail.
    pub fn try_ctl(&self, args: &[&str]) -> Done {
        run(Command::new(KONTIKI).args(["ctl", "--endpoints", &self.client]).args(args))
    }

    /// Puts a value that is too long for a command line; whether that succeeded.
    pub fn put(&self, key: &str, value: &[u8]) -> bool {
        let mut ctl = Command::new(KONTIKI);
        ctl.args(["ctl", "--command-timeout=30s", "--endpoints", &self.client, "put", key]);
        let mut ctl =
            ctl.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
        ctl.stdin.take().expect("a pipe").write_all(value).expect("it reads all");
        ctl.wait().expect("it ends").success()
    }

    /// `kontiki ctl` at this server, which has to succeed.
    pub fn ctl(&self, args: &[&str]) -> String {
        let words = ["ctl", "--endpoints", &self.client];
        succeed(KONTIKI, words.iter().chain(args))
    }

    /// Ends it as an operator does.
    pub fn stop(mut self) {
        let pid = self.child.id().to_string();
        succeed("kill", ["-TERM", &pid]);
        self.child.wait().expect("it ends");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Flags of a lone member at a free port.
pub fn alone() -> Vec<String> {
    let peer = format!("http://127.0.0.1:{}", free_port());
    let cluster = format!("default={peer}");
    let flags =
        ["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer, "--initial-cluster", &cluster];
    flags.map(String::from).to_vec()
}

pub fn kontiki() -> PathBuf {
    KONTIKI.into()
}

/// A snapshot of etcd 3.5.1.
pub fn saved() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/snapshot-3.5.1.db")
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("paths here are text")
}
