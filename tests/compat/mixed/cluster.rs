//! A blocking wrapper around `support::cluster::Cluster` for the tests with both etcd and Kontiki members. It starts,
//! adds, exports and queries members, which are numbered from 0.

use std::{
    fs,
    ops::Deref,
    path::{Path, PathBuf},
};

use serde_json::Value;
use support::{
    cluster, http,
    process::{self, Program, etcd},
    wait::{block_on, eventually_blocking},
};

/// Repeats `attempt` until it succeeds.
#[track_caller]
pub fn eventually<T>(attempt: impl FnMut() -> Result<T, String>) -> T {
    eventually_blocking("the last attempt", attempt)
}

/// Returns `Ok` if `text` contains `part`, and otherwise an error that shows both. It suits the closure of
/// [`eventually`].
pub fn contains(text: String, part: &str) -> Result<(), String> {
    if text.contains(part) { Ok(()) } else { Err(format!("{part:?} is not in {text:?}")) }
}

/// Sends a request such as `GET /health`, and returns the whole response.
pub fn http(url: &str, line: &str, body: &[u8]) -> String {
    block_on(http::request(url, line, body)).unwrap_or_else(|error| panic!("{line}: {error}"))
}

pub struct Cluster {
    inner: cluster::Cluster,
    /// The server flags that every member is started with, including those that join later.
    flags: Vec<String>,
}

impl Cluster {
    /// Starts a cluster with one member for each binary in `programs`, and waits until all serve clients.
    pub fn start(programs: &[PathBuf], flags: &[&str]) -> Self {
        let inner = cluster::Cluster::new(programs.len(), |n, one| one.binary(&programs[n]).flags(flags));
        let cluster =
            Self { inner: block_on(inner.start()), flags: flags.iter().map(|&flag| flag.into()).collect() };
        (0..programs.len()).for_each(|n| drop(cluster.ctl(n, &["get", "ready"])));
        cluster
    }

    pub fn data(&self, n: usize) -> &Path {
        &self.members[n].data_dir
    }

    pub fn spawn(&mut self, n: usize, program: &Path, flags: &[&str]) {
        self.inner.spawn_with(n, |member| member.binary(program).flags(flags));
    }

    /// Starts the stopped member `n` from `program` with the extra `flags`, and waits until it serves linearizable
    /// reads.
    pub fn resume(&mut self, n: usize, program: &Path, flags: &[&str]) {
        self.spawn(n, program, flags);
        block_on(self[n].ready());
        self.ctl(n, &["get", "ready"]);
    }

    /// Adds a voting member that runs `program`, and waits until it serves clients.
    pub fn join(&mut self, program: &Path) {
        self.join_with(program, &[]);
    }

    pub fn join_with(&mut self, program: &Path, flags: &[&str]) {
        let n = self.inner.add(|member| member.flags(&self.flags));
        self.ctl(0, &["member", "add", &self.members[n].name, "--peer-urls", &self.members[n].peer_url]);
        self.resume(n, program, &[&["--initial-cluster-state=existing"], flags].concat());
    }

    /// Sends SIGTERM, and waits until the member exits.
    pub fn stop(&self, n: usize) {
        block_on(self[n].stop());
    }

    /// Replaces the data directory of the stopped member `n` with a copy in etcd's format, written by `utl export`.
    pub fn export(&self, n: usize) {
        let (data, old) = (self.data(n), self.data(n).with_extension("old"));
        fs::rename(data, &old).expect("move the data directory");
        process::utl(["export", "--data-dir"]).arg(old).arg("--output-dir").arg(data).succeed_blocking();
    }

    /// Replaces the cluster's only member with an etcd member, which etcdutl restores from a snapshot of the old one.
    pub fn restore_into_etcd(&mut self) {
        let member = &self.members[0];
        let backup = member.dir().join("backup.db");
        self.ctl(0, &["snapshot", "save", backup.to_str().expect("the path is UTF-8")]);
        self[0].kill();
        fs::remove_dir_all(self.data(0)).expect("remove the data directory");
        let (name, url) = (&member.name, &member.peer_url);
        Program::new(etcd("etcdutl"))
            .line(&format!("snapshot restore --name={name} --initial-cluster={name}={url}"))
            .args(["--initial-advertise-peer-urls", url, "--data-dir"])
            .args([self.data(0), &backup])
            .succeed_blocking();
        self.resume(0, &etcd("etcd"), &[]);
    }

    pub fn try_ctl(&self, n: usize, args: &[&str]) -> Result<String, String> {
        self.members[n].ctl().arg("--command-timeout=60s").args(args).run_blocking().result()
    }

    /// Runs a `ctl` command against member `n` until it succeeds, and returns its output.
    #[track_caller]
    pub fn ctl(&self, n: usize, args: &[&str]) -> String {
        eventually(|| self.try_ctl(n, args).map_err(|error| format!("{args:?}: {error}\n{}", self.tail(n))))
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
        let up = || (0..self.members.len()).filter(|at| self.is_running(*at));
        eventually(|| {
            if up().all(|at| self.status(at)["leader"] == id) {
                return Ok(());
            }
            // Try every member, because only the leader accepts `move-leader`.
            let errors: Vec<_> =
                up().map(|at| self.try_ctl(at, &["move-leader", &format!("{id:x}")])).collect();
            Err(format!("member {n} does not lead: {errors:?}"))
        });
    }

    /// Sends `GET path` to the client URL of member `n`, and returns the whole HTTP response with its headers.
    pub fn get(&self, n: usize, path: &str) -> String {
        http(&self.members[n].client_url, &format!("GET {path}"), &[])
    }
}

impl Deref for Cluster {
    type Target = cluster::Cluster;

    fn deref(&self) -> &cluster::Cluster {
        &self.inner
    }
}
