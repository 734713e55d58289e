//! Tests that Kontiki accepts the certificates and keys that Go's `crypto/tls` accepts, and no others.
//!
//! `tests/go/certs` has generated the cases and recorded Go's verdicts. Each is tried here in real handshakes, through
//! the `Tls` that listeners, peers, `ctl` and the proxies share: once as a server's certificate, once as a client's.

use std::{fs, sync::Arc};

use flate2::read::GzDecoder;
use kontiki::server::{
    net::{Secure, Socket, Tls},
    settings::{TlsFiles, TlsRules},
};
use serde::Deserialize;
use support::certs::Authority;
use tokio::net::UnixStream;

#[derive(Deserialize)]
struct Fixture {
    cases: Vec<Case>,
}

/// One recorded test case: a certificate chain, its key and the trusted CAs, with Go's error for the chain as a
/// server's and as a client's certificate (empty if accepted). `record` in `tests/go/certs/main.go` defines the fields.
#[derive(Deserialize)]
struct Case {
    name: String,
    trusted: String,
    chain: String,
    key: String,
    host: String,
    max_version: String,
    as_server: String,
    as_client: String,
    user: String,
}

/// Name prefixes of the cases that Go accepts but whose key algorithm AWS-LC lacks. Kontiki rejects them with an error
/// that names the supported keys; `docs/reference/tls.md` lists them.
const UNSUPPORTED: [&str; 7] = [
    "leaf key RSA-1024,",
    "leaf key RSA of 3 primes,",
    "leaf key P-224,",
    "CA key RSA-1024, SHA-384",
    "CA key P-224, SHA-256",
    "CA key P-224, SHA-384",
    "CA key P-224, SHA-512",
];

/// Error texts that operators search for. If Go's error for a case contains one of them, Kontiki's error must contain
/// it too.
const TEXTS: [&str; 10] = [
    "x509: certificate signed by unknown authority",
    "x509: certificate has expired or is not yet valid",
    "x509: certificate specifies an incompatible key usage",
    "x509: too many intermediates for path length constraint",
    "x509: a root or intermediate certificate is not authorized to sign for this name",
    "x509: unhandled critical extension",
    "x509: certificate is valid for",
    "x509: certificate relies on legacy Common Name field",
    "because it doesn't contain any IP SANs",
    "private key does not match public key",
];

/// Runs a TLS handshake over a socket pair. Returns the client's result, and the user name that the server derived from
/// the client's certificate, or `None` if the server rejected the client.
async fn handshake(server: Tls, client: Tls) -> (Result<(), String>, Option<String>) {
    if let Err(error) = server.load().and_then(|()| client.load()) {
        return (Err(error.to_string()), None);
    }
    let (server, client) = (Secure::new(Arc::new(server), "client", false), Arc::new(client));
    let (a, b) = UnixStream::pair().expect("a pair of sockets");
    let accepting = async { server.accept(Socket::Unix(a), false).await };
    let connecting = async {
        let mut stream =
            client.greet(Socket::Unix(b), "unused:1", None).await.map_err(|error| error.to_string())?;
        // The server may close the connection at once.
        let _ = tokio::io::AsyncWriteExt::shutdown(&mut stream).await;
        Ok(stream)
    };
    let (accepted, connected) = tokio::join!(accepting, connecting);
    (connected.map(drop), accepted.map(|(_, user)| user.unwrap_or_default()))
}

/// Tries the certificate of `case` as a server's and as a client's, and returns a description of each result that
/// differs from Go's.
async fn differences(case: &Case, ca: &Authority) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    let write = |name: &str, text: &str| {
        fs::write(folder.join(name), text).expect("a file");
        folder.join(name).display().to_string()
    };
    let rules = TlsRules { max_version: case.max_version.clone(), ..TlsRules::default() };
    let tls = |files| Tls::new(files, rules.clone());
    let trusted_ca = write("trusted", &case.trusted);
    let (cert, key) = (write("chain", &case.chain), write("key", &case.key));
    let prover = TlsFiles { cert, key, trust_any: true, ..TlsFiles::default() };

    let client =
        TlsFiles { trusted_ca: trusted_ca.clone(), server_name: case.host.clone(), ..TlsFiles::default() };
    let (as_server, _) = handshake(tls(prover.clone()), tls(client)).await;
    let server = TlsFiles {
        cert: ca.file("server.pem"),
        key: ca.file("server.key"),
        trusted_ca,
        ..TlsFiles::default()
    };
    let (_, user) = handshake(tls(server), tls(prover)).await;

    // Go skips the block after such a mark, and Kontiki reads it.
    if case.name.ends_with(": a byte order mark") {
        let is_read = as_server.is_ok() && user.is_some();
        return if is_read {
            Vec::new()
        } else {
            vec![format!("{}: we {as_server:?} and {user:?}", case.name)]
        };
    }
    let unsupported = UNSUPPORTED.iter().any(|name| case.name.starts_with(name));
    let same_as_server = match &as_server {
        Ok(()) => case.as_server.is_empty() && !unsupported,
        // Go loads a CA file without certificates, and then trusts no certificate.
        Err(ours) if ours.contains("no certificate found") => !case.as_server.is_empty(),
        Err(ours) if unsupported => ours.contains("is not supported; use RSA with 2048 to 8192 bits"),
        Err(ours) => {
            !case.as_server.is_empty()
                && TEXTS.iter().all(|text| !case.as_server.contains(text) || ours.contains(text))
        }
    };
    let mut found = Vec::new();
    if !same_as_server {
        found.push(format!("{}, as a server: Go {:?}, we {as_server:?}", case.name, case.as_server));
    }
    if user.as_ref() != (case.as_client.is_empty() && !unsupported).then_some(&case.user) {
        found.push(format!(
            "{}, as a client: Go {:?} {:?}, we {user:?}",
            case.name, case.as_client, case.user
        ));
    }
    found
}

#[tokio::test]
async fn certificates_are_accepted_and_rejected_as_by_go() {
    let zipped = fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/tls/go_verdicts.json.gz"))
        .expect("the fixture");
    let text = std::io::read_to_string(GzDecoder::new(&zipped[..])).expect("gzip");
    let Fixture { cases } = serde_json::from_str(&text).expect("JSON");
    let accepted = cases.iter().filter(|case| case.as_client.is_empty()).count();
    assert!(accepted > 400 && cases.len() - accepted > 400, "{accepted} of {} are accepted", cases.len());

    let ca = Authority::new();
    ca.issue("server", &[]);
    let mut found = Vec::new();
    for case in &cases {
        found.extend(differences(case, &ca).await);
    }
    assert!(found.is_empty(), "{} differences:\n{}", found.len(), found.join("\n"));
}
