//! Helpers for the access control tests: they issue certificates, and provide a gRPC client that presents a chosen
//! certificate or token.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use kontiki::{
    server::{
        net::{Reach, Security},
        settings::TlsFiles,
    },
    wire::etcdserverpb as pb,
};
use prost::Message;
use support::{
    certs::{Authority, named},
    wait::{HANG_TIMEOUT, eventually},
};
use tokio::time::timeout;
use tonic::{Request, client::Grpc, transport::Channel};

pub const PASSWORD: &str = "open-sesame";

/// Returns the flags that make a member require client certificates signed by `ca`. Also issues the member's
/// certificate and the client certificates `root`, `alice` and `nameless` (which has no common name).
pub fn client_tls(ca: &Authority) -> String {
    ca.issue("server", &["127.0.0.1", "localhost"]);
    ca.issue("root", &[]);
    ca.issue("alice", &[]);
    let mut nameless = named("", &[]);
    nameless.distinguished_name = rcgen::DistinguishedName::new();
    nameless.distinguished_name.push(rcgen::DnType::OrganizationName, "no common name");
    ca.issue_as("nameless", nameless);
    format!("{} --client-cert-auth", server_tls(ca, ""))
}

/// Returns the flags that make a server use the certificate named `server` and trust `ca`. `prefix` starts each flag
/// name: `peer-` for peer TLS, or empty for client TLS.
pub fn server_tls(ca: &Authority, prefix: &str) -> String {
    ca.server(prefix, "server").join(" ")
}

/// Returns client TLS settings that present the certificate `name` issued by `ca`, or no certificate if `name` is
/// empty. The server's certificate is not verified.
pub fn tls_presenting(ca: &Authority, name: &str) -> Security {
    let file = |end| if name.is_empty() { String::new() } else { ca.file(&format!("{name}.{end}")) };
    let (cert, key, server_name) = (file("pem"), file("key"), "localhost".into());
    let files = TlsFiles { cert, key, server_name, trust_any: true, ..TlsFiles::default() };
    Security::of_files(files, true).expect("the files are sound")
}

/// A gRPC test client that adds fixed metadata, such as a token, to each request. Its methods return errors as message
/// strings.
#[derive(Clone)]
pub struct Client {
    pub channel: Channel,
    metadata: Vec<(&'static str, String)>,
}

impl Client {
    pub async fn dial(url: &str, security: &Security) -> Result<Self, String> {
        let reach = Reach {
            endpoints: Vec::new(),
            security: security.clone(),
            dial_timeout: HANG_TIMEOUT,
            keepalive_time: Duration::ZERO,
            keepalive_timeout: HANG_TIMEOUT,
            keepalive_idle: false,
        };
        Ok(Self { channel: reach.dial(url).await?, metadata: Vec::new() })
    }

    /// Connects to `url`, retrying until the server accepts the connection.
    pub async fn of(url: &str, security: &Security) -> Self {
        eventually(url, async || Self::dial(url, security).await).await
    }

    pub fn with(&self, key: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.metadata.push((key, value.into()));
        client
    }

    /// Wraps `message` in a gRPC request that carries this client's metadata.
    pub fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        for (key, value) in &self.metadata {
            request.metadata_mut().insert(*key, value.parse().expect("it is ASCII"));
        }
        request
    }

    /// Sends one message to the gRPC method at `path`, and returns the first response. A path without a package, such
    /// as `KV/Put`, refers to `etcdserverpb`.
    pub async fn call<M, A>(&self, path: &str, message: M) -> Result<A, String>
    where
        M: Message + Send + 'static,
        A: Message + Default + Send + 'static,
    {
        // A proxy closes a stream when the client closes its sending side.
        let stays_open = ["Watch/Watch", "Lease/LeaseKeepAlive"].contains(&path);
        let rest = stream::pending().take(usize::from(stays_open));
        let request = self.request(stream::iter([message]).chain(rest));
        let package = if path.contains('.') { "" } else { "etcdserverpb." };
        let uri = format!("/{package}{path}").parse().expect("a path");
        let call = async {
            let mut grpc = Grpc::new(self.channel.clone());
            grpc.ready().await.map_err(|error| error.to_string())?;
            let answers = grpc.streaming(request, uri, tonic_prost::ProstCodec::<M, A>::default()).await;
            let text = |status: tonic::Status| status.message().to_owned();
            answers
                .map_err(text)?
                .into_inner()
                .message()
                .await
                .map_err(text)?
                .ok_or_else(|| "no answer".into())
        };
        timeout(HANG_TIMEOUT, call).await.unwrap_or_else(|_| panic!("{path} is not answered"))
    }

    /// Sends one message to the gRPC method at `path`, and discards a successful response.
    pub async fn send(&self, path: &str, message: impl Message + 'static) -> Result<(), String> {
        self.call(path, message).await
    }

    pub async fn put(&self, key: &'static str, value: &'static str) -> Result<(), String> {
        self.send("KV/Put", pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() })
            .await
    }

    pub async fn watch(&self) -> Result<(), String> {
        let create = pb::WatchCreateRequest { key: "secret/1".into(), ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let answer: pb::WatchResponse = self.call("Watch/Watch", pb::WatchRequest { request_union }).await?;
        if answer.created && !answer.canceled { Ok(()) } else { Err(answer.cancel_reason) }
    }

    pub async fn grant(&self, id: i64) -> Result<(), String> {
        self.send("Lease/LeaseGrant", pb::LeaseGrantRequest { id, ttl: 3_600 }).await
    }

    /// Renews the lease `id` once, and returns its TTL in seconds.
    pub async fn keep_alive(&self, id: i64) -> Result<i64, String> {
        let answer: pb::LeaseKeepAliveResponse =
            self.call("Lease/LeaseKeepAlive", pb::LeaseKeepAliveRequest { id }).await?;
        Ok(answer.ttl)
    }

    pub async fn status(&self) -> pb::StatusResponse {
        self.call("Maintenance/Status", pb::StatusRequest {}).await.expect("a status")
    }

    pub async fn log_in(&self, name: &str, password: &str) -> Result<String, String> {
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        self.call("Auth/Authenticate", request).await.map(|answer: pb::AuthenticateResponse| answer.token)
    }

    /// Logs in as the user `name`, and returns a client that shares this connection and sends the user's token.
    pub async fn as_user(&self, name: &str) -> Self {
        self.with("token", &eventually("a login", async || self.log_in(name, PASSWORD).await).await)
    }

    /// Adds the users `root` and `alice`, who has no permissions, and enables authentication.
    pub async fn enable_auth(&self) {
        eventually("a leader", async || self.put("ready", "").await).await;
        for name in ["root", "alice"] {
            let user =
                pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
            self.send("Auth/UserAdd", user).await.expect("a user");
        }
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        self.send("Auth/UserGrantRole", grant).await.expect("a role");
        self.send("Auth/AuthEnable", pb::AuthEnableRequest {}).await.expect("it is turned on");
    }
}
