//! The "TLS" section of the server's flag table: certificates, client authentication, cipher suites and protocol
//! versions for client and peer connections.

use super::{F, Value, flag};

pub(super) static TLS: &[F] = &[
    flag(
        "cert-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.client_tls.cert)),
        "TLS server certificate file for client connections",
    ),
    flag(
        "key-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.client_tls.key)),
        "private key file for --cert-file",
    ),
    flag(
        "client-cert-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.client_tls.client_cert)),
        "TLS client certificate file for the connections of the v2 proxy (--proxy) to members",
    ),
    flag(
        "client-key-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.client_tls.client_key)),
        "private key file for --client-cert-file",
    ),
    flag(
        "client-cert-auth",
        Value::Bool(|s, v| s.config.client_tls.client_cert_auth = v),
        "require client certificates; the common name (CN) is the user name",
    ),
    flag(
        "trusted-ca-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.client_tls.trusted_ca)),
        "CA bundle for verifying client certificates; makes them required",
    ),
    flag(
        "client-crl-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.client_tls.crl)),
        "certificate revocation list (CRL) for client certificates",
    ),
    flag(
        "client-cert-allowed-hostname",
        Value::List(|s, v| s.config.client_tls.allowed_hosts = v),
        "allowed hostnames (SANs) of client certificates",
    ),
    flag(
        "auto-tls",
        Value::Bool(|s, v| s.config.client_tls.auto = v),
        "generate a self-signed certificate for client connections",
    ),
    flag(
        "peer-cert-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.peer_tls.cert)),
        "TLS certificate file for peer connections",
    ),
    flag(
        "peer-key-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.peer_tls.key)),
        "private key file for --peer-cert-file",
    ),
    flag(
        "peer-client-cert-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.peer_tls.client_cert)),
        "TLS certificate file for outgoing peer connections; --peer-cert-file by default",
    ),
    flag(
        "peer-client-key-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.peer_tls.client_key)),
        "private key file for --peer-client-cert-file",
    ),
    flag(
        "peer-client-cert-auth",
        Value::Bool(|s, v| s.config.peer_tls.client_cert_auth = v),
        "require client certificates from peers",
    ),
    flag(
        "peer-trusted-ca-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.peer_tls.trusted_ca)),
        "CA bundle for verifying peer certificates; makes them required",
    ),
    flag(
        "peer-crl-file",
        Value::Text(|s, v| v.clone_into(&mut s.config.peer_tls.crl)),
        "certificate revocation list (CRL) for peer certificates",
    ),
    flag(
        "peer-cert-allowed-cn",
        Value::List(|s, v| s.config.peer_tls.allowed_names = v),
        "allowed common names (CNs) of peer certificates",
    ),
    flag(
        "peer-cert-allowed-hostname",
        Value::List(|s, v| s.config.peer_tls.allowed_hosts = v),
        "allowed hostnames (SANs) of peer certificates",
    ),
    flag(
        "peer-skip-client-san-verification",
        Value::Bool(|s, v| s.config.peer_tls.skip_client_san = v),
        "skip checking a peer's address against its certificate's SANs",
    ),
    flag(
        "peer-auto-tls",
        Value::Bool(|s, v| s.config.peer_tls.auto = v),
        "generate a self-signed certificate for peer connections",
    ),
    flag(
        "self-signed-cert-validity",
        Value::Uint(|s, v| s.config.tls.self_signed_years = v),
        "validity of self-signed certificates, in years",
    )
    .by_default("1"),
    flag(
        "cipher-suites",
        Value::List(|s, v| s.config.tls.cipher_suites = v),
        "allowed TLS 1.2 cipher suites, by their Go names; all by default",
    ),
    flag(
        "tls-min-version",
        Value::Text(|s, v| v.clone_into(&mut s.config.tls.min_version)),
        "minimum TLS version: TLS1.2 or TLS1.3",
    )
    .by_default("TLS1.2"),
    flag(
        "tls-max-version",
        Value::Text(|s, v| v.clone_into(&mut s.config.tls.max_version)),
        "maximum TLS version: TLS1.2 or TLS1.3",
    ),
];
