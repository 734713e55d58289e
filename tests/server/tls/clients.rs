//! Tests client TLS on a real member: which certificates and connections it accepts, the errors that it reports for the
//! others, and the reloading of certificate files.

use std::{fs, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use kontiki::{
    membership::urls::Scheme,
    server::{
        net::{Stream, Tls},
        settings::{TlsFiles, TlsRules},
    },
};
use rcgen::{SerialNumber, date_time_ymd};
use support::{
    certs::{Authority, named},
    ports::free_address,
    server::Member,
    wait::HANG_TIMEOUT,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::{ctl, handshake_error};

fn https(flags: Vec<String>) -> Member {
    Member::new().client_scheme("https").flags(flags)
}

/// Creates a CA and issues a server certificate for localhost. Returns the CA and the flags that make a member use that
/// certificate.
fn authority() -> (Authority, Vec<String>) {
    let authority = Authority::new();
    authority.issue("server", &["127.0.0.1", "localhost"]);
    let flags = vec![authority.flag("cert-file", "server.pem"), authority.flag("key-file", "server.key")];
    (authority, flags)
}

/// Sends the raw bytes `words` on a new TCP connection, and returns everything that the server sends until it closes
/// the connection.
async fn send_raw(address: &str, words: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    stream.write_all(words).await.expect("it takes a few bytes");
    let mut answer = Vec::new();
    // A reset also counts as closing the connection.
    let _ = timeout(HANG_TIMEOUT, stream.read_to_end(&mut answer)).await.expect("it is closed");
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn trusted_ca_file_requires_a_valid_client_certificate() {
    let (ca, mut flags) = authority();
    ca.issue("alice", &[]);
    let mut old = named("old", &[]);
    old.not_after = date_time_ymd(2020, 1, 1);
    ca.issue_as("old", old);
    let stranger = Authority::new();
    stranger.issue("mallory", &[]);
    flags.push(ca.flag("trusted-ca-file", "ca.pem"));
    let server = https(flags).start().await;

    assert_eq!(ctl(server.url(), ca.client("alice"), "--dial-timeout=0s put a 1").await, Ok("OK".into()));
    // The client presents no certificate.
    handshake_error(server.url(), ca.client("")).await;
    server.logged("tls: client didn't provide a certificate").await;
    let mut other = ca.client("");
    other.extend([stranger.flag("cert", "mallory.pem"), stranger.flag("key", "mallory.key")]);
    // The client's certificate is from an unknown CA.
    handshake_error(server.url(), other).await;
    server.logged("x509: certificate signed by unknown authority").await;
    // The client's certificate has expired.
    handshake_error(server.url(), ca.client("old")).await;
    let line = server.logged("x509: certificate has expired or is not yet valid").await;
    assert!(line.contains("is after 2020-01-01T00:00:00Z"), "{line}");
    // The client does not trust the server's CA.
    let refused = handshake_error(server.url(), stranger.client("")).await;
    assert!(refused.contains("x509: certificate signed by unknown authority"), "{refused}");
}

#[tokio::test]
async fn unsupported_signature_algorithm_is_rejected_and_logged() {
    let (ca, mut flags) = authority();
    ca.issue("alice", &[]);
    let pem = fs::read_to_string(ca.file("alice.pem")).expect("a file");
    let text: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let mut der = BASE64_STANDARD.decode(text).expect("base64");
    // Change ECDSA with SHA-2 to ECDSA with SHA-224. The OID occurs in the signed part and again before the signature.
    let id = [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3];
    let places: Vec<_> = (0..der.len()).filter(|at| der[*at..].starts_with(&id)).collect();
    assert_eq!(places.len(), 2);
    places.into_iter().for_each(|at| der[at + 7] = 1);
    let text = BASE64_STANDARD.encode(der);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    fs::write(ca.file("alice.pem"), pem).expect("a file");
    flags.push(ca.flag("trusted-ca-file", "ca.pem"));
    let server = https(flags).start().await;
    // The server does not support the certificate's signature algorithm.
    handshake_error(server.url(), ca.client("alice")).await;
    server.logged("x509: cannot verify signature: algorithm unimplemented; sign").await;
}

#[tokio::test]
async fn client_reports_a_server_certificate_for_another_host() {
    let ca = Authority::new();
    ca.issue("other", &["other.example", "127.0.0.9"]);
    let flags = vec![ca.flag("cert-file", "other.pem"), ca.flag("key-file", "other.key")];
    let server = https(flags).start().await;
    // The server's certificate is not valid for the dialed host.
    let refused = handshake_error(server.url(), ca.client("")).await;
    assert!(refused.contains("x509: certificate is valid for 127.0.0.9, not 127.0.0.1"), "{refused}");
}

#[tokio::test]
async fn bad_or_stalled_handshakes_are_closed_without_affecting_other_clients() {
    let (ca, flags) = authority();
    let server = https(flags).start().await;
    let address = server.address();

    // Hundreds of unfinished handshakes must not affect other clients.
    let mut idle = Vec::new();
    for _ in 0..200 {
        let mut stream = TcpStream::connect(address).await.expect("it listens");
        stream.write_all(&[22, 3, 1]).await.expect("it takes a few bytes");
        idle.push(stream);
    }
    let http = send_raw(address, b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n").await;
    assert!(http.ends_with("Client sent an HTTP request to an HTTPS server.\n"), "{http}");
    send_raw(address, b"\x00\x01garbage").await;
    send_raw(address, &[22, 3, 1, 0, 5, 1, 2, 3, 4, 5]).await;
    assert_eq!(ctl(server.url(), ca.client(""), "put a 1").await, Ok("OK".into()));

    let last = idle.pop().expect("there are some");
    let closed = async { while last.peek(&mut [0]).await.is_ok_and(|count| count > 0) {} };
    timeout(Duration::from_secs(30), closed).await.expect("a handshake has a time limit");
}

#[tokio::test]
async fn http_and_https_share_an_address() {
    let (ca, flags) = authority();
    let address = free_address();
    let member = Member::new().client_url(format!("http://{address},https://{address}"));
    let _server = member.flags(flags).start().await;
    assert_eq!(ctl(&format!("https://{address}"), ca.client(""), "put a 1").await, Ok("OK".into()));
    assert_eq!(ctl(&format!("http://{address}"), vec![], "get a --print-value-only").await, Ok("1".into()));
    let health = send_raw(&address, b"GET /health HTTP/1.0\r\n\r\n").await;
    assert!(health.contains("{\"health\":\"true\""), "{health}");
}

#[tokio::test]
async fn client_certificate_common_name_is_the_user() {
    let (ca, mut flags) = authority();
    ["root", "alice", "nobody"].into_iter().for_each(|name| ca.issue(name, &[]));
    flags.extend([
        ca.flag("trusted-ca-file", "ca.pem"),
        "--client-cert-auth".into(),
        "--bcrypt-cost=4".into(),
    ]);
    let server = https(flags).start().await;
    for words in [
        "user add root:r",
        "user grant-role root root",
        "user add alice:a",
        "role add few",
        "role grant-permission few readwrite a",
        "user grant-role alice few",
        "auth enable",
        "put b 1",
    ] {
        ctl(server.url(), ca.client("root"), words).await.unwrap_or_else(|error| panic!("{words}: {error}"));
    }
    assert_eq!(ctl(server.url(), ca.client("alice"), "put a 1").await, Ok("OK".into()));
    let refused = ctl(server.url(), ca.client("alice"), "put b 2").await.expect_err("alice may not");
    assert!(refused.contains("etcdserver: permission denied"), "{refused}");
    ctl(server.url(), ca.client("nobody"), "put a 1").await.expect_err("there is no such user");
    // A password takes precedence over the certificate's common name.
    assert_eq!(ctl(server.url(), ca.client("alice"), "--user=root:r put b 2").await, Ok("OK".into()));
}

#[tokio::test]
async fn certificate_and_revocation_files_are_reloaded_when_they_change() {
    let (ca, mut flags) = authority();
    let mut params = named("alice", &[]);
    params.serial_number = Some(SerialNumber::from(77_u64));
    ca.issue_as("alice", params);
    let mut params = named("bob", &["bob.example"]);
    params.serial_number = Some(SerialNumber::from(0_u64));
    ca.issue_as("bob", params);
    ca.revoke(&[5]);
    let hosts = "--client-cert-allowed-hostname=bob.example,alice.example".into();
    flags.extend([ca.flag("trusted-ca-file", "ca.pem"), ca.flag("client-crl-file", "revoked.crl")]);
    let mut with_hosts = flags.clone();
    with_hosts.push(hosts);
    let server = https(flags).start().await;

    let files = TlsFiles {
        trusted_ca: ca.file("ca.pem"),
        cert: ca.file("alice.pem"),
        key: ca.file("alice.key"),
        ..TlsFiles::default()
    };
    let tls = Arc::new(Tls::new(files, TlsRules::default()));
    let address = server.address().to_owned();
    let shown = async || {
        let stream = tls.dial(Scheme::Https, &address, None).await.expect("a handshake");
        let Stream::Tls(stream) = &stream else { panic!("it is plain") };
        let (_, session) = stream.get_ref();
        session.peer_certificates().expect("it shows one")[0].to_vec()
    };
    let before = shown().await;
    assert_eq!(shown().await, before);
    // An established connection stays open when the files change.
    let mut open = tls.dial(Scheme::Https, &address, None).await.expect("a handshake");

    ca.issue("server", &["127.0.0.1"]);
    assert_ne!(shown().await, before, "the renewed certificate is shown at once");
    fs::write(ca.file("server.pem"), "garbage").expect("a file");
    assert_ne!(shown().await, before, "a bad file changes nothing");
    let line = server.logged("failed to load TLS files").await;
    assert!(line.contains("server.pem: no certificate found"), "{line}");
    ca.issue("server", &["127.0.0.1"]);

    assert_eq!(ctl(server.url(), ca.client("alice"), "put a 1").await, Ok("OK".into()));
    ca.revoke(&[5, 77]);
    // Alice's certificate is revoked.
    let refused = handshake_error(server.url(), ca.client("alice")).await;
    assert!(refused.contains("remote error: tls: revoked certificate"), "{refused}");
    server.logged("transport: certificate serial 4d revoked").await;
    assert_eq!(ctl(server.url(), ca.client("bob"), "put a 2").await, Ok("OK".into()));
    open.write_all(b"GET /version HTTP/1.0\r\n\r\n").await.expect("it is open");
    let mut answer = String::new();
    open.read_to_string(&mut answer).await.expect("it is answered");
    assert!(answer.contains("etcdserver"), "{answer}");

    ca.revoke(&[]);
    let server = https(with_hosts).start().await;
    assert_eq!(ctl(server.url(), ca.client("bob"), "put a 2").await, Ok("OK".into()));
    // Alice's certificate names none of the allowed hosts.
    handshake_error(server.url(), ca.client("alice")).await;
    server.logged("client certificate authentication failed").await;
}

#[tokio::test]
async fn invalid_certificate_or_key_file_is_reported_at_startup() {
    let (ca, _) = authority();
    ca.issue("other", &[]);
    fs::write(ca.file("empty"), "").expect("a file");
    let started = |certificate: &str, key: &str| {
        https(vec![ca.flag("cert-file", certificate), ca.flag("key-file", key)]).spawn()
    };
    started("server.pem", "nosuch").logged("nosuch: no such file or directory").await;
    started("empty", "server.key").logged("empty: no certificate found").await;
    started("server.pem", "empty").logged("empty: no private key found").await;
    started("server.pem", "other.key").logged("private key does not match public key").await;
}

#[tokio::test]
async fn auto_tls_generates_a_self_signed_server_certificate() {
    let server = https(vec!["--auto-tls".into()]).start().await;
    let trusted = server.member.data_dir.join("fixtures/client/cert.pem");
    let trusted = vec![format!("--cacert={}", trusted.display())];
    assert_eq!(ctl(server.url(), trusted, "put a 1").await, Ok("OK".into()));
    // The client does not trust the self-signed certificate by default.
    handshake_error(server.url(), vec![]).await;
    assert_eq!(ctl(server.url(), vec!["--insecure-skip-tls-verify".into()], "get a").await, Ok("a 1".into()));
}

#[tokio::test]
async fn member_serves_on_unix_socket_urls() {
    let member = Member::new();
    let [client, peer] =
        ["client", "peer"].map(|name| format!("unix://{}/{name}.sock", member.dir().display()));
    let server = member.client_url(client).peer_url(peer).start().await;
    assert_eq!(ctl(server.url(), vec![], "put a 1").await, Ok("OK".into()));
    assert_eq!(ctl(server.url(), vec![], "get a --print-value-only").await, Ok("1".into()));
}
