//! Tests that a real member and a proxy reload each TLS file (certificate, key, CA and revocation list) independently,
//! even if another one is missing, invalid or blocks when read.

use std::fs;

use kontiki::server::net::Security;
use rcgen::SerialNumber;
use support::{
    certs::{Authority, named},
    ports::free_address,
    process::Program,
    server::Member,
    wait::until,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Returns true if the server at `url` responds to a client that presents the certificate `alice` issued by `ca`.
async fn admits(url: &str, ca: &Authority) -> bool {
    let security =
        Security::new([&ca.file("alice.pem"), &ca.file("alice.key"), ""], true, true).expect("files");
    let Ok(mut stream) = security.open(url).await else { return false };
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.is_ok() && stream.read_u8().await.is_ok()
}

#[tokio::test]
async fn each_tls_file_is_reloaded_independently_on_client_peer_and_proxy_ports() {
    let (ca, other) = (Authority::new(), Authority::new());
    let mut alice = named("alice", &[]);
    alice.serial_number = Some(SerialNumber::from(77_u64));
    ca.issue_as("alice", alice);
    ca.issue("server", &["127.0.0.1"]);
    ca.revoke(&[]);
    other.issue("alice", &[]);
    let clients = [ca.server("", "server"), vec![ca.flag("client-crl-file", "revoked.crl")]].concat();
    let member = Member::new().client_scheme("https").peer_scheme("https").flags(&clients);
    let server = member
        .flags(ca.server("peer-", "server"))
        .flag(ca.flag("peer-crl-file", "revoked.crl"))
        .start()
        .await;
    let port = free_address();
    let line = format!("grpc-proxy start --endpoints={} --listen-addr={port}", free_address());
    let _proxy = Program::kontiki().current_dir(server.member.dir()).line(&line).args(&clients).spawn();
    let expect = async |what: &str, ca: &Authority, is_admitted: bool| {
        for url in [server.url(), &server.member.peer_url, &format!("https://{port}")] {
            until(&format!("{what} at {url}"), async || admits(url, ca).await == is_admitted).await;
        }
    };
    expect("the start", &ca, true).await;

    fs::remove_file(ca.file("ca.pem")).expect("a file");
    ca.revoke(&[77]);
    expect("a revocation without the CA's file", &ca, false).await;

    fs::write(ca.file("server.key"), "garbage").expect("a file");
    ca.revoke(&[]);
    expect("a new list beside an invalid key", &ca, true).await;

    // Opening a pipe without a writer hangs.
    Program::new("mkfifo").arg(ca.file("pipe")).succeed().await;
    fs::rename(ca.file("pipe"), ca.file("server.pem")).expect("a pipe");
    ca.revoke(&[77]);
    expect("a revocation beside a file that hangs", &ca, false).await;

    fs::remove_file(ca.file("revoked.crl")).expect("a file");
    expect("the last list", &ca, false).await;
    fs::copy(other.file("ca.pem"), ca.file("ca.pem")).expect("a file");
    expect("another CA without the list", &other, true).await;
}
