//! Several members of one cluster, numbered from 0.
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

/// Members and their processes. `cluster[n]` is the latest process of member `n`.
#[derive(Debug, Default)]
pub struct Cluster {
    /// What each member is started from.
    pub members: Vec<Member>,
    /// All processes that each member has had, oldest first.
    servers: Vec<Vec<Arc<Server>>>,
}

impl Cluster {
    /// Initial members `m0`, `m1` and so on, as `configure` changes them. None is started.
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

    /// Describes one more member, whose `--initial-cluster` lists all so far, and returns its number. To join a running
    /// cluster it needs `member add` and `--initial-cluster-state=existing`.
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

    /// Starts a member that is down, without waiting.
    pub fn spawn(&mut self, n: usize) -> &Arc<Server> {
        self.spawn_with(n, |member| member)
    }

    /// The same, with changes for this one start.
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

    /// Waits until a member says that it leads, and returns its number. None may be frozen.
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

    /// What all processes of member `n` have logged.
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
    /// A task may still hold one of the processes.
    fn drop(&mut self) {
        self.servers.iter().flatten().for_each(|server| server.kill());
    }
}
