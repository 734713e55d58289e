//! A fixture for the managed membership tests that runs the pods of a StatefulSet as processes on loopback. Pods are
//! started through the script `deploy/member`, and are not restarted automatically.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use support::{
    certs::Authority,
    cluster::Cluster,
    http,
    ports::free_url,
    process::{Program, Signal, ctl, kontiki},
    server::{Member, initial_cluster},
    wait::eventually,
};

/// A StatefulSet whose pods are local processes. Pods are numbered from 1.
pub struct Set {
    cluster: Cluster,
    metrics_urls: Vec<String>,
    authority: Option<Authority>,
    /// Whether each pod keeps its WAL in a separate `--wal-dir`.
    pub separate_logs: bool,
    /// The `name:password` that the test's `ctl` commands pass as `--user`, if any.
    pub user: Option<&'static str>,
    /// Extra flags for each pod that is started.
    pub more_flags: Vec<String>,
}

impl Set {
    pub fn new(pods: usize) -> Self {
        Self::of(pods, "http", None)
    }

    /// Creates a set of `pods` pods that use TLS and require certificates from both clients and peers.
    pub fn with_tls(pods: usize) -> Self {
        let authority = Authority::new();
        authority.issue("pod", &["127.0.0.1"]);
        authority.issue("root", &[]);
        Self::of(pods, "https", Some(authority))
    }

    fn of(pods: usize, scheme: &str, authority: Option<Authority>) -> Self {
        let cluster = Cluster::new(pods, |at, member| {
            symlink(kontiki(), member.dir().join("kontiki")).unwrap();
            member.name(format!("m{}", at + 1)).client_scheme(scheme).peer_scheme(scheme)
        });
        let metrics_urls = (0..pods).map(|_| free_url("http")).collect();
        Self { cluster, metrics_urls, authority, separate_logs: false, user: None, more_flags: Vec::new() }
    }

    pub fn member(&self, pod: usize) -> &Member {
        &self.cluster.members[pod - 1]
    }

    pub fn data(&self, pod: usize) -> PathBuf {
        self.member(pod).data_dir.clone()
    }

    /// Returns the flags that `pod` gets both with and without managed membership: the metrics URL, TLS, the WAL
    /// directory and `more_flags`.
    fn flags(&self, pod: usize) -> Vec<String> {
        let metrics = format!("--listen-metrics-urls={}", self.metrics_urls[pod - 1]);
        let mut flags = vec![metrics, "--bcrypt-cost=4".into()];
        flags.extend_from_slice(&self.more_flags);
        if self.separate_logs {
            flags.push(format!("--wal-dir={}", self.data(pod).with_extension("wal-dir").display()));
        }
        if let Some(authority) = &self.authority {
            for side in ["", "peer-"] {
                flags.extend(authority.server(side, "pod"));
                flags.push(format!("--{side}client-cert-auth"));
            }
        }
        flags
    }

    /// Starts `pod` as the Helm chart would in a StatefulSet of `replicas` replicas.
    pub fn start(&mut self, pod: usize, replicas: usize) {
        let (own, listed) = (self.member(pod), &self.cluster.members[..replicas]);
        let clients: Vec<&str> = listed.iter().map(|member| member.client_url.as_str()).collect();
        let member = own
            .clone()
            .prefix(["/bin/sh"])
            .binary(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/member"))
            .without("--name")
            .without("--data-dir")
            .without("--initial-cluster")
            .env("PATH", own.dir())
            .env("NAME", &own.name)
            .env("DATA", &own.data_dir)
            .env("CLUSTER", initial_cluster(listed))
            .env("CLIENTS", clients.join(","))
            .flags(self.flags(pod));
        self.cluster.spawn_with(pod - 1, |_| member);
    }

    /// Returns the command that runs the `kontiki-restore` script for `pod`, as `kubectl exec` would run it in that
    /// pod.
    pub fn restore(&self, pod: usize) -> Program {
        let own = self.member(pod);
        Program::new(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/restore"))
            .env("PATH", format!("{}:/bin", own.dir().display()))
            .env("NAME", &own.name)
            .env("DATA", &own.data_dir)
            .env("CLUSTER", initial_cluster(&self.cluster.members))
    }

    /// Starts `pod` from `binary` as an initial member of a cluster of `replicas` members, without managed membership.
    pub fn start_unmanaged(&mut self, binary: &Path, pod: usize, replicas: usize) {
        let (list, flags) = (initial_cluster(&self.cluster.members[..replicas]), self.flags(pod));
        self.cluster.spawn_with(pod - 1, |member| member.binary(binary).initial_cluster(list).flags(flags));
    }

    /// Sends `signal` to all of `pods` at once, and waits until they have exited.
    pub async fn stop(&self, pods: &[usize], signal: Signal) {
        pods.iter().for_each(|pod| self.cluster[pod - 1].signal(signal));
        for pod in pods {
            self.cluster[pod - 1].exited().await;
        }
    }

    pub async fn exit_code(&self, pod: usize) -> Option<i32> {
        self.cluster[pod - 1].exited().await.code()
    }

    pub async fn lose_volume(&self, pod: usize) {
        self.stop(&[pod], Signal::KILL).await;
        fs::remove_dir_all(self.data(pod)).unwrap();
    }

    /// Performs a rolling update: restarts the first `pods` pods one by one, highest first, with a member list of the
    /// first `listed` pods.
    pub async fn roll(&mut self, pods: usize, listed: usize) {
        for pod in (1..=pods).rev() {
            self.stop(&[pod], Signal::TERM).await;
            self.start(pod, listed);
            self.until(pod, "get key", |_| true).await;
        }
    }

    /// Retries the `ctl` command `words` against `pod` until it succeeds and `is_right` accepts its output. Returns
    /// that output as one line.
    pub async fn until(&self, pod: usize, words: &str, is_right: impl Fn(&str) -> bool) -> String {
        let command = ctl(&self.member(pod).client_url)
            .args(self.authority.iter().flat_map(|authority| authority.client("root")))
            .args(self.user.map(|user| format!("--user={user}")))
            .line(words);
        eventually(&format!("m{pod}, {words}"), async || match command.run().await.one_line() {
            Ok(text) if is_right(&text) => Ok(text),
            Ok(text) | Err(text) => Err(format!("{text}\n{}", self.cluster.tails())),
        })
        .await
    }

    /// Waits until pods 1 to `replicas` are the cluster's voters, and each can read the test key `key`. Returns the
    /// output of `ctl member list`.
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

    /// Sends the plain HTTP request `line` (method and path) to `pod`, and returns the response. `port` is 1 for the
    /// peer port, or 2 for the metrics port.
    pub async fn http(&self, pod: usize, port: usize, line: &str, body: &str) -> Result<String, String> {
        let url = if port == 1 { &self.member(pod).peer_url } else { &self.metrics_urls[pod - 1] };
        http::request(url, line, body.as_bytes()).await.map_err(|error| error.to_string())
    }

    /// Waits until a pod's latest process logs `text`.
    pub async fn until_logged(&self, pod: usize, text: &str) {
        self.cluster[pod - 1].logged(text).await;
    }
}
