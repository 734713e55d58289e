//! Launches real server processes for tests. A [`Member`] describes a Kontiki or etcd server, and a [`Server`] is a
//! process that runs it.
//!
//! ```ignore
//! let mut server = Member::new().line("--snapshot-count=10").start().await;
//! server.ctl().line("put key value").succeed().await;
//! server.restart().await;
//! server.logged("a part of a line").await;
//! ```
//!
//! A synchronous test wraps the async calls in [`block_on`](crate::wait::block_on).

use std::{
    ffi::OsStr,
    ops::Deref,
    path::{Path, PathBuf},
    sync::Arc,
};

use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::{
    ports::{address_of, free_url, port_of},
    process::{self, Process, Program},
};

/// The message that both Kontiki and etcd log when they start serving clients.
pub const READY: &str = "ready to serve client requests";

/// A builder for the command line of a test server. Clones share the ports and the data directory, so starting a clone
/// restarts the same member.
#[derive(Clone, Debug)]
#[must_use]
pub struct Member {
    /// The member's name, passed as `--name`.
    pub name: String,
    /// The member's data directory, passed as `--data-dir`.
    pub data_dir: PathBuf,
    /// The member's client URL, passed as `--listen-client-urls` and `--advertise-client-urls`.
    pub client_url: String,
    /// The member's peer URL, passed as `--listen-peer-urls` and `--initial-advertise-peer-urls`.
    pub peer_url: String,
    /// The value of `--initial-cluster`. `None` means a cluster of only this member.
    pub initial_cluster: Option<String>,
    omitted: Vec<String>,
    program: Program,
    dir: Arc<TempDir>,
}

impl Default for Member {
    fn default() -> Self {
        Self::new()
    }
}

impl Member {
    /// Describes a single-member cluster that runs the `kontiki` binary under test. The member is named `default`, and
    /// has free `http://` ports and a temporary data directory.
    pub fn new() -> Self {
        let dir = Arc::new(tempfile::tempdir().expect("create a directory"));
        Self {
            name: "default".into(),
            data_dir: dir.path().join("data"),
            client_url: free_url("http"),
            peer_url: free_url("http"),
            initial_cluster: None,
            omitted: Vec::new(),
            program: Program::kontiki(),
            dir,
        }
    }

    /// Uses another server binary instead of `kontiki`, such as the one from [`process::etcd`].
    pub fn binary(mut self, binary: impl AsRef<Path>) -> Self {
        self.program.binary = binary.as_ref().into();
        self
    }

    /// Sets the member's `--name`.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Uses `dir` as the data directory instead of the temporary one. The test is responsible for removing it.
    pub fn data_dir(self, dir: impl AsRef<Path>) -> Self {
        Self { data_dir: dir.as_ref().into(), ..self }
    }

    /// Sets the client URL.
    pub fn client_url(self, url: impl Into<String>) -> Self {
        Self { client_url: url.into(), ..self }
    }

    /// Sets the peer URL.
    pub fn peer_url(self, url: impl Into<String>) -> Self {
        Self { peer_url: url.into(), ..self }
    }

    /// Changes the scheme of the client URL.
    pub fn client_scheme(self, scheme: &str) -> Self {
        Self { client_url: format!("{scheme}://{}", address_of(&self.client_url)), ..self }
    }

    /// Changes the scheme of the peer URL.
    pub fn peer_scheme(self, scheme: &str) -> Self {
        Self { peer_url: format!("{scheme}://{}", address_of(&self.peer_url)), ..self }
    }

    /// Sets `--initial-cluster`; see [`initial_cluster`].
    pub fn initial_cluster(self, list: impl Into<String>) -> Self {
        Self { initial_cluster: Some(list.into()), ..self }
    }

    /// Appends a flag to the server's command line. If a flag is repeated, the last value wins.
    pub fn flag(self, flag: impl AsRef<OsStr>) -> Self {
        self.flags([flag])
    }

    /// Appends flags to the server's command line.
    pub fn flags(self, flags: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        Self { program: self.program.args(flags), ..self }
    }

    /// Splits `line` at white space, and appends the words to the server's command line.
    pub fn line(self, line: &str) -> Self {
        self.flags(line.split_whitespace())
    }

    /// Omits one of the flags that are normally generated from the member's fields, such as `--initial-cluster`.
    pub fn without(mut self, flag: &str) -> Self {
        self.omitted.push(flag.into());
        self
    }

    /// Sets an environment variable.
    pub fn env(self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Self {
        Self { program: self.program.env(name, value), ..self }
    }

    /// Runs the server through a wrapper command, such as `ip netns exec NAME`.
    pub fn prefix(self, words: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        Self { program: self.program.prefix(words), ..self }
    }

    /// Sets the working directory.
    pub fn current_dir(self, dir: impl AsRef<Path>) -> Self {
        Self { program: self.program.current_dir(dir), ..self }
    }

    /// Returns the member's temporary directory, which holds the default data directory. It is removed when the last
    /// clone of the member is dropped.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The client URL without its scheme.
    pub fn address(&self) -> &str {
        address_of(&self.client_url)
    }

    /// The client port.
    pub fn port(&self) -> u16 {
        port_of(&self.client_url)
    }

    /// Returns the server's complete command line. To test a server that should refuse to start, run it with
    /// [`Program::run`].
    pub fn program(&self) -> Program {
        let cluster = self.initial_cluster.clone().unwrap_or_else(|| initial_cluster([self]));
        let identity: [(&str, &OsStr); 7] = [
            ("--name", self.name.as_ref()),
            ("--data-dir", self.data_dir.as_ref()),
            ("--listen-client-urls", self.client_url.as_ref()),
            ("--advertise-client-urls", self.client_url.as_ref()),
            ("--listen-peer-urls", self.peer_url.as_ref()),
            ("--initial-advertise-peer-urls", self.peer_url.as_ref()),
            ("--initial-cluster", cluster.as_ref()),
        ];
        let kept = identity.into_iter().filter(|(flag, _)| !self.omitted.iter().any(|one| one == flag));
        let mut program = self.program.clone();
        program.args.splice(..0, kept.flat_map(|(flag, value)| [flag.into(), value.into()]));
        program
    }

    /// Starts the server process without waiting for it to be ready.
    pub fn spawn(&self) -> Server {
        Server { process: self.program().spawn(), member: self.clone() }
    }

    /// Starts the server process, and waits until it serves clients.
    pub async fn start(&self) -> Server {
        let server = self.spawn();
        server.ready().await;
        server
    }

    /// Returns a `kontiki ctl` command line for the member's client URL, with timeouts long enough for a busy machine.
    /// Later flags can override them.
    pub fn ctl(&self) -> Program {
        process::ctl(&self.client_url).line("--dial-timeout=30s --command-timeout=30s")
    }

    /// Returns a gRPC channel without TLS to the member's client URL. It connects on first use.
    pub fn channel(&self) -> Channel {
        Endpoint::from_shared(self.client_url.clone()).expect("invalid client URL").connect_lazy()
    }
}

/// The value of `--initial-cluster` for these members.
pub fn initial_cluster<'m>(members: impl IntoIterator<Item = &'m Member>) -> String {
    let entries: Vec<_> = members.into_iter().map(|one| format!("{}={}", one.name, one.peer_url)).collect();
    entries.join(",")
}

/// A running server process of a test member. It dereferences to [`Process`], and dropping it kills the process.
#[derive(Debug)]
pub struct Server {
    // Dropped first: the member may hold the last reference to the data directory.
    process: Process,
    /// The configuration from which the server was started.
    pub member: Member,
}

impl Server {
    /// Starts a single-member server with the defaults of [`Member::new`], and waits until it serves clients.
    pub async fn start() -> Self {
        Member::new().start().await
    }

    /// Starts a single-member server with additional `flags`, and waits until it serves clients.
    pub async fn start_with(flags: &[&str]) -> Self {
        Member::new().flags(flags).start().await
    }

    /// Waits until the server serves clients. Panics with its log if it exits instead.
    pub async fn ready(&self) {
        self.logged(READY).await;
    }

    /// Kills the server if it is running, starts it again on the same data directory, and waits until it serves
    /// clients. The captured log output starts empty.
    pub async fn restart(&mut self) {
        self.kill();
        *self = self.member.start().await;
    }

    /// The client URL.
    pub fn url(&self) -> &str {
        &self.member.client_url
    }

    /// The client URL without its scheme.
    pub fn address(&self) -> &str {
        self.member.address()
    }

    /// The client port.
    pub fn port(&self) -> u16 {
        self.member.port()
    }

    /// Returns a `kontiki ctl` command line for this server; see [`Member::ctl`].
    pub fn ctl(&self) -> Program {
        self.member.ctl()
    }

    /// Returns a gRPC channel to this server; see [`Member::channel`].
    pub fn channel(&self) -> Channel {
        self.member.channel()
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}
