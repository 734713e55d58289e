//! Runs a cluster of real server processes for a test. It builds on `server::Member`, and numbers the members from 0.
//!
//! ```ignore
//! let mut cluster = Cluster::new(3, |_, member| member.line("--snapshot-count=10")).start().await;
//! cluster[0].ctl().line("put key value").succeed().await;
//! cluster[2].kill();
//! cluster.spawn_with(2, |member| member.binary(etcd("etcd"))).ready().await;
//! ```

use std::{ops::Index, sync::Arc};

use kontiki::wire::etcdserverpb::{StatusRequest, maintenance_client::MaintenanceClient};

use crate::{
    server::{Member, Server, initial_cluster},
    wait::eventually,
};

/// A test cluster: the configuration of each member, and its processes. `cluster[n]` is the latest process of member
/// `n`.
#[derive(Debug, Default)]
pub struct Cluster {
    /// The configuration from which each member's process is started.
    pub members: Vec<Member>,
    /// All processes that each member has had, oldest first.
    servers: Vec<Vec<Arc<Server>>>,
}

impl Cluster {
    /// Describes a cluster of `count` initial members named `m0`, `m1` and so on, without starting them. `configure`
    /// gets each member's number and can change its configuration.
    pub fn new(count: usize, mut configure: impl FnMut(usize, Member) -> Member) -> Self {
        let mut cluster = Self::default();
        for n in 0..count {
            cluster.add(|member| configure(n, member));
        }
        let all = initial_cluster(&cluster.members);
        for member in &mut cluster.members {
            member.initial_cluster = Some(all.clone());
        }
        cluster
    }

    /// Adds the configuration of one more member without starting it, and returns its number. Its `--initial-cluster`
    /// lists all members so far. To join a running cluster, it also needs `member add` and
    /// `--initial-cluster-state=existing`.
    pub fn add(&mut self, configure: impl FnOnce(Member) -> Member) -> usize {
        let n = self.members.len();
        self.members.push(configure(Member::new().name(format!("m{n}"))));
        self.members[n].initial_cluster = Some(initial_cluster(&self.members));
        self.servers.push(Vec::new());
        n
    }

    /// Starts all members, and waits until they serve clients.
    pub async fn start(mut self) -> Self {
        self.spawn_all();
        self.ready().await;
        self
    }

    /// Starts all members without waiting.
    pub fn spawn_all(&mut self) {
        for n in 0..self.members.len() {
            self.spawn(n);
        }
    }

    /// Starts member `n` without waiting for it to be ready. Panics if it is already running.
    pub fn spawn(&mut self, n: usize) -> &Arc<Server> {
        self.spawn_with(n, |member| member)
    }

    /// Starts member `n` without waiting, with its configuration modified by `change` for this start only. Panics if it
    /// is already running.
    pub fn spawn_with(&mut self, n: usize, change: impl FnOnce(Member) -> Member) -> &Arc<Server> {
        assert!(!self.is_running(n), "{} is running already", self.members[n].name);
        self.servers[n].push(Arc::new(change(self.members[n].clone()).spawn()));
        &self[n]
    }

    /// Whether member `n` has a process that has not exited.
    pub fn is_running(&self, n: usize) -> bool {
        self.servers[n].last().is_some_and(|server| server.status().is_none())
    }

    /// Waits until the latest process of each member has served clients. Panics if one exited before that.
    pub async fn ready(&self) {
        for server in self.servers.iter().filter_map(|servers| servers.last()) {
            server.ready().await;
        }
    }

    /// Waits until a member reports that it is the leader, and returns its number. No member's process may be
    /// suspended, or the status request to it would hang.
    pub async fn leader(&self) -> usize {
        eventually("a member leads", async || {
            for (n, member) in self.members.iter().enumerate() {
                let status = MaintenanceClient::new(member.channel()).status(StatusRequest {}).await;
                let Ok(status) = status.map(tonic::Response::into_inner) else { continue };
                if status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok(n);
                }
            }
            Err(self.tails())
        })
        .await
    }

    /// The client URLs of all members, as `--endpoints` takes them.
    pub fn endpoints(&self) -> String {
        self.members.iter().map(|member| member.client_url.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns the concatenated logs of all processes that member `n` has had.
    pub fn log(&self, n: usize) -> String {
        self.servers[n].iter().map(|server| server.log()).collect()
    }

    /// The last lines of member `n`'s log.
    pub fn tail(&self, n: usize) -> String {
        const LINES: usize = 40;
        let log = self.log(n);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LINES)..].join("\n")
    }

    /// The last lines of each member's log, for the message of a failure.
    pub fn tails(&self) -> String {
        self.members
            .iter()
            .enumerate()
            .map(|(n, one)| format!("--- {}\n{}\n", one.name, self.tail(n)))
            .collect()
    }
}

impl Index<usize> for Cluster {
    type Output = Arc<Server>;

    fn index(&self, n: usize) -> &Arc<Server> {
        self.servers[n].last().unwrap_or_else(|| panic!("{} was never started", self.members[n].name))
    }
}

impl Drop for Cluster {
    /// Kills all of the cluster's processes explicitly, because a task may still hold an `Arc` of one of them.
    fn drop(&mut self) {
        self.servers.iter().flatten().for_each(|server| server.kill());
    }
}
