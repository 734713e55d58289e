//! Runs a session of the contract tests on a fresh Kontiki member, and gets etcd's responses to the same session from a
//! recording or from a real etcd 3.5.1.

use std::{env, fs, path::PathBuf};

use kontiki::wire::etcdserverpb::{self as pb, maintenance_client::MaintenanceClient};
use support::{
    ports::free_address,
    process::{Process, Program, etcd, kontiki},
    server::{self, Member},
    wait::eventually,
};
use tonic::{Code, Request, transport::Channel};

use super::call::short;

/// A running member for a contract session, with the client's connection and auth token.
pub struct Server {
    process: server::Server,
    pub channel: Channel,
    pub member: u64,
    pub client_url: String,
    pub peer_url: String,
    /// The auth token that is sent with each request. Empty means no token.
    pub token: String,
}

/// The responses of etcd and of Kontiki to one session, as one line of text per response.
pub struct Answers {
    pub etcd: Vec<String>,
    pub ours: Vec<String>,
}

impl Answers {
    /// Runs `session` on Kontiki, and returns its responses with etcd's. Those come from the recording `name`, or from
    /// a real etcd if `ETCD_BIN` is set; `KONTIKI_RECORD` then rewrites the recording.
    pub async fn to(name: &str, session: impl AsyncFn(&mut Server) -> Vec<String>) -> Self {
        let of = async |program: PathBuf| -> Vec<String> {
            session(&mut Server::start(program).await).await.iter().map(|line| short(line)).collect()
        };
        let ours = of(kontiki()).await;
        if env::var_os("ETCD_BIN").is_none() {
            return Self { etcd: recorded(name).lines().map(Into::into).collect(), ours };
        }
        let etcd = of(etcd("etcd-3.5.1")).await;
        if env::var_os("KONTIKI_RECORD").is_some() {
            fs::write(path(name), etcd.join("\n") + "\n").expect("the record is written");
        }
        Self { etcd, ours }
    }
}

fn path(name: &str) -> String {
    format!("{}/tests/fixtures/contract/{name}.txt", env!("CARGO_MANIFEST_DIR"))
}

/// Returns etcd's recorded responses for the session `name`, one per line.
pub fn recorded(name: &str) -> String {
    fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{}: {error}", path(name)))
}

impl Server {
    async fn start(program: PathBuf) -> Self {
        let flags = "--experimental-watch-progress-notify-interval=1s --bcrypt-cost=4";
        let process = Member::new().binary(program).name("contract").line(flags).start().await;
        let channel = process.channel();
        let Member { client_url, peer_url, .. } = process.member.clone();
        let member = leader(channel.clone()).await;
        Self { process, channel, member, client_url, peer_url, token: String::new() }
    }

    /// Starts Kontiki behind a `grpc-proxy`, through which all requests go.
    pub async fn behind_proxy() -> (Self, Process) {
        let (server, address) = (Self::start(kontiki()).await, free_address());
        let line = format!("grpc-proxy start --listen-addr={address} --endpoints={}", server.client_url);
        let proxy = Program::kontiki().line(&line).current_dir(server.process.member.dir()).spawn();
        proxy.logged("started gRPC proxy").await;
        let channel = Channel::from_shared(format!("http://{address}")).expect("a URL").connect_lazy();
        (Self { channel, ..server }, proxy)
    }

    /// Wraps `message` in a gRPC request that carries the current auth token, if there is one.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if !self.token.is_empty() {
            let token = self.token.parse().expect("a token is plain text");
            request.metadata_mut().insert("token", token);
        }
        request
    }
}

/// Waits until the single member is the leader and has decided the cluster version, and returns its member id.
async fn leader(channel: Channel) -> u64 {
    let mut client = MaintenanceClient::new(channel);
    eventually("the member is not ready", async || {
        let validate = pb::DowngradeRequest { action: 0, version: "3.4.0".to_owned() };
        if let Err(status) = client.downgrade(validate).await
            && status.code() != Code::FailedPrecondition
        {
            return Err(status.to_string());
        }
        let status = client.status(pb::StatusRequest {}).await.map_err(|status| status.to_string())?;
        Some(status.get_ref().leader).filter(|leader| *leader != 0).ok_or("no leader".to_owned())
    })
    .await
}
