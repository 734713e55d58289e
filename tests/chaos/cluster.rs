//! The launcher's cluster, with a record of starts and kills, and a [`Contact`] for the clients of each member.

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
    wait::{PATIENCE, eventually},
};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use tonic::transport::{Channel, Endpoint};

use super::{net::Net, record::Recorder};

/// Who is asked for a sign of life more often than every five seconds objects; without one, a connection on a line that
/// was cut seems to live.
const PING: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// How clients reach a member.
#[derive(Clone)]
pub struct Contact {
    pub name: String,
    pub peer_url: String,
    pub channel: Channel,
    ready: watch::Receiver<bool>,
}

impl Contact {
    /// The member's, from 0.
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

    /// Whether its process serves clients.
    pub fn is_ready(&self) -> bool {
        *self.ready.borrow()
    }

    /// Waits until its process serves clients.
    pub async fn ready(&self) {
        let mut ready = self.ready.clone();
        timeout(PATIENCE, ready.wait_for(|ready| *ready))
            .await
            .unwrap_or_else(|_| panic!("{} does not get ready", self.name))
            .expect("the cluster outlives its clients");
    }
}

/// What is kept about a member, whether it runs or not.
pub struct Tracked {
    pub contact: Contact,
    ready: watch::Sender<bool>,
    /// From a start until a kill: the task that waits until the process serves.
    running: Option<JoinHandle<()>>,
    /// How often it was started.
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

/// Describes members with these flags: each in its namespace of `net`, or on loopback.
pub fn describe(count: usize, flags: &[&str], net: Option<&Net>) -> support::cluster::Cluster {
    support::cluster::Cluster::new(count, |at, member| {
        let member = member.flags(flags);
        let Some(net) = net else { return member };
        let (client, peer) = net.urls(at);
        member.client_url(client).peer_url(peer).prefix(["ip", "netns", "exec", &net.space(at)])
    })
}

/// Whether the program has a flag: some of etcd's versions lack what others have.
pub fn has_flag(flag: &str) -> bool {
    let help = Program::kontiki().arg("--help").run_blocking();
    help.out.contains(flag) || help.err.contains(flag)
}

impl Cluster {
    /// No member is started.
    pub fn new(processes: support::cluster::Cluster, recorder: Arc<Recorder>) -> Self {
        Self { members: processes.members.iter().map(Tracked::new).collect(), processes, recorder }
    }

    /// Describes one more member on loopback, and returns its number.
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

    /// Starts a member of the cluster that `initial` make up. Every other start runs the release that
    /// `KONTIKI_BIN_BEFORE` names, if it is set.
    pub fn start(&mut self, at: usize, initial: &[usize], more: &[&str]) {
        let is_older = (at + self.members[at].starts as usize).is_multiple_of(2);
        let before = env::var_os("KONTIKI_BIN_BEFORE").filter(|_| is_older);
        self.start_binary(before.map_or_else(kontiki, PathBuf::from), at, initial, more);
    }

    /// The same with a given release.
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

    /// `SIGKILL`, and until it is gone.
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

    /// Whether it was started and not killed since; it may be paused.
    pub fn runs(&self, at: usize) -> bool {
        self.members[at].running.is_some()
    }

    /// `SIGSTOP`.
    pub fn pause(&self, at: usize) {
        self.processes[at].signal(Signal::STOP);
    }

    /// `SIGCONT`; it need not have been paused.
    pub fn resume(&self, at: usize) {
        self.processes[at].signal(Signal::CONT);
    }

    /// Waits until a member ends by itself: its code and its log.
    pub async fn ended(&mut self, at: usize) -> (Option<i32>, String) {
        let status = self.processes[at].exited().await;
        self.members[at].mark_down().await;
        (status.code(), self.processes[at].log())
    }

    /// Waits until all that were started serve clients.
    pub async fn ready(&self) {
        for at in (0..self.members.len()).filter(|at| self.runs(*at)) {
            self.processes[at].ready().await;
        }
    }

    /// All that was logged must be without a panic.
    pub fn assert_no_panic(&self) {
        for (at, member) in self.members.iter().enumerate() {
            let log = self.processes.log(at);
            assert!(!log.contains("panicked at"), "{}\n{log}", member.contact.name);
        }
    }

    /// Asks a member who is in the cluster, in order of their ids.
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

/// Calls until it succeeds: for what must work some time after the last fault.
pub async fn retried<T, F>(mut call: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
{
    eventually("a call is still refused", async || call().await).await.into_inner()
}
