//! Describes and checks the certificates that a [`Tls`] has loaded, for the problem list and for `ctl trial`.

use std::{collections::BTreeSet, sync::Arc};

use rustls::{pki_types::UnixTime, sign::CertifiedKey};

use super::{
    certificates::unix_seconds,
    client_certificates::Validity,
    pki::{Certificate, Pool, PublicKey, Role},
    tls::{Loaded, Tls},
};

/// The certificates in the files of one [`Tls`].
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadedCertificates {
    /// A number that rises whenever one of the files is loaded anew.
    pub version: u64,
    /// For each file, the certificate whose expiry makes the file useless to this member. It comes with the name of the
    /// client port's flag, such as `cert-file`.
    pub essential: Vec<(&'static str, Validity)>,
    /// The other trusted CAs, on which clients or peers may rely.
    pub other_authorities: Vec<Validity>,
    /// The public keys of all CAs in the CA file. A renewed CA has the key of the old one.
    pub trusted_keys: BTreeSet<Vec<u8>>,
}

fn key_bytes(key: &PublicKey) -> Vec<u8> {
    match key {
        PublicKey::Rsa { der: bytes, .. } | PublicKey::Ecdsa(_, bytes) | PublicKey::Ed25519(bytes) => {
            bytes.clone()
        }
        PublicKey::Unsupported(_) => Vec::new(),
    }
}

fn chain(identity: Option<&Arc<CertifiedKey>>) -> Vec<Certificate> {
    let Some(identity) = identity else { return Vec::new() };
    identity.cert.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
}

impl Tls {
    /// Reloads the files that have changed, and describes their certificates. Returns `None` if the description with
    /// the version `known` still holds, or if the files are not in use.
    pub(crate) async fn certificates_unless(self: &Arc<Self>, known: u64) -> Option<LoadedCertificates> {
        self.loaded().ok()?;
        self.current().await.ok()?;
        // The version is read first, so that a reload in between is noticed by the next call.
        let version = self.version();
        if version == known {
            return None;
        }

        let Loaded { server_cert, client_cert, roots, .. } = self.loaded().ok()?;
        let server_chain = chain(server_cert.as_ref());
        let client_chain = chain(client_cert.as_ref());
        let server_flag = if self.files.auto { "auto-tls" } else { "cert-file" };
        let mut found = LoadedCertificates { version, ..LoadedCertificates::default() };
        for (flag, chain) in [(server_flag, &server_chain), ("client-cert-file", &client_chain)] {
            if let Some(first_to_expire) = chain.iter().min_by_key(|certificate| certificate.not_after) {
                found.essential.push((flag, Validity::new(first_to_expire)));
            }
        }

        let Some(roots) = &roots else { return Some(found) };
        found.trusted_keys = roots.pool.iter().map(|ca| key_bytes(&ca.key)).collect();
        if let Some(issuer) = roots.longest_valid_issuer(&server_chain).map(Validity::new) {
            found.other_authorities =
                roots.not_renewed().map(Validity::new).filter(|ca| *ca != issuer).collect();
            found.essential.push(("trusted-ca-file", issuer));
        }
        Some(found)
    }

    /// Returns the certificates of connected and recent clients that `is_wanted` accepts. Its second argument is the
    /// time of the certificate's last handshake, in Unix seconds.
    pub(crate) fn client_certificates(&self, is_wanted: impl Fn(&Validity, i64) -> bool) -> Vec<Validity> {
        self.clients.list(unix_seconds(UnixTime::now()), is_wanted)
    }

    /// Checks that a client which dials `host` would accept the listener's certificate.
    #[cfg(feature = "cli")]
    pub(crate) fn check_server_certificate(&self, host: &str) -> Result<(), String> {
        // Members with generated certificates verify none.
        if self.files.trust_any {
            return Ok(());
        }
        let loaded = self.loaded().map_err(|error| error.to_string())?;
        let chain = chain(loaded.server_cert.as_ref());
        let (leaf, intermediates) = chain.split_first().ok_or("there is no certificate")?;
        let now = unix_seconds(UnixTime::now());
        // Others may trust more CAs than this side does. So its own CAs are asked only about a certificate that it does
        // not present as a client, and whose issuer no connection of its own can prove to be trusted.
        let itself = Pool::from_iter([leaf.clone()]);
        let trusted = match (&loaded.client_cert, &loaded.roots) {
            (Some(_), Some(roots)) => &roots.pool,
            _ => &itself,
        };
        trusted.verify(leaf, intermediates, Role::Server(host), now).map_err(|error| error.to_string())
    }
}
