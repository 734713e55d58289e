//! The routes of all listeners, and how to find out whether one is served. Each gRPC service stands here with at least one
//! method; `tests/compat/contract` has the permissions of all methods.

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use kontiki::{
    server::net::Security,
    wire::{etcdserverpb as pb, v3electionpb, v3lockpb},
};
use support::wait::PATIENCE;
use tokio::time::timeout;
use tokio_tungstenite::{
    client_async,
    tungstenite::{Message, client::IntoClientRequest as _},
};

use super::client::Client;

/// Routes that are served to the same callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// gRPC methods that need root.
    Grpc,
    /// The same as a JSON gateway in front of the member sends them.
    GrpcOfGateway,
    /// gRPC methods that need any user.
    GrpcOfUser,
    GrpcHealth,
    /// The JSON gateway and its websockets, with requests that need root.
    Json,
    ConsolePage,
    /// The console's API, with requests that need root.
    ConsoleApi,
    /// Requests that a browser sends for a page of another origin.
    OtherOrigin,
    /// The metrics that name key prefixes.
    Prefixes,
    Monitoring,
    Probes,
    Version,
    DebugVars,
    Profiles,
    LogLevel,
    ProxyMonitoring,
    Peer,
    /// The peer route that checks a token.
    Promotion,
    /// The peer routes that only Kontiki has.
    KontikiPeer,
}

/// The key `secret/1`, which must exist.
const RANGE: &str = r#"{"key":"c2VjcmV0LzE="}"#;

/// Each with its request, its body, and a text that only the route itself answers with.
const HTTP: [(Kind, &str, &str, &str); 28] = [
    (Kind::Json, "POST /v3/kv/range", RANGE, "\"kvs\""),
    (Kind::Json, "POST /v3beta/kv/range", RANGE, "\"kvs\""),
    (Kind::Json, "POST /v3/auth/user/list", "{}", "\"header\""),
    (Kind::ConsolePage, "GET /console/", "", "<!doctype html>"),
    (Kind::ConsoleApi, "POST /console/api/kv/range", RANGE, "\"kvs\""),
    (Kind::Monitoring, "GET /health", "", "\"health\":"),
    (Kind::Monitoring, "GET /metrics", "", "etcd_server_has_leader"),
    (Kind::Prefixes, "GET /metrics", "", "kontiki_prefix_keys{"),
    (Kind::Probes, "GET /livez?verbose", "", "]serializable_read"),
    (Kind::Probes, "GET /readyz?verbose", "", "]serializable_read"),
    (Kind::Version, "GET /version", "", "\"etcdserver\""),
    (Kind::DebugVars, "GET /debug/vars", "", "\"cmdline\""),
    (Kind::Profiles, "GET /debug/pprof/cmdline", "", "--enable-pprof"),
    (Kind::LogLevel, "PUT /config/local/log", r#"{"Level":"INFO"}"#, "204 "),
    (Kind::ProxyMonitoring, "GET /proxy/health", "", "\"health\":"),
    (Kind::ProxyMonitoring, "GET /proxy/metrics", "", "etcd_grpc_proxy_cache_hits_total"),
    (Kind::Peer, "GET /members", "", "\"peerURLs\""),
    (Kind::Peer, "GET /members/hashkv", "{}", "\"hash\""),
    (Kind::Peer, "GET /downgrade/enabled", "", "200 false"),
    (Kind::Peer, "GET /raft/probing", "", "\"OK\":true"),
    (Kind::Peer, "GET /raft/stream/message/1", "", "412 "),
    (Kind::Peer, "POST /raft", "", "412 "),
    (Kind::Peer, "POST /raft/snapshot", "", "412 "),
    (Kind::Peer, "POST /leases", "\x08\x07", "lease not found"),
    (Kind::Peer, "POST /leases/internal", "\x0a\x02\x08\x07", "lease not found"),
    (Kind::Promotion, "POST /members/promote/1", "", "ID not found"),
    (Kind::KontikiPeer, "POST /kontiki/leases", "\x0a\x01\x07", "200 "),
    (Kind::KontikiPeer, "GET /kontiki/promotable/1", "", "412 "),
];

/// A route, and whether it was served.
pub type Probed = (Kind, &'static str, bool);

/// Tries all routes at `url`; that of gRPC's watches only if `watches` is set.
pub async fn probe(url: &str, security: &Security, token: Option<&str>, watches: bool) -> Vec<Probed> {
    let probes = async {
        let mut probed = grpc(Client::dial(url, security).await.ok(), token, watches).await;
        let mut http = Http { url, security, token, origin: None, connection: None };
        // A connection that is refused is so for every route.
        let is_open = http.request("GET /", "").await.is_some();
        for (kind, request, body, mark) in HTTP {
            let answer = if is_open { http.request(request, body).await } else { None };
            probed.push((kind, request, answer.is_some_and(|answer| answer.contains(mark))));
        }
        probed.push((
            Kind::Json,
            "websocket /v3/watch",
            is_open && http.watch_over_websocket().await.is_some(),
        ));
        http.origin = Some("https://other.test");
        let kinds = [Kind::Json, Kind::Version, Kind::Profiles];
        for (_, request, body, mark) in HTTP.into_iter().filter(|(kind, ..)| is_open && kinds.contains(kind))
        {
            let answer = http.request(request, body).await;
            probed.push((Kind::OtherOrigin, request, answer.is_some_and(|answer| answer.contains(mark))));
        }
        let watches = is_open && http.watch_over_websocket().await.is_some();
        probed.push((Kind::OtherOrigin, "websocket /v3/watch", watches));
        probed
    };
    timeout(PATIENCE, probes).await.unwrap_or_else(|_| panic!("{url} does not answer"))
}

async fn grpc(client: Option<Client>, token: Option<&str>, watches: bool) -> Vec<Probed> {
    const ROUTES: [(Kind, &str); 11] = [
        (Kind::Grpc, "KV/Range"),
        (Kind::Grpc, "KV/Put"),
        (Kind::Grpc, "Watch/Watch"),
        (Kind::Grpc, "Auth/UserList"),
        (Kind::Grpc, "Maintenance/HashKV"),
        (Kind::Grpc, "Cluster/MemberUpdate"),
        (Kind::Grpc, "v3lockpb.Lock/Unlock"),
        (Kind::Grpc, "v3electionpb.Election/Leader"),
        (Kind::GrpcOfGateway, "KV/Range from a gateway"),
        (Kind::GrpcOfUser, "Lease/LeaseTimeToLive"),
        (Kind::GrpcHealth, "grpc.health.v1.Health/Check"),
    ];
    let Some(mut client) = client else { return ROUTES.map(|(kind, path)| (kind, path, false)).into() };
    if let Some(token) = token {
        client = client.with("token", token);
    }
    let range = || pb::RangeRequest { key: "secret/1".into(), ..Default::default() };
    let mut probed = Vec::new();
    for (kind, path) in ROUTES {
        let answer = match path {
            "KV/Range" => client.send(path, range()).await,
            "KV/Range from a gateway" => {
                client.with("grpcgateway-accept", "*/*").send("KV/Range", range()).await
            }
            "KV/Put" => client.put("secret/2", "").await,
            "Watch/Watch" if !watches => continue,
            "Watch/Watch" => client.watch().await,
            "Cluster/MemberUpdate" => {
                let update = pb::MemberUpdateRequest { id: 1, peer_ur_ls: vec!["http://127.0.0.1:1".into()] };
                let refusal = client.send(path, update).await.expect_err("there is no such member");
                if refusal.contains("member not found") { Ok(()) } else { Err(refusal) }
            }
            "v3lockpb.Lock/Unlock" => client.send(path, v3lockpb::UnlockRequest { key: "lock".into() }).await,
            "v3electionpb.Election/Leader" => {
                client.send(path, v3electionpb::LeaderRequest { name: "secret".into() }).await
            }
            "Lease/LeaseTimeToLive" => {
                client.send(path, pb::LeaseTimeToLiveRequest { id: 7, keys: false }).await
            }
            _ => client.send(path, ()).await,
        };
        probed.push((kind, path, answer.is_ok()));
    }
    probed
}

struct Http<'a> {
    url: &'a str,
    security: &'a Security,
    token: Option<&'a str>,
    origin: Option<&'static str>,
    connection: Option<http1::SendRequest<Full<Bytes>>>,
}

impl Http<'_> {
    /// Returns the status and the body; None if the connection is refused.
    async fn request(&mut self, line: &str, body: &'static str) -> Option<String> {
        // The server may have closed the connection after its last answer.
        if self.connection.is_some()
            && let Some(answer) = self.send(line, body).await
        {
            return Some(answer);
        }
        let stream = self.security.open(self.url).await.ok()?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection);
        self.connection = Some(sender);
        self.send(line, body).await
    }

    async fn send(&mut self, line: &str, body: &'static str) -> Option<String> {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let mut request = Request::builder().method(method).uri(path).header("host", "localhost");
        request = request.header("kontiki-console", "1");
        if let Some(token) = self.token {
            request = request.header("authorization", token);
        }
        if let Some(origin) = self.origin {
            request = request.header("origin", origin);
        }
        let connection = self.connection.as_mut()?;
        connection.ready().await.ok()?;
        let answer =
            connection.send_request(request.body(Full::from(body)).expect("a request")).await.ok()?;
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.ok()?.to_bytes();
        // Only the status may be followed by a space, so that no mark for one is found in a body.
        let text = String::from_utf8_lossy(&body).replace("200 ", "").replace("204 ", "").replace("412 ", "");
        Some(format!("{status} {text}"))
    }

    async fn watch_over_websocket(&self) -> Option<()> {
        let mut request = "ws://localhost/v3/watch".into_client_request().expect("a URL");
        if let Some(token) = self.token {
            request.headers_mut().insert("cookie", format!("token={token}").parse().expect("it is ASCII"));
        }
        if let Some(origin) = self.origin {
            request.headers_mut().insert("origin", origin.parse().expect("it is ASCII"));
        }
        let (mut socket, _) = client_async(request, self.security.open(self.url).await.ok()?).await.ok()?;
        socket.send(Message::text(format!("{{\"create_request\":{RANGE}}}"))).await.ok()?;
        let answer = socket.next().await?.ok()?.into_text().ok()?;
        (answer.contains("\"created\"") && !answer.contains("\"canceled\"")).then_some(())
    }
}
