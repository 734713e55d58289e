//! Lists the routes of all listeners, and probes which of them are served, for the access matrix in `listeners.rs`.
//! Each gRPC service is represented by at least one method; `tests/compat/contract` tests the permissions of all
//! methods.

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use kontiki::{
    server::net::Security,
    wire::{etcdserverpb as pb, v3electionpb, v3lockpb},
};
use support::wait::HANG_TIMEOUT;
use tokio::time::timeout;
use tokio_tungstenite::{
    client_async,
    tungstenite::{Message, client::IntoClientRequest as _},
};

use super::client::Client;

/// A group of routes that share one access rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// gRPC methods that are permitted to `root` but not to a user without permissions.
    Grpc,
    /// gRPC methods that need `root`, called with the metadata that a JSON gateway in front of the member adds.
    GrpcOfGateway,
    /// gRPC methods that any authenticated user may call.
    GrpcOfUser,
    GrpcHealth,
    /// The routes of the JSON gateway, including its websockets, probed with requests that need `root`.
    Json,
    ConsolePage,
    /// The web console's API routes, probed with requests that need `root`.
    ConsoleApi,
    /// HTTP routes probed with a foreign `Origin` header, as a browser sends for another site's page.
    OtherOrigin,
    /// The metrics whose labels reveal key prefixes.
    Prefixes,
    Monitoring,
    Probes,
    Version,
    DebugVars,
    Profiles,
    LogLevel,
    ProxyMonitoring,
    Peer,
    /// The peer route that promotes a learner. Unlike the other peer routes, it checks an auth token.
    Promotion,
    /// The peer routes under `/kontiki/`, which etcd does not have.
    KontikiPeer,
}

/// The JSON body of a range request for the key `secret/1`, which must exist before the routes are probed.
const RANGE: &str = r#"{"key":"c2VjcmV0LzE="}"#;

/// The HTTP routes to probe. Each tuple has the route's group, the method and path, the request body, and a string that
/// appears in the response only if the route was served.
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

/// The result of probing one route: its group, its name, and whether it was served.
pub type Probed = (Kind, &'static str, bool);

/// Probes all routes at `url`, and returns which of them were served. The gRPC `Watch` route is skipped unless
/// `watches` is true.
pub async fn probe(url: &str, security: &Security, token: Option<&str>, watches: bool) -> Vec<Probed> {
    let probes = async {
        let mut probed = grpc(Client::dial(url, security).await.ok(), token, watches).await;
        let mut http = Http { url, security, token, origin: None, connection: None };
        // If the connection is refused, no route is served.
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
    timeout(HANG_TIMEOUT, probes).await.unwrap_or_else(|_| panic!("{url} does not answer"))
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
    /// Sends an HTTP request, reconnecting if necessary. Returns the status code and the body as one string, or `None`
    /// if the connection is refused.
    async fn request(&mut self, line: &str, body: &'static str) -> Option<String> {
        // The server may have closed the connection after its last response.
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
        // Some probes search for a status code and a space, so remove such strings from the body.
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
