//! Tests the effects of the flags for sockets, HTTP/2 and TLS, over real connections and mostly against server
//! processes.

use std::{fs, io::ErrorKind, net::IpAddr, sync::Arc, time::Duration};

use kontiki::{
    membership::urls::{Scheme, Url},
    server::{
        net::{Listener, Tls},
        settings::{TlsFiles, TlsRules},
    },
};
use support::{
    certs::Authority,
    ports::{free_port, free_url, port_of},
    server::{Member, Server},
    wait::within,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
    time::timeout,
};

const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_HEADERS: u8 = 4;
const MAX_CONCURRENT_STREAMS: u8 = 3;

/// A raw HTTP/2 client that sends only the frames that the test gives it, so it never acknowledges a ping.
struct RawClient(TcpStream);

impl RawClient {
    async fn connect(server: &Server) -> Self {
        let mut frames = Self(TcpStream::connect(server.address()).await.unwrap());
        frames.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        frames.send(SETTINGS, 0, 0, &[]).await;
        frames
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u8, payload: &[u8]) {
        let head = [0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, stream];
        // If the server has closed the connection, the next read shows it.
        let _ = self.0.write_all(&[&head, payload].concat()).await;
    }

    /// Returns the payload of the next frame whose type is in `kinds`, skipping other frames. Returns `None` if the
    /// connection closes first.
    async fn next(&mut self, kinds: &[u8]) -> Option<Vec<u8>> {
        loop {
            let mut head = [0; 9];
            within("a frame", self.0.read_exact(&mut head)).await.ok()?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            within("a payload", self.0.read_exact(&mut payload)).await.ok()?;
            if kinds.contains(&head[3]) {
                return Some(payload);
            }
        }
    }
}

/// Returns true if the server acknowledges ten consecutive HTTP/2 pings while a watch stream is open.
async fn tolerates_pings(server: &Server) -> bool {
    // In HPACK: POST, http, the path, and the content type.
    const WATCH: &[u8] = b"\x83\x86\x04\x19/etcdserverpb.Watch/Watch\x0f\x10\x10application/grpc";
    let mut frames = RawClient::connect(server).await;
    frames.send(HEADERS, END_HEADERS, 1, WATCH).await;
    for ping in 0..10 {
        frames.send(PING, 0, 0, &[ping; 8]).await;
        if frames.next(&[PING, GOAWAY]).await != Some(vec![ping; 8]) {
            return false;
        }
    }
    true
}

#[tokio::test]
async fn sockets_and_http2_follow_the_flags() {
    let (tolerant, pinging) = tokio::join!(
        Server::start_with(&[
            "--socket-reuse-port",
            "--max-concurrent-streams=7",
            "--grpc-keepalive-min-time=1ns"
        ]),
        Server::start_with(&["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=100ms"]),
    );
    for (server, flagged) in [(&tolerant, true), (&pinging, false)] {
        let socket = TcpSocket::new_v4().unwrap();
        // An earlier test may have left connections in TIME_WAIT on this port.
        socket.set_reuseaddr(true).unwrap();
        socket.set_reuseport(true).unwrap();
        assert_eq!(socket.bind(server.address().parse().unwrap()).is_ok(), flagged, "SO_REUSEPORT");
        assert_eq!(tolerates_pings(server).await, flagged, "--grpc-keepalive-min-time");
    }
    let settings = RawClient::connect(&tolerant).await.next(&[SETTINGS]).await.unwrap();
    assert!(settings.chunks(6).any(|one| one == [0, MAX_CONCURRENT_STREAMS, 0, 0, 0, 7]), "{settings:?}");

    let mut silent = RawClient::connect(&pinging).await;
    silent.next(&[PING]).await.expect("the server closed the connection without a ping");
    let closed = timeout(Duration::from_secs(18), silent.next(&[])).await;
    assert_eq!(closed, Ok(None), "the server waits for the default of 20 s");
}

#[tokio::test]
async fn tls_versions_suites_and_validity_follow_the_flags() {
    const AES_128: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    const AES_256: &str = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
    let ca = Authority::new();
    ca.issue("server", &["127.0.0.1"]);
    let start = async |line: &str| {
        let files = [ca.flag("cert-file", "server.pem"), ca.flag("key-file", "server.key")];
        Member::new().client_scheme("https").flags(files).line(line).start().await
    };
    let old = format!("--tls-max-version=TLS1.2 --cipher-suites={AES_128}");
    let new = "--tls-min-version=TLS1.3 --peer-auto-tls --self-signed-cert-validity=3";
    let (old, new) = tokio::join!(start(&old), start(new));
    for (server, version, suite, accepted) in [
        (&old, "TLS1.2", Some(AES_128), true),
        (&old, "TLS1.2", Some(AES_256), false),
        (&old, "TLS1.3", None, false),
        (&new, "TLS1.3", None, true),
        (&new, "TLS1.2", None, false),
    ] {
        let rules = TlsRules {
            cipher_suites: suite.into_iter().map(Into::into).collect(),
            min_version: version.into(),
            max_version: version.into(),
            ..TlsRules::default()
        };
        let client =
            Arc::new(Tls::new(TlsFiles { trusted_ca: ca.file("ca.pem"), ..Default::default() }, rules));
        let handshake = client.dial(Scheme::Https, server.address(), None).await.map(drop);
        assert_eq!(handshake.is_ok(), accepted, "{version} {suite:?}: {handshake:?}");
    }

    let pem = fs::read(new.member.data_dir.join("fixtures/peer/cert.pem")).unwrap();
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).unwrap();
    let validity = pem.parse_x509().unwrap().validity().clone();
    assert_eq!((validity.not_after.timestamp() - validity.not_before.timestamp()) / (365 * 86_400), 3);
}

/// The feature gate `SetMemberLocalAddr` skips loopback addresses, but not their IPv4-mapped form, so this test uses
/// that form.
#[tokio::test]
async fn peers_are_dialled_from_the_advertised_address() {
    let peer = TcpListener::bind(("127.0.0.1", free_port())).await.unwrap();
    let member = Member::new();
    let own = format!("http://[::ffff:127.0.0.2]:{}", port_of(&member.peer_url));
    let other = format!("http://[::ffff:127.0.0.1]:{}", peer.local_addr().unwrap().port());
    let member = member.initial_cluster(format!("default={own},other={other}"));
    let flags = format!("--feature-gates=SetMemberLocalAddr=true --initial-advertise-peer-urls={own}");
    let _server = member.line(&flags).spawn();
    let (_, source) = within("a connection from the member", peer.accept()).await.unwrap();
    assert_eq!(source.ip().to_string(), "127.0.0.2");
}

#[tokio::test]
async fn port_is_shared_only_if_all_listeners_set_reuse_port() {
    let url = Url::parse(&free_url("http")).unwrap();
    let _first = Listener::bind(&url, true).await.unwrap();
    Listener::bind(&url, true).await.expect("both share the port");
    let refused = Listener::bind(&url, false).await.expect_err("this one does not share it");
    assert_eq!(refused.kind(), ErrorKind::AddrInUse);
}

#[tokio::test]
async fn outgoing_connection_uses_the_configured_source_address() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    for source in ["127.0.0.1", "127.0.0.2"] {
        let source: IpAddr = source.parse().unwrap();
        let tls = Tls::new(TlsFiles::default(), TlsRules::default()).dialling_from(Some(source));
        let _stream = Arc::new(tls).dial(Scheme::Http, &address, None).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1.ip(), source);
    }
}
