//! The certificate verifier that `tls` installs in rustls, for both clients and servers. It checks the remote end's
//! chain with `pki`, and then the revocation list and the allowed names and hosts.

use std::{cell::RefCell, collections::BTreeSet, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

use super::{
    certificates::{self, FileError},
    client_certificates::{ClientCertificates, Validity},
    pki::{Algorithm, Certificate, Curve, Hash, Pool, PublicKey, Role, VerifyError},
    server_name::{Hello, swap_name_extension},
};

/// The signature schemes accepted in a TLS handshake, in order of preference, each with the algorithm that verifies it.
const SCHEMES: [(SignatureScheme, Algorithm); 10] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Algorithm::Ecdsa(Hash::Sha256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Algorithm::Ecdsa(Hash::Sha384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Algorithm::Ecdsa(Hash::Sha512)),
    (SignatureScheme::ED25519, Algorithm::Ed25519),
    (SignatureScheme::RSA_PSS_SHA256, Algorithm::RsaPss(Hash::Sha256)),
    (SignatureScheme::RSA_PSS_SHA384, Algorithm::RsaPss(Hash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA512, Algorithm::RsaPss(Hash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA256, Algorithm::RsaPkcs1(Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA384, Algorithm::RsaPkcs1(Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA512, Algorithm::RsaPkcs1(Hash::Sha512)),
];

/// The error that makes rustls send the alert `bad certificate`, which Go sends for most rejected certificates.
const BAD_CERTIFICATE: CertificateError = CertificateError::BadEncoding;

/// A set of trusted root certificates, from a CA file or from the operating system.
#[derive(Debug)]
pub(super) struct Roots {
    pub(super) pool: Pool,
    /// The subjects of the trusted CAs. A server sends them to its clients, which use them to choose a certificate.
    subjects: Vec<DistinguishedName>,
    /// The number of PEM blocks in the CA file that are cut off or malformed.
    skipped_blocks: usize,
}

impl Roots {
    /// Loads the trusted certificates from the PEM file at `path`, and logs each one. `previous` is what was
    /// loaded from that file before.
    pub(super) fn of_file(path: &str, previous: Option<&Self>) -> Result<Self, FileError> {
        // A block that has become malformed means an incomplete copy. Loading the rest would lock out the clients of
        // that CA, whom etcd goes on admitting, because it never reloads CAs.
        let skipped_blocks_max = previous.map_or(usize::MAX, |roots| roots.skipped_blocks);
        let trusted = certificates::read_trusted_cas(path, skipped_blocks_max)?;
        for certificate in &trusted.certificates {
            certificates::log_loaded(path, certificate);
        }
        let roots = Self::new(trusted.certificates.into_iter().collect());
        Ok(Self { skipped_blocks: trusted.skipped_blocks, ..roots })
    }

    /// Loads the operating system's trusted certificates, skipping malformed ones.
    pub(super) fn of_system() -> Self {
        let found = rustls_native_certs::load_native_certs();
        if found.certs.is_empty() {
            tracing::warn!(errors = ?found.errors, "the system has no trusted CAs; set one with --trusted-ca-file, --peer-trusted-ca-file or --cacert");
        }
        Self::new(found.certs.iter().filter_map(|der| Certificate::parse(der).ok()).collect())
    }

    /// Returns the CA whose expiry matters for `chain`: the one that expires last among the chain's issuers, or among
    /// all trusted CAs if none is an issuer. Other CAs may be leftovers from a rotation.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub(super) fn longest_valid_issuer(&self, chain: &[Certificate]) -> Option<&Certificate> {
        self.pool.iter().max_by_key(|ca| {
            let is_issuer = chain.iter().any(|issued| issued.issuer == ca.subject);
            (is_issuer, ca.not_after)
        })
    }

    /// Returns the trusted CAs, except those that are also trusted with the same key and a later expiry.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub(super) fn not_renewed(&self) -> impl Iterator<Item = &Certificate> {
        self.pool.iter().filter(|ca| !self.is_renewed(ca))
    }

    /// Returns whether a CA with the subject and key of `old` and a later expiry is trusted.
    #[cfg_attr(fuzzing, allow(dead_code))]
    fn is_renewed(&self, old: &Certificate) -> bool {
        self.pool
            .iter()
            .any(|new| new.subject == old.subject && new.key == old.key && new.not_after > old.not_after)
    }

    fn new(pool: Pool) -> Self {
        let subjects = pool.subjects().cloned().map(DistinguishedName::from).collect();
        Self { pool, subjects, skipped_blocks: 0 }
    }
}

tokio::task_local! {
    /// The reason why a certificate was rejected in the current task's TLS handshake. It is stored here because the
    /// error returned to rustls selects the alert and can't carry a message.
    static REJECTION: RefCell<Option<String>>;
}

/// Awaits a TLS handshake and returns its result, together with the reason if a [`CertVerifier`] rejected the remote
/// end's certificate.
pub(super) async fn with_rejection<T>(handshake: impl Future<Output = T>) -> (T, Option<String>) {
    let scoped = async {
        let result = handshake.await;
        let rejection = REJECTION.with(RefCell::take);
        (result, rejection)
    };
    REJECTION.scope(RefCell::default(), scoped).await
}

fn reject(alert: CertificateError, reason: String) -> Error {
    // This fails outside `with_rejection`, where the reason is not needed.
    let _ = REJECTION.try_with(|rejection| rejection.replace(Some(reason)));
    alert.into()
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::parse(der)
        .map_err(|why| reject(BAD_CERTIFICATE, format!("tls: failed to parse certificate: {why}")))
}

/// The rustls verifier for the remote end's certificate. It checks the chain, the revocation list, and the allowed
/// common names and hosts.
#[derive(Debug)]
pub(super) struct CertVerifier {
    /// The trusted CAs. `None` disables the verification of servers.
    pub(super) roots: Option<Arc<Roots>>,
    /// The serial numbers of revoked certificates.
    pub(super) revoked_serials: Arc<BTreeSet<Vec<u8>>>,
    /// The allowed common names of the remote end's certificate. An empty list allows any name.
    pub(super) names: Vec<String>,
    /// The allowed hosts: the remote end's certificate must be valid for one of them. An empty list allows any host.
    pub(super) hosts: Vec<String>,
    /// The host that the server's certificate must be valid for. Empty when a listener verifies clients.
    pub(super) server: String,
    /// Which ClientHello the connection was given.
    pub(super) hello: Hello,
    /// Where a listener records the clients' certificates that it rejects only because they have expired.
    pub(super) clients: Option<Arc<ClientCertificates>>,
}

impl CertVerifier {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let roots = self.roots.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        let leaf = parse(leaf)?;
        let intermediates = intermediates.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let now = certificates::unix_seconds(now);

        if let Err(error) = roots.pool.verify(&leaf, &intermediates, role, now) {
            if let Some(clients) = &self.clients
                && matches!(error, VerifyError::Expired(_))
            {
                // Anybody can present an expired certificate, so only one that was valid on its last day is recorded.
                let validity = Validity::of_chain(&leaf, intermediates.iter());
                if roots.pool.verify(&leaf, &intermediates, role, validity.not_after).is_ok() {
                    clients.note(validity, now);
                }
            }
            let alert = match error {
                VerifyError::UnknownAuthority(_) => CertificateError::UnknownIssuer,
                VerifyError::Expired(_) => CertificateError::Expired,
                VerifyError::Invalid(_) => BAD_CERTIFICATE,
            };
            return Err(reject(alert, error.to_string()));
        }

        let mut sent = std::iter::once(&leaf).chain(&intermediates);
        if let Some(revoked) = sent.find(|certificate| self.revoked_serials.contains(&certificate.serial)) {
            let serial: String = revoked.serial.iter().map(|byte| format!("{byte:02x}")).collect();
            return Err(reject(
                CertificateError::Revoked,
                format!("transport: certificate serial {serial} revoked"),
            ));
        }

        let name = leaf.common_name.clone().unwrap_or_default();
        let has_name = self.names.is_empty() || self.names.contains(&name);
        let has_host = self.hosts.is_empty() || self.hosts.iter().any(|host| leaf.check_host(host).is_ok());
        if !has_name || !has_host {
            return Err(reject(BAD_CERTIFICATE, "client certificate authentication failed".into()));
        }
        Ok(())
    }
}

/// Verifies the remote end's handshake signature, which proves that it holds the private key of its certificate `leaf`.
fn check_signature(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    is_tls_13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let key = parse(leaf)?.key;
    key.check_supported()
        .map_err(|why| reject(BAD_CERTIFICATE, format!("tls: invalid certificate public key: {why}")))?;
    let verified = match SCHEMES.iter().find(|(scheme, _)| *scheme == signed.scheme) {
        Some(&(_, algorithm)) if !is_tls_13 || is_allowed_in_tls_13(algorithm, &key) => {
            key.verify(algorithm, message, signed.signature())
        }
        _ => Err(format!("signature scheme {:?} is not allowed", signed.scheme)),
    };
    match verified {
        Ok(()) => Ok(HandshakeSignatureValid::assertion()),
        Err(why) => {
            Err(reject(CertificateError::BadSignature, format!("tls: invalid handshake signature: {why}")))
        }
    }
}

/// Returns whether TLS 1.3 lets `key` sign with `algorithm`. It has no PKCS #1 signatures, and only one hash for each
/// curve.
fn is_allowed_in_tls_13(algorithm: Algorithm, key: &PublicKey) -> bool {
    match (algorithm, key) {
        (Algorithm::RsaPkcs1(_), _) => false,
        (Algorithm::Ecdsa(hash), PublicKey::Ecdsa(curve, _)) => matches!(
            (curve, hash),
            (Curve::P256, Hash::Sha256) | (Curve::P384, Hash::Sha384) | (Curve::P521, Hash::Sha512)
        ),
        _ => true,
    }
}

impl ClientCertVerifier for CertVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.roots.as_ref().map_or(&[], |roots| &roots.subjects)
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(leaf, intermediates, Role::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // In TLS 1.2 the client signs the handshake's messages themselves, and not their hash.
        let mut original = message.to_vec();
        if self.hello == Hello::NameHidden {
            swap_name_extension(&mut original);
        }
        check_signature(&original, leaf, signed, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_signature(message, leaf, signed, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.map(|(scheme, _)| scheme).into()
    }
}

impl ServerCertVerifier for CertVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.roots.is_some() {
            self.check(leaf, intermediates, Role::Server(&self.server), now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_signature(message, leaf, signed, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_signature(message, leaf, signed, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.map(|(scheme, _)| scheme).into()
    }
}
