//! The pods of a StatefulSet as processes on loopback. Each is started once, through `deploy/member`.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    os::unix::fs::symlink,
    path::PathBuf,
    process::Stdio,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::{Child, Command},
    time::{sleep, timeout},
};

use crate::support::{Authority, PATIENCE, answer, command, free};

/// Pods are numbered from 1.
pub struct Set {
    folder: TempDir,
    /// For each pod: the addresses for clients, peers and metrics.
    addresses: Vec<[String; 3]>,
    authority: Option<Authority>,
    running: BTreeMap<usize, Child>,
    /// Whether pods have a `--wal-dir`.
    pub separate_logs: bool,
    /// `--user` of the test's client.
    pub user: Option<&'static str>,
}

impl Set {
    pub async fn new(pods: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        symlink(command(&[]).as_std().get_program(), folder.path().join("kontiki")).unwrap();
        let mut addresses = Vec::new();
        for _ in 0..pods {
            addresses.push([free().await, free().await, free().await]);
        }
        Self {
            folder,
            addresses,
            authority: None,
            running: BTreeMap::new(),
            separate_logs: false,
            user: None,
        }
    }

    /// With certificates that clients and peers must show.
    pub async fn with_tls(pods: usize) -> Self {
        let authority = Authority::new();
        authority.issue("pod", &["127.0.0.1"]);
        authority.issue("root", &[]);
        let mut set = Self::new(pods).await;
        set.authority = Some(authority);
        set
    }

    fn url(&self, pod: usize, port: usize) -> String {
        format!("http{}://{}", if self.authority.is_some() { "s" } else { "" }, self.addresses[pod - 1][port])
    }

    fn list(&self, replicas: usize) -> String {
        (1..=replicas).map(|pod| format!("m{pod}={}", self.url(pod, 1))).collect::<Vec<_>>().join(",")
    }

    pub fn data(&self, pod: usize) -> PathBuf {
        self.folder.path().join(format!("m{pod}"))
    }

    fn spawn(&mut self, pod: usize, mut command: Command) {
        let (client, peer) = (self.url(pod, 0), self.url(pod, 1));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args([
            format!("--listen-metrics-urls=http://{}", self.addresses[pod - 1][2]),
            "--bcrypt-cost=4".into(),
        ]);
        if self.separate_logs {
            command.arg("--wal-dir").arg(self.data(pod).with_extension("wal-dir"));
        }
        if let Some(authority) = &self.authority {
            for side in ["", "peer-"] {
                let files =
                    [("trusted-ca-file", "ca.pem"), ("cert-file", "pod.pem"), ("key-file", "pod.key")];
                command.args(files.map(|(flag, file)| authority.flag(&format!("{side}{flag}"), file)));
                command.arg(format!("--{side}client-cert-auth"));
            }
        }
        let log =
            File::options().create(true).append(true).open(self.data(pod).with_extension("log")).unwrap();
        let child = command.stdin(Stdio::null()).stderr(log).kill_on_drop(true).spawn().unwrap();
        assert!(self.running.insert(pod, child).is_none());
    }

    /// Starts a pod as the chart does with so many replicas.
    pub fn start(&mut self, pod: usize, replicas: usize) {
        let mut member = Command::new("/bin/sh");
        member.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/member")).env_clear();
        let clients: Vec<String> = (1..=replicas).map(|pod| self.url(pod, 0)).collect();
        member.env("PATH", self.folder.path()).env("NAME", format!("m{pod}")).env("DATA", self.data(pod));
        member.env("CLUSTER", self.list(replicas)).env("CLIENTS", clients.join(","));
        self.spawn(pod, member);
    }

    /// Starts an initial member without managed membership.
    pub fn start_unmanaged(&mut self, mut server: Command, pod: usize, replicas: usize) {
        server.args([format!("--name=m{pod}"), format!("--initial-cluster={}", self.list(replicas))]);
        server.arg("--data-dir").arg(self.data(pod));
        self.spawn(pod, server);
    }

    /// Sends all of them a signal at once, and waits until they have ended.
    pub async fn stop(&mut self, pods: &[usize], signal: Signal) {
        let children: Vec<Child> = pods.iter().map(|pod| self.running.remove(pod).unwrap()).collect();
        for child in &children {
            kill_process(Pid::from_raw(child.id().unwrap() as i32).unwrap(), signal).unwrap();
        }
        for mut child in children {
            timeout(PATIENCE, child.wait()).await.expect("it ends").unwrap();
        }
    }

    pub async fn lose_volume(&mut self, pod: usize) {
        self.stop(&[pod], Signal::KILL).await;
        fs::remove_dir_all(self.data(pod)).unwrap();
    }

    /// A rolling update of pods 1 to `pods` to a list of `listed`.
    pub async fn roll(&mut self, pods: usize, listed: usize) {
        for pod in (1..=pods).rev() {
            self.stop(&[pod], Signal::TERM).await;
            self.start(pod, listed);
            self.until(pod, "get key", |_| true).await;
        }
    }

    pub fn log(&self, pod: usize) -> String {
        fs::read_to_string(self.data(pod).with_extension("log")).unwrap_or_default()
    }

    async fn retry(
        &self,
        pod: usize,
        what: &str,
        attempt: impl AsyncFn() -> Result<String, String>,
    ) -> String {
        let began = Instant::now();
        loop {
            match attempt().await {
                Ok(text) => return text,
                Err(last) if began.elapsed() > 2 * PATIENCE => {
                    let logs: Vec<String> = (1..=self.addresses.len()).map(|pod| self.log(pod)).collect();
                    panic!("m{pod}, {what}: {last}\n{}", logs.join("\n"));
                }
                Err(_) => sleep(Duration::from_millis(200)).await,
            }
        }
    }

    /// Repeats a command of `ctl` until it succeeds with output that `is_right`.
    pub async fn until(&self, pod: usize, words: &str, is_right: impl Fn(&str) -> bool) -> String {
        let mut line = vec!["ctl".to_owned(), format!("--endpoints={}", self.url(pod, 0))];
        line.extend(self.authority.iter().flat_map(|authority| authority.client("root")));
        line.extend(self.user.map(|user| format!("--user={user}")));
        line.extend(words.split(' ').map(Into::into));
        let attempt = async || {
            let text = answer(command(&line)).await?;
            if is_right(&text) { Ok(text) } else { Err(text) }
        };
        self.retry(pod, words, attempt).await
    }

    /// Waits until pods 1 to `replicas` are the voters, and all have `key`. Returns the member list.
    pub async fn converge(&self, replicas: usize) -> String {
        for pod in 1..=replicas {
            assert_eq!(self.until(pod, "get key", |_| true).await, "key value", "m{pod}");
        }
        let voters = |list: &str| {
            [", started, ", ", false", "://"].map(|text| list.matches(text).count())
                == [replicas, replicas, 2 * replicas]
        };
        self.until(1, "member list", voters).await
    }

    /// The response to a request over plain HTTP, to the peer port (1) or the metrics port (2).
    pub async fn http(&self, pod: usize, port: usize, line: &str, body: &str) -> Result<String, String> {
        let exchange = async {
            let mut stream = TcpStream::connect(&self.addresses[pod - 1][port]).await?;
            let head =
                format!("{line} HTTP/1.1\r\nHost: m\r\nConnection: close\r\nContent-Length: {}", body.len());
            stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await.map(|_| response)
        };
        timeout(PATIENCE, exchange).await.expect("it responds").map_err(|error| error.to_string())
    }

    /// Waits until a pod logs that it waits, with `text`.
    pub async fn until_logged(&self, pod: usize, text: &str) {
        self.retry(pod, text, async || {
            self.log(pod).contains(text).then(String::new).ok_or_else(String::new)
        })
        .await;
    }
}

/// A real etcd.
pub fn etcd() -> Command {
    Command::new(env::var_os("ETCD_BIN").expect("ETCD_BIN names etcd"))
}
