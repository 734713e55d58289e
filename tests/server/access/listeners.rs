//! Every listener of every command × every route × every kind of credential, with authorization off and on.
//! A member that requires client certificates is protected, even while it has no users.
//!
//! [`Cell::is_served`] is the table. Kontiki must do exactly what it says, and so must real etcd, except in the cells
//! that [`Cell::differs_in_etcd`] names.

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
    client::{Client, PASSWORD, client_tls, server_tls, showing},
    command,
    routes::{Kind, probe},
    running,
};

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Client,
    /// A client listener beside `--listen-client-http-urls`.
    ClientGrpc,
    ClientHttp,
    Metrics,
    Peer,
    /// The peer listener where peers have no TLS and clients need no certificate.
    OpenPeer,
    Proxy,
    ProxyMetrics,
}

/// What a caller shows in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shown {
    Plaintext,
    NoCertificate,
    /// `CN=root` from a CA that nobody trusts.
    Foreign,
    /// `CN=root` from the peers' CA.
    Peer,
    // The others are from the clients' CA.
    Nameless,
    Alice,
    Root,
    /// `CN=root`, valid for another address than the caller's.
    RootElsewhere,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    None,
    Wrong,
    Alice,
    Root,
}

const CREDENTIALS: [(Shown, Token); 17] = [
    (Shown::Plaintext, Token::None),
    (Shown::Plaintext, Token::Wrong),
    (Shown::Plaintext, Token::Alice),
    (Shown::Plaintext, Token::Root),
    (Shown::NoCertificate, Token::None),
    (Shown::NoCertificate, Token::Root),
    (Shown::Foreign, Token::None),
    (Shown::Peer, Token::None),
    (Shown::Peer, Token::Root),
    (Shown::Nameless, Token::None),
    (Shown::Nameless, Token::Root),
    (Shown::Alice, Token::None),
    (Shown::Alice, Token::Root),
    (Shown::Root, Token::None),
    (Shown::Root, Token::Wrong),
    (Shown::Root, Token::Alice),
    (Shown::RootElsewhere, Token::None),
];

/// How the flags say that a listener is spoken to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Plain,
    Tls,
    /// An `http://` and an `https://` URL with one address.
    Both,
}

struct Listener {
    name: &'static str,
    role: Role,
    transport: Transport,
    /// `host:port`, or the path of a unix socket.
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

    /// As the flags name it.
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
    shown: Shown,
    token: Token,
    auth: bool,
    /// Whether the member requires client certificates.
    certificates: bool,
    /// Whether the member has `--client-cert-auth`, and not only `--trusted-ca-file`.
    names_are_users: bool,
}

impl Cell<'_> {
    fn connects(&self) -> bool {
        let Listener { role, transport, .. } = *self.listener;
        match self.shown {
            Shown::Plaintext => transport != Transport::Tls,
            Shown::NoCertificate | Shown::Foreign => false,
            Shown::Peer => role == Role::Peer,
            Shown::RootElsewhere if matches!(role, Role::Metrics | Role::ProxyMetrics) => false,
            Shown::Nameless | Shown::Alice | Shown::Root | Shown::RootElsewhere => role != Role::Peer,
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
            // These members have the console on, and a proxy has none.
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

    /// The user that the certificate names. Only a client listener takes one, and never a proxy or a peer listener.
    fn common_name(&self) -> Option<&'static str> {
        let counts = matches!(self.listener.role, Role::Client | Role::ClientGrpc | Role::ClientHttp);
        match self.shown {
            _ if !counts || !self.names_are_users => None,
            Shown::Alice => Some("alice"),
            Shown::Root | Shown::RootElsewhere => Some("root"),
            _ => None,
        }
    }

    /// A token counts before a certificate, even a wrong one.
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
            // The gateway can't pass a certificate's name on, and refuses rather than ignore it.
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

    /// The cells in which etcd 3.7 is no judge.
    fn differs_in_etcd(&self) -> bool {
        match (self.listener.role, self.kind) {
            // etcd 3.4 had the first, and etcd never had the others.
            (_, Kind::LogLevel | Kind::KontikiPeer | Kind::ConsolePage | Kind::ConsoleApi) => true,
            // etcd serves any origin, and has no such metrics.
            (_, Kind::OtherOrigin | Kind::Prefixes) => true,
            // etcd 3.5 serves gRPC there.
            (Role::OpenPeer, Kind::Grpc | Kind::GrpcOfGateway | Kind::GrpcOfUser | Kind::GrpcHealth) => true,
            // etcd's proxy has no health service. Ours forwards it to a member, which answers anybody.
            (Role::Proxy, Kind::GrpcHealth) => true,
            // etcd takes a certificate without a name for a user, where any user will do. A proxy shows such a one.
            (role, Kind::GrpcOfUser) => {
                let nameless = self.shown == Shown::Nameless || role == Role::Proxy;
                nameless && self.auth && self.names_are_users && self.token == Token::None
            }
            _ => false,
        }
    }
}

/// The CAs of clients, of peers and of strangers, and the cells that are not as the table says.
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

    fn security(&self, shown: Shown) -> Security {
        match shown {
            Shown::Plaintext => Security::default(),
            Shown::NoCertificate => showing(&self.clients, ""),
            Shown::Foreign => showing(&self.strangers, "root"),
            Shown::Peer => showing(&self.peers, "root"),
            Shown::Nameless => showing(&self.clients, "nameless"),
            Shown::Alice => showing(&self.clients, "alice"),
            Shown::Root => showing(&self.clients, "root"),
            Shown::RootElsewhere => showing(&self.clients, "elsewhere"),
        }
    }

    async fn member(&self, client: &Listener, peer: &Listener, more: &str) -> Server {
        let member = running(Member::new(), self.program).client_url(client.urls()).peer_url(peer.urls());
        // etcd ignores a variable that it does not know.
        member.env("ETCD_ENABLE_CONSOLE", "true").flag("--enable-pprof").line(more).start().await
    }

    /// Starts a proxy or a gateway.
    fn spawn(&self, line: &str) -> Process {
        command(self.program, self.folder.path(), line).spawn()
    }

    /// A proxy in front of `member`, to which it shows a certificate without a name.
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

    /// Tries all cells of a member's listeners. The first one serves gRPC.
    async fn check(&mut self, listeners: &[&Listener], names_are_users: bool) {
        let certificates = listeners[0].transport == Transport::Tls;
        let security = self.security(if certificates { Shown::Root } else { Shown::Plaintext });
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
                let (security, tls) = (self.security(shown), shown != Shown::Plaintext);
                for listener in listeners.iter().filter(|one| !tls || one.transport != Transport::Plain) {
                    // etcd's proxy sends all watches over one stream, with the token of the first. It never answers one
                    // that the member refuses there.
                    let watches = !(self.is_etcd && listener.role == Role::Proxy);
                    let probed = probe(&listener.url(tls), &security, text.as_deref(), watches).await;
                    for (kind, route, served) in probed {
                        self.judge(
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

    fn judge(&mut self, cell: &Cell<'_>, served: bool) {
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

/// Clients need certificates, and peers have no TLS. The operator has asked for some plain client URLs besides.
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
    Client::of(&gateway.urls(), &table.security(Shown::Root)).await;
    let _proxy = table.proxy(&client, &proxy, &proxy_metrics).await;
    let all =
        [&client, &both, &unix, &unixs, &metrics, &tls_metrics, &peer, &gateway, &proxy, &proxy_metrics];
    table.check(&all, true).await;
    table.finish();
}

/// Clients and peers need certificates of their own CAs, and HTTP has its own listeners.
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

/// `--trusted-ca-file` alone asks for certificates, too, but their names are no users.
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

/// A proxy does not start with an `https://` metrics URL that it has no certificate for.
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
            async fn on_kontiki() {
                super::$setup(&super::kontiki()).await;
            }

            #[tokio::test]
            #[ignore = "needs etcd (ETCD_BIN)"]
            async fn on_etcd() {
                super::$setup(&super::etcd("etcd")).await;
            }
        }
    )*};
}

on_both!(with_client_certificates with_peer_certificates with_a_trusted_ca without_tls with_missing_certificate);

/// Over TLS etcd decodes a path before it routes, so this spelling would be a range past the proxy's namespace.
#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn a_proxy_forwards_only_the_services_of_the_api() {
    let ca = Authority::new();
    let member = running(Member::new(), &etcd("etcd")).client_scheme("https").line(&client_tls(&ca));
    let _server = member.spawn();
    let direct = Client::of(&member.client_url, &showing(&ca, "nameless")).await;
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
