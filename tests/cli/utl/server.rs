//! Helpers for the synchronous `utl` tests: blocking wrappers around the server and process launchers of the `support`
//! crate, and functions for files.

use std::{
    ffi::OsStr,
    ops::Deref,
    path::{Path, PathBuf},
    sync::Arc,
};

use support::{
    process::{self, Output, Program},
    server::{self, Member, READY},
    wait::block_on,
};

/// Runs `program`, asserts that it succeeds, and returns its stdout.
pub fn succeed(program: impl AsRef<Path>, args: impl IntoIterator<Item: AsRef<OsStr>>) -> String {
    Program::new(program).args(args).succeed_blocking()
}

/// Runs `kontiki utl` with `args`, asserts that it succeeds, and returns its stdout.
pub fn utl(args: &[&str]) -> String {
    process::utl(args).succeed_blocking()
}

/// Returns `bytes` random bytes, which don't compress.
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

/// A running Kontiki or etcd server with blocking methods, for tests that have no async runtime.
pub struct Server(pub Arc<server::Server>);

impl Server {
    /// Starts a single member of Kontiki or etcd on a data directory, and waits until it serves.
    pub fn start(program: &Path, data: &Path, flags: &[&str]) -> Self {
        let server = Self::begin(program, data, flags);
        server.wait();
        server
    }

    /// Starts a single member of Kontiki or etcd on a data directory, without waiting until it serves clients.
    pub fn begin(program: &Path, data: &Path, flags: &[&str]) -> Self {
        Self(Member::new().binary(program).data_dir(data).flags(flags).spawn().into())
    }

    /// Waits until the server serves clients, and returns its log up to then. Panics if it exits instead.
    pub fn wait(&self) -> String {
        self.try_wait().unwrap_or_else(|log| panic!("the server exited:\n{log}"))
    }

    /// Waits until the server serves clients, and returns its log up to then. If it exits instead, the error is its
    /// log.
    pub fn try_wait(&self) -> Result<String, String> {
        block_on(self.try_logged(&[READY]))?;
        Ok(self.log().split(READY).next().unwrap_or_default().to_owned())
    }

    /// Waits for a line with all of `parts` that the server logged after it began to serve.
    #[track_caller]
    pub fn logs(&self, parts: &[&str]) {
        support::wait::eventually_blocking(&format!("no line has {parts:?}"), || {
            let log = self.log();
            let mut later = log.lines().skip_while(|line| !line.contains(READY));
            if later.any(|line| parts.iter().all(|part| line.contains(part))) { Ok(()) } else { Err(log) }
        });
    }

    /// Waits until the server exits by itself, and returns its exit code.
    pub fn await_exit(&self) -> Option<i32> {
        block_on(self.exited()).code()
    }

    /// Runs `kontiki ctl` against this server, and returns its output and exit code even if it fails.
    pub fn try_ctl(&self, args: &[&str]) -> Output {
        self.0.ctl().args(args).run_blocking()
    }

    /// Runs `kontiki ctl` against this server, asserts that it succeeds, and returns its stdout.
    pub fn ctl(&self, args: &[&str]) -> String {
        self.0.ctl().args(args).succeed_blocking()
    }

    /// Puts `value` through the stdin of `ctl`, so it may be too long for a command line. Returns whether the put
    /// succeeded.
    pub fn put(&self, key: &str, value: &[u8]) -> bool {
        self.0.ctl().args(["put", key]).stdin(value).run_blocking().code == Some(0)
    }

    /// Sends SIGTERM, and waits until it exits.
    pub fn stop(self) {
        block_on(self.0.stop());
    }
}

impl Deref for Server {
    type Target = server::Server;

    fn deref(&self) -> &server::Server {
        &self.0
    }
}

/// Returns the path of a fixture: a snapshot file that etcd 3.5.1 saved.
pub fn saved() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/snapshot-3.5.1.db")
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}
