//! The cluster under test in the chaos tests. It wraps `support::cluster::Cluster`, records each start and kill in the
//! history, and gives clients a [`Contact`] for each member.

use std::{
    env,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use kontiki::wire::etcdserverpb::{
    self as pb, cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use support::{
    process::{Program, Signal, kontiki},
    server::{Member, READY, initial_cluster},
    wait::{HANG_TIMEOUT, eventually},
};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use tonic::transport::{Channel, Endpoint};

use super::{net::Net, record::Recorder};

/// The clients' HTTP/2 keepalive interval. Servers reject pings more frequent than every five seconds, and without
/// pings a connection over a cut link would seem alive.
const PING: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// A client's handle to one member: a gRPC channel, and whether the member's process is ready.
#[derive(Clone)]
pub struct Contact {
    pub name: String,
    pub peer_url: String,
    pub channel: Channel,
    ready: watch::Receiver<bool>,
}

impl Contact {
    /// Returns the member's position in the cluster, counted from 0.
    pub fn number(&self) -> u32 {
        self.name.trim_start_matches('m').parse().expect("a member is called m and its number")
    }
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }
    pub fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }
    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }
    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }
    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    /// Returns whether the member's process is running and has logged that it serves clients.
    pub fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    /// Waits until the member's process serves clients. Panics after `HANG_TIMEOUT`.
    pub async fn ready(&self) {
        let mut ready = self.ready.clone();
        timeout(HANG_TIMEOUT, ready.wait_for(|ready| *ready))
            .await
            .unwrap_or_else(|_| panic!("{} does not get ready", self.name))
            .expect("the cluster outlives its clients");
    }
}

/// The state that the test keeps about a member across restarts.
pub struct Tracked {
    pub contact: Contact,
    ready: watch::Sender<bool>,
    /// The task that waits for the member's process to become ready. `Some` from a start until the process is killed or
    /// exits.
    running: Option<JoinHandle<()>>,
    /// How many times the member has been started.
    starts: u32,
}

impl Tracked {
    fn new(member: &Member) -> Self {
        let channel = Endpoint::from_shared(member.client_url.clone())
            .expect("a URL")
            .connect_timeout(Duration::from_secs(1))
            .http2_keep_alive_interval(PING)
            .keep_alive_timeout(PING_TIMEOUT)
            .connect_lazy();
        let (sender, ready) = watch::channel(false);
        let contact =
            Contact { name: member.name.clone(), peer_url: member.peer_url.clone(), channel, ready };
        Self { contact, ready: sender, running: None, starts: 0 }
    }

    async fn mark_down(&mut self) {
        if let Some(task) = self.running.take() {
            task.abort();
            let _ = task.await;
        }
        self.ready.send_replace(false);
    }
}

pub struct Cluster {
    pub members: Vec<Tracked>,
    pub processes: support::cluster::Cluster,
    recorder: Arc<Recorder>,
}

/// Configures `count` members with `flags`, without starting them. Each runs in its own namespace of `net`, or on
/// loopback if `net` is `None`.
pub fn describe(count: usize, flags: &[&str], net: Option<&Net>) -> support::cluster::Cluster {
    support::cluster::Cluster::new(count, |at, member| {
        let member = member.flags(flags);
        let Some(net) = net else { return member };
        let (client, peer) = net.urls(at);
        member.client_url(client).peer_url(peer).prefix(["ip", "netns", "exec", &net.namespace(at)])
    })
}

/// Returns whether the server binary lists `flag` in its help. The flags differ between etcd versions.
pub fn has_flag(flag: &str) -> bool {
    let help = Program::kontiki().arg("--help").run_blocking();
    help.out.contains(flag) || help.err.contains(flag)
}

impl Cluster {
    /// Wraps the configured members in `processes`, without starting any of them.
    pub fn new(processes: support::cluster::Cluster, recorder: Arc<Recorder>) -> Self {
        Self { members: processes.members.iter().map(Tracked::new).collect(), processes, recorder }
    }

    /// Configures one more member on loopback, without starting it, and returns its position.
    pub fn add_member(&mut self, flags: &[&str]) -> usize {
        let at = self.processes.add(|member| member.flags(flags));
        self.members.push(Tracked::new(&self.processes.members[at]));
        at
    }

    pub fn contacts(&self) -> Vec<Contact> {
        self.members.iter().map(|m| m.contact.clone()).collect()
    }

    pub fn data_dir(&self, at: usize) -> &Path {
        &self.processes.members[at].data_dir
    }

    pub fn start_all(&mut self) {
        let all: Vec<usize> = (0..self.members.len()).collect();
        for at in &all {
            self.start(*at, &all, &[]);
        }
    }

    /// Starts member `at` with the members `initial` as its initial cluster and the extra flags `more`. If
    /// `KONTIKI_BIN_BEFORE` is set, every other start runs that binary.
    pub fn start(&mut self, at: usize, initial: &[usize], more: &[&str]) {
        let is_older = (at + self.members[at].starts as usize).is_multiple_of(2);
        let before = env::var_os("KONTIKI_BIN_BEFORE").filter(|_| is_older);
        self.start_binary(before.map_or_else(kontiki, PathBuf::from), at, initial, more);
    }

    /// Starts member `at` from `binary`, with the members `initial` as its initial cluster and the extra flags `more`.
    pub fn start_binary(&mut self, binary: PathBuf, at: usize, initial: &[usize], more: &[&str]) {
        let initial = initial_cluster(initial.iter().map(|at| &self.processes.members[*at]));
        let member = &mut self.members[at];
        assert!(member.running.is_none(), "{} runs already", member.contact.name);
        self.recorder.booted(member.contact.number(), member.starts);
        member.starts += 1;
        let server =
            self.processes.spawn_with(at, |one| one.binary(binary).initial_cluster(initial).flags(more));
        let (server, ready) = (server.clone(), member.ready.clone());
        member.running = Some(tokio::spawn(async move {
            ready.send_replace(server.try_logged(&[READY]).await.is_ok());
        }));
    }

    /// Kills member `at` with `SIGKILL` if it is running, and waits for it to exit. Panics if it had already exited by
    /// itself.
    pub async fn kill(&mut self, at: usize) {
        if !self.runs(at) {
            return;
        }
        let (member, server) = (&mut self.members[at], &self.processes[at]);
        if let Some(status) = server.status() {
            panic!("{} ended by itself: {status}\n{}", member.contact.name, self.processes.tail(at));
        }
        server.kill();
        self.recorder.crashed(member.contact.number(), member.starts - 1);
        member.mark_down().await;
    }

    /// Returns whether member `at` was started and has not been killed since. It may be paused.
    pub fn runs(&self, at: usize) -> bool {
        self.members[at].running.is_some()
    }

    /// Pauses member `at` with `SIGSTOP`.
    pub fn pause(&self, at: usize) {
        self.processes[at].signal(Signal::STOP);
    }

    /// Resumes member `at` with `SIGCONT`, which is harmless if it was not paused.
    pub fn resume(&self, at: usize) {
        self.processes[at].signal(Signal::CONT);
    }

    /// Waits until member `at` exits by itself, and returns its exit code and its log.
    pub async fn ended(&mut self, at: usize) -> (Option<i32>, String) {
        let status = self.processes[at].exited().await;
        self.members[at].mark_down().await;
        (status.code(), self.processes[at].log())
    }

    /// Waits until all running members serve clients.
    pub async fn ready(&self) {
        for at in (0..self.members.len()).filter(|at| self.runs(*at)) {
            self.processes[at].ready().await;
        }
    }

    /// Asserts that no member has logged a panic.
    pub fn assert_no_panic(&self) {
        for (at, member) in self.members.iter().enumerate() {
            let log = self.processes.log(at);
            assert!(!log.contains("panicked at"), "{}\n{log}", member.contact.name);
        }
    }

    /// Returns the member list as member `at` reports it, sorted by member id.
    pub async fn member_list(&self, at: usize) -> Vec<pb::Member> {
        let request = pb::MemberListRequest { linearizable: true };
        let mut members = retried(|| {
            let mut client = self.members[at].contact.cluster();
            async move { client.member_list(request).await }
        })
        .await
        .members;
        members.sort_by_key(|m| m.id);
        members
    }
}

/// Retries a gRPC call until it succeeds. Use it for requests that must succeed once the faults have stopped.
pub async fn retried<T, F>(mut call: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    eventually("a call is still refused", async || call().await).await.into_inner()
}
