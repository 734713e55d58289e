//! Blocking shorthands over the shared launcher, and helpers for files.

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

/// Runs a command that has to succeed; its standard output.
pub fn succeed(program: impl AsRef<Path>, args: impl IntoIterator<Item: AsRef<OsStr>>) -> String {
    Program::new(program).args(args).succeed_blocking()
}

/// `kontiki utl`, which has to succeed.
pub fn utl(args: &[&str]) -> String {
    process::utl(args).succeed_blocking()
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

/// A process of the launcher, for a test without a runtime.
pub struct Server(pub Arc<server::Server>);

impl Server {
    /// Starts a single member of Kontiki or etcd on a data directory, and waits until it serves.
    pub fn start(program: &Path, data: &Path, flags: &[&str]) -> Self {
        let server = Self::begin(program, data, flags);
        server.wait();
        server
    }

    /// The same without waiting.
    pub fn begin(program: &Path, data: &Path, flags: &[&str]) -> Self {
        Self(Member::new().binary(program).data_dir(data).flags(flags).spawn().into())
    }

    /// Returns what the server logged until it served.
    pub fn wait(&self) -> String {
        self.try_wait().unwrap_or_else(|log| panic!("the server exited:\n{log}"))
    }

    /// The same; the error is the log of a server that exited instead.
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

    /// Waits until the server has exited by itself; its exit code.
    pub fn ends(&self) -> Option<i32> {
        block_on(self.exited()).code()
    }

    /// `kontiki ctl` at this server, which may fail.
    pub fn try_ctl(&self, args: &[&str]) -> Output {
        self.0.ctl().args(args).run_blocking()
    }

    /// `kontiki ctl` at this server, which has to succeed.
    pub fn ctl(&self, args: &[&str]) -> String {
        self.0.ctl().args(args).succeed_blocking()
    }

    /// Puts a value that is too long for a command line; whether that succeeded.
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

/// A snapshot of etcd 3.5.1.
pub fn saved() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/snapshot-3.5.1.db")
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}
