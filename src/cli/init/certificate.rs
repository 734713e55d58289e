//! Creates keys and certificates with `rcgen`, and reads back what a renewal needs. All keys are ECDSA on P-256. This
//! module touches no file.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
    SignatureAlgorithm,
};
use time::{Duration, OffsetDateTime};
use x509_parser::{extensions::GeneralName, pem::parse_x509_pem};

use super::address::Host;
use crate::cli::{clock, fail::Failure};

/// For how long a CA is valid.
pub const CA_LIFETIME: Duration = Duration::days(3650);

/// The default of `--days`.
pub const LIFETIME_DEFAULT: Duration = Duration::days(1825);

/// By how much a certificate is backdated, so that a machine whose clock is behind accepts it.
const BACKDATING: Duration = Duration::hours(1);

/// The length of an uncompressed point on P-256.
const PUBLIC_KEY_BYTES: usize = 65;

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A member's client port.
    Server,
    /// A member's peer port, and its connections to other peer ports.
    Peer,
    Client,
}

/// Whom a certificate is for.
pub struct Subject {
    pub purpose: Purpose,
    /// The name of the member or the user.
    pub name: String,
    pub hosts: Vec<Host>,
}

/// What is known from a certificate's file.
pub struct Certificate {
    pub pem: String,
    pub common_name: String,
    pub issuer_name: String,
    pub hosts: Vec<Host>,
    pub not_before: OffsetDateTime,
    pub not_after: OffsetDateTime,
    public_key: Vec<u8>,
}

impl Certificate {
    /// Returns `None` unless `pem` begins with a certificate that this module could have made.
    pub fn parse(pem: String) -> Option<Self> {
        let (_, block) = parse_x509_pem(pem.as_bytes()).ok()?;
        let parsed = block.parse_x509().ok()?;
        let public_key = parsed.public_key().subject_public_key.data.to_vec();
        if public_key.len() != PUBLIC_KEY_BYTES {
            return None;
        }
        let names = parsed.subject_alternative_name().ok()?;
        let hosts = names.iter().flat_map(|names| &names.value.general_names).filter_map(host_of).collect();
        let common_name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        Some(Self {
            common_name: common_name.unwrap_or_default().to_owned(),
            issuer_name: parsed.issuer().iter_common_name().next()?.as_str().ok()?.to_owned(),
            hosts,
            not_before: parsed.validity().not_before.to_datetime(),
            not_after: parsed.validity().not_after.to_datetime(),
            public_key,
            pem,
        })
    }

    /// Returns the lifetime that the certificate was issued with.
    pub fn lifetime(&self) -> Duration {
        self.not_after - self.not_before - BACKDATING
    }
}

fn host_of(name: &GeneralName<'_>) -> Option<Host> {
    match name {
        GeneralName::DNSName(name) => Some(Host::Name((*name).to_owned())),
        GeneralName::IPAddress(bytes) => {
            if let Ok(v4_octets) = <[u8; 4]>::try_from(*bytes) {
                return Some(Host::Address(IpAddr::from(v4_octets)));
            }
            let v6_octets = <[u8; 16]>::try_from(*bytes).ok()?;
            Some(Host::Address(IpAddr::from(v6_octets)))
        }
        _ => None,
    }
}

/// A renewal needs only the public key, so it also works if the secret key has been moved to its machine.
impl PublicKeyData for Certificate {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

pub fn now() -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + clock::now()
}

pub fn new_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(certificate_failure)
}

/// Returns the PEM of a new CA's certificate.
pub fn new_ca(common_name: &str, key: &KeyPair) -> Result<String, Failure> {
    Ok(ca_parameters(common_name).self_signed(key).map_err(certificate_failure)?.pem())
}

/// A CA with its key.
pub struct Signer {
    issuer: Issuer<'static, KeyPair>,
    not_after: OffsetDateTime,
}

impl Signer {
    /// Returns `None` unless `key_pem` is the key of `ca`.
    pub fn new(ca: &Certificate, key_pem: &str) -> Option<Self> {
        let key = KeyPair::from_pem(key_pem).ok()?;
        if key.der_bytes() != ca.der_bytes() {
            return None;
        }
        Some(Self { issuer: Issuer::new(ca_parameters(&ca.common_name), key), not_after: ca.not_after })
    }

    /// Returns the PEM of a certificate for `subject` with `key`. It is valid for `lifetime`, or until the CA expires.
    pub fn issue(
        &self,
        subject: &Subject,
        key: &impl PublicKeyData,
        lifetime: Duration,
    ) -> Result<String, Failure> {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

        let mut parameters = parameters(lifetime);
        parameters.not_after = parameters.not_after.min(self.not_after);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = match subject.purpose {
            Purpose::Client => vec![ClientAuth],
            // etcd's JSON gateway connects to its own member with the server's certificate.
            Purpose::Server | Purpose::Peer => vec![ServerAuth, ClientAuth],
        };

        let attribute = match subject.purpose {
            // On the client port a common name is a user, and a server's key must log nobody in.
            Purpose::Server => DnType::OrganizationalUnitName,
            Purpose::Peer | Purpose::Client => DnType::CommonName,
        };
        parameters.distinguished_name.push(attribute, subject.name.as_str());
        for host in &subject.hosts {
            parameters.subject_alt_names.push(match host {
                Host::Address(address) => SanType::IpAddress(*address),
                Host::Name(name) => SanType::DnsName(name.as_str().try_into().map_err(certificate_failure)?),
            });
        }
        Ok(parameters.signed_by(key, &self.issuer).map_err(certificate_failure)?.pem())
    }
}

fn ca_parameters(common_name: &str) -> CertificateParams {
    let mut parameters = parameters(CA_LIFETIME);
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

fn parameters(lifetime: Duration) -> CertificateParams {
    let issued_at = now();
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.not_before = issued_at - BACKDATING;
    parameters.not_after = issued_at + lifetime;
    // By default the serial number follows from the key, and a renewal would repeat it.
    parameters.serial_number = Some(SerialNumber::from_slice(&rand::random::<[u8; 16]>()));
    parameters
}

fn certificate_failure(error: rcgen::Error) -> Failure {
    Failure::error(format!("failed to generate a certificate: {error}"))
}
