//! Plays a session on Kontiki, and gets what etcd answers to it.

use std::{
    env, fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use kontiki::wire::etcdserverpb::{self as pb, maintenance_client::MaintenanceClient};
use tempfile::TempDir;
use tonic::{
    Request,
    transport::{Channel, Endpoint},
};

use crate::{call::short, free_port::free_port};

/// A running member.
pub struct Server {
    child: Child,
    _dir: TempDir,
    pub channel: Channel,
    pub member: u64,
    pub client_url: String,
    pub peer_url: String,
    /// What requests carry; empty for none.
    pub token: String,
}

/// What both say in one session, a line for each answer.
pub struct Answers {
    pub etcd: Vec<String>,
    pub ours: Vec<String>,
}

impl Answers {
    /// Plays the session whose record has this `name`.
    pub async fn to(name: &str, session: impl AsyncFn(&mut Server) -> Vec<String>) -> Self {
        let of = async |program: String| -> Vec<String> {
            session(&mut Server::start(&program).await).await.iter().map(|line| short(line)).collect()
        };
        let ours = of(env::var("KONTIKI_BIN").unwrap_or_else(|_| env!("CARGO_BIN_EXE_kontiki").into())).await;
        let path = format!("{}/tests/fixtures/contract/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let Ok(program) = env::var("ETCD_BIN") else {
            let recorded = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
            return Self { etcd: recorded.lines().map(Into::into).collect(), ours };
        };
        let etcd = of(Path::new(&program).with_file_name("etcd-3.5.1").display().to_string()).await;
        if env::var_os("KONTIKI_RECORD").is_some() {
            fs::write(path, etcd.join("\n") + "\n").expect("the record is written");
        }
        Self { etcd, ours }
    }
}

impl Server {
    async fn start(program: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory for the data");
        let client_url = format!("http://127.0.0.1:{}", free_port());
        let peer_url = format!("http://127.0.0.1:{}", free_port());
        let log = fs::File::create(dir.path().join("log")).expect("a file for the log");
        let child = Command::new(program)
            .args(["--name", "contract", "--data-dir"])
            .arg(dir.path().join("data"))
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &format!("contract={peer_url}")])
            .args(["--experimental-watch-progress-notify-interval", "1s"])
            .env_clear()
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log's handle"))
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("{program}: {error}"));
        let channel = Endpoint::from_shared(client_url.clone()).expect("a URL").connect_lazy();
        let token = String::new();
        let mut server = Self { child, _dir: dir, channel, member: 0, client_url, peer_url, token };
        server.member = server.ready(program).await;
        server
    }

    /// A message as a request, with the token that there is.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if !self.token.is_empty() {
            let token = self.token.parse().expect("a token is plain text");
            request.metadata_mut().insert("token", token);
        }
        request
    }

    /// Waits until it leads and knows its cluster's version, which the leader decides after a while.
    async fn ready(&mut self, program: &str) -> u64 {
        let mut client = MaintenanceClient::new(self.channel.clone());
        let until = Instant::now() + Duration::from_secs(30);
        loop {
            if let Ok(Some(exit)) = self.child.try_wait() {
                let log = fs::read_to_string(self._dir.path().join("log")).unwrap_or_default();
                panic!("{program} ended: {exit}\n{log}");
            }
            let validate = pb::DowngradeRequest { action: 0, version: "3.4.0".to_owned() };
            if client
                .downgrade(validate)
                .await
                .err()
                .is_none_or(|e| e.code() == tonic::Code::FailedPrecondition)
                && let Ok(status) = client.status(pb::StatusRequest {}).await
                && status.get_ref().leader != 0
            {
                return status.into_inner().leader;
            }
            assert!(Instant::now() < until, "{program} was not ready in time");
            // Another process: there is no event to wait for.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
