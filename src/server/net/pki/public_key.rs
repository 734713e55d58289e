//! Parses public keys and signature algorithm identifiers, and verifies signatures with AWS-LC. Certificate chains, TLS
//! handshakes and JWT keys build on it.

use aws_lc_rs::signature::{self as aws, UnparsedPublicKey, VerificationAlgorithm};

use super::der::{AlgorithmId, BIT_STRING, CONSTRUCTED, INTEGER, NULL, Reader};

pub(super) const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
pub(super) const ECDSA: &[u8] = b"\x2a\x86\x48\xce\x3d\x02\x01";
pub(super) const ED25519: &[u8] = b"\x2b\x65\x70";
/// The OID prefixes of the RSA and ECDSA signature algorithms. One more byte selects the specific algorithm.
const RSA_SIGNATURES: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01";
const ECDSA_SIGNATURES: &[u8] = b"\x2a\x86\x48\xce\x3d\x04\x03";
const ECDSA_WITH_SHA1: &[u8] = b"\x2a\x86\x48\xce\x3d\x04\x01";
const MGF1: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x08";
const SHA2: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x02";
const P224: &[u8] = b"\x2b\x81\x04\x00\x21";

/// The smallest and largest RSA key sizes, in bits, that AWS-LC supports for all operations. Go has the same maximum.
pub(super) const RSA_BITS_MIN: usize = 2_048;
pub(super) const RSA_BITS_MAX: usize = 8_192;

/// Returns the error message for an unsupported kind of key, described by `key`. It lists the supported kinds.
pub(super) fn unsupported_key_message(key: &str) -> String {
    format!(
        "{key} is not supported; use RSA with {RSA_BITS_MIN} to {RSA_BITS_MAX} bits, ECDSA on P-256, P-384 or \
         P-521, or Ed25519"
    )
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    pub(super) fn of_oid(oid: &[u8]) -> Option<Self> {
        match oid {
            b"\x2a\x86\x48\xce\x3d\x03\x01\x07" => Some(Self::P256),
            b"\x2b\x81\x04\x00\x22" => Some(Self::P384),
            b"\x2b\x81\x04\x00\x23" => Some(Self::P521),
            _ => None,
        }
    }

    /// Returns the length in bytes of a point coordinate on this curve, which is also the length of a private key.
    pub(super) fn size(self) -> usize {
        match self {
            Self::P256 => 32,
            Self::P384 => 48,
            Self::P521 => 66,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    /// Parses the DER of a hash function's `AlgorithmIdentifier`. Returns `None` for any other hash function.
    fn parse(der: &[u8]) -> Option<Self> {
        let AlgorithmId { oid, parameters } = Reader(der).algorithm()?;
        match (oid.strip_prefix(SHA2)?, parameters) {
            ([1], [] | NULL) => Some(Self::Sha256),
            ([2], [] | NULL) => Some(Self::Sha384),
            ([3], [] | NULL) => Some(Self::Sha512),
            _ => None,
        }
    }

    fn output_bytes(self) -> i64 {
        match self {
            Self::Sha256 => 32,
            Self::Sha384 => 48,
            Self::Sha512 => 64,
        }
    }
}

/// The algorithm of a signature on a certificate or in a TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    RsaPkcs1(Hash),
    RsaPss(Hash),
    Ecdsa(Hash),
    Ed25519,
}

impl Algorithm {
    /// Returns the signature algorithm for an `AlgorithmIdentifier` in a certificate, or an error message if the
    /// algorithm is insecure or unsupported.
    pub(super) fn of_identifier(identifier: AlgorithmId<'_>) -> Result<Self, &'static str> {
        const INSECURE: &str =
            "x509: cannot verify signature: insecure algorithm (MD5 or SHA-1); sign with SHA-256 or stronger";
        const UNKNOWN: &str = "x509: cannot verify signature: algorithm unimplemented; sign with SHA-256, \
                               SHA-384 or SHA-512, and with RSA-PSS use a salt as long as the hash";
        let AlgorithmId { oid, parameters } = identifier;
        match oid.split_last().map(|(last, family)| (family, *last)) {
            Some((RSA_SIGNATURES, 4 | 5)) => Err(INSECURE),
            Some((RSA_SIGNATURES, 10)) => parse_pss_hash(parameters).map(Self::RsaPss).ok_or(UNKNOWN),
            Some((RSA_SIGNATURES, 11)) => Ok(Self::RsaPkcs1(Hash::Sha256)),
            Some((RSA_SIGNATURES, 12)) => Ok(Self::RsaPkcs1(Hash::Sha384)),
            Some((RSA_SIGNATURES, 13)) => Ok(Self::RsaPkcs1(Hash::Sha512)),
            Some((ECDSA_SIGNATURES, 2)) => Ok(Self::Ecdsa(Hash::Sha256)),
            Some((ECDSA_SIGNATURES, 3)) => Ok(Self::Ecdsa(Hash::Sha384)),
            Some((ECDSA_SIGNATURES, 4)) => Ok(Self::Ecdsa(Hash::Sha512)),
            _ if oid == ECDSA_WITH_SHA1 => Err(INSECURE),
            _ if oid == ED25519 && parameters.is_empty() => Ok(Self::Ed25519),
            _ => Err(UNKNOWN),
        }
    }
}

/// Parses `RSASSA-PSS-params` and returns its hash. Returns `None` unless the mask function uses the same hash as the
/// message, and the salt is as long as the hash.
fn parse_pss_hash(parameters: &[u8]) -> Option<Hash> {
    let mut fields = Reader(parameters).sequence()?;
    let hash = Hash::parse(fields.read(CONSTRUCTED)?)?;
    let mask = Reader(fields.read(CONSTRUCTED + 1)?).algorithm()?;
    let salt_bytes = Reader(fields.read(CONSTRUCTED + 2)?).integer(INTEGER)?;
    let trailer = fields.wrapped_integer_or(CONSTRUCTED + 3, 1)?;

    let masks_with_hash = mask.oid == MGF1 && Hash::parse(mask.parameters) == Some(hash);
    if masks_with_hash && salt_bytes == hash.output_bytes() && trailer == 1 { Some(hash) } else { None }
}

/// A public key in canonical form: equal keys compare equal, whether they came from a certificate, a key file or a
/// private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublicKey {
    Rsa {
        /// The RSA public key as PKCS #1 DER.
        der: Vec<u8>,
        bits: usize,
    },
    /// An ECDSA public key: its curve and its uncompressed point.
    Ecdsa(Curve, Vec<u8>),
    Ed25519(Vec<u8>),
    /// A key of an unsupported type, which the string describes. A certificate with such a key can be parsed, but the
    /// key verifies no signature.
    Unsupported(&'static str),
}

impl PublicKey {
    /// Reads a `SubjectPublicKeyInfo`.
    pub(super) fn from_spki(der: &[u8]) -> Result<Self, String> {
        let (algorithm, key) = split_spki(der).ok_or("x509: malformed spki")?;
        match (algorithm.oid, algorithm.parameters) {
            (RSA, NULL) => Self::from_pkcs1(key).ok_or_else(|| "x509: invalid RSA public key".into()),
            (RSA, _) => Err("x509: RSA key missing NULL parameters".into()),
            (ECDSA, parameters) => {
                let Some(oid) = Reader(parameters).oid() else {
                    return Err(unsupported_key_message(
                        "x509: invalid ECDSA parameters: unnamed elliptic curve",
                    ));
                };
                match Curve::of_oid(oid) {
                    // An uncompressed point is the byte 4, followed by both coordinates.
                    Some(curve) if key.len() == 1 + 2 * curve.size() && key[0] == 4 => {
                        Ok(Self::Ecdsa(curve, key.into()))
                    }
                    Some(_) => Err("x509: the ECDSA public key is not an uncompressed point".into()),
                    None if oid == P224 => Ok(Self::Unsupported("ECDSA on P-224")),
                    None => Err(unsupported_key_message("x509: this elliptic curve")),
                }
            }
            (ED25519, []) if key.len() == 32 => Ok(Self::Ed25519(key.into())),
            (ED25519, _) => Err("x509: invalid Ed25519 public key".into()),
            _ => Ok(Self::Unsupported("this key type")),
        }
    }

    pub(super) fn from_pkcs1(der: &[u8]) -> Option<Self> {
        let mut fields = Reader(der).sequence()?;
        let modulus = fields.positive()?;
        let exponent = fields.integer(INTEGER)?;
        if exponent <= 0 || !fields.is_empty() {
            return None;
        }
        Some(Self::Rsa { der: der.into(), bits: bit_length(modulus) })
    }

    /// Checks that the key's type and size are supported for TLS handshakes and JWTs. CA keys are not subject to this
    /// check, and may be shorter RSA keys.
    pub(crate) fn check_supported(&self) -> Result<(), String> {
        match self {
            Self::Rsa { bits, .. } => check_rsa_size(*bits),
            Self::Ecdsa(..) | Self::Ed25519(_) => Ok(()),
            Self::Unsupported(kind) => Err(unsupported_key_message(kind)),
        }
    }

    /// Verifies with this key that `signature` signs `message`, which is part of a certificate or of a TLS handshake.
    pub(crate) fn verify(
        &self,
        algorithm: Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), String> {
        use {Algorithm::*, Curve::*, Hash::*};
        let (verifier, key): (&'static dyn VerificationAlgorithm, _) = match (self, algorithm) {
            (Self::Rsa { der, .. }, RsaPkcs1(Sha256)) => {
                (&aws::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY, der)
            }
            (Self::Rsa { der, .. }, RsaPkcs1(Sha384)) => (&aws::RSA_PKCS1_2048_8192_SHA384, der),
            (Self::Rsa { der, .. }, RsaPkcs1(Sha512)) => {
                (&aws::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY, der)
            }
            (Self::Rsa { der, .. }, RsaPss(Sha256)) => (&aws::RSA_PSS_2048_8192_SHA256, der),
            (Self::Rsa { der, .. }, RsaPss(Sha384)) => (&aws::RSA_PSS_2048_8192_SHA384, der),
            (Self::Rsa { der, .. }, RsaPss(Sha512)) => (&aws::RSA_PSS_2048_8192_SHA512, der),
            (Self::Ecdsa(P256, point), Ecdsa(Sha256)) => (&aws::ECDSA_P256_SHA256_ASN1, point),
            (Self::Ecdsa(P256, point), Ecdsa(Sha384)) => (&aws::ECDSA_P256_SHA384_ASN1, point),
            (Self::Ecdsa(P256, point), Ecdsa(Sha512)) => (&aws::ECDSA_P256_SHA512_ASN1, point),
            (Self::Ecdsa(P384, point), Ecdsa(Sha256)) => (&aws::ECDSA_P384_SHA256_ASN1, point),
            (Self::Ecdsa(P384, point), Ecdsa(Sha384)) => (&aws::ECDSA_P384_SHA384_ASN1, point),
            (Self::Ecdsa(P384, point), Ecdsa(Sha512)) => (&aws::ECDSA_P384_SHA512_ASN1, point),
            (Self::Ecdsa(P521, point), Ecdsa(Sha256)) => (&aws::ECDSA_P521_SHA256_ASN1, point),
            (Self::Ecdsa(P521, point), Ecdsa(Sha384)) => (&aws::ECDSA_P521_SHA384_ASN1, point),
            (Self::Ecdsa(P521, point), Ecdsa(Sha512)) => (&aws::ECDSA_P521_SHA512_ASN1, point),
            (Self::Ed25519(key), Ed25519) => (&aws::ED25519, key),
            (Self::Unsupported(kind), _) => return Err(unsupported_key_message(kind)),
            _ => return Err("signature algorithm does not match the key type".into()),
        };
        if UnparsedPublicKey::new(verifier, key).verify(message, signature).is_ok() {
            return Ok(());
        }
        // If the key's size is unsupported, report that as the cause.
        self.check_supported()?;
        Err("signature verification failed".into())
    }
}

/// Splits a `SubjectPublicKeyInfo` into its algorithm and the bytes of its key.
fn split_spki(der: &[u8]) -> Option<(AlgorithmId<'_>, &[u8])> {
    let mut fields = Reader(der).sequence()?;
    let algorithm = fields.algorithm()?;
    // A BIT STRING begins with the number of its unused bits.
    let key = fields.read(BIT_STRING)?.strip_prefix(&[0])?;
    Some((algorithm, key))
}

/// Returns the length in bits of a big-endian number, which must have no leading zero byte.
pub(super) fn bit_length(number: &[u8]) -> usize {
    number.len() * 8 - number.first().map_or(0, |first| first.leading_zeros() as usize)
}

pub(super) fn check_rsa_size(bits: usize) -> Result<(), String> {
    match bits {
        RSA_BITS_MIN..=RSA_BITS_MAX => Ok(()),
        _ => Err(unsupported_key_message(&format!("RSA with {bits} bits"))),
    }
}
