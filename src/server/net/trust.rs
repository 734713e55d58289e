//! Decides which certificates are accepted: by webpki's rules, and by Go's, which etcd's operators know.
//!
//! webpki refuses two kinds of certificates that Go accepts and that `openssl` makes by default: one that may be a
//! CA itself (`req -x509`), and one of the first version (`x509 -req` without extensions). Here, such a certificate
//! is accepted if it is trusted itself, or signed by a trusted one. On the other hand, a CA that has expired is not
//! trusted; webpki does not check that.

use std::{cell::RefCell, collections::BTreeSet, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{
        WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use webpki::{EndEntityCert, KeyUsage, RawPublicKeyEntity};
use x509_parser::{certificate::X509Certificate, extensions::ParsedExtension, x509::X509Version};

use super::certificates::{self, FileError};

/// The role of the end that shows a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Server,
    Client,
}

/// The certificates that are trusted without a signature by another one.
#[derive(Debug)]
pub(super) struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    anchors: Vec<TrustAnchor<'static>>,
    subjects: Vec<DistinguishedName>,
}

impl Roots {
    /// Reads them from a file.
    pub(super) fn of_file(path: &str) -> Result<Self, FileError> {
        let certificates = certificates::certificates(path)?;
        for certificate in &certificates {
            certificates::announce(path, certificate);
        }
        Self::new(certificates).map_err(|error| FileError::content(path, error))
    }

    /// Reads those of the system, and leaves out malformed ones.
    pub(super) fn of_system() -> Self {
        let found = rustls_native_certs::load_native_certs();
        if found.certs.is_empty() {
            tracing::warn!(errors = ?found.errors, "the system has no trusted CAs; set one with --trusted-ca-file, --peer-trusted-ca-file or --cacert");
        }
        let good = |certificate: &CertificateDer<'_>| webpki::anchor_from_trusted_cert(certificate).is_ok();
        let certificates = found.certs.into_iter().filter(good).collect();
        Self::new(certificates).unwrap_or(Self { certificates: vec![], anchors: vec![], subjects: vec![] })
    }

    fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, webpki::Error> {
        let anchor =
            |certificate| webpki::anchor_from_trusted_cert(certificate).map(|found| found.to_owned());
        let anchors = certificates.iter().map(anchor).collect::<Result<Vec<_>, _>>()?;
        let subjects = anchors.iter().map(|anchor| DistinguishedName::in_sequence(&anchor.subject)).collect();
        Ok(Self { certificates, anchors, subjects })
    }

    /// Checks that a certificate leads to one of these, directly or through others.
    fn check(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<(), CertificateError> {
        let chain = |anchors: &[TrustAnchor<'_>]| {
            let usage = match purpose {
                Purpose::Server => KeyUsage::server_auth(),
                Purpose::Client => KeyUsage::client_auth(),
            };
            let shown = EndEntityCert::try_from(shown)?;
            shown.verify_for_usage(algorithms.all, anchors, between, now, usage, None, None).map(drop)
        };
        if !is_read_by_webpki(shown) {
            return self.check_directly(shown, now, purpose);
        }
        match chain(&self.anchors) {
            Ok(()) => {}
            Err(webpki::Error::CaUsedAsEndEntity) => return self.check_directly(shown, now, purpose),
            Err(error) => return Err(reason(error)),
        }
        let current = |root| certificates::is_current(root, now).is_ok();
        if self.certificates.iter().all(current) {
            return Ok(());
        }
        let roots = self.certificates.iter().zip(&self.anchors);
        let left: Vec<_> =
            roots.filter(|(root, _)| current(root)).map(|(_, anchor)| anchor.clone()).collect();
        chain(&left).map_err(|_| CertificateError::Expired)
    }

    /// The same for a certificate that webpki refuses to check. It must be one of the roots, or signed by one
    /// directly.
    fn check_directly(
        &self,
        shown: &CertificateDer<'_>,
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), CertificateError> {
        let current = |certificate| certificates::is_current(certificate, now).is_ok();
        let read = |certificate| certificates::parse(certificate).map_err(|_| CertificateError::BadEncoding);
        let parsed = read(shown)?;
        if !current(shown) {
            return Err(CertificateError::Expired);
        }
        check_extensions(&parsed, purpose)?;
        if self.certificates.iter().any(|root| root.as_ref() == shown.as_ref()) {
            return Ok(());
        }
        for root in self.certificates.iter().filter(|root| current(root)) {
            let issuer = read(root)?;
            let unlimited = issuer.name_constraints().is_ok_and(|found| found.is_none());
            let usage = issuer.key_usage().map_err(|_| CertificateError::BadEncoding)?;
            if issuer.subject().as_raw() == parsed.issuer().as_raw()
                && unlimited
                && (issuer.is_ca() || issuer.version() == X509Version::V1)
                && usage.is_none_or(|usage| usage.value.key_cert_sign())
                && parsed.verify_signature(Some(issuer.public_key())).is_ok()
            {
                return Ok(());
            }
        }
        Err(CertificateError::UnknownIssuer)
    }
}

/// Checks that a certificate may be used for a purpose, and has no critical extension that is unknown here.
fn check_extensions(parsed: &X509Certificate<'_>, purpose: Purpose) -> Result<(), CertificateError> {
    for extension in parsed.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let named = match purpose {
                    Purpose::Server => usage.server_auth,
                    Purpose::Client => usage.client_auth,
                };
                if !named && !usage.any {
                    return Err(CertificateError::InvalidPurpose);
                }
            }
            ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. }
                if extension.critical =>
            {
                return Err(CertificateError::UnhandledCriticalExtension);
            }
            _ => {}
        }
    }
    Ok(())
}

fn reason(error: webpki::Error) -> CertificateError {
    use webpki::Error as E;
    match error {
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        E::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        E::CertNotValidForName(names) => {
            CertificateError::NotValidForNameContext { expected: names.expected, presented: names.presented }
        }
        // A CA has the same name but another key. To the reader, that is an unknown CA.
        E::UnknownIssuer | E::InvalidSignatureForPublicKey => CertificateError::UnknownIssuer,
        E::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        E::UnsupportedSignatureAlgorithmContext(found) => {
            CertificateError::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: found.signature_algorithm_id,
                supported_algorithms: found.supported_algorithms,
            }
        }
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

/// Checks the certificate of the other end.
#[derive(Debug)]
pub(super) struct Guard {
    /// The trusted certificates. None accepts any server.
    pub(super) roots: Option<Arc<Roots>>,
    /// The serial numbers of revoked certificates.
    pub(super) revoked: Arc<BTreeSet<Vec<u8>>>,
    /// If this is not empty, it must contain the common name.
    pub(super) names: Vec<String>,
    /// If this is not empty, the certificate must be valid for one of these hosts.
    pub(super) hosts: Vec<String>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

tokio::task_local! {
    /// The serial number of a revoked certificate that was shown in this task's handshake. The error can't carry it.
    static REVOKED: RefCell<Option<String>>;
}

/// Runs a handshake. If it fails because a certificate was revoked, also returns the certificate's serial number.
pub(super) async fn naming_revoked<T>(handshake: impl Future<Output = T>) -> (T, Option<String>) {
    REVOKED.scope(RefCell::default(), async { (handshake.await, REVOKED.with(RefCell::take)) }).await
}

impl Guard {
    fn is_not_revoked(&self, shown: &CertificateDer<'_>) -> Result<(), CertificateError> {
        let serial = certificates::serial(shown).unwrap_or_default();
        if !serial.is_empty() && !self.revoked.contains(&serial) {
            return Ok(());
        }
        let text = serial.iter().map(|byte| format!("{byte:02x}")).collect();
        // Only a listener asks for it.
        let _ = REVOKED.try_with(|revoked| revoked.replace(Some(text)));
        Err(CertificateError::Revoked)
    }

    /// Whether signatures of this kind are taken as they are. etcd signs its own certificates (`--auto-tls`) with keys that
    /// can't be checked here. Where any server is accepted, that makes no difference.
    fn takes_unchecked(&self, scheme: SignatureScheme) -> bool {
        self.roots.is_none() && scheme == SignatureScheme::ECDSA_NISTP521_SHA512
    }

    /// Checks a trusted certificate against the allowed names and hosts. The error is a plain `NotValidForName`, by
    /// which `explain` recognises it.
    fn is_named(&self, shown: &CertificateDer<'_>) -> Result<(), CertificateError> {
        let name = || certificates::common_name(shown).unwrap_or_default();
        let named = self.names.is_empty() || self.names.contains(&name());
        if named && (self.hosts.is_empty() || self.hosts.iter().any(|host| is_for(shown, host).is_ok())) {
            return Ok(());
        }
        Err(CertificateError::NotValidForName)
    }
}

/// Whether a certificate is for a host or an address.
fn is_for(shown: &CertificateDer<'_>, host: &str) -> Result<(), CertificateError> {
    let host = ServerName::try_from(host).map_err(|_| CertificateError::NotValidForName)?;
    is_for_name(shown, &host)
}

fn is_for_name(shown: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), CertificateError> {
    EndEntityCert::try_from(shown)
        .and_then(|parsed| parsed.verify_is_valid_for_subject_name(host))
        .map_err(reason)
}

impl ClientCertVerifier for Guard {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.roots.as_ref().map_or(&[], |roots| &roots.subjects)
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let roots = self.roots.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        roots.check(shown, between, now, Purpose::Client, &self.algorithms)?;
        if !self.revoked.is_empty() {
            std::iter::once(shown).chain(between).try_for_each(|shown| self.is_not_revoked(shown))?;
        }
        self.is_named(shown)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_signature_12(message, shown, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_signature_13(message, shown, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Guard {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(roots) = &self.roots {
            roots.check(shown, between, now, Purpose::Server, &self.algorithms)?;
            is_for_name(shown, host)?;
            self.is_named(shown)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.takes_unchecked(signed.scheme) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        check_signature_12(message, shown, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.takes_unchecked(signed.scheme) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        check_signature_13(message, shown, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let unchecked =
            Some(SignatureScheme::ECDSA_NISTP521_SHA512).filter(|scheme| self.takes_unchecked(*scheme));
        self.algorithms.supported_schemes().into_iter().chain(unchecked).collect()
    }
}

/// Whether webpki can read a certificate. It reads those of the third version and later.
fn is_read_by_webpki(shown: &CertificateDer<'_>) -> bool {
    EndEntityCert::try_from(shown).is_ok()
}

fn check_signature_13(
    message: &[u8],
    shown: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    if is_read_by_webpki(shown) {
        return verify_tls13_signature(message, shown, signed, algorithms);
    }
    let key = certificates::public_key(shown).map_err(|_| CertificateError::BadEncoding)?;
    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}

fn check_signature_12(
    message: &[u8],
    shown: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    if is_read_by_webpki(shown) {
        return verify_tls12_signature(message, shown, signed, algorithms);
    }
    let key = certificates::public_key(shown).map_err(|_| CertificateError::BadEncoding)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(reason)?;
    let of_scheme = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let mut candidates = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
    match candidates.any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose as Usage,
        GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
    };

    use super::*;

    type Change = fn(&mut CertificateParams);

    fn authority(name: &str, change: Change) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        params
    }

    /// Checks a client's certificate that is a CA's, too, and so is left to the code here. A `forged` one names the root,
    /// and another key has signed it.
    #[allow(deprecated, reason = "the provider of `tls`")]
    fn checked(root: Change, shown: Change, forged: bool) -> Result<(), CertificateError> {
        let key = || KeyPair::generate().expect("a key");
        let (root, root_key) = (authority("root", root), key());
        let roots = Roots::new(vec![root.self_signed(&root_key).expect("it signs").into()]).expect("a root");
        let issuer = Issuer::new(root, if forged { key() } else { root_key });
        let shown = authority("client", shown).signed_by(&key(), &issuer).expect("it signs");
        let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
        let in_2020 = UnixTime::since_unix_epoch(std::time::Duration::from_secs(1_600_000_000));
        roots.check(shown.der(), &[], in_2020, Purpose::Client, &algorithms)
    }

    fn expire(params: &mut CertificateParams) {
        params.not_after = date_time_ymd(2000, 1, 1);
    }

    fn extend(params: &mut CertificateParams, critical: bool) {
        let mut unknown = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        unknown.set_criticality(critical);
        params.custom_extensions.push(unknown);
    }

    #[test]
    fn a_certificate_is_good_for_its_purpose_and_its_time() {
        let shown = |change| checked(|_| (), change, false);
        assert_eq!(shown(|_| ()), Ok(()));
        assert_eq!(shown(|p| p.extended_key_usages = vec![Usage::ClientAuth]), Ok(()));
        assert_eq!(shown(|p| p.extended_key_usages = vec![Usage::Any]), Ok(()));
        assert_eq!(shown(|p| extend(p, false)), Ok(()));
        assert_eq!(
            shown(|p| p.extended_key_usages = vec![Usage::ServerAuth]),
            Err(CertificateError::InvalidPurpose)
        );
        assert_eq!(shown(|p| extend(p, true)), Err(CertificateError::UnhandledCriticalExtension));
        assert!(shown(expire).is_err());
    }

    #[test]
    fn only_a_root_that_may_sign_vouches_for_it() {
        assert_eq!(checked(|_| (), |_| (), true), Err(CertificateError::UnknownIssuer));
        let unfit: [Change; 4] = [
            expire,
            |root| root.is_ca = IsCa::ExplicitNoCa,
            |root| root.key_usages = vec![KeyUsagePurpose::DigitalSignature],
            |root| {
                let permitted_subtrees = vec![GeneralSubtree::DnsName("example.test".into())];
                root.name_constraints =
                    Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
            },
        ];
        for root in unfit {
            assert_eq!(checked(root, |_| (), false), Err(CertificateError::UnknownIssuer));
        }
    }
}
