//! Tests the access matrix with real processes: every listener of every command × every route × every kind of
//! credential, with authentication off and on. A member that requires client certificates counts as protected, even
//! while it has no users.
//!
//! [`Cell::is_served`] defines the expected result of each combination. Kontiki must match it exactly, and so must real
//! etcd, except where [`Cell::differs_in_etcd`] is true.

use std::{collections::BTreeMap, path::Path};

use kontiki::{server::net::Security, wire::etcdserverpb as pb};
use support::{
    certs::{Authority, named},
    http,
    ports::free_address,
    process::{Process, etcd, kontiki},
    server::{Member, Server},
    wait::{eventually, until},
};
use tempfile::TempDir;

use super::{
    client::{Client, PASSWORD, client_tls, server_tls, tls_presenting},
    command,
    routes::{Kind, probe},
    running,
};

/// The purpose of a listener, which determines the routes that it serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Client,
    /// A client listener that serves only gRPC, because `--listen-client-http-urls` moves HTTP to other listeners.
    ClientGrpc,
    ClientHttp,
    Metrics,
    Peer,
    /// The peer listener of a member that has no peer TLS and requires no client certificates.
    OpenPeer,
    Proxy,
    ProxyMetrics,
}

/// The certificate, if any, that a caller presents when it connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presented {
    Plaintext,
    NoCertificate,
    /// A certificate with `CN=root` from a CA that no listener trusts.
    Foreign,
    /// A certificate with `CN=root` from the CA that the peer listener trusts.
    Peer,
    // The remaining certificates are from the clients' CA.
    Nameless,
    Alice,
    Root,
    /// A client certificate with `CN=root` whose SAN is an IP address other than the caller's.
    RootElsewhere,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    None,
    Wrong,
    Alice,
    Root,
}

const CREDENTIALS: [(Presented, Token); 17] = [
    (Presented::Plaintext, Token::None),
    (Presented::Plaintext, Token::Wrong),
    (Presented::Plaintext, Token::Alice),
    (Presented::Plaintext, Token::Root),
    (Presented::NoCertificate, Token::None),
    (Presented::NoCertificate, Token::Root),
    (Presented::Foreign, Token::None),
    (Presented::Peer, Token::None),
    (Presented::Peer, Token::Root),
    (Presented::Nameless, Token::None),
    (Presented::Nameless, Token::Root),
    (Presented::Alice, Token::None),
    (Presented::Alice, Token::Root),
    (Presented::Root, Token::None),
    (Presented::Root, Token::Wrong),
    (Presented::Root, Token::Alice),
    (Presented::RootElsewhere, Token::None),
];

/// Whether a listener's URLs configure it for plaintext, TLS or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Plain,
    Tls,
    /// Plaintext and TLS, configured as an `http://` and an `https://` URL with the same address.
    Both,
}

struct Listener {
    name: &'static str,
    role: Role,
    transport: Transport,
    /// The listen address: `host:port`, or the path of a unix socket.
    address: String,
}

impl Listener {
    fn new(name: &'static str, role: Role, transport: Transport) -> Self {
        Self { name, role, transport, address: free_address() }
    }

    fn unix(name: &'static str, transport: Transport, ca: &Authority) -> Self {
        Self { name, role: Role::Client, transport, address: ca.file(name) }
    }

    fn url(&self, tls: bool) -> String {
        let scheme = if self.address.starts_with('/') { "unix" } else { "http" };
        format!("{scheme}{}://{}", if tls { "s" } else { "" }, self.address)
    }

    /// Returns the listener's URLs, comma-separated, for a flag such as `--listen-client-urls`.
    fn urls(&self) -> String {
        match self.transport {
            Transport::Plain => self.url(false),
            Transport::Tls => self.url(true),
            Transport::Both => format!("{},{}", self.url(false), self.url(true)),
        }
    }
}

struct Cell<'a> {
    listener: &'a Listener,
    kind: Kind,
    route: &'static str,
    shown: Presented,
    token: Token,
    auth: bool,
    /// Whether the member requires client certificates.
    certificates: bool,
    /// Whether a certificate's common name identifies a user. That needs `--client-cert-auth`; `--trusted-ca-file`
    /// alone is not enough.
    names_are_users: bool,
}

impl Cell<'_> {
    fn connects(&self) -> bool {
        let Listener { role, transport, .. } = *self.listener;
        match self.shown {
            Presented::Plaintext => transport != Transport::Tls,
            Presented::NoCertificate | Presented::Foreign => false,
            Presented::Peer => role == Role::Peer,
            Presented::RootElsewhere if matches!(role, Role::Metrics | Role::ProxyMetrics) => false,
            Presented::Nameless | Presented::Alice | Presented::Root | Presented::RootElsewhere => {
                role != Role::Peer
            }
        }
    }

    fn has_route(&self) -> bool {
        use Role::{Client, ClientGrpc, ClientHttp, Metrics, OpenPeer, Peer, Proxy, ProxyMetrics};
        let roles: &[Role] = match self.kind {
            Kind::Grpc | Kind::GrpcOfGateway | Kind::GrpcOfUser | Kind::GrpcHealth => {
                &[Client, ClientGrpc, OpenPeer, Proxy]
            }
            Kind::Json | Kind::DebugVars | Kind::LogLevel => &[Client, ClientHttp],
            Kind::ConsolePage | Kind::ConsoleApi => &[Client, ClientHttp],
            // These members have the console enabled, and a proxy has no console.
            Kind::OtherOrigin if !self.certificates && self.route.contains("pprof") => &[Proxy],
            Kind::OtherOrigin => &[],
            Kind::Monitoring | Kind::Prefixes => &[Client, ClientHttp, Metrics, Proxy, ProxyMetrics],
            Kind::Probes => &[Client, ClientHttp, Metrics],
            Kind::Version => &[Client, ClientHttp, Peer, OpenPeer],
            Kind::Profiles => &[Client, ClientHttp, Proxy],
            Kind::ProxyMonitoring => &[Proxy, ProxyMetrics],
            Kind::Peer | Kind::Promotion | Kind::KontikiPeer => &[Peer, OpenPeer],
        };
        roles.contains(&self.listener.role)
    }

    /// Returns the user that the server should derive from the caller's certificate. Only a member's client listeners
    /// derive one; proxies and peer listeners never do.
    fn common_name(&self) -> Option<&'static str> {
        let counts = matches!(self.listener.role, Role::Client | Role::ClientGrpc | Role::ClientHttp);
        match self.shown {
            _ if !counts || !self.names_are_users => None,
            Presented::Alice => Some("alice"),
            Presented::Root | Presented::RootElsewhere => Some("root"),
            _ => None,
        }
    }

    /// Returns the user that the request should be authenticated as. A token, even an invalid one, takes precedence
    /// over a certificate.
    fn user(&self) -> Option<&'static str> {
        match self.token {
            Token::None => self
                .common_name()
                .filter(|_| matches!(self.kind, Kind::Grpc | Kind::GrpcOfUser | Kind::ConsoleApi)),
            Token::Wrong => None,
            Token::Alice => Some("alice"),
            Token::Root => Some("root"),
        }
    }

    fn is_permitted(&self) -> bool {
        match self.kind {
            Kind::Prefixes => !self.auth && !self.certificates,
            _ if !self.auth => true,
            // The JSON gateway can't forward a certificate's common name, so it rejects the request rather than ignore
            // the name.
            Kind::Json if self.common_name().is_some() => false,
            Kind::Grpc
            | Kind::GrpcOfGateway
            | Kind::Json
            | Kind::ConsoleApi
            | Kind::LogLevel
            | Kind::Promotion => self.user() == Some("root"),
            Kind::GrpcOfUser => self.user().is_some(),
            _ => true,
        }
    }

    fn is_served(&self) -> bool {
        self.connects() && self.has_route() && self.is_permitted()
    }

    /// Returns true if etcd 3.7 is known to behave differently for this combination of listener, route and credential,
    /// so that its result is not checked.
    fn differs_in_etcd(&self) -> bool {
        match (self.listener.role, self.kind) {
            // etcd 3.4 had the first, and etcd never had the others.
            (_, Kind::LogLevel | Kind::KontikiPeer | Kind::ConsolePage | Kind::ConsoleApi) => true,
            // etcd serves any origin, and has no such metrics.
            (_, Kind::OtherOrigin | Kind::Prefixes) => true,
            // etcd 3.5 serves gRPC there.
            (Role::OpenPeer, Kind::Grpc | Kind::GrpcOfGateway | Kind::GrpcOfUser | Kind::GrpcHealth) => true,
            // etcd's proxy has no health service. Kontiki's forwards the call to a member, which serves any caller.
            (Role::Proxy, Kind::GrpcHealth) => true,
            // Where any user is permitted, etcd accepts a certificate without a common name as a user. The proxy
            // presents such a certificate.
            (role, Kind::GrpcOfUser) => {
                let nameless = self.shown == Presented::Nameless || role == Role::Proxy;
                nameless && self.auth && self.names_are_users && self.token == Token::None
            }
            _ => false,
        }
    }
}

/// The fixture for one run of the access matrix. It holds the CAs for clients, peers and untrusted callers, and
/// collects the results that differ from the expected ones.
struct Table<'a> {
    program: &'a Path,
    is_etcd: bool,
    folder: TempDir,
    clients: Authority,
    client_tls: String,
    peers: Authority,
    strangers: Authority,
    wrong: BTreeMap<String, Vec<&'static str>>,
}

impl<'a> Table<'a> {
    fn new(program: &'a Path) -> Self {
        let [clients, peers, strangers] = [(); 3].map(|()| Authority::new());
        let client_tls = client_tls(&clients);
        clients.issue_as("elsewhere", named("root", &["127.0.0.9"]));
        peers.issue("server", &["127.0.0.1"]);
        peers.issue("root", &[]);
        strangers.issue("root", &[]);
        let is_etcd = program != kontiki();
        let folder = tempfile::tempdir().expect("a folder");
        Self { program, is_etcd, folder, clients, client_tls, peers, strangers, wrong: BTreeMap::new() }
    }

    fn security(&self, shown: Presented) -> Security {
        match shown {
            Presented::Plaintext => Security::default(),
            Presented::NoCertificate => tls_presenting(&self.clients, ""),
            Presented::Foreign => tls_presenting(&self.strangers, "root"),
            Presented::Peer => tls_presenting(&self.peers, "root"),
            Presented::Nameless => tls_presenting(&self.clients, "nameless"),
            Presented::Alice => tls_presenting(&self.clients, "alice"),
            Presented::Root => tls_presenting(&self.clients, "root"),
            Presented::RootElsewhere => tls_presenting(&self.clients, "elsewhere"),
        }
    }

    async fn member(&self, client: &Listener, peer: &Listener, more: &str) -> Server {
        let member = running(Member::new(), self.program).client_url(client.urls()).peer_url(peer.urls());
        // etcd ignores a variable that it does not know.
        member.env("ETCD_ENABLE_CONSOLE", "true").flag("--enable-pprof").line(more).start().await
    }

    /// Starts the program under test with the arguments in `line`, to run a gRPC proxy or a gateway.
    fn spawn(&self, line: &str) -> Process {
        command(self.program, self.folder.path(), line).spawn()
    }

    /// Starts a gRPC proxy in front of `member`. If the member uses TLS, the proxy presents a client certificate
    /// without a common name.
    async fn proxy(&self, member: &Listener, port: &Listener, metrics: &Listener) -> Process {
        let ca = &self.clients;
        let mut line = format!(
            "grpc-proxy start --enable-pprof --endpoints={} --listen-addr={at} --advertise-client-url={at} \
             --metrics-addr={}",
            member.urls(),
            metrics.urls(),
            at = port.address,
        );
        if member.transport == Transport::Tls {
            line = format!("{line} {}", ca.client("nameless").join(" "));
        }
        if port.transport == Transport::Tls {
            line = format!("{line} {}", server_tls(ca, ""));
        }
        let process = self.spawn(&line);
        process.logged("started gRPC proxy").await;
        process
    }

    /// Probes every route of `listeners` with every credential, with authentication off and then on, and records
    /// unexpected results. The first listener must serve gRPC, because the setup uses it.
    async fn check(&mut self, listeners: &[&Listener], names_are_users: bool) {
        let certificates = listeners[0].transport == Transport::Tls;
        let security = self.security(if certificates { Presented::Root } else { Presented::Plaintext });
        let admin = Client::of(&listeners[0].url(certificates), &security).await;
        eventually("a leader", async || admin.put("secret/1", "value").await).await;
        if !certificates && !self.is_etcd {
            let url = listeners[0].url(false);
            until("the prefixes are counted", async || {
                http::get(&url, "/metrics").await.contains("kontiki_prefix_keys{")
            })
            .await;
        }
        for auth in [false, true] {
            if auth {
                admin.enable_auth().await;
            }
            for (shown, token) in CREDENTIALS.into_iter().filter(|(_, token)| auth || *token == Token::None) {
                let text = match token {
                    Token::None => None,
                    Token::Wrong => Some("wrongwrongwrongw.1".to_owned()),
                    Token::Alice => Some(admin.log_in("alice", PASSWORD).await.expect("a token")),
                    Token::Root => Some(admin.log_in("root", PASSWORD).await.expect("a token")),
                };
                let (security, tls) = (self.security(shown), shown != Presented::Plaintext);
                for listener in listeners.iter().filter(|one| !tls || one.transport != Transport::Plain) {
                    // etcd's proxy sends all watches over one stream, with the token of the first watch. It never
                    // responds to a watch that the member rejects on that stream.
                    let watches = !(self.is_etcd && listener.role == Role::Proxy);
                    let probed = probe(&listener.url(tls), &security, text.as_deref(), watches).await;
                    for (kind, route, served) in probed {
                        self.record_mismatch(
                            &Cell {
                                listener,
                                kind,
                                route,
                                shown,
                                token,
                                auth,
                                certificates,
                                names_are_users,
                            },
                            served,
                        );
                    }
                }
            }
        }
    }

    fn record_mismatch(&mut self, cell: &Cell<'_>, served: bool) {
        if served != cell.is_served() && !(self.is_etcd && cell.differs_in_etcd()) {
            let Cell { listener: Listener { name, .. }, shown, token, auth, .. } = cell;
            let verb = if served { "serves" } else { "refuses" };
            let key = format!("{name}, auth {auth}, {shown:?} with token {token:?}: {verb}");
            self.wrong.entry(key).or_default().push(cell.route);
        }
    }

    fn finish(self) {
        let lines: Vec<_> = self.wrong.iter().map(|(key, routes)| format!("{key} {routes:?}")).collect();
        assert!(lines.is_empty(), "these cells are not as the table says:\n{}", lines.join("\n"));
    }
}

/// Checks the access matrix for a member that requires client certificates and has no peer TLS. The member also has
/// some plaintext client URLs.
async fn with_client_certificates(program: &Path) {
    use Transport::{Both, Plain, Tls};
    let mut table = Table::new(program);
    let client = Listener::new("https client", Role::Client, Tls);
    let both = Listener::new("http and https client", Role::Client, Both);
    let unix = Listener::unix("unix", Plain, &table.clients);
    let unixs = Listener::unix("unixs", Tls, &table.clients);
    let metrics = Listener::new("http metrics", Role::Metrics, Plain);
    let tls_metrics = Listener::new("https metrics", Role::Metrics, Tls);
    let peer = Listener::new("http peer", Role::Peer, Plain);
    let gateway = Listener::new("gateway", Role::Client, Tls);
    let proxy = Listener::new("https proxy", Role::Proxy, Tls);
    let proxy_metrics = Listener::new("http metrics of a proxy", Role::ProxyMetrics, Plain);
    let flags = format!(
        "{} --listen-client-urls={} --listen-metrics-urls={},{}",
        table.client_tls,
        [&client, &both, &unix, &unixs].map(Listener::urls).join(","),
        metrics.urls(),
        tls_metrics.urls()
    );
    let _member = table.member(&client, &peer, &flags).await;
    let line = format!("gateway start --endpoints={} --listen-addr={}", client.address, gateway.address);
    let _gateway = table.spawn(&line);
    Client::of(&gateway.urls(), &table.security(Presented::Root)).await;
    let _proxy = table.proxy(&client, &proxy, &proxy_metrics).await;
    let all =
        [&client, &both, &unix, &unixs, &metrics, &tls_metrics, &peer, &gateway, &proxy, &proxy_metrics];
    table.check(&all, true).await;
    table.finish();
}

/// Checks the access matrix for a member that requires certificates from clients and peers, with a separate CA for
/// each, and serves HTTP on separate listeners.
async fn with_peer_certificates(program: &Path) {
    use Transport::{Plain, Tls};
    let mut table = Table::new(program);
    let client = Listener::new("https client for gRPC", Role::ClientGrpc, Tls);
    let tls_http = Listener::new("https client for HTTP", Role::ClientHttp, Tls);
    let http = Listener::new("http client for HTTP", Role::ClientHttp, Plain);
    let peer = Listener::new("https peer", Role::Peer, Tls);
    let flags = format!(
        "{} {} --peer-client-cert-auth --listen-client-http-urls={},{}",
        table.client_tls,
        server_tls(&table.peers, "peer-"),
        tls_http.urls(),
        http.urls()
    );
    let _member = table.member(&client, &peer, &flags).await;
    table.check(&[&client, &tls_http, &http, &peer], true).await;
    table.finish();
}

/// Checks the access matrix for a member with `--trusted-ca-file` but no `--client-cert-auth`. It requires client
/// certificates, but does not treat their common names as users.
async fn with_a_trusted_ca(program: &Path) {
    let mut table = Table::new(program);
    let client = Listener::new("https client", Role::Client, Transport::Tls);
    let peer = Listener::new("http peer", Role::Peer, Transport::Plain);
    let proxy = Listener::new("https proxy", Role::Proxy, Transport::Tls);
    let proxy_metrics = Listener::new("https metrics of a proxy", Role::ProxyMetrics, Transport::Tls);
    let _member = table.member(&client, &peer, &server_tls(&table.clients, "")).await;
    let _proxy = table.proxy(&client, &proxy, &proxy_metrics).await;
    table.check(&[&client, &peer, &proxy, &proxy_metrics], false).await;
    table.finish();
}

async fn without_tls(program: &Path) {
    let mut table = Table::new(program);
    let client = Listener::new("http client", Role::Client, Transport::Plain);
    let peer = Listener::new("http peer", Role::OpenPeer, Transport::Plain);
    let proxy = Listener::new("http proxy", Role::Proxy, Transport::Plain);
    let proxy_metrics = Listener::new("http metrics of a proxy", Role::ProxyMetrics, Transport::Plain);
    let _member = table.member(&client, &peer, "").await;
    let _proxy = table.proxy(&client, &proxy, &proxy_metrics).await;
    table.check(&[&client, &peer, &proxy, &proxy_metrics], false).await;
    table.finish();
}

/// Asserts that a gRPC proxy fails to start if it has an `https://` metrics URL but no certificate.
async fn with_missing_certificate(program: &Path) {
    let server = running(Member::new(), program).start().await;
    let (port, metrics) = (free_address(), free_address());
    let line = format!(
        "grpc-proxy start --endpoints={} --listen-addr={port} --advertise-client-url={port} \
         --metrics-addr=https://{metrics}",
        server.url()
    );
    let refusal =
        command(program, server.member.dir(), &line).run().await.one_line().expect_err("it can't serve TLS");
    assert!(refusal.contains(&format!("cannot listen on TLS for {metrics}")), "{refusal}");
}

macro_rules! on_both {
    ($($setup:ident)*) => {$(
        mod $setup {
            #[tokio::test]
            async fn kontiki_follows_the_access_rules() {
                super::$setup(&super::kontiki()).await;
            }

            #[tokio::test]
            #[ignore = "needs etcd (ETCD_BIN)"]
            async fn etcd_follows_the_access_rules() {
                super::$setup(&super::etcd("etcd")).await;
            }
        }
    )*};
}

on_both!(with_client_certificates with_peer_certificates with_a_trusted_ca without_tls with_missing_certificate);

/// Over TLS, etcd percent-decodes a path before routing it. If the proxy forwarded `%4bV/Range`, a client could read
/// keys outside the proxy's namespace.
#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn proxy_rejects_percent_encoded_path_that_would_bypass_its_namespace() {
    let ca = Authority::new();
    let member = running(Member::new(), &etcd("etcd")).client_scheme("https").line(&client_tls(&ca));
    let _server = member.spawn();
    let direct = Client::of(&member.client_url, &tls_presenting(&ca, "nameless")).await;
    eventually("a leader", async || direct.put("secret", "value").await).await;
    let (port, certificate) = (free_address(), ca.client("nameless").join(" "));
    let line = format!(
        "grpc-proxy start --endpoints={} --listen-addr={port} --namespace=mine/ {certificate}",
        member.client_url
    );
    let _proxy = command(&kontiki(), member.dir(), &line).spawn();
    let proxied = Client::of(&port, &Security::default()).await;
    let count = async |client: &Client, path: &str| {
        let range = pb::RangeRequest { key: "secret".into(), ..Default::default() };
        client.call(path, range).await.map(|answer: pb::RangeResponse| answer.count)
    };
    assert_eq!(count(&direct, "%4bV/Range").await, Ok(1));
    assert_eq!(eventually("a connected proxy", async || count(&proxied, "KV/Range").await).await, 0);
    assert_eq!(count(&proxied, "%4bV/Range").await, Err("unknown service or method".into()));
}
